//! All change sources in a group have the same owner at all times, even while owners and leaders are killed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::{Change, Claimed, Client, Event, Watch, WatchFilter, WatchOptions};
use holdfast_cluster_tests::{
    Chaos, Cluster, Event as Said, HANG, LONG_TTL, Options, StandIn, StandInOptions, holder,
    is_timed, millis, report, scale, timed,
};

const GROUPS: usize = 3;
const MEMBERS: usize = 4;

/// The owner of a change source, as master id and fencing token. `None` means unowned.
type Owner = Option<(i64, u64)>;

/// Tracks the owner of each group of change sources, from the changes that a watch reports.
// guarantee: groups-move-together, one-owner
struct Seen {
    members: BTreeMap<String, BTreeSet<i64>>,
    /// The owner of each group. `tokens` has the highest token that each group has had.
    owners: BTreeMap<String, Owner>,
    tokens: BTreeMap<String, u64>,
    grants: usize,
}

impl Seen {
    /// Checks all changes of one revision. A group's members must change together, to one owner. The group must go from
    /// unowned to owned, or from owned to unowned. The group's tokens must rise.
    fn take_in(&mut self, changes: &[Change]) -> anyhow::Result<()> {
        let mut changed: BTreeMap<&str, Vec<(i64, Owner)>> = BTreeMap::new();
        for change in changes {
            if let Event::ChangeSource { id, owner, group: Some(group), .. } = &change.event {
                changed.entry(group).or_default().push((*id, *owner));
            }
        }
        for (group, members) in changed {
            let ids: BTreeSet<i64> = members.iter().map(|(id, _)| *id).collect();
            let (_, owner) = members[0];
            ensure!(ids == self.members[group], "only {ids:?} of {group}: {changes:?}");
            ensure!(members.iter().all(|(_, other)| *other == owner), "{group}: {changes:?}");
            let before = self.owners.insert(group.to_owned(), owner).flatten();
            ensure!(before.is_some() != owner.is_some(), "{group} from {before:?} to {owner:?}");
            let Some((_, token)) = owner else { continue };
            self.grants += 1;
            let highest = self.tokens.insert(group.to_owned(), token).unwrap_or(0);
            ensure!(highest < token, "the fence of {group} went from {highest} to {token}");
            ensure!(changes.iter().all(|c| c.revision == token), "{token}: {changes:?}");
        }
        Ok(())
    }
}

/// Reads a watch revision by revision, until it reports a change of the change source `last`.
async fn read(mut watch: Watch, mut seen: Seen, last: i64) -> anyhow::Result<Seen> {
    let mut pending: Vec<Change> = Vec::new();
    loop {
        let change = watch.next().await?;
        if pending.first().is_some_and(|first| first.revision < change.revision) {
            seen.take_in(&std::mem::take(&mut pending))?;
        }
        if matches!(change.event, Event::ChangeSource { id, .. } if id == last) {
            return Ok(seen);
        }
        pending.push(change);
    }
}

// guarantee: groups-move-together, one-owner
#[tokio::test(flavor = "multi_thread")]
async fn members_change_hands_together_while_owners_and_leaders_are_killed() -> anyhow::Result<()> {
    let cluster = Arc::new(Cluster::start(3, Options::electing()).await?);
    let chaos = Chaos::start(cluster.clone(), millis(2500), millis(700));
    workload(&cluster, chaos).await?;
    cluster.finish().await
}

/// Kills one owner after another, and checks each change of ownership that a watch reports.
pub(crate) async fn workload(cluster: &Cluster, chaos: Chaos) -> anyhow::Result<()> {
    let rounds = scale(20, 2);
    let client = cluster.client();
    let members = groups(&client).await?;
    let all: Vec<i64> = members.values().flatten().copied().collect();
    let last = client.change_sources().find_id("last").await?;
    let filters = vec![WatchFilter::ChangeSource(None)];
    let watch = client.watch(WatchOptions { filters, ..WatchOptions::default() }).await?;
    let (owners, tokens) = (BTreeMap::new(), BTreeMap::new());
    let reader = tokio::spawn(read(watch, Seen { members, owners, tokens, grants: 0 }, last));

    let mut owner = stand_in(cluster, 0, &all)?;
    let mut lease = owner.next("its lease", HANG, opened).await?;
    owner.all_granted().await?;
    let mut round = 0;
    while round < rounds || (chaos.kills().is_empty() && chaos.is_running()) {
        round += 1;
        let mut heir = stand_in(cluster, round, &all)?;
        let heirs_lease = heir.next("its lease", HANG, opened).await?;
        tokio::time::sleep(millis(rand::random_range(0..800))).await;
        owner.kill();
        if !is_timed() {
            client.masters().close_lease(lease).await?;
        }
        heir.all_granted().await?;
        (owner, lease) = (heir, heirs_lease);
    }
    owner.kill();
    let kills = chaos.stop().await?;
    // Claim the change source `last`. The task that reads the watch stops when it sees this change.
    let end = holder(&client, "end", LONG_TTL).await?;
    let claimed = end.claim(last).await?;
    ensure!(matches!(claimed, Claimed::Granted { .. }), "{claimed:?}");
    let seen = tokio::time::timeout(HANG, reader).await.context("the watch goes on")???;
    ensure!(seen.grants > round * GROUPS, "{} grants in {round} rounds", seen.grants);
    ensure!(!kills.is_empty(), "no leader was killed");
    report(
        "groups of 4 sources under kills of owners and leaders",
        format!(
            "{} grants, {round} owners and {} leaders killed, 0 groups apart",
            seen.grants,
            kills.len()
        ),
    );
    end.close().await?;
    Ok(())
}

/// Ids of the change sources of each group.
async fn groups(client: &Client) -> anyhow::Result<BTreeMap<String, BTreeSet<i64>>> {
    let sources = client.change_sources();
    let mut groups: BTreeMap<String, BTreeSet<i64>> = BTreeMap::new();
    for nth in 0..GROUPS * MEMBERS {
        let (id, group) =
            (sources.find_id(&format!("member-{nth}")).await?, format!("group-{}", nth % GROUPS));
        ensure!(sources.set_group(id, Some(&group)).await?, "it was in none");
        ensure!(!sources.set_group(id, Some(&group)).await?, "it is in it already");
        groups.entry(group).or_default().insert(id);
    }
    let listed = sources.list(None, None).await?;
    let is_listed = |id: i64, group: &str| {
        listed.iter().any(|source| source.id == id && source.group.as_deref() == Some(group))
    };
    let all_listed = groups.iter().all(|(group, ids)| ids.iter().all(|&id| is_listed(id, group)));
    ensure!(all_listed, "{listed:?}");
    Ok(groups)
}

fn stand_in(cluster: &Cluster, round: usize, sources: &[i64]) -> anyhow::Result<StandIn> {
    let name = format!("owner-{round}");
    StandIn::start(&StandInOptions {
        // Under load an election can outlast a short ttl. Untimed runs use a long ttl and end each lease explicitly.
        ttl: timed(Duration::from_secs(3), 10 * HANG),
        claim_every: millis(timed(50, 500)),
        sources: sources.to_vec(),
        ..StandInOptions::new(&name, cluster.endpoints())
    })
}

fn opened(event: &Said) -> Option<u64> {
    if let Said::Opened { lease, .. } = event { Some(*lease) } else { None }
}
