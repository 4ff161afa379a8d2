//! Tests on simulated machines, each with its own IP address. Each submodule tests one property under faults.
//!
//! The tests start nodes as a user would, with as few flags as possible.

mod false_quorum;
mod form_again;
pub(crate) mod load;
mod lost;
mod maintenance;
mod moved;
mod networks;
mod older_copy;
mod other_ways;
mod recovery;
mod removed;
mod shell;
mod three_machines;
mod wrong_address;
mod wrong_mtu;

use std::collections::BTreeMap;
use std::future::Future;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use holdfast_client::{Client, Member, NodeStatus, Role};
use holdfast_cluster_tests::machines::{Machine, Site};
use holdfast_cluster_tests::{HANG, as_flags, is_timed, wait_for, without_elections};

/// How long to try a write that must not be acknowledged. This is longer than the slowest election.
pub(crate) const REFUSED_FOR: Duration = Duration::from_secs(5);
/// How often nodes are asked whether they lead.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// The name and class of the object that tests write to.
pub(crate) const OBJECT: (&str, &str) = ("machines", "Test");

/// Forms a cluster on the first machine and joins the others one by one, each with the extra arguments from `more`.
/// Returns when all are voters. Node N is on machine N.
pub(crate) async fn start(
    site: &Site,
    more: impl Fn(&Machine) -> Vec<String>,
) -> anyhow::Result<()> {
    for machine in site.machines() {
        begin(site, machine, &more(machine)).await?;
    }
    Ok(())
}

/// Starts a machine's node for the first time, and waits until it is a voter. Earlier machines must start first.
async fn begin(site: &Site, machine: &Machine, more: &[String]) -> anyhow::Result<()> {
    serve_unit(site, machine, more)?;
    votes(site, usize::from(machine.number())).await
}

/// Starts a node with the flags of its unit file: the first machine forms the cluster, and the others join it.
pub(crate) fn serve_unit(site: &Site, machine: &Machine, more: &[String]) -> anyhow::Result<()> {
    let first = site.machine(1).endpoint();
    let mut args = if machine.number() == 1 { vec!["--form"] } else { vec!["--join", &first] };
    args.extend(more.iter().map(String::as_str));
    machine.serve(&args)
}

/// Restarts a machine's node at the machine's current address.
pub(crate) fn restart(machine: &Machine, more: &[&str]) -> anyhow::Result<()> {
    machine.serve(&[&["--peer-addr", &machine.peer_endpoint()], more].concat())
}

/// Returns the `--peer-addr` flag for this machine.
pub(crate) fn peer_addr(machine: &Machine) -> Vec<String> {
    vec!["--peer-addr".to_owned(), machine.peer_endpoint()]
}

/// Returns the flags of [`peer_addr`], plus flags that keep the node from starting an election.
fn steady(machine: &Machine) -> Vec<String> {
    [peer_addr(machine), as_flags(without_elections())].concat()
}

/// Polls a machine's node until it reports its status. Each attempt times out after one second.
pub(crate) async fn status_of(machine: &Machine) -> anyhow::Result<NodeStatus> {
    wait_for(&format!("{machine} answers"), HANG, async || machine.status().await.ok()).await
}

/// Waits until the leader sees `count` voters.
pub(crate) async fn votes(site: &Site, count: usize) -> anyhow::Result<()> {
    wait_for(&format!("{count} nodes vote"), HANG, async || {
        let (_, status) = leads(site).await?;
        (voters(&status).len() == count).then_some(())
    })
    .await
}

/// Waits until a machine leads, and returns it with its status.
pub(crate) async fn leader(site: &Site) -> anyhow::Result<(&Machine, NodeStatus)> {
    wait_for("there is a leader", HANG, async || leads(site).await).await
}

/// Returns the machine that claims to lead. If two machines do, returns the one with the higher term.
async fn leads(site: &Site) -> Option<(&Machine, NodeStatus)> {
    let leaders = answers(site)
        .await
        .into_iter()
        .filter(|(_, status)| status.role == Role::Leader && status.ready);
    leaders.max_by_key(|(_, status)| status.header.term)
}

/// The statuses of the nodes that answer.
async fn answers(site: &Site) -> Vec<(&Machine, NodeStatus)> {
    if !is_timed() {
        // Poll less often: each poll connects to every machine, which is costly in an unoptimised build.
        tokio::time::sleep(4 * LOOK_EVERY).await;
    }
    let ask = async |machine| Some((machine, Machine::status(machine).await.ok()?));
    let answers = futures::future::join_all(site.machines().iter().map(ask)).await;
    answers.into_iter().flatten().collect()
}

pub(crate) fn voters(status: &NodeStatus) -> Vec<&Member> {
    status.members.iter().filter(|member| member.voter).collect()
}

/// Runs `test`, and meanwhile polls the nodes to check that no Raft term has two leaders.
///
/// # Errors
/// Fails if `test` fails, or if two machines were leader in the same term.
pub(crate) async fn one_leader_a_term<T>(
    site: &Site,
    test: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let mut leaders: BTreeMap<u64, u8> = BTreeMap::new();
    let watch = async {
        loop {
            for (machine, status) in answers(site).await {
                let (term, number) = (status.header.term, machine.number());
                if status.role == Role::Leader && *leaders.entry(term).or_insert(number) != number {
                    return term;
                }
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    tokio::select! {
        ended = test => ended,
        term = watch => bail!("two machines led in term {term}"),
    }
}

/// Waits until the cluster has recorded the address of this machine's node.
async fn is_known(site: &Site, machine: &Machine) -> anyhow::Result<()> {
    let is_it = |member: &Member| {
        member.client_endpoint == machine.endpoint()
            && member.peer_endpoint == machine.peer_endpoint()
            && member.node_id == u64::from(machine.number())
    };
    wait_for(&format!("the cluster knows where {machine} is"), HANG, async || {
        leads(site).await?.1.members.iter().any(is_it).then_some(())
    })
    .await
}

/// A client that is given only these machines. It learns of the others.
pub(crate) fn client_of(site: &Site, numbers: &[u8]) -> Client {
    let endpoints = numbers.iter().map(|number| site.machine(*number).endpoint()).collect();
    site.client_with(|config| config.endpoints = endpoints)
}

/// Writes `count` values in sequence, and returns their keys. All must be acknowledged.
pub(crate) async fn write(
    client: &Client,
    what: &str,
    count: usize,
) -> anyhow::Result<Vec<String>> {
    let (keys, ended) = try_write(client, what, count).await;
    ended.map(|()| keys)
}

/// Like [`write`], but stops at the first failure, and also returns the keys acknowledged before it.
async fn try_write(client: &Client, what: &str, count: usize) -> (Vec<String>, anyhow::Result<()>) {
    let mut keys = Vec::new();
    let ended = async {
        let state = client.state();
        let object = state.get_object_id(OBJECT.0, OBJECT.1).await?;
        for number in 0..count {
            let key = format!("{what}-{number}");
            state.set(object, &key, "1").await.with_context(|| key.clone())?;
            keys.push(key);
        }
        anyhow::Ok(())
    }
    .await;
    (keys, ended)
}

/// Checks that all acknowledged writes exist.
pub(crate) async fn all_there(client: &Client, keys: &[String]) -> anyhow::Result<()> {
    let state = client.state();
    let found = state.find_object_id(OBJECT.0, OBJECT.1).await;
    let object = found.context("read what was acknowledged")?;
    let object = object.context("the object of all acknowledged writes is gone")?;
    let items = state.list(object).await?;
    let is_lost = |key: &&String| !items.iter().any(|item| item.name == **key);
    let lost: Vec<&String> = keys.iter().filter(is_lost).collect();
    ensure!(lost.is_empty(), "{} of {} acknowledged writes are lost", lost.len(), keys.len());
    Ok(())
}

/// Starts a node that must refuse to run, and returns its error message. The message must have `error`, `cause` and
/// `help` lines and mention each text in `names`. The exit code must be non-zero.
async fn turned_away(machine: &Machine, args: &[&str], names: &[&str]) -> anyhow::Result<String> {
    machine.serve(args)?;
    let ended = machine.ends(HANG).await;
    let said = machine.said()?;
    let status = ended.with_context(|| format!("it was not turned away: {said}"))?;
    ensure!(status.code().is_some_and(|code| code != 0), "{status}: {said}");
    let parts = ["error[", "\n  cause: ", "\n   help: "];
    ensure!(parts.iter().all(|part| said.contains(part)), "a part misses: {said}");
    for name in names {
        ensure!(said.contains(name), "it does not name {name}: {said}");
    }
    Ok(said)
}
