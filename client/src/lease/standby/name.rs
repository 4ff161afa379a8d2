//! The two ways to wait while another process's lease has the master's name.

use std::time::Duration;

use holdfast_proto::v1::Reason;
use tokio::time::{sleep, timeout};
use tonic::Code;

use crate::api::{HeldBy, Master, Watch, WatchFilter, WatchOptions};
use crate::base::Error;
use crate::engine::Client;
use crate::lease::queue::{POLL_EVERY, lacks_watch};

/// Pause between two looks for a renewal.
const PAUSE: Duration = Duration::from_millis(100);
/// How long the holder of a name may take to join the queue of the change source.
const JOIN_MAX: Duration = Duration::from_secs(2);
/// How long a silent cluster is given to answer: enough for an election.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(2);

/// Waits until the lease is renewed, or has ended. It polls, because no watch reports a renewal.
pub(super) async fn is_renewed(client: &Client, held: &HeldBy) -> Result<bool, Error> {
    let mut renewed_at = None;
    while let Some(master) = holder(client, held).await? {
        // Each renewal sets this time. The remaining time would not tell: it can also grow when the leader changes.
        if *renewed_at.get_or_insert(master.last_active_unix_ms) != master.last_active_unix_ms {
            return Ok(true);
        }
        sleep(PAUSE).await;
    }
    Ok(false)
}

/// Waits until the lease has ended, however long it is renewed.
///
/// Fails if the lease does not serve this change source, which might otherwise never get an owner.
pub(super) async fn outwait(
    client: &Client,
    held: &HeldBy,
    (source, source_name): (i64, &str),
) -> Result<(), Error> {
    let client = &client.with_timeout(client.call_timeout().min(ANSWER_MAX));
    if let Ok(ended) = timeout(JOIN_MAX, end_of(client, held)).await {
        return ended;
    }
    if !serves_another(client, held, source).await? {
        return end_of(client, held).await;
    }
    let message = format!(
        "the name {} is in use, but not for {source_name}; give each change source its own master name",
        held.name
    );
    Err(in_use(held, message))
}

pub(super) fn in_use(held: &HeldBy, message: String) -> Error {
    let fields = [("lease", &*held.lease.to_string())];
    Error::refused(Reason::LeaseHeld, Code::FailedPrecondition, message, &fields)
}

pub(super) fn owns(master: &str, sources: &[String]) -> Error {
    let message = format!(
        "master {master} owns {} without a lease, and a new lease would end that; release it, or use another name",
        sources.join(", ")
    );
    Error::refused(Reason::LeaseHeld, Code::FailedPrecondition, message, &[])
}

/// Whether a running process has the lease, and neither owns the change source nor waits for it.
///
/// A crash or an outage can leave a lease that never joined the queue. So a lease without claims must be renewed first.
async fn serves_another(client: &Client, held: &HeldBy, source: i64) -> Result<bool, Error> {
    let (sources, mut renewed_at) = (client.change_sources(), None);
    while !sources.is_wanted_by(source, held.lease).await?
        && let Some(master) = holder(client, held).await?
    {
        let active_at = master.last_active_unix_ms;
        if master.claims > 0 || *renewed_at.get_or_insert(active_at) != active_at {
            // It may have claimed this change source since the first read.
            let is_wanted = sources.is_wanted_by(source, held.lease).await?;
            return Ok(!is_wanted && holder(client, held).await?.is_some());
        }
        sleep(POLL_EVERY).await;
    }
    Ok(false)
}

/// Waits for the end of the lease, by a watch.
async fn end_of(client: &Client, held: &HeldBy) -> Result<(), Error> {
    let mut watch: Option<Watch> = None;
    while holder(client, held).await?.is_some() {
        if let Some(watch) = &mut watch {
            watch.next().await?;
            continue;
        }
        let filters = vec![WatchFilter::Master(Some(held.master))];
        match client.watch(WatchOptions { filters, from_revision: None }).await {
            Err(error) if lacks_watch(&error) => sleep(POLL_EVERY).await,
            opened => watch = Some(opened?),
        }
    }
    Ok(())
}

/// The master, while it has the lease.
async fn holder(client: &Client, held: &HeldBy) -> Result<Option<Master>, Error> {
    Ok(client.masters().get(held.master).await?.filter(|master| master.lease == Some(held.lease)))
}
