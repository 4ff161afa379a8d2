//! For every gRPC method, a node quickly refuses a malformed request of the maximum size. While doing so, the node uses
//! only a few times the request's size in memory.
//!
//! Decoded, a `Commit` with 16 MiB of empty items would take over 600 MiB and cost the leader its leadership. A refusal
//! must not quote megabytes of the request.
// guarantee: bounded-resources

pub(crate) mod memory;
mod requests;

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Cluster, HANG, Options, Percentiles, bound, is_full, report, scale};
use holdfast_proto::v1;
use prost::Message as _;
use tonic::Code;

use crate::support::raw::refused;
use crate::support::wire::{Answer, Wire};
use memory::{Cgroup, Peak};
use requests::{Call, Flaw};

const MIB: usize = 1 << 20;
const MEMORY_LIMIT_BYTES: usize = 256 * MIB;
const REFUSED_WITHIN: Duration = Duration::from_secs(1);
/// A request may use this many times its size in memory, plus [`NOISE_BYTES`].
const TIMES_MAX: usize = 6;
/// Allowance for unrelated memory growth, such as code that runs for the first time.
const NOISE_BYTES: usize = 16 * MIB;
/// Maximum size of an error response in bytes. This leaves room to quote two names from the request.
const REFUSAL_BYTES_MAX: usize = 4096;

#[tokio::test(flavor = "multi_thread")]
async fn every_call_refuses_its_largest_malformed_requests() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let (leader, follower) = (cluster.leader().await?, cluster.follower().await?);
    let (pid, term) = (cluster.pid(leader).context("it runs")?, term(&cluster).await?);
    let cgroup = is_full().then(|| Cgroup::limit(pid, MEMORY_LIMIT_BYTES));
    let client = Wire::plain(&cluster.endpoint(leader)).await?;
    let peer = Wire::plain(&cluster.peer_endpoint(leader)).await?;
    let peer = peer.in_name_of(&cluster.peer_endpoint(follower)).await?;
    let (calls, mut figures) = (Call::all(), Figures::default());
    ensure!(calls.len() > 70, "{} calls", calls.len());
    for call in &calls {
        let wire = if call.is_peer() { &peer } else { &client };
        for flaw in &call.flaws {
            // Unless at full scale, use small requests. A request with a list must stay large to show its memory use.
            let small = if matches!(flaw, Flaw::Items { .. }) { 2 * MIB } else { 32 << 10 };
            let request = call.request(flaw, scale(call.bytes_max(), small));
            let what = format!("{} with {flaw}", call.path);
            figures.add(pid, flaw, &what, request.len(), wire.send(&call.path, request)).await?;
            if call.may_be_piped() {
                let request = call.request(flaw, scale(4 * MIB - 256, small));
                let (what, bytes) = (format!("{what}, piped"), request.len());
                figures.add(pid, flaw, &what, bytes, wire.send_piped(&call.path, request)).await?;
            }
        }
    }
    let (flaw, request) = requests::forwarded(scale(1_390_000, 100_000))?;
    let call = peer.send("/holdfast.peer.v1.Peer/Forward", request);
    figures.add(pid, &flaw, "a forwarded commit", scale(16 * MIB, MIB), call).await?;
    let limit = match &cgroup {
        Some(Ok(_)) => "in a cgroup of 256 MiB".to_owned(),
        Some(Err(error)) => format!("without a cgroup ({error})"),
        None => "without a cgroup".to_owned(),
    };
    report("malformed requests", format!("{} calls, {limit}: {figures}", calls.len()));
    ensure!(figures.slowest.0 < bound(REFUSED_WITHIN), "too slow: {:?}", figures.slowest);
    ensure!(self::term(&cluster).await? == term, "there was an election");
    cluster.written_everywhere().await?;
    cluster.finish().await
}

/// When a list is too long, the error has its limit, reason code and fields.
#[tokio::test(flavor = "multi_thread")]
async fn each_list_is_refused_with_its_numbers_above_its_limit() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let wire = Wire::plain(&cluster.endpoint(0)).await?;
    let context = Some(v1::WriteContext { session_id: 1, seq: 1, ..Default::default() });
    macro_rules! lists {
        ($($call:literal $max:literal $reason:literal $field:literal
            |$n:ident| $request:ident { $($name:ident $(: $value:expr)?),* };)*) => {$(
            let request = |$n: usize| {
                v1::$request { $($name $(: $value)?,)* ..Default::default() }.encode_to_vec()
            };
            has_limit(&wire, $call, request, ($max, $reason, $field)).await.context($call)?;
        )*};
    }
    lists! {
        "State/GetStateMany" 256 "BAD_REQUEST" "names"
            |n| GetStateManyRequest { names: many(n) };
        "Watch/Watch" 64 "BAD_REQUEST" "filters" |n| WatchRequest { filters: many(n) };
        "State/Import" 1000 "OUT_OF_BOUNDS" "rows"
            |n| ImportRequest { context, rows: vec![row(); n] };
        "Locks/Acquire" 1024 "OUT_OF_BOUNDS" "slots"
            |n| AcquireRequest { context, name: "a".to_owned(), slot_names: many(n) };
        "Stm/GetVariables" 4096 "TRANSACTION_TOO_LARGE" "keys"
            |n| GetVariablesRequest { keys: many(n) };
        "Stm/Commit" 4096 "TRANSACTION_TOO_LARGE" "keys"
            |n| CommitRequest { context, comparisons: many(n) };
        "Stm/Commit" 4096 "TRANSACTION_TOO_LARGE" "keys" |n| CommitRequest {
            context, writes: vec![v1::VariableWrite { delete: true, ..Default::default() }; n]
        };
        "Objects/SaveObjects" 1024 "OUT_OF_BOUNDS" "objects"
            |n| SaveObjectsRequest { context, objects: small(n, 0) };
        "Objects/SaveObjects" 64 "OUT_OF_BOUNDS" "metadata"
            |n| SaveObjectsRequest { context, objects: small(1, n) };
        "Objects/Upload" 1024 "OUT_OF_BOUNDS" "objects" |n| UploadRequest { staged: staged(n, 0) };
        "Objects/Upload" 256 "OUT_OF_BOUNDS" "chunks" |n| UploadRequest { staged: staged(1, n) };
        "Objects/LoadObjects" 65_536 "OUT_OF_BOUNDS" "ids" |n| LoadObjectsRequest { ids: many(n) };
        "Objects/RemoveObjects" 1024 "OUT_OF_BOUNDS" "ids"
            |n| RemoveObjectsRequest { context, ids: many(n) };
        "Objects/ListStoredObjects" 64 "OUT_OF_BOUNDS" "metadata"
            |n| ListStoredObjectsRequest { metadata: record(n).metadata };
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_too_large_for_a_pipeline_is_refused_before_it_is_built() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let (state, wire) = (cluster.client().state(), Wire::plain(&cluster.endpoint(0)).await?);
    let object_id = state.get_object_id("large", "test").await?;
    state.set(object_id, "a", vec![b'7'; MIB]).await?;
    let get = |times| {
        let names = vec!["a".to_owned(); times];
        let request = v1::GetStateManyRequest { object_id, names, ..Default::default() };
        wire.send_piped("/holdfast.v1.State/GetStateMany", request.encode_to_vec())
    };
    ensure!(get(3).await?);
    let peak = Peak::from_now(cluster.pid(0).context("it runs")?)?;
    for times in [4, 256] {
        ensure!(get(times).await.is_err_and(|status| status.code() == Code::ResourceExhausted));
    }
    let (_, growth) = peak.bytes_and_growth()?;
    ensure!(growth < 2 * NOISE_BYTES, "the refusals cost {growth} bytes");
    cluster.finish().await
}

/// A call that the monitor role may not make is refused as forbidden, even if the request is also malformed.
#[tokio::test(flavor = "multi_thread")]
async fn the_role_is_checked_before_the_request_is_decoded() -> anyhow::Result<()> {
    let cluster = Cluster::start_secured(1).await?;
    let monitor = crate::quick::trust::add(&cluster, "monitor", &["--role", "monitor"])?;
    let wire = Wire::of(&cluster, 0, &monitor).await?;
    let allowed = [
        "Status",
        "GetHealth",
        "GetLoad",
        "ListMembers",
        "ListNamespaces",
        "GetLastBackup",
        "GetSecurity",
        "Exchange",
    ];
    for call in Call::all().iter().filter(|call| call.path.starts_with("/holdfast.v1.")) {
        let is_allowed = allowed.iter().any(|name| call.path.ends_with(&format!("/{name}")));
        let expected = if is_allowed { Code::Internal } else { Code::PermissionDenied };
        let request = call.request(&Flaw::Truncated, 64);
        let mut answers = vec![wire.send(&call.path, request.clone()).await];
        if call.may_be_piped() {
            answers.push(wire.send_piped(&call.path, request).await);
        }
        for answer in answers {
            ensure!(answer.as_ref().is_err_and(|it| it.code() == expected), "{call:?}: {answer:?}");
        }
    }
    // The refusal arrives although the node reads none of the body.
    let answer = wire.send("/holdfast.v1.Stm/Commit", vec![0; 16 * MIB]).await;
    refused(answer, Code::PermissionDenied, "FORBIDDEN", &[])?;

    // The limit on a credential's namespaces is tested here, because it needs a secured cluster.
    let admin = Wire::of(&cluster, 0, &cluster.credential().context("secured")?).await?;
    let add = |namespaces| {
        let (name, role) = (format!("of-{namespaces}"), v1::CredentialRole::Client.into());
        let credential =
            Some(v1::Credential { name, role, namespaces: vec!["a".into(); namespaces] });
        let request =
            v1::AddCredentialRequest { credential, token_hash: vec![namespaces as u8; 32] };
        admin.send("/holdfast.v1.Trust/AddCredential", request.encode_to_vec())
    };
    add(64).await?;
    refused(add(65).await, Code::InvalidArgument, "BAD_REQUEST", &[])?;
    cluster.finish().await
}

/// What the requests so far have cost the node, including the worst cases.
#[derive(Default)]
struct Figures {
    times: Vec<Duration>,
    slowest: (Duration, String),
    peak_bytes: (usize, String),
    refusal_bytes: usize,
}

impl Figures {
    /// Makes a call, and checks both the answer and the call's cost to the node.
    async fn add(
        &mut self,
        pid: u32,
        flaw: &Flaw,
        what: &str,
        bytes: usize,
        call: impl Future<Output = Answer>,
    ) -> anyhow::Result<()> {
        let (peak, began) = (Peak::from_now(pid)?, Instant::now());
        let answer = tokio::time::timeout(HANG, call).await;
        let (answer, took) =
            (answer.with_context(|| format!("{what}: no answer"))?, began.elapsed());
        let (peak, growth) = peak.bytes_and_growth()?;
        ensure!(peak < MEMORY_LIMIT_BYTES, "{what}: the node took {peak} bytes");
        ensure!(growth < TIMES_MAX * bytes + NOISE_BYTES, "{what}: {bytes} bytes cost {growth}");
        match answer {
            // A read with control characters may succeed, because it treats the text as a name that does not exist.
            Ok(true) => ensure!(matches!(flaw, Flaw::Text { .. }), "{what}: it was carried out"),
            Ok(false) => {}
            Err(status) => {
                let text = status.message();
                let is_refusal = ![Code::Unknown, Code::Cancelled].contains(&status.code());
                ensure!(is_refusal && !text.contains("h2 protocol"), "{what}: {text:.200}");
                ensure!(text.len() <= REFUSAL_BYTES_MAX, "{what}: a text of {} bytes", text.len());
                self.refusal_bytes = self.refusal_bytes.max(text.len());
            }
        }
        self.times.push(took);
        self.slowest = (took, what.to_owned()).max(self.slowest.clone());
        self.peak_bytes = (peak, what.to_owned()).max(self.peak_bytes.clone());
        Ok(())
    }
}

impl std::fmt::Display for Figures {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (times, (peak, largest)) = (Percentiles::of(self.times.clone()), &self.peak_bytes);
        write!(f, "{times} (slowest: {}); peak {} MiB ({largest}); ", self.slowest.1, peak / MIB)?;
        write!(f, "longest refusal {} bytes", self.refusal_bytes)
    }
}

async fn term(cluster: &Cluster) -> anyhow::Result<u64> {
    Ok(cluster.status(cluster.leader().await?).await?.header.term)
}

/// Checks that the node refuses a list of `max + 1` items as too long, but not a list of `max` items. The shorter
/// request may still fail for other reasons.
async fn has_limit(
    wire: &Wire,
    call: &str,
    request: impl Fn(usize) -> Vec<u8>,
    (max, reason, field): (usize, &str, &str),
) -> anyhow::Result<()> {
    let path = format!("/holdfast.v1.{call}");
    let (actual, allowed) = ((max + 1).to_string(), max.to_string());
    let at_limit =
        wire.send(&path, request(max)).await.err().map(|it| it.message().replace(',', ""));
    ensure!(!at_limit.as_ref().is_some_and(|text| text.contains(&allowed) && text.contains(field)));
    let answer = wire.send(&path, request(max + 1)).await;
    let fields = |limit| [("field", field), ("actual", &*actual), (limit, &*allowed)];
    match reason {
        "OUT_OF_BOUNDS" => refused(answer, Code::InvalidArgument, reason, &fields("max")),
        "BAD_REQUEST" => {
            let text = answer.as_ref().err().context("it was carried out")?.message();
            ensure!(text.contains(&format!("{field} has {actual}")) && text.contains(&allowed));
            refused(answer, Code::InvalidArgument, reason, &[])
        }
        _ => refused(answer, Code::ResourceExhausted, reason, &fields("allowed")),
    }
}

fn many<T: Clone + Default>(items: usize) -> Vec<T> {
    vec![T::default(); items]
}

fn row() -> v1::Row {
    v1::Row { row: Some(v1::row::Row::Master(v1::MasterRow::default())) }
}

fn record(entries: usize) -> v1::ObjectRecord {
    let metadata = (0..entries).map(|key| (key.to_string(), String::new())).collect();
    v1::ObjectRecord { class_name: "a".to_owned(), metadata, ..Default::default() }
}

fn small(objects: usize, entries: usize) -> Vec<v1::SmallObject> {
    vec![v1::SmallObject { record: Some(record(entries)), body: Vec::new() }; objects]
}

fn staged(objects: usize, chunks: usize) -> Option<v1::upload_request::Staged> {
    let (record, chunks) = (Some(record(0)), vec![vec![0; 32]; chunks]);
    let objects = vec![v1::StagedObject { record, body: Vec::new(), chunks }; objects];
    Some(v1::upload_request::Staged::Objects(v1::StagedObjects { objects }))
}
