//! Stands in for a Buildbot master in tests. It opens a lease, claims change sources, writes with a claim's fencing
//! token, and prints what happens as JSON lines. It runs until standard input is closed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use holdfast_client::{BootTime, Claimed, Client, Error, Fence, Instance, LeaseHolder, Opened};
use holdfast_cluster_tests::{
    Event, StandInOptions, boot_us, end_with_parent, patient, report_to_parent,
};
use tokio::sync::watch;

/// How often to read the lease's expiry time. A change of that time shows that the lease was renewed.
const LOOK_EVERY: Duration = Duration::from_millis(2);
/// Pause between two writes.
const WRITE_EVERY: Duration = Duration::from_millis(20);

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() {
    end_with_parent();
    if let Err(error) = run().await {
        say(&Event::Failed { message: format!("{error:#}") });
    }
}

async fn run() -> anyhow::Result<()> {
    let args: StandInOptions =
        serde_json::from_str(&std::env::args().nth(1).context("options as JSON")?)?;
    let client = Client::connect(patient(args.endpoints.clone()));
    let instance = Instance::random();
    let holder = loop {
        let (name, ttl, grace) = (&args.name, args.ttl, args.grace);
        match LeaseHolder::open_with_grace(&client, name, &instance, ttl, grace).await? {
            Opened::Granted(holder) => break Arc::new(holder),
            Opened::HeldBy(_) => tokio::time::sleep(args.claim_every).await,
        }
    };
    let lease = holder.lease();
    say(&Event::Opened { lease: lease.id, master: lease.master });
    let (watched, grace) = (holder.clone(), args.grace);
    let renewals = tokio::spawn(async move {
        match grace {
            Duration::ZERO => watch_renewals(watched, lease.ttl).await,
            grace => watch_attachment(&watched, grace).await,
        }
    });
    let (granted, fence) = watch::channel(None);
    let work = async {
        tokio::try_join!(claim_all(&args, &holder, &granted), write(&args, &holder, fence.clone()))
    };
    let loss = tokio::select! {
        biased;
        loss = holder.lost() => loss,
        done = work => { done?; holder.lost().await }
    };
    say(&Event::Lost { loss: format!("{loss:?}"), at_us: boot_us() });
    renewals.abort();
    let fence: Option<Fence> = *fence.borrow();
    if let (Some(object), Some(fence)) = (args.write_object, fence) {
        write_after_loss(&args, &client, &holder, object, fence).await;
    }
    // Print nothing more, and run until told to exit.
    std::future::pending().await
}

/// Tries two writes after the lease is lost. The first goes through the `LeaseHolder`, which reports the loss. The
/// second goes straight to the cluster with the stale fencing token.
async fn write_after_loss(
    args: &StandInOptions,
    client: &Client,
    holder: &LeaseHolder,
    object: i64,
    fence: Fence,
) {
    let began_us = boot_us();
    let result = text_of(holder.set_fenced(object, "work", "after the loss", fence).await);
    say(&Event::Wrote { began_us, at_us: boot_us(), result });
    // Wait until another master owns the change source, because the fence protects nothing before that.
    loop {
        let source = client.change_sources().get(fence.change_source).await;
        let owner = source.ok().flatten().and_then(|source| source.claimant);
        if owner.is_some_and(|owner| owner.token != fence.token) {
            break;
        }
        tokio::time::sleep(args.claim_every).await;
    }
    let written = client.state().set_fenced(object, "work", "under an old fence", fence).await;
    say(&Event::StaleWrite { result: text_of(written) });
}

/// Prints an event for each lease renewal, and derives the time at which the renewal was first sent from the lease's
/// expiry. The holder computes that expiry as the sending time, plus the TTL, minus a safety margin.
async fn watch_renewals(holder: Arc<LeaseHolder>, ttl: Duration) {
    let counted = ttl - ttl / 100 - Duration::from_millis(10);
    let mut last = Duration::ZERO;
    loop {
        let until = holder.lost_at().since_boot();
        if until != last && holder.is_live() {
            last = until;
            say(&Event::Renewed { sent_us: micros(until.saturating_sub(counted)) });
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Reports when the lease has become attached to a node. This shows in the lease's expiry time: once the lease is
/// attached, the expiry is at most `grace` in the future, and every answer from the node postpones it.
async fn watch_attachment(holder: &LeaseHolder, grace: Duration) {
    let mut last = None;
    loop {
        let until = holder.lost_at();
        let is_attached = until.since(BootTime::now()) <= grace;
        if is_attached && last.is_some_and(|last| last < until) {
            return say(&Event::Attached);
        }
        last = is_attached.then_some(until);
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

async fn claim_all(
    args: &StandInOptions,
    holder: &LeaseHolder,
    granted: &watch::Sender<Option<Fence>>,
) -> anyhow::Result<()> {
    let mut wanted: BTreeSet<i64> = args.sources.iter().copied().collect();
    let mut tokens = BTreeMap::new();
    let mut tries = tokio::time::interval(args.claim_every);
    while !wanted.is_empty() {
        tries.tick().await;
        let sent_us = boot_us();
        let claims =
            wanted.iter().map(|&source| async move { (source, holder.claim(source).await) });
        let answers = futures::future::join_all(claims).await;
        let at_us = boot_us();
        for (source, claimed) in answers {
            match claimed {
                Ok(Claimed::Granted { token }) => {
                    wanted.remove(&source);
                    tokens.insert(source, token);
                    say(&Event::Granted { source, token, sent_us, at_us });
                }
                Ok(Claimed::AlreadyClaimed(_)) | Err(Error::LeaseLost { .. }) => {}
                Err(error) => bail!("claim of {source}: {error}"),
            }
        }
    }
    say(&Event::AllGranted { at_us: boot_us() });
    let first = args.sources.first().and_then(|source| tokens.get_key_value(source));
    granted
        .send_replace(first.map(|(source, token)| Fence { change_source: *source, token: *token }));
    Ok(())
}

async fn write(
    args: &StandInOptions,
    holder: &LeaseHolder,
    mut fence: watch::Receiver<Option<Fence>>,
) -> anyhow::Result<()> {
    let Some(object) = args.write_object else { return Ok(()) };
    let Some(fence) = *fence.wait_for(Option::is_some).await? else { return Ok(()) };
    for number in 0_u64.. {
        let began_us = boot_us();
        let written = holder.set_fenced(object, "work", number.to_string(), fence).await;
        let is_over = matches!(written, Err(Error::LeaseLost { .. }));
        say(&Event::Wrote { began_us, at_us: boot_us(), result: text_of(written) });
        if is_over {
            break;
        }
        tokio::time::sleep(WRITE_EVERY).await;
    }
    Ok(())
}

fn text_of<T>(result: Result<T, Error>) -> String {
    match result {
        Ok(_) => "ok".to_owned(),
        Err(error) => error.reason().map_or_else(|| error.to_string(), str::to_owned),
    }
}

fn micros(since_boot: Duration) -> u64 {
    u64::try_from(since_boot.as_micros()).expect("no machine runs that long")
}

fn say(event: &Event) {
    report_to_parent(&serde_json::to_string(event).expect("an event has no map"));
}
