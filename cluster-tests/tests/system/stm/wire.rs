//! The `Stm` service on the wire: what commits compare and write, behaviour at and beyond their limits, and what a
//! reader sees.
//!
//! The tests use the generated gRPC client. They call the leader, and a follower that forwards to the leader.
// guarantee: atomic-commits, consistent-variable-listings

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use holdfast_cluster_tests::{Cluster, Options, bound, connect, report, scale};
use holdfast_proto::v1;
use holdfast_proto::v1::stm_client::StmClient;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use crate::support::raw::{Raw, refused};
use crate::system::monitoring::metrics::Exposition;

const MIB: usize = 1 << 20;
/// If a client stops reading a listing, the node ends the stream within this time.
const CUT_OFF_MAX: Duration = Duration::from_secs(12);

/// Builds a commit's condition that the variable has this version and this modification revision.
fn is(key: &[u8], version: u64, mod_revision: u64) -> v1::Comparison {
    v1::Comparison { key: key.to_vec(), version, mod_revision: Some(mod_revision) }
}

fn absent(key: &[u8]) -> v1::Comparison {
    is(key, 0, 0)
}

fn put(key: &[u8], value: impl Into<Vec<u8>>) -> v1::VariableWrite {
    let codec = v1::Codec::Bytes.into();
    v1::VariableWrite { key: key.to_vec(), delete: false, codec, value: value.into() }
}

fn delete(key: &[u8]) -> v1::VariableWrite {
    v1::VariableWrite { key: key.to_vec(), delete: true, ..Default::default() }
}

fn revision(header: Option<&v1::ResponseHeader>) -> anyhow::Result<u64> {
    Ok(header.context("every response has a header")?.revision)
}

/// Checks that the commit was applied, and returns its revision.
fn committed(response: &v1::CommitResponse) -> anyhow::Result<u64> {
    ensure!(response.committed && response.conflicts.is_empty(), "{response:?}");
    ensure!(response.conflicts_total == 0, "{response:?}");
    revision(response.header.as_ref())
}

// guarantee: atomic-commits, checked-input
#[tokio::test(flavor = "multi_thread")]
async fn what_makes_no_sense_is_refused() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    for mut raw in Raw::on_leader_and_follower(&cluster).await? {
        let now = committed(&raw.commit(vec![absent(b"x")], vec![put(b"x", "1")]).await?)?;
        let future = now + 1_000;
        let (text, now_text) = (future.to_string(), now.to_string());
        let answer = raw.commit(vec![is(b"x", 1, future)], vec![put(b"x", "2")]).await;
        let fields =
            [("nth", "0"), ("field", "mod_revision"), ("actual", &*text), ("found", &*now_text)];
        refused(answer, Code::FailedPrecondition, "VERSION_FROM_FUTURE", &fields)?;
        let answer = raw.commit(vec![absent(b"y"), is(b"x", 7, now)], vec![]).await;
        let fields = [("nth", "1"), ("field", "version"), ("actual", "7"), ("found", "1")];
        refused(answer, Code::FailedPrecondition, "VERSION_FROM_FUTURE", &fields)?;
        let answer = raw.commit(vec![], vec![put(b"x", "2"), delete(b"x")]).await;
        let fields = [("field", "writes"), ("first", "0"), ("again", "1")];
        refused(answer, Code::InvalidArgument, "DUPLICATE_KEY", &fields)?;
        for codec in [0, 77] {
            let write = v1::VariableWrite { codec, ..put(b"x", "2") };
            let answer = raw.commit(vec![], vec![put(b"y", "1"), write]).await;
            let message = answer.as_ref().err().map(|status| status.message().to_owned());
            ensure!(message.is_some_and(|text| text.contains("writes[1].codec")), "{answer:?}");
            refused(answer, Code::InvalidArgument, "BAD_REQUEST", &[])?;
        }
        // A commit with comparisons but no writes returns the current revision, and does not raise the revision.
        ensure!(committed(&raw.commit(vec![is(b"x", 1, now)], vec![]).await?)? == now);
        ensure!(raw.revision().await? == now, "a refused commit changed something");
        committed(&raw.commit(vec![is(b"x", 1, now)], vec![delete(b"x")]).await?)?;
    }
    cluster.finish().await
}

/// Builds eight writes whose keys and values add up to `bytes` bytes.
fn eight_values(bytes: usize) -> Vec<v1::VariableWrite> {
    let last = bytes - 7 * MIB - 8;
    let sizes = [MIB; 7].into_iter().chain([last]);
    (0..).zip(sizes).map(|(nth, bytes)| put(&[nth], vec![nth; bytes])).collect()
}

/// Eight MiB of values go through a follower to the leader, into the log and to all nodes. One read returns all the
/// values, and a node that was down catches up on them.
// guarantee: bounded-resources, commit-outcomes
#[tokio::test(flavor = "multi_thread")]
async fn largest_transactions_pass_and_larger_ones_are_refused() -> anyhow::Result<()> {
    const KEYS: usize = 4096;
    let cluster = Cluster::start_three().await?;
    let (leader, follower) = (cluster.leader().await?, cluster.follower().await?);
    let both = Raw::on_leader_and_follower(&cluster).await?;
    let away = (0..3).find(|index| ![leader, follower].contains(index)).context("three nodes")?;
    cluster.kill(away);
    for mut raw in both {
        let before = raw.revision().await?;
        let answer = raw.commit(vec![], eight_values(8 * MIB + 1)).await;
        let fields = [("field", "bytes"), ("actual", "8388609"), ("allowed", "8388608")];
        refused(answer, Code::ResourceExhausted, "TRANSACTION_TOO_LARGE", &fields)?;
        let keys = |count: usize| (0..count).map(|key| absent(format!("k{key}").as_bytes()));
        let fields = [("field", "keys"), ("actual", "4097"), ("allowed", "4096")];
        let answer = raw.commit(keys(KEYS + 1).collect(), vec![]).await;
        refused(answer, Code::ResourceExhausted, "TRANSACTION_TOO_LARGE", &fields)?;
        ensure!(raw.revision().await? == before, "a refused commit changed something");

        let writes = eight_values(8 * MIB);
        committed(&raw.commit(vec![], writes.clone()).await?).context("8 MiB")?;
        let nths: Vec<[u8; 1]> = (0..8).map(|nth| [nth]).collect();
        let asked: Vec<&[u8]> = nths.iter().map(<[u8; 1]>::as_slice).collect();
        // The answer lists the variables in request order, not in key order.
        let backwards: Vec<&[u8]> = asked.iter().copied().rev().collect();
        let found = raw.variables(&backwards).await.context("read 8 MiB")?;
        let is_same = |(one, write): (&v1::Variable, &v1::VariableWrite)| one.value == write.value;
        ensure!(found.variables.iter().rev().zip(&writes).all(is_same), "other values came back");

        let written = (0..KEYS).map(|key| put(format!("k{key}").as_bytes(), "1")).collect();
        let at =
            committed(&raw.commit(keys(KEYS).collect(), written).await?).context("4,096 keys")?;
        // Now none of these comparisons holds.
        let lost = raw.commit(keys(KEYS).collect(), vec![]).await?;
        ensure!(!lost.committed && lost.conflicts_total as usize == KEYS, "{:?}", lost.header);
        ensure!(revision(lost.header.as_ref())? >= at, "{:?} after {at}", lost.header);
        ensure!(lost.conflicts.len() == 256 && lost.conflicts.iter().all(|one| one.has_value));
        let deleted = (0..KEYS).map(|key| delete(format!("k{key}").as_bytes())).collect();
        committed(&raw.commit(vec![], deleted).await?)?;
        // A conflict returns up to 1 MiB of current values.
        let lost = raw.commit(asked.iter().copied().map(absent).collect(), vec![]).await?;
        let has: Vec<bool> = lost.conflicts.iter().map(|conflict| conflict.has_value).collect();
        ensure!(has == [true, false, false, false, false, false, false, false], "{has:?}");
        ensure!(
            lost.conflicts
                .iter()
                .all(|one| one.variable.as_ref().is_some_and(|one| one.version > 0))
        );
    }
    cluster.start_node(away)?;
    cluster.same_state().await.context("the node that was away")?;
    cluster.finish().await
}

/// A commit that is resent to another node with the same sequence number gets its original outcome. If that outcome was
/// a conflict, the resent commit conflicts too, even if its comparisons would now hold.
// guarantee: exactly-once
#[tokio::test(flavor = "multi_thread")]
async fn commit_sent_again_is_carried_out_once() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let mut both = Raw::on_leader_and_follower(&cluster).await?;
    let mut other = both.pop().context("two")?;
    let mut raw = both.pop().context("two")?;
    let again = |context: &Option<v1::WriteContext>| {
        context.map(|c| v1::WriteContext { resent: true, ..c })
    };
    other.session = raw.session;
    for _ in 0..2 {
        let context = raw.context();
        let first = raw.commit_in(context, vec![], vec![put(b"count", "1")]).await?;
        let repeated = other.commit_in(again(&context), vec![], vec![put(b"count", "1")]).await?;
        ensure!(committed(&first)? == committed(&repeated)?, "{first:?}, {repeated:?}");
    }
    ensure!(raw.variables(&[b"count"]).await?.variables[0].version == 2, "one came twice");

    // Mark this commit as resent to force it through the log. Otherwise its conflict would not be remembered.
    let context = again(&raw.context());
    let lost = raw.commit_in(context, vec![absent(b"count")], vec![put(b"count", "3")]).await?;
    ensure!(!lost.committed, "{lost:?}");
    let mut deleter = Raw::on_leader_and_follower(&cluster).await?.pop().context("two")?;
    committed(&deleter.commit(vec![], vec![delete(b"count")]).await?)?;
    // A conflict reports variables as of the conflict's revision or a later one. To test the later case, wait until the
    // follower has applied the delete.
    ensure!(other.variables(&[b"count"]).await?.variables[0].version == 0, "it is deleted");
    let repeated =
        other.commit_in(context, vec![absent(b"count")], vec![put(b"count", "3")]).await?;
    ensure!(!repeated.committed && repeated.conflicts_total == 1, "{repeated:?}");
    let told = repeated.conflicts[0].variable.clone().unwrap_or_default();
    ensure!(told.version == 0, "what is there now is nothing: {told:?}");
    ensure!(raw.variables(&[b"count"]).await?.variables[0].version == 0, "it was carried out");
    cluster.finish().await
}

/// The loser of a race for a variable gets its conflict without a log entry. This holds even while other writes are in
/// flight, as they always are for a contended variable. Only the winner's commit needs a log entry.
// guarantee: atomic-commits
#[tokio::test(flavor = "multi_thread")]
async fn conflicts_cost_no_log_entries() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let mut both = Raw::on_leader_and_follower(&cluster).await?;
    let mut winner = Raw::on_leader_and_follower(&cluster).await?.remove(0);
    let first =
        committed(&winner.commit(vec![], vec![put(b"hot", "0"), put(b"still", "0")]).await?)?;
    committed(&winner.commit(vec![], vec![put(b"hot", "1")]).await?)?;
    let leader = cluster.leader().await?;
    let before = cluster.status(leader).await?.requests_proposed;
    let over = Arc::new(AtomicBool::new(false));
    let (won, wins) = tokio::sync::watch::channel(0_u64);
    let winning = tokio::spawn({
        let over = Arc::clone(&over);
        async move {
            let mut wins = 0_u64;
            while !over.load(Ordering::Relaxed) {
                committed(&winner.commit(vec![], vec![put(b"hot", wins.to_string())]).await?)?;
                wins += 1;
                won.send_replace(wins);
            }
            Ok::<u64, anyhow::Error>(wins)
        }
    });
    let mut losses = 0;
    for raw in &mut both {
        let goal = (losses + scale(1000, 50), *wins.borrow() + 10);
        while (losses < goal.0 || *wins.borrow() < goal.1) && !winning.is_finished() {
            losses += 1;
            let lost = raw.commit(vec![is(b"hot", 1, first)], vec![put(b"hot", "lost")]).await?;
            ensure!(!lost.committed, "{lost:?}");
            committed(&raw.commit(vec![is(b"still", 1, first)], vec![]).await?)?;
        }
    }
    over.store(true, Ordering::Relaxed);
    let wins = winning.await??;
    let proposed = cluster.status(leader).await?.requests_proposed - before;
    report(
        "commits that lose to others on their way",
        format!("{losses} conflicts beside {wins} commits: {proposed} requests in the log"),
    );
    ensure!(wins > 10, "nobody was in the way");
    ensure!(proposed == wins, "{} of {losses} losers went through the log", proposed - wins);
    cluster.finish().await
}

/// If a session sends a commit while its previous commit is pending, the two take effect in the order sent. This holds
/// even if the first commit changes whether the second one succeeds.
// guarantee: atomic-commits
#[tokio::test(flavor = "multi_thread")]
async fn commits_of_one_session_that_overlap_keep_their_order() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let mut raw = Raw::on_leader_and_follower(&cluster).await?.remove(0);
    let leader = cluster.leader().await?;
    let followers: Vec<usize> = (0..3).filter(|index| *index != leader).collect();
    committed(&raw.commit(vec![], vec![put(b"x", "1")]).await?)?;
    let send = |mut stm: StmClient<Channel>, request: v1::CommitRequest| {
        tokio::spawn(async move { stm.commit(request).await })
    };
    for round in 0..scale(10, 3) {
        let before = cluster.status(leader).await?.requests_proposed;
        // Nothing is committed until the followers are back.
        for index in &followers {
            cluster.pause(*index)?;
        }
        let (first, second) = (raw.context(), raw.context());
        let first_incomplete = first.context("a number")?.seq;
        let second = second.map(|context| v1::WriteContext { first_incomplete, ..context });
        let (context, writes) = (first, vec![delete(b"x")]);
        let request = v1::CommitRequest { context, writes, ..Default::default() };
        let deletes = send(raw.stm.clone(), request);
        cluster
            .wait("the delete is on its way", || async {
                let now = cluster.status(leader).await.ok()?.requests_proposed;
                (now > before).then_some(())
            })
            .await?;
        let (context, comparisons) = (second, vec![absent(b"x")]);
        let writes = vec![put(b"x", "2")];
        let request = v1::CommitRequest { context, comparisons, writes, ..Default::default() };
        let creates = send(raw.stm.clone(), request);
        let has_arrived = async || {
            let now = Exposition::of(&cluster, leader).await.ok()?;
            let waiting = now.value(r#"holdfast_waiting_calls{queue="proposed"}"#)?;
            let is_proposed = cluster.status(leader).await.ok()?.requests_proposed > before + 1;
            (waiting > 0.0 || is_proposed || creates.is_finished()).then_some(())
        };
        cluster.wait("the second commit waits too, or is answered", has_arrived).await?;
        for index in &followers {
            cluster.resume(*index)?;
        }
        committed(deletes.await??.get_ref())?;
        let created = creates.await??.into_inner();
        ensure!(created.committed, "round {round}: it was answered as if nothing came before");
    }
    cluster.finish().await
}

async fn list(
    raw: &mut Raw,
    key_prefix: &[u8],
) -> Result<Streaming<v1::ListVariablesResponse>, Status> {
    let request =
        v1::ListVariablesRequest { key_prefix: key_prefix.to_vec(), ..Default::default() };
    Ok(raw.stm.list_variables(request).await?.into_inner())
}

/// Reads a whole listing. Also returns the revision that all responses of the listing share.
async fn read(
    mut responses: Streaming<v1::ListVariablesResponse>,
) -> anyhow::Result<(Vec<v1::Variable>, u64)> {
    let (mut variables, mut at) = (Vec::new(), None);
    while let Some(response) = responses.message().await? {
        let this = revision(response.header.as_ref())?;
        ensure!(*at.get_or_insert(this) == this, "{this} behind {at:?}");
        variables.extend(response.variables);
        if response.is_last {
            ensure!(responses.message().await?.is_none(), "more behind the last");
            return Ok((variables, at.context("a revision")?));
        }
    }
    bail!("it ended without its last response")
}

/// Every commit moves a unit from one variable to another, so every listing must have the same sum.
// guarantee: consistent-variable-listings
#[tokio::test(flavor = "multi_thread")]
async fn listings_are_at_one_revision_while_commits_go_on() -> anyhow::Result<()> {
    const ACCOUNTS: usize = 3000;
    let cluster = Cluster::start_three().await?;
    let mut both = Raw::on_leader_and_follower(&cluster).await?;
    let mut reader = both.pop().context("two")?;
    let mut writer = both.pop().context("two")?;
    let key = |nth: usize| format!("account/{nth:05}").into_bytes();
    // Pad the values, so that a listing takes several responses.
    let value = |amount: u64| format!("{amount:0400}");
    let accounts = (0..ACCOUNTS).map(|nth| put(&key(nth), value(100))).collect();
    committed(&writer.commit(vec![], accounts).await?)?;
    committed(&writer.commit(vec![], vec![put(b"another", "1")]).await?)?;
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let writing = tokio::spawn(async move {
        let mut amounts = vec![100_u64; ACCOUNTS];
        for nth in (0..).take_while(|nth| *nth < scale(2000, 0) || !*stopped.borrow()) {
            let (from, to) = (nth % ACCOUNTS, ACCOUNTS - 1 - nth % ACCOUNTS);
            (amounts[from], amounts[to]) = (amounts[from] - 1, amounts[to] + 1);
            let both = [from, to].map(|nth| put(&key(nth), value(amounts[nth])));
            committed(&writer.commit(vec![], both.into()).await?)?;
        }
        Ok::<(), anyhow::Error>(())
    });
    let (mut listings, mut revisions) = (0, std::collections::BTreeSet::new());
    while !writing.is_finished() {
        let responses = list(&mut reader, b"account/").await?;
        let (variables, at) = read(responses).await?;
        ensure!(variables.len() == ACCOUNTS, "{} variables", variables.len());
        ensure!(variables.is_sorted_by(|one, next| one.key < next.key), "out of order");
        ensure!(variables.iter().all(|one| one.mod_revision <= at), "newer than {at}");
        let amounts = variables.iter().map(|one| {
            std::str::from_utf8(&one.value)?.parse::<u64>().map_err(anyhow::Error::from)
        });
        let sum: u64 = amounts.sum::<anyhow::Result<u64>>()?;
        ensure!(sum == 100 * ACCOUNTS as u64, "{sum} at revision {at}");
        (listings, _) = (listings + 1, revisions.insert(at));
        stop.send_replace(revisions.len() >= 4);
    }
    writing.await??;
    report(
        "listings of 3,000 variables while commits go on",
        format!("{listings} at {} revisions, each with the same sum", revisions.len()),
    );
    ensure!(revisions.len() > 1, "nothing went on meanwhile");
    let request = v1::ListVariablesRequest { only_keys: true, ..Default::default() };
    let (keys, _) = read(reader.stm.list_variables(request).await?.into_inner()).await?;
    ensure!(
        keys.len() == ACCOUNTS + 1 && keys.iter().all(|one| one.value.is_empty()),
        "{}",
        keys.len()
    );
    cluster.finish().await
}

/// If a client stops reading a listing that is too large for the flow-control windows and buffers, the node ends the
/// stream. When the client resumes reading, it gets an error that says why.
// guarantee: bounded-resources
#[tokio::test(flavor = "multi_thread")]
async fn listing_that_nobody_reads_is_cut_off() -> anyhow::Result<()> {
    const VALUES: u8 = 40;
    let cluster = Cluster::start(1, Options::default()).await?;
    let mut raw = Raw::on(connect(&cluster.endpoint(0)).await?).await?;
    for nth in 0..VALUES {
        committed(&raw.commit(vec![], vec![put(&[nth], vec![nth; MIB])]).await?)?;
    }
    let (all, _) = read(list(&mut raw, b"").await?).await?;
    ensure!(all.len() == usize::from(VALUES), "{} variables to one that reads", all.len());

    // The listing is cut off after ten seconds. Data already in flight still arrives, followed by the reason. Only
    // reading again reveals whether the listing was cut off. A slow node may not have cut off the listing by then, so
    // retry with longer pauses.
    let mut silence = CUT_OFF_MAX;
    let (told, status) = loop {
        match stop_reading(&mut raw, silence).await? {
            (told, Some(status)) => break (told, status),
            (told, None) if silence >= bound(CUT_OFF_MAX) => {
                bail!("all {told} variables came after {silence:?}: nobody was cut off")
            }
            (_, None) => silence *= 2,
        }
    };
    report(
        "a listing of 40 MiB that nobody reads",
        format!("cut off with {told} MiB on their way"),
    );
    ensure!(told < usize::from(VALUES), "{told}");
    refused(Err::<(), _>(status), Code::ResourceExhausted, "SLOW_READER", &[])?;
    cluster.finish().await
}

/// Opens a listing, leaves it unread, and then reads the rest. Returns the number of variables, and any error that
/// ended the listing early.
async fn stop_reading(raw: &mut Raw, silence: Duration) -> anyhow::Result<(usize, Option<Status>)> {
    let mut unread = list(raw, b"").await?;
    tokio::time::sleep(silence).await;
    let mut told = 0;
    loop {
        match unread.message().await {
            Ok(Some(response)) => told += response.variables.len(),
            Ok(None) => return Ok((told, None)),
            Err(status) => return Ok((told, Some(status))),
        }
    }
}
