//! Clients that look up, use and remove the same few objects, change sources and masters, and now and then their whole
//! namespace.

use std::time::Duration;

use holdfast_machine::removal::{self, Target};
use holdfast_machine::{Command, Reply, changesources, import, level, masters, values};
use rand::RngExt as _;

use super::Client;

/// The namespace of these clients. No other client uses it.
pub(crate) const NAMESPACE: &str = "removed";
const PAUSE: Duration = Duration::from_millis(300);
/// The number of values that makes an object too large for one request to remove.
const LARGE: usize = 80;

pub(super) async fn remove(mut client: Client) {
    while client.goes_on() {
        client.pause(PAUSE).await;
        let Some(target) = look_up(&mut client).await else { continue };
        client.pause(PAUSE).await;
        let removal = |target| removal::Command { namespace: NAMESPACE.to_owned(), target };
        let command = match (client.random.random_range(0..12), target) {
            (0, _) if can_remove(&client) => Command::Removal(removal(Target::Namespace)),
            (1..6, _) if can_remove(&client) => Command::Removal(removal(target)),
            (6..9, Target::Object { id, .. }) => fill(id),
            _ => touch(target),
        };
        // `write` records the answer, and it is checked when the simulation ends.
        let _ = client.write(command).await;
    }
}

/// Whether the feature level allows removals. The gRPC service checks this, and the simulation has none.
fn can_remove(client: &Client) -> bool {
    let state = client.shared.world.applied(client.node);
    state.is_some_and(|state| state.header().level >= level::REMOVAL)
}

async fn look_up(client: &mut Client) -> Option<Target> {
    let (namespace, name) = (NAMESPACE.to_owned(), "name".to_owned());
    let command = match client.random.random_range(0..4) {
        0 => Command::Masters(masters::Command::FindId { namespace, name }),
        1 => Command::ChangeSources(changesources::Command::FindId { namespace, name }),
        _ => {
            let class_name = "Test".to_owned();
            Command::State(values::Command::GetObjectId { namespace, name, class_name })
        }
    };
    found(&client.write(command).await?.ok()?)
}

/// What a lookup has found.
pub(crate) fn found(reply: &Reply) -> Option<Target> {
    match *reply {
        Reply::State(values::Reply::ObjectId(id)) => Some(Target::Object { id, force: false }),
        Reply::ChangeSources(changesources::Reply::Id(id)) => Some(Target::ChangeSource(id)),
        Reply::Masters(masters::Reply::Id(id)) => Some(Target::Master(id)),
        _ => None,
    }
}

fn fill(object: i64) -> Command {
    let item = |nth: usize| import::Row::Item { object, name: nth.to_string(), value: [].into() };
    let rows = (0..LARGE).map(item).collect();
    Command::Import(import::Command { namespace: NAMESPACE.to_owned(), rows })
}

/// A write that needs the target to exist, and changes nothing.
fn touch(target: Target) -> Command {
    let namespace = NAMESPACE.to_owned();
    match target {
        Target::Object { id: object, .. } => {
            let name = "absent".to_owned();
            Command::State(values::Command::Delete { namespace, object, name, fence: None })
        }
        Target::ChangeSource(changesource) => {
            Command::ChangeSources(changesources::Command::SetGroup {
                namespace,
                changesource,
                group: None,
            })
        }
        Target::Master(master) => {
            Command::Masters(masters::Command::SetState { namespace, master, active: false })
        }
        Target::Namespace => unreachable!("no lookup finds a namespace"),
    }
}

/// The target of a write that `fill`, `touch` or `remove` has made; `None` for any other write.
pub(crate) fn target_of(command: &Command) -> Option<Target> {
    let object = |id| Target::Object { id, force: false };
    let (namespace, target) = match command {
        Command::Removal(command) => (&command.namespace, command.target),
        Command::Import(import::Command { namespace, rows }) => match rows[0] {
            import::Row::Item { object: id, .. } => (namespace, object(id)),
            _ => return None,
        },
        Command::State(values::Command::Delete { namespace, object: id, .. }) => {
            (namespace, object(*id))
        }
        Command::ChangeSources(changesources::Command::SetGroup {
            namespace,
            changesource,
            ..
        }) => (namespace, Target::ChangeSource(*changesource)),
        Command::Masters(masters::Command::SetState { namespace, master, .. }) => {
            (namespace, Target::Master(*master))
        }
        _ => return None,
    };
    (namespace == NAMESPACE).then_some(target)
}
