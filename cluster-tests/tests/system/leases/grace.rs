//! A lease with a grace period expires soon after its holder's connection breaks. Such a lease survives node restarts.
//! If the lease is lost, its holder finds out in time.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures::StreamExt as _;
use futures::channel::mpsc;
use holdfast_client::{BootTime, Claimed, Client, Instance, LeaseHolder, Loss, Opened};
use holdfast_cluster_tests::{
    Cluster, Event, HANG, LONG_TTL, Options, Percentiles, StandIn, StandInOptions, bound, connect,
    holder, is_timed, lasting, millis, report, scale, timed, wait_for,
};
use holdfast_proto::v1;
use holdfast_proto::v1::masters_client::MastersClient;
use tonic::transport::Channel;
use tonic::{Status, Streaming};
use tonic_types::StatusExt as _;

/// Maximum time from the expiry of a lease until a waiting master is granted its change source.
const TAKE_OVER_MAX: Duration = millis(350);

/// Returns a ttl far longer than any test waits, so that a lease can only expire through its shorter grace period.
fn ttl() -> Duration {
    timed(Duration::from_secs(60), LONG_TTL)
}

// guarantee: lease-grace
#[tokio::test(flavor = "multi_thread")]
async fn heir_of_a_killed_holder_waits_for_the_grace_alone() -> anyhow::Result<()> {
    let grace = lasting(Duration::from_secs(1));
    let cluster = Cluster::start_three().await?;
    let client = cluster.client();
    let source = client.change_sources().find_id("wanted").await?;
    let heir = holder(&client, "heir", LONG_TTL).await?;
    let mut took = Vec::new();
    for round in 0..scale(20, timed(2, 1)) {
        let options = StandInOptions {
            ttl: ttl(),
            grace,
            sources: vec![source],
            ..StandInOptions::new(&format!("owner-{round}"), cluster.endpoints())
        };
        let mut owner = StandIn::start(&options)?;
        owner.all_granted().await?;
        if !owner.seen().contains(&Event::Attached) {
            owner.next("attached", HANG, attached_event).await?;
        }
        let killed = BootTime::now();
        owner.kill();
        let granted = tokio::time::timeout(HANG, heir.await_claim(source)).await;
        took.push(BootTime::now().since(killed));
        let token = granted.context("the heir is granted it")??;
        ensure!(heir.release(source, token).await?, "it was ours");
    }
    let took = Percentiles::of(took);
    let lease = format!("{} s of grace and a {} s lease", grace.as_secs(), ttl().as_secs());
    report(&format!("kill -9 of a holder with {lease}: to the heir's grant"), &took);
    // The cluster's clock counts whole milliseconds.
    ensure!(took.best() + millis(2) >= grace, "{took}: the grace was cut short");
    ensure!(took.worst() <= grace + bound(TAKE_OVER_MAX), "{took}");
    cluster.finish().await
}

// guarantee: lease-grace, graceful-shutdown
#[tokio::test(flavor = "multi_thread")]
async fn holder_keeps_its_lease_while_nodes_stop_and_are_killed() -> anyhow::Result<()> {
    // The grace period must outlast an election.
    let grace = Duration::from_secs(timed(4, 10));
    let cluster = Cluster::start(3, Options::electing()).await?;
    let client = cluster.client();
    let kept = Kept::begin(&client, &client, grace).await?;
    for node in 0..cluster.size() {
        cluster.stop(node).await?;
        cluster.start_node(node)?;
        cluster.settled().await?;
        ensure!(kept.holder.is_live(), "lost while n{node} was stopped and started");
    }
    for node in 0..cluster.size() {
        cluster.restart(node)?;
        cluster.settled().await?;
        ensure!(kept.holder.is_live(), "lost while n{node} was killed and started");
    }
    // Sleep past the grace period. If a restart had shortened the lease to the grace period, the lease would expire.
    tokio::time::sleep(grace + millis(500)).await;
    kept.end().await?;
    report("all nodes stopped, then killed, one by one, under a lease with a grace", "kept");
    cluster.finish().await
}

// guarantee: lease-grace
#[tokio::test(flavor = "multi_thread")]
async fn holder_keeps_its_lease_when_its_connection_moves() -> anyhow::Result<()> {
    let grace = lasting(Duration::from_secs(2));
    let cluster = Cluster::start(3, Options { hide_endpoints: true, ..Options::default() }).await?;
    let proxies = cluster.proxies().await?;
    let behind = cluster.client_behind(&proxies);
    let kept = Kept::begin(&cluster.client(), &behind, grace).await?;
    for round in 0..scale(6, 1) {
        for (nth, proxy) in proxies.iter().enumerate() {
            // Test both kinds of cut: refused connections, and a silent stall.
            if (nth + round) % 2 == 0 {
                proxy.cut().await?
            } else {
                proxy.stall()
            }
            // Sleep past the grace period. If the lease still depended on the cut connection, it would expire now.
            tokio::time::sleep(grace + millis(500)).await;
            ensure!(kept.holder.is_live(), "round {round}: lost with its connection to n{nth}");
            if (nth + round) % 2 == 0 { proxy.heal().await? } else { proxy.pass() }
        }
    }
    kept.end().await?;
    report("each connection of a holder with a grace cut and stalled in turn", "kept");
    cluster.finish().await
}

// guarantee: holder-knows-first, lease-grace
#[tokio::test(flavor = "multi_thread")]
async fn holder_cut_off_knows_before_its_heir_has_it() -> anyhow::Result<()> {
    let grace = lasting(Duration::from_secs(1));
    let cluster = Cluster::start(3, Options { hide_endpoints: true, ..Options::default() }).await?;
    let client = cluster.client();
    let source = client.change_sources().find_id("wanted").await?;
    let heir = holder(&client, "heir", LONG_TTL).await?;
    let mut leads = Vec::new();
    for round in 0..scale(21, 3) {
        let proxies = cluster.proxies().await?;
        let behind = cluster.client_behind(&proxies);
        let owner = with_grace(&behind, &format!("owner-{round}"), grace).await?;
        let claimed = owner.claim(source).await?;
        ensure!(matches!(claimed, Claimed::Granted { .. }), "{claimed:?}");
        attached(&owner, grace).await?;
        for (nth, proxy) in proxies.iter().enumerate() {
            if nth > 0 {
                // A deliberate sleep, so that the next cut hits the holder while it moves to another node.
                tokio::time::sleep(millis(round as u64 % 7)).await;
            }
            match round % 3 {
                0 => proxy.cut().await?,
                1 => proxy.stall(),
                // Stall only the requests. Stalling only the answers would not end the lease, because the cluster would
                // still receive the renewals.
                _ => proxy.up(holdfast_cluster_tests::Flow::Stall),
            }
        }
        let cut = BootTime::now();
        let loss = async { (owner.lost().await, BootTime::now()) };
        let grant = async { (heir.await_claim(source).await, BootTime::now()) };
        let both = tokio::time::timeout(HANG, async { tokio::join!(loss, grant) }).await;
        let ((loss, lost_at), (granted, granted_at)) = both.context("lost and granted")?;
        ensure!(loss == Loss::Expired, "{loss:?}");
        ensure!(owner.lost_at() < granted_at, "round {round}: it was live at its heir's grant");
        // The holder must notice the lost lease before the next grant. Load delays timers, so check only if timed.
        ensure!(
            lost_at < granted_at || !is_timed(),
            "round {round}: {:?} late",
            lost_at.since(granted_at)
        );
        // A node shortens the lease only after a stalled connection has been silent for the grace period. A renewal in
        // flight can add a further third of the grace period.
        let took = granted_at.since(cut);
        ensure!(took <= bound(grace * 5 / 2), "round {round}: granted {took:?} after the last cut");
        leads.push(granted_at.since(lost_at));
        ensure!(heir.release(source, granted?).await?, "it was ours");
    }
    report("holder with a grace cut off: from lost to the heir's grant", Percentiles::of(leads));
    cluster.finish().await
}

// guarantee: bounded-resources, checked-input
#[tokio::test(flavor = "multi_thread")]
async fn a_node_has_4096_attached_leases_and_no_more() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let channel = connect(&cluster.endpoint(0)).await?;
    let reason = |answer: Result<_, Status>| {
        let status = answer.err().context("refused")?;
        let info = status.get_details_error_info().context("it says why")?;
        Ok::<_, anyhow::Error>((info.reason, status.message().to_owned()))
    };
    let (refused, message) = reason(attach(&channel, "default", 99).await)?;
    ensure!(refused == "BAD_REQUEST" && message.contains("silence_ms is 99"), "{message}");
    let (refused, message) = reason(attach(&channel, &"n".repeat(1025), 100).await)?;
    ensure!(refused == "NAME_TOO_LONG", "{refused}: {message}");
    let mut streams = Vec::new();
    for _ in 0..4096 {
        streams.push(attach(&channel, "default", 0).await?);
    }
    let (refused, message) = reason(attach(&channel, "default", 0).await)?;
    ensure!(refused == "OVERLOADED", "{refused}: {message}");
    streams.pop();
    wait_for("there is room for another one", HANG, || async {
        attach(&channel, "default", 100).await.ok()
    })
    .await?;
    cluster.finish().await
}

/// The request sender and the response stream of one `AttachLease` call.
type Attached = (mpsc::Sender<v1::AttachLeaseRequest>, Streaming<v1::AttachLeaseResponse>);

/// Opens an `AttachLease` stream with an arbitrary lease id, and waits for the node's first response.
async fn attach(channel: &Channel, namespace: &str, silence_ms: u32) -> Result<Attached, Status> {
    let namespace = namespace.to_owned();
    let first = v1::AttachLeaseRequest { namespace, lease_id: 7, renewal: 3, silence_ms };
    let (sender, more) = mpsc::channel(1);
    let messages = futures::stream::iter([first]).chain(more);
    let mut masters = MastersClient::new(channel.clone());
    let mut answers = masters.attach_lease(messages).await?.into_inner();
    let answer = answers.message().await?;
    let renewal = answer.map(|answer| answer.renewal);
    if renewal != Some(3) {
        return Err(Status::internal(format!("it answers {renewal:?}")));
    }
    Ok((sender, answers))
}

/// A lease holder that must keep its claim on `source` through all faults. `Kept::end` checks that it did.
struct Kept {
    holder: LeaseHolder,
    /// A client that is not affected by any fault.
    client: Client,
    source: i64,
    /// The claim's fencing token. Each grant has a higher token, so a change reveals that the claim was lost.
    token: u64,
}

impl Kept {
    async fn begin(client: &Client, behind: &Client, grace: Duration) -> anyhow::Result<Kept> {
        let source = client.change_sources().find_id("kept").await?;
        let holder = with_grace(behind, "keeper", grace).await?;
        let Claimed::Granted { token } = holder.claim(source).await? else { bail!("it was free") };
        attached(&holder, grace).await?;
        Ok(Kept { holder, client: client.clone(), source, token })
    }

    /// Checks that the original claim was held without interruption.
    async fn end(self) -> anyhow::Result<()> {
        self.holder.check()?;
        let sources = self.client.change_sources();
        let found = sources.get(self.source).await?.context("it is there")?;
        let owner = found.claimant.context("nobody owns it")?;
        ensure!(owner.token == self.token, "{owner:?}, and granted under {}", self.token);
        ensure!(owner.lease == Some(self.holder.lease().id), "{owner:?}");
        ensure!(self.holder.release(self.source, self.token).await?, "it was ours");
        self.holder.close().await?;
        Ok(())
    }
}

async fn with_grace(client: &Client, name: &str, grace: Duration) -> anyhow::Result<LeaseHolder> {
    match LeaseHolder::open_with_grace(client, name, &Instance::random(), ttl(), grace).await? {
        Opened::Granted(holder) => Ok(holder),
        Opened::HeldBy(by) => bail!("the lease of {name} is taken: {by:?}"),
    }
}

/// Waits until a node has confirmed that the lease is attached. From then on, the grace period determines the expiry.
pub(crate) async fn attached(holder: &LeaseHolder, grace: Duration) -> anyhow::Result<()> {
    let first = wait_for("a node is told", HANG, || async {
        let until = holder.lost_at();
        (until.since(BootTime::now()) <= grace).then_some(until)
    })
    .await?;
    wait_for("it answers", HANG, || async { (holder.lost_at() > first).then_some(()) }).await
}

fn attached_event(event: &Event) -> Option<()> {
    matches!(event, Event::Attached).then_some(())
}
