//! `holdfast changesource move`: moves a change source from its owner to the named master.
//!
//! The cluster puts the target first in the queue, and asks the owner to stop. `move_progress.rs` follows it from there.
//!
//! Invariants:
//! - Nothing changes unless the target master is queued for the change source and has a live lease. One exception: if
//!   the current claim was made by hand (without a lease) and the queue is empty, the target can be any known master.
//! - Only `--wait` takes the claim from an owner that may still work. If that owner cannot be asked to stop, only
//!   `--wait 0` does.
//! - The command releases the claim only if the claim still has the fence that the command read. So a master that got
//!   the claim in the meantime keeps the claim.

use std::time::Duration;

use clap::Args;
use holdfast_client::{ChangeSource, Error, Master, Reason};
use tokio::time::{Instant, sleep};

use super::claim::{claim_text, find, granted, release_line, say_granted};
use super::move_progress::{GOES_ON, LOOK_AGAIN_AFTER, Mover, OldOwner};
use crate::cluster::{CallArgs, Connection};
use crate::commands::guarded::parse_wait;
use crate::output::{Code, Failure, Outcome, Output, shell};
use crate::system::{StopSignals, noting_interruption};
use crate::words::nearest;

/// How much longer a move without any stated time waits for the owner to stop, or for its lease to end.
const OWNER_WAIT_MAX: Duration = Duration::from_secs(60);
/// The longest `--wait` that the cluster accepts.
pub(super) const MOVE_WAIT_MAX: Duration = Duration::from_hours(24);

#[derive(Debug, Args)]
pub(crate) struct MoveArgs {
    /// The change source
    name: String,
    /// The new owner. If the claim has no lease and nobody waits, this can be any known master, even an inactive one
    master: String,
    /// Give the owner's command this long to stop, then force the move; added to --timeout. A bare number is seconds,
    /// and 0 moves at once, even from an owner that cannot be asked to stop [default: the command gets half of
    /// --timeout, and the move is never forced]
    #[arg(short, long, value_parser = parse_wait)]
    wait: Option<Duration>,
}

/// Runs `holdfast changesource move`.
pub(super) async fn run(
    connection: &Connection,
    call: &CallArgs,
    args: &MoveArgs,
    output: Output,
) -> Outcome<()> {
    let (MoveArgs { name, master, .. }, timeout) = (args, call.timeout());
    let wait = args.wait.unwrap_or((timeout / 2).min(MOVE_WAIT_MAX));
    let deadline = Instant::now() + timeout + args.wait.unwrap_or_default();
    let extension =
        if args.wait.or(call.timeout).is_none() { OWNER_WAIT_MAX } else { Duration::ZERO };
    let may_force = args.wait.is_some();
    let mover = Mover { name, master, wait, may_force, extension, deadline, output };
    let sources = connection.client.change_sources();
    let id = find(connection, name).await?.id;
    loop {
        // Read the queue first, then the owner. In the other order, both reads would miss a waiter that becomes owner.
        let (queue, source) = (queue(connection, id).await?, find(connection, name).await?);
        let owner = source.claimant.as_ref();
        if let Some(owner) = owner.filter(|owner| owner.master_name == *master) {
            if connection.call(sources.is_moving(id, owner)).await? {
                return Err(leaving(name, master));
            }
            say_granted(output, "unchanged", name, master, owner.token);
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(overtaken(&source, master));
        }
        let Some(lease) = queue.iter().find(|it| it.name == *master).and_then(|it| it.lease) else {
            let fence = by_hand(connection, &source, &queue, master).await?;
            mover.say_moved(fence, OldOwner::NotAsked, false);
            return Ok(());
        };
        let begun = match sources.begin_move(id, lease, wait).await {
            Err(error) if error.known_reason() == Some(Reason::InUse) => {
                return Err(deaf_owner(&error, name, master));
            }
            begun => connection.ok(begun).await?,
        };
        if let Some(begun) = begun {
            if noting_interruption(output, GOES_ON, mover.follow(&begun)).await? {
                return Ok(());
            }
            let source = find(connection, name).await.map_err(|it| mover.unknown(&it.what))?;
            return Err(overtaken(&source, master));
        }
        sleep(LOOK_AGAIN_AFTER).await;
    }
}

fn deaf_owner(error: &Error, name: &str, master: &str) -> Failure {
    let force = shell::command("changesource move", &[name, master], &["--wait 0"]);
    let failure = Failure::new(Code::NotMoved, error.to_string())
        .cause("it has a live lease and does not answer moves, so it would work on beside the new owner")
        .help(format!("stop that master, or force the move: {force}"));
    let Error::Refused { fields, .. } = error else { return failure };
    fields.get("owner").into_iter().fold(failure, |failure, owner| failure.field("owner", owner))
}

/// The masters that wait for a change source, in the order in which they will get it.
async fn queue(connection: &Connection, source: i64) -> Outcome<Vec<Master>> {
    let leases = connection.call(connection.client.change_sources().waiting(source)).await?;
    let leases = leases.unwrap_or_default();
    if leases.is_empty() {
        return Ok(Vec::new());
    }
    let masters = connection.call(connection.client.masters().list()).await?;
    let of_lease = |lease| masters.iter().find(|master| master.lease == Some(lease)).cloned();
    Ok(leases.into_iter().filter_map(of_lease).collect())
}

/// Moves the change source to a master that is not queued. This works only for a manual claim, which has no lease.
/// Returns the new fence.
async fn by_hand(
    connection: &Connection,
    source: &ChangeSource,
    queue: &[Master],
    master: &str,
) -> Outcome<u64> {
    let owner = source.claimant.as_ref().filter(|owner| owner.lease.is_none());
    let masters = connection.call(connection.client.masters().list()).await?;
    let known = masters.iter().find(|known| known.name == master);
    let (Some(owner), Some(known), []) = (owner, known, queue) else {
        return Err(not_waiting(source, queue, master));
    };
    let sources = connection.client.change_sources();
    let _finishes_first = StopSignals::listen()?;
    connection.call(sources.release(source.id, owner.token)).await?;
    let claimed =
        connection.call(sources.set_master(source.id, known.id)).await.map_err(|failure| {
            let claim = shell::command(
                "changesource claim",
                &[&source.name],
                &[&shell::option("--as", master)],
            );
            failure.help(format!("{} was released; finish with {claim}", source.name))
        })?;
    granted(&source.name, master, claimed)
}

fn not_waiting(source: &ChangeSource, queue: &[Master], master: &str) -> Failure {
    let name = &source.name;
    let stays = match &source.claimant {
        Some(owner) => format!("{name} stays with {} ({})", owner.master_name, claim_text(owner)),
        None => format!("{name} stays free"),
    };
    let waiting: Vec<&str> = queue.iter().map(|waiting| waiting.name.as_str()).collect();
    let failure = Failure::new(Code::NotWaiting, format!("{stays}: {master} does not wait for it"))
        .field("candidates", waiting.join(","));
    match nearest(master, waiting.iter().copied()).or(waiting.first().copied()) {
        Some(candidate) => failure
            .cause(format!("these masters wait for it: {}", waiting.join(", ")))
            .help(shell::command("changesource move", &[name, candidate], &[])),
        None => {
            let release =
                source.claimant.as_ref().map(|it| release_line(name, &it.master_name) + " && ");
            failure.cause("no live master waits for it").help(format!(
                "start {master}. To claim by hand, without a lease: {}{}",
                release.unwrap_or_default(),
                shell::command("changesource claim", &[name], &[&shell::option("--as", master)]),
            ))
        }
    }
}

fn leaving(name: &str, master: &str) -> Failure {
    Failure::new(Code::NotWaiting, format!("{name} is being moved away from {master}"))
        .cause("its command is stopping for an earlier move, which cannot be taken back")
        .help(format!("repeat this move when {master} stands by again"))
}

fn overtaken(source: &ChangeSource, master: &str) -> Failure {
    let name = &source.name;
    let failure = match &source.claimant {
        Some(owner) => {
            let what = format!("{name} went to {}, not to {master}", owner.master_name);
            Failure::new(Code::Claimed, what)
                .cause("the target has left meanwhile, or a later move chose another")
        }
        None => Failure::new(Code::Claimed, format!("{name} is free, but {master} did not get it"))
            .cause("it has left meanwhile, or owns as many change sources as a master can"),
    };
    failure.help("see who waits and who owns what, then repeat: holdfast changesource list")
}

#[cfg(test)]
mod tests {
    //! Tests of the messages for a master that cannot get a change source.

    use super::*;
    use crate::cluster::testing::claimant;

    fn master(name: &str) -> Master {
        Master {
            id: 1,
            name: name.to_owned(),
            active: true,
            lease: Some(9),
            lease_remaining: Duration::from_secs(10),
            last_active_unix_ms: 0,
            claims: 0,
        }
    }

    #[test]
    fn candidates_are_named() {
        let (id, name) = (5, "git-main".to_owned());
        let source = ChangeSource { id, name, claimant: Some(claimant(Some(9))), group: None };
        let queue = [master("master-b"), master("master-c")];
        let failure = not_waiting(&source, &queue, "mastr-c");
        assert_eq!(
            anstream::adapter::strip_str(&failure.to_text()).to_string(),
            "error[not-waiting]: git-main stays with master-a (fence 12, lease 6.8 s left): mastr-c does not \
             wait for it\n  cause: these masters wait for it: master-b, master-c\n   help: holdfast changesource \
             move git-main master-c"
        );
        assert_eq!(failure.code.exit().number(), 1);
        let nobody = not_waiting(&source, &[], "master-b");
        assert_eq!(nobody.cause.unwrap(), "no live master waits for it");
    }
}
