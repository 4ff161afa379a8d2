//! Tests of how a holder tracks its lease's expiry.

use std::assert_matches;
use std::cell::RefCell;
use std::time::{Duration, Instant};

use holdfast_client::{
    Applied, BootTime, Claimed, Client, Error, Instance, LeaseHolder, Loss, Opened, Origin,
};
use holdfast_proto::v1;
use prost::Message as _;
use tonic::Code;
use tracing::span;

use crate::fake::{Action, Gate, Node, SHORT, Seen, client, in_time};

/// The ttl of a lease that must be renewed. A renewal is due after a third of it, which leaves more than [`SHORT`].
const TTL: Duration = Duration::from_secs(4);

pub(crate) async fn open(client: &Client, ttl: Duration) -> Result<LeaseHolder, Error> {
    match in_time(LeaseHolder::open(client, "master-a", &Instance::random(), ttl)).await? {
        Opened::Granted(holder) => Ok(holder),
        Opened::HeldBy(other) => panic!("held by {other:?}"),
    }
}

// guarantee: holder-knows-first
#[tokio::test]
async fn lease_is_lost_in_time_when_renewals_stall() -> Result<(), Error> {
    let node = Node::start(1).await;
    node.on("keep_alive", [Action::Hang]);
    let client = client(&[&node]);
    let begun = Instant::now();
    let holder = open(&client, SHORT).await?;
    assert!(holder.is_live());
    let opened = node.seen("open_lease");
    assert_eq!(opened.len(), 1);
    assert_eq!(in_time(holder.lost()).await, Loss::Expired);
    // The holder starts the TTL before it sends the request. The cluster starts the TTL later, when it grants the
    // lease. Both happen before `open` returns.
    let told = begun.elapsed();
    assert!(told >= SHORT - SHORT / 100 - Duration::from_millis(10), "too early: {told:?}");
    assert!(!holder.is_live() && holder.check().is_err());
    assert!(holder.lost_at() <= BootTime::now());
    Ok(())
}

// The holder starts the TTL before sending its request, so the lease ends at the holder first, then at the cluster.
// guarantee: holder-knows-first
#[tokio::test]
async fn count_begins_before_the_first_transmission() -> Result<(), Error> {
    let node = Node::start(1).await;
    let (gate, ttl) = (Gate::default(), Duration::from_secs(3600));
    node.on("open_lease", [gate.then(Action::Grant)]);
    let client = client(&[&node]);
    let (holder, sent) = tokio::join!(open(&client, ttl), async {
        node.await_seen("open_lease", 1).await;
        let sent = BootTime::now();
        gate.open();
        sent
    });
    assert!(holder?.lost_at() <= sent + (ttl - ttl / 100 - Duration::from_millis(10)));
    Ok(())
}

// guarantee: holder-knows-first
#[tokio::test]
async fn renewals_keep_a_lease_alive() -> Result<(), Error> {
    let node = Node::start(1).await;
    let client = client(&[&node]);
    let holder = open(&client, TTL).await?;
    let first_end = holder.lost_at();
    node.await_seen("keep_alive", 4).await;
    // Renewals are a third of the TTL apart, so the fourth comes after the lease's original expiry.
    assert!(BootTime::now() > first_end && holder.is_live());
    let seqs: Vec<u64> = node.seen("keep_alive").iter().map(Seen::seq).collect();
    assert_eq!(seqs[..4], [2, 3, 4, 5], "each is a write of its own");
    for renewal in node.seen("keep_alive") {
        assert!(renewal.timeout < TTL, "it may not outlast the lease: {:?}", renewal.timeout);
    }
    Ok(())
}

// guarantee: holder-knows-first
#[tokio::test]
async fn late_reply_revives_nothing_and_no_renewal_follows() -> Result<(), Error> {
    let node = Node::start(1).await;
    let gate = Gate::default();
    node.on("keep_alive", [gate.then(Action::Grant)]);
    let client = client(&[&node]);
    let holder = open(&client, TTL).await?;
    node.await_seen("keep_alive", 1).await;
    assert_eq!(in_time(holder.lost()).await, Loss::Expired);
    let sent = node.seen("keep_alive").len();
    // Let the delayed renewal through, which grants another hour. The holder must still treat the lease as lost.
    gate.open();
    let error = holder.claim(3).await.expect_err("lost");
    assert_matches!(error, Error::LeaseLost { lease: 5, applied: Applied::No });
    assert_eq!(node.seen("claim").len(), 0, "it was not even sent");
    // Wait two more renewal periods.
    tokio::time::sleep(TTL * 2 / 3).await;
    assert!(!holder.is_live());
    assert_eq!(holder.lost().await, Loss::Expired);
    assert_eq!(node.seen("keep_alive").len(), sent);
    Ok(())
}

// guarantee: one-lease-per-master, holder-knows-first
#[tokio::test]
async fn lease_that_the_cluster_has_ended_is_lost_at_once() -> Result<(), Error> {
    let node = Node::start(1).await;
    node.on("keep_alive", [node.refusal(Code::FailedPrecondition, "LEASE_LOST")]);
    let client = client(&[&node]);
    let holder = open(&client, Duration::from_secs(6)).await?;
    let end = holder.lost_at();
    assert_eq!(in_time(holder.lost()).await, Loss::Ended);
    assert!(holder.lost_at() < end);
    Ok(())
}

// The lease survives a leader election that happens during a renewal.
// guarantee: holder-knows-first
#[tokio::test]
async fn renewal_survives_a_broken_connection_and_an_election() -> Result<(), Error> {
    let (one, two) = (Node::start(1).await, Node::start(2).await);
    one.on("keep_alive", [Action::Cut]);
    two.on("keep_alive", [two.no_leader(), two.no_leader(), two.no_leader(), Action::Grant]);
    let client = client(&[&one, &two]);
    let holder = open(&client, Duration::from_secs(6)).await?;
    let end = holder.lost_at();
    let moved = async {
        while holder.lost_at() <= end {
            assert!(holder.is_live());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    in_time(moved).await;
    assert!(two.seen("keep_alive")[0].is_resent());
    Ok(())
}

// guarantee: holder-knows-first
#[tokio::test]
async fn claim_that_the_lease_does_not_outlive_is_lost_with_it() -> Result<(), Error> {
    let node = Node::start(1).await;
    node.script(|seen| match seen.call {
        "keep_alive" | "claim" => Action::Hang,
        _ => Action::Grant,
    });
    let client = client(&[&node]);
    let holder = open(&client, SHORT).await?;
    let error = in_time(holder.claim(3)).await.expect_err("it hangs");
    // Whether the call times out or the lease expires first, the claim is reported as unknown, never as granted.
    assert_eq!(error.applied(), Applied::Unknown);
    in_time(holder.lost()).await;
    Ok(())
}

#[tokio::test]
async fn claims_and_close_go_through_while_the_lease_lives() -> Result<(), Error> {
    let node = Node::start(1).await;
    let client = client(&[&node]);
    // Open the lease on another thread, as a real program would.
    let holder = tokio::spawn(async move { open(&client, Duration::from_secs(60)).await });
    let holder = holder.await.expect("it does not panic")?;
    assert_eq!(holder.claim(3).await?, Claimed::Granted { token: 9 });
    assert_eq!(holder.close().await?, 2);
    assert_eq!(node.seen("close_lease").len(), 1);
    assert_eq!(node.seen("close_session").len(), 1, "a master's session ends with its lease");
    Ok(())
}

#[tokio::test]
async fn dropped_holder_renews_no_more() -> Result<(), Error> {
    let node = Node::start(1).await;
    let client = client(&[&node]);
    let holder = open(&client, TTL).await?;
    node.await_seen("keep_alive", 1).await;
    drop(holder);
    // A renewal that was in flight arrives before this read.
    client.state().get(1, "key").await?;
    let seen = node.seen("keep_alive").len();
    tokio::time::sleep(TTL * 2 / 3).await;
    assert_eq!(node.seen("keep_alive").len(), seen);
    Ok(())
}

// guarantee: one-lease-per-master
#[tokio::test]
async fn holder_keeps_the_secret_file_locked() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let path = dir.path().join("instance");
    let node = Node::start(1).await;
    let client = client(&[&node]);
    let instance = Instance::from_file(&path)?;
    let ttl = Duration::from_secs(60);
    let Opened::Granted(holder) = LeaseHolder::open(&client, "master-a", &instance, ttl).await?
    else {
        panic!("it is free");
    };
    drop(instance);
    assert_eq!(Instance::from_file(&path)?.origin(), Origin::Unlocked);
    drop(holder);
    Ok(())
}

// guarantee: one-lease-per-master
#[tokio::test]
async fn other_instance_is_named() -> Result<(), Error> {
    let node = Node::start(1).await;
    let name = "master-a".to_owned();
    let holder = v1::LeaseHolder { master_id: 1, name, lease_id: 4, lease_remaining_ms: 1500 };
    let outcome = Some(v1::open_lease_response::Outcome::HeldBy(holder));
    let response = v1::OpenLeaseResponse { header: None, outcome };
    node.on("open_lease", [Action::Reply(response.encode_to_vec())]);
    let client = client(&[&node]);
    let opened = LeaseHolder::open(&client, "master-a", &Instance::random(), TTL).await?;
    let Opened::HeldBy(holder) = opened else { panic!("it is held by another") };
    assert_eq!((holder.lease, holder.remaining), (4, Duration::from_millis(1500)));
    Ok(())
}

// In a past bug, the loss of a lease was reported only if the program checked the lease.
// guarantee: lost-locks-are-reported
#[tokio::test]
async fn loss_is_logged_once_even_if_the_runtime_was_blocked() -> Result<(), Error> {
    tracing::subscriber::set_global_default(Warnings).expect("no other test sets one");
    let losses =
        || WARNINGS.with_borrow(|all| all.iter().filter(|it| it.contains("is lost:")).count());
    let node = Node::start(1).await;
    let client = client(&[&node]);
    open(&client, Duration::from_secs(3600)).await?.close().await?;
    assert_eq!(losses(), 0, "its holder has ended it");

    node.on("keep_alive", [Action::Hang]);
    let holder = open(&client, SHORT).await?;
    in_time(async {
        while losses() == 0 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    drop(holder);
    assert_eq!(losses(), 1);

    let holder = open(&client, SHORT).await?;
    std::thread::sleep(SHORT);
    drop(holder);
    assert_eq!(losses(), 2);
    Ok(())
}

#[tokio::test]
async fn refused_claim_tells_of_the_end_of_the_lease() -> Result<(), Error> {
    let node = Node::start(1).await;
    node.on("claim", [node.refusal(Code::FailedPrecondition, "LEASE_LOST")]);
    let holder = open(&client(&[&node]), Duration::from_secs(3600)).await?;
    let error = holder.claim(3).await.expect_err("refused");
    assert_matches!(error, Error::LeaseLost { applied: Applied::No, .. });
    assert!(!holder.is_live());
    Ok(())
}

// The cluster may apply the renewal, and so shorten the lease, even if its answer never arrives.
#[tokio::test]
async fn renewal_for_the_grace_counts_before_it_is_sent() -> Result<(), Error> {
    let node = Node::start(1).await;
    let stopping = node.refusal(Code::Unavailable, "SHUTTING_DOWN");
    node.script(move |seen| match seen.call {
        "attach_lease" => stopping.clone(),
        "keep_alive" => Action::Hang,
        _ => Action::Grant,
    });
    let grace = Duration::from_secs(600);
    let holder = LeaseHolder::open_for_locks(&client(&[&node]), 6 * grace, grace).await?;
    node.await_seen("keep_alive", 1).await;
    assert!(holder.lost_at() < BootTime::now() + grace);
    Ok(())
}

thread_local! {
    static WARNINGS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// A `tracing` subscriber that records warnings separately for each thread.
struct Warnings;

impl tracing::Subscriber for Warnings {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        *metadata.level() == tracing::Level::WARN
    }

    fn event(&self, event: &tracing::Event<'_>) {
        WARNINGS.with_borrow_mut(|all| all.push(format!("{event:?}")));
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
