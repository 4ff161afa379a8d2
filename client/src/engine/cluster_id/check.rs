//! Checks that a client's configured endpoints belong to one cluster.
//!
//! The first answer decides which cluster a client uses. Before that answer is returned, the other configured endpoints
//! are asked once for their cluster id. If an id differs, the call fails and names both clusters. Without this check, a
//! program would use one of the two clusters at random. A call without an answer, as when the first cluster has no
//! leader, fails in the same way once nodes of both clusters have replied.
//!
//! To avoid delaying the call, the check skips endpoints that are much slower than the node that answered first. If
//! that answer was slow, the cause may be an election, not distance, so the check times another call to that node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use holdfast_proto::v1 as proto;
use holdfast_proto::v1::Reason;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::Code;

use crate::base::Error;
use crate::engine::endpoint::Endpoint;
use crate::engine::pool::Pool;
use crate::engine::rpc;

/// Minimum time to wait for the other endpoints: enough for a busy machine to connect and answer.
const WAIT_MIN: Duration = Duration::from_millis(250);
/// Maximum time to wait for the other endpoints.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The wait is slept in this many steps. If the process is stopped meanwhile, the endpoints lose only one step.
const WAIT_STEPS: u32 = 5;
/// The wait for the other endpoints, in round trips: one each for TCP, TLS and the call, and one to spare.
const ROUND_TRIPS: u32 = 4;
/// The timeout of the call to another endpoint. It is long, so that only the end of the wait cuts the call short.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a failed check is cached before the endpoints are asked again.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// A call for the header of its answer. Every release answers it for any credential, without a quorum or a scan.
pub(crate) const QUESTION: proto::ListMembersRequest =
    proto::ListMembersRequest { read: Some(proto::ReadOptions { local: true }) };

/// The state of a client's check that its endpoints belong to one cluster.
#[derive(Debug, Default)]
pub(crate) struct EndpointCheck {
    is_certain: AtomicBool,
    /// The time and error of the last failed check. The mutex is held during a check, so that other callers wait for
    /// the result.
    divided: Mutex<Option<(Instant, Error)>>,
}

impl EndpointCheck {
    pub(crate) fn is_certain(&self) -> bool {
        self.is_certain.load(Ordering::Acquire)
    }

    /// Ends the check: from now on, the client keeps to its cluster.
    pub(crate) fn pass(&self) {
        self.is_certain.store(true, Ordering::Release);
    }

    /// Asks the other endpoints for their cluster id. Call this after the first answer, which took `first_took`.
    ///
    /// # Errors
    /// Refused as `TWO_CLUSTERS`.
    pub(crate) async fn run(&self, pool: &Pool, first_took: Duration) -> Result<(), Error> {
        let mut divided = self.divided.lock().await;
        if self.is_certain() {
            return Ok(());
        }
        if let Some((since, error)) = &*divided
            && since.elapsed() < AGAIN_AFTER
        {
            pool.forget_cluster();
            return Err(error.clone());
        }
        let wait = (first_took * 2).clamp(WAIT_MIN, WAIT_MAX);
        let Some((own, address)) = pool.cluster_and_address() else { return Ok(()) };
        let others = pool.configured().into_iter().filter(|other| *other.address() != address);
        let patience = patience(pool.at(&address), wait).shared();
        let answers = join_all(others.map(|other| ask_for_cluster(other, patience.clone()))).await;
        let (ours, strangers): (Vec<_>, Vec<_>) =
            answers.into_iter().flatten().partition(|(_, cluster)| **cluster == *own);
        let found =
            strangers.first().map(|(at, other)| (at.address().clone(), other.as_str().into()));
        // An endpoint that is silent now may have named its cluster before.
        let known = pool.stranger().filter(|(at, _)| ours.iter().all(|(it, _)| it.address() != at));
        if let Some((elsewhere, other)) = found.or(known) {
            let error = two_clusters((&address, &own), (&elsewhere, &other));
            *divided = Some((Instant::now(), error.clone()));
            // Let the next answer determine the client's cluster again.
            pool.forget_cluster();
            return Err(error);
        }
        // Record that these endpoints belong to our cluster. If they later report another id, such as after a restore,
        // the client can tell that the cluster was replaced, even while the endpoint that answered first is down.
        for (endpoint, _) in ours {
            endpoint.note_cluster(&own, true);
        }
        self.pass();
        Ok(())
    }
}

/// Completes when the client should stop waiting for the other endpoints. The wait lasts at most `wait`, and is shorter
/// if `first` has a short round trip.
async fn patience(first: Arc<Endpoint>, wait: Duration) {
    let began = Instant::now();
    let measure = async {
        let connection = first.connection().await.ok()?;
        rpc::send(&connection, QUESTION, wait, None).await.ok()?;
        Some(began.elapsed() * ROUND_TRIPS)
    };
    let needed = match wait > WAIT_MIN {
        true => tokio::time::timeout(wait, measure).await.ok().flatten(),
        false => None,
    };
    let left = needed.unwrap_or(wait).clamp(WAIT_MIN, wait).saturating_sub(began.elapsed());
    for _ in 0..WAIT_STEPS {
        tokio::time::sleep(left / WAIT_STEPS).await;
    }
}

/// Returns an endpoint's cluster, if the endpoint answers before `patience` completes.
async fn ask_for_cluster(
    endpoint: Arc<Endpoint>,
    patience: impl Future<Output = ()>,
) -> Option<(Arc<Endpoint>, String)> {
    let ask = async {
        let connection = endpoint.connection().await.ok()?;
        let answer = rpc::send(&connection, QUESTION, QUESTION_TIMEOUT, None).await;
        // Drop the connection, because most clients never use it again.
        endpoint.forget(&connection);
        Some(answer.ok()?.header?.cluster_id)
    };
    let cluster = tokio::select! {
        biased;
        cluster = ask => cluster?,
        () = patience => return None,
    };
    (!cluster.is_empty()).then_some((endpoint, cluster))
}

fn two_clusters(one: (&str, &str), other: (&str, &str)) -> Error {
    let message = format!(
        "the endpoints belong to two clusters: {} to cluster {}, and {} to cluster {}; use endpoints of one \
         cluster only",
        one.0, one.1, other.0, other.1
    );
    let fields = [
        ("endpoint", one.0),
        ("cluster", one.1),
        ("other_endpoint", other.0),
        ("other_cluster", other.1),
    ];
    Error::refused(Reason::TwoClusters, Code::FailedPrecondition, message, &fields)
}
