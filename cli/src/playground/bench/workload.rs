//! The benchmark's workloads: what each call does.

use std::time::Duration;

use holdfast_client::persistence::{self, ClusterStore, Id, Object, Store as _};
use holdfast_client::stm::{self, Codec, CommitError, Content, Key};
use holdfast_client::{Claimed, Client, ClientConfig, Error, Instance, LeaseHolder, Opened, State};
use tokio::task::JoinSet;

use super::args::{BenchArgs, Workload};
use super::target::Target;
use crate::cluster::{connect, credential};
use crate::output::{Code, Failure, Outcome};

/// The namespace for all benchmark data.
const NAMESPACE: &str = "_bench";
/// How long a call may take before it counts as failed.
pub(super) const CALL_MAX: Duration = Duration::from_secs(10);
/// Timeout for the cleanup after a run.
const CLEAN_WITHIN: Duration = Duration::from_secs(10);
/// Number of keys per client. Each client cycles through its keys.
const KEYS: u64 = 10;
/// Number of reads per write in the mixed workload.
const READS_PER_WRITE: u64 = 3;
/// The lease duration, long enough that no lease is lost on a busy machine.
const LEASE: Duration = Duration::from_secs(60);

/// One benchmark client, with its workload already set up.
#[derive(Debug)]
pub(super) struct Caller {
    client: Client,
    kind: Kind,
    calls: u64,
}

#[derive(Debug)]
enum Kind {
    State { state: State, object: i64, value: Value, reads_per_write: u64 },
    Claim { holder: LeaseHolder, source: i64, token: Option<u64> },
    Stm { variables: Vec<stm::Value>, value: Value },
    Object { store: ClusterStore, ids: Vec<Id>, value: Value },
}

/// Generates distinct values of one size. They must differ, because the cluster does not rewrite an unchanged value.
#[derive(Debug)]
struct Value {
    bytes: usize,
    /// A seed that differs from run to run.
    seed: u64,
}

/// Creates `count` clients, each connected and with a session. Connections are assigned round-robin.
pub(super) async fn callers(args: &BenchArgs, target: &Target, count: u32) -> Outcome<Vec<Caller>> {
    let connections = args.connections.map_or(count, |wanted| wanted.min(count));
    let clients: Vec<Client> = (0..connections).map(|index| client(target, index)).collect();
    let mut making = JoinSet::new();
    for (index, client) in (0..count).zip(clients.iter().cycle()) {
        making.spawn(caller(args.workload, client.clone(), index, args.value_bytes));
    }
    let mut callers = Vec::new();
    while let Some(made) = making.join_next().await {
        callers.push(made?.map_err(|failed| failed.failure())?);
    }
    Ok(callers)
}

fn client(target: &Target, index: u32) -> Client {
    // Start each client at a different node, as with real Buildbot masters. Each client soon finds the leader.
    let mut endpoints = target.endpoints.clone();
    let shift = usize::try_from(index).unwrap_or(0) % endpoints.len().max(1);
    endpoints.rotate_left(shift);
    credential::client(ClientConfig {
        namespace: NAMESPACE.to_owned(),
        call_timeout: CALL_MAX,
        ..ClientConfig::new(endpoints)
    })
}

async fn caller(
    workload: Workload,
    client: Client,
    index: u32,
    value_bytes: u32,
) -> Result<Caller, Failed> {
    let name = format!("client-{index}");
    let kind = match workload {
        Workload::State | Workload::Mixed | Workload::Failover => {
            let state = client.state();
            let object = state.get_object_id(&name, "bench").await?;
            let reads_per_write = if workload == Workload::Mixed { READS_PER_WRITE } else { 0 };
            let value = Value::of(value_bytes);
            // Write once before measuring, so that later reads find a value and the client's session is already open.
            state.set(object, &key(0), value.number(u64::MAX)).await?;
            Kind::State { state, object, value, reads_per_write }
        }
        Workload::Claim => {
            let source = client.change_sources().find_id(&name).await?;
            let holder = loop {
                match LeaseHolder::open(&client, &name, &Instance::random(), LEASE).await? {
                    Opened::Granted(holder) => break holder,
                    // A killed benchmark left this lease behind. Deactivate the master to end the lease.
                    Opened::HeldBy(held) => {
                        client.masters().set_state(held.master, false).await?;
                    }
                }
            };
            Kind::Claim { holder, source, token: None }
        }
        Workload::Stm => {
            let value = Value::of(value_bytes);
            // Give a commit as much time as any other call.
            let store = client.stm().with_budget(CALL_MAX);
            let mut variables = Vec::new();
            for number in 0..KEYS {
                let name = Key::new((name.as_str(), number)).expect("a short key");
                variables.push(store.usevar(&name).await?);
            }
            Kind::Stm { variables, value }
        }
        Workload::Object => {
            let store = ClusterStore::of_client(&client);
            let value = Value::of(value_bytes);
            let mut ids = Vec::new();
            for number in 0..KEYS {
                ids.push(store.save(&Object::new("bench", value.number(number))).await?);
            }
            Kind::Object { store, ids, value }
        }
    };
    Ok(Caller { client, kind, calls: 0 })
}

impl Caller {
    /// Makes the next call.
    pub(super) async fn call(&mut self) -> Result<(), Failed> {
        let number = self.calls;
        self.calls += 1;
        match &mut self.kind {
            Kind::State { state, object, value, reads_per_write } => {
                let each = *reads_per_write + 1;
                let key = key((number / each) % KEYS);
                match number % each {
                    0 => {
                        state.set(*object, &key, value.number(number)).await?;
                    }
                    _ => {
                        state.get(*object, &key).await?.ok_or(Failed::Wrong("a key is gone"))?;
                    }
                }
            }
            Kind::Claim { holder, source, token } => match token.take() {
                None => match holder.claim(*source).await? {
                    Claimed::Granted { token: granted } => *token = Some(granted),
                    Claimed::AlreadyClaimed(_) => {
                        return Err(Failed::Wrong("somebody else has claimed it"));
                    }
                },
                Some(granted) => {
                    if !holder.release(*source, granted).await? {
                        return Err(Failed::Wrong("the claim was not held any more"));
                    }
                }
            },
            Kind::Stm { variables, value } => {
                let nth = usize::try_from(number).unwrap_or(usize::MAX) % variables.len();
                variables[nth].set_content(Content::new(Codec::Json, value.number(number)));
                variables[nth].commit().await?;
            }
            Kind::Object { store, ids, value } => {
                let nth = usize::try_from(number % KEYS).unwrap_or(0);
                let object = Object::new("bench", value.number(number)).with_id(ids[nth]);
                store.save(&object).await?;
            }
        }
        Ok(())
    }
}

/// Why a call does not count as a successful operation.
#[derive(Debug)]
pub(super) enum Failed {
    Call(Error),
    /// An operation on the object store failed.
    Store(Box<persistence::Error>),
    /// The call returned an unexpected answer.
    Wrong(&'static str),
}

impl From<Error> for Failed {
    fn from(error: Error) -> Failed {
        Failed::Call(error)
    }
}

impl From<CommitError> for Failed {
    fn from(error: CommitError) -> Failed {
        match error {
            CommitError::BusyRetry { cause: error }
            | CommitError::CommitUncertain { cause: error }
            | CommitError::Refused(error) => Failed::Call(error),
            CommitError::ConcurrentUpdate(_) => Failed::Wrong("somebody else has written it"),
        }
    }
}

impl From<persistence::Error> for Failed {
    fn from(error: persistence::Error) -> Failed {
        Failed::Store(Box::new(error))
    }
}

impl Failed {
    /// Converts the failure to a user-facing error.
    pub(super) fn failure(&self) -> Failure {
        match self {
            Self::Call(error) => connect::failure(error),
            Self::Store(error) => match error.of_call() {
                Some(error) => connect::failure(error),
                None => Failure::bug(error.to_string()),
            },
            Self::Wrong(what) => Failure::new(Code::Bug, *what).help("please report this"),
        }
    }
}

/// Ends the clients' sessions and leases. Also deletes the clients' data, unless the cluster is temporary. The
/// benchmark succeeds even if the data cannot be deleted.
pub(super) async fn clean_up(callers: Vec<Caller>, is_scratch: bool) {
    let clients: Vec<Client> = callers.iter().map(|caller| caller.client.clone()).collect();
    let mut cleaning = JoinSet::new();
    for caller in callers {
        cleaning.spawn(async move {
            match caller.kind {
                Kind::State { state, object, .. } if !is_scratch => {
                    for number in 0..KEYS {
                        let _left = state.delete(object, &key(number)).await;
                    }
                }
                Kind::Stm { variables, .. } if !is_scratch => {
                    for mut variable in variables {
                        variable.clear();
                        let _left = variable.commit().await;
                    }
                }
                Kind::Object { store, ids, .. } if !is_scratch => {
                    for id in ids {
                        let _left = store.remove(id).await;
                    }
                }
                Kind::State { .. } | Kind::Stm { .. } | Kind::Object { .. } => {}
                Kind::Claim { holder, .. } => {
                    let _lapses = holder.close().await;
                }
            }
        });
    }
    let _left = tokio::time::timeout(CLEAN_WITHIN, cleaning.join_all()).await;
    // Callers may share a session, so sessions are closed only after all callers have finished writing.
    let closing = clients.into_iter().map(|client| async move { connect::close(&client).await });
    closing.collect::<JoinSet<()>>().join_all().await;
}

fn key(number: u64) -> String {
    format!("key-{number}")
}

fn seed() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    u64::try_from(now.unwrap_or_default().as_nanos() & u128::from(u64::MAX)).unwrap_or(0)
}

impl Value {
    fn of(bytes: u32) -> Value {
        Value { bytes: usize::try_from(bytes).unwrap_or(usize::MAX), seed: seed() }
    }

    /// Returns a JSON string of exactly the configured size. It differs for each `number` and each benchmark run.
    fn number(&self, number: u64) -> Vec<u8> {
        let distinct = format!("\"{:016x}{number:016x}", self.seed);
        let mut value = distinct.into_bytes();
        value.resize(self.bytes - 1, b'.');
        value.push(b'"');
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_their_size_and_differ() {
        for bytes in [40, 200] {
            let value = Value { bytes, seed: 7 };
            let (one, two) = (value.number(1), value.number(u64::MAX));
            assert_eq!((one.len(), two.len()), (bytes, bytes));
            assert_ne!(one, two);
            assert_ne!(Value { bytes, seed: 8 }.number(1), one);
            assert!(serde_json::from_slice::<String>(&one).is_ok());
        }
    }
}
