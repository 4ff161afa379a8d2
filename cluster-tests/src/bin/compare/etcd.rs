//! Three local etcd processes, and a minimal client for the benchmarks.

mod messages;

use std::collections::VecDeque;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use futures::{StreamExt as _, stream};
use holdfast_cluster_tests::ports::{self, Port};
use tempfile::TempDir;
use tonic::Streaming;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use messages::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, Event, LeaseGrantRequest, LeaseGrantResponse,
    LockRequest, LockResponse, Nothing, Op, PutRequest, RangeRequest, RangeResponse,
    StatusResponse, TxnRequest, TxnResponse, UnlockRequest, WatchCreateRequest, WatchRequest,
    WatchResponse,
};

const READY_WITHIN: Duration = Duration::from_secs(30);
/// How long a put waits for one node before trying the next node. This time equals the default `attempt_timeout` of
/// Holdfast's client. etcd's own client never resends a write, so this program does the resending.
const ATTEMPT_MAX: Duration = Duration::from_secs(1);
/// Pause after a refused attempt.
const RETRY_AFTER: Duration = Duration::from_millis(20);
/// TTL of a lock's lease, long enough that the lease needs no renewal.
const LEASE_SECONDS: i64 = 3_600;
const EQUAL: i32 = 0;
const CREATE_REVISION: i32 = 1;
const MOD_REVISION: i32 = 2;

/// The name and version of the installed etcd.
pub(crate) fn version() -> anyhow::Result<String> {
    let said = Command::new("etcd").arg("--version").output();
    let said = said.context("there is no etcd; Debian has it in the package etcd-server")?;
    let said = String::from_utf8_lossy_owned(said.stdout);
    let version = said.lines().next().and_then(|line| line.rsplit(' ').next());
    Ok(format!("etcd {}", version.context("etcd does not say its version")?))
}

/// An etcd cluster. Dropping it stops the nodes.
pub(crate) struct Etcd {
    commands: Vec<Command>,
    nodes: Vec<Child>,
    endpoints: Vec<Endpoint>,
    /// The client that asks the nodes for their status.
    asker: Client,
    _ports: [Vec<Port>; 2],
    /// Contains the data directories.
    pub(crate) dir: TempDir,
}

impl Drop for Etcd {
    fn drop(&mut self) {
        self.kill_all();
    }
}

impl Etcd {
    pub(crate) async fn start(size: usize, batch_keys: u64) -> anyhow::Result<Etcd> {
        let dir = tempfile::Builder::new().prefix("beside-etcd-").tempdir()?;
        let (clients, peers) = (ports::reserve(size)?, ports::reserve(size)?);
        let url = |port: &Port| format!("http://{}", port.address());
        let members: Vec<String> = peers
            .iter()
            .enumerate()
            .map(|(index, port)| format!("n{index}={}", url(port)))
            .collect();
        let endpoints = clients.iter().map(|port| Endpoint::from_shared(url(port)));
        let endpoints = endpoints.collect::<Result<Vec<_>, _>>()?;
        let mut commands = Vec::new();
        for (index, (client, peer)) in clients.iter().zip(&peers).enumerate() {
            let mut command = Command::new("etcd");
            command.arg("--name").arg(format!("n{index}"));
            command.arg("--data-dir").arg(dir.path().join(index.to_string()));
            command.args(["--listen-client-urls", &url(client)]);
            command.args(["--advertise-client-urls", &url(client)]);
            command.args(["--listen-peer-urls", &url(peer)]);
            command.args(["--initial-advertise-peer-urls", &url(peer)]);
            command.args(["--initial-cluster", &members.join(",")]);
            command.args(["--max-txn-ops", &batch_keys.to_string()]);
            command.args(["--log-level", "error"]).stdout(Stdio::null()).stderr(Stdio::null());
            commands.push(command);
        }
        let asker = Client::new(&endpoints, 0);
        let mut etcd =
            Etcd { commands, nodes: Vec::new(), endpoints, asker, _ports: [clients, peers], dir };
        etcd.start_all()?;
        etcd.client(etcd.leader().await?).put("started".into(), Vec::new()).await?;
        Ok(etcd)
    }

    pub(crate) fn start_all(&mut self) -> std::io::Result<()> {
        for command in &mut self.commands {
            self.nodes.push(command.spawn()?);
        }
        Ok(())
    }

    pub(crate) fn kill_all(&mut self) {
        // A process may already have exited.
        self.nodes.iter_mut().for_each(|node| drop(node.kill()));
        self.nodes.drain(..).for_each(|mut node| drop(node.wait()));
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(Child::id).collect()
    }

    pub(crate) fn urls(&self) -> Vec<String> {
        let address = |it: &Endpoint| Some(format!("http://{}", it.uri().authority()?));
        self.endpoints.iter().filter_map(address).collect()
    }

    /// Creates a client that sends its calls to the node with index `node`.
    pub(crate) fn client(&self, node: usize) -> Client {
        Client::new(&self.endpoints, node)
    }

    /// Waits until all nodes report the same leader.
    pub(crate) async fn leader(&self) -> anyhow::Result<usize> {
        let give_up = Instant::now() + READY_WITHIN;
        loop {
            let found = self.leader_now().await;
            if found.is_ok() || Instant::now() > give_up {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    pub(crate) async fn leads(&self, node: usize) -> anyhow::Result<bool> {
        Ok(self.status(node).await?.leads())
    }

    async fn leader_now(&self) -> anyhow::Result<usize> {
        let asked = (0..self.nodes.len()).map(|node| self.status(node));
        let all = futures::future::try_join_all(asked).await?;
        ensure!(all.iter().all(|status| status.leader == all[0].leader), "etcd's nodes disagree");
        all.iter().position(StatusResponse::leads).context("etcd has no leader")
    }

    async fn status(&self, node: usize) -> anyhow::Result<StatusResponse> {
        let mut client = Client { node, ..self.asker.clone() };
        client.unary("/etcdserverpb.Maintenance/Status", Nothing {}).await
    }
}

/// A client that uses one node, and connects on the first call. Clones of a client share connections.
#[derive(Clone)]
pub(crate) struct Client {
    channels: Vec<Grpc<Channel>>,
    node: usize,
}

/// An etcd watch. Each watch has a separate gRPC stream.
pub(crate) struct Watch {
    responses: Streaming<WatchResponse>,
    received: VecDeque<Event>,
}

pub(crate) struct Held {
    client: Client,
    key: Vec<u8>,
}

/// The order of a list: a `SortTarget` of etcd's `rpc.proto`.
pub(crate) enum Order {
    Key = 0,
    Revision = 3,
}

impl Client {
    /// A client of the node at `HOST:PORT`.
    pub(crate) fn of(address: &str) -> anyhow::Result<Client> {
        Ok(Client::new(&[Endpoint::from_shared(format!("http://{address}"))?], 0))
    }

    fn new(endpoints: &[Endpoint], node: usize) -> Client {
        let connect = |to: &Endpoint| {
            Grpc::new(to.clone().tcp_nodelay(true).connect_lazy())
                .max_decoding_message_size(usize::MAX)
        };
        Client { channels: endpoints.iter().map(connect).collect(), node }
    }

    pub(crate) async fn put(&mut self, key: Vec<u8>, value: Vec<u8>) -> anyhow::Result<()> {
        let _: Nothing = self.unary("/etcdserverpb.KV/Put", PutRequest::of(key, value)).await?;
        Ok(())
    }

    /// Opens a lease, and writes a key that ends with it.
    pub(crate) async fn put_expiring(
        &mut self,
        key: Vec<u8>,
        value: Vec<u8>,
        lifetime: Duration,
    ) -> anyhow::Result<()> {
        let lease = self.lease(lifetime.as_secs().try_into()?).await?;
        let _: Nothing =
            self.unary("/etcdserverpb.KV/Put", PutRequest { key, value, lease }).await?;
        Ok(())
    }

    /// Writes `value` to both keys if the first is absent, and returns whether it was.
    pub(crate) async fn commit(
        &mut self,
        keys: [String; 2],
        value: Vec<u8>,
    ) -> anyhow::Result<bool> {
        let compare = vec![unchanged(keys[0].clone().into(), &RangeResponse::default())];
        let put =
            |key: String| Op { range: None, put: Some(PutRequest::of(key.into(), value.clone())) };
        let request = TxnRequest { compare, success: keys.map(put).into(), failure: Vec::new() };
        let answer: TxnResponse = self.unary("/etcdserverpb.KV/Txn", request).await?;
        Ok(answer.succeeded)
    }

    /// Writes the keys in one transaction.
    pub(crate) async fn put_all(
        &mut self,
        keys: impl Iterator<Item = (String, Vec<u8>)>,
    ) -> anyhow::Result<()> {
        let puts = keys.map(|(key, value)| PutRequest::of(key.into(), value));
        let success = puts.map(|put| Op { range: None, put: Some(put) }).collect();
        let request = TxnRequest { success, ..TxnRequest::default() };
        let _: Nothing = self.unary("/etcdserverpb.KV/Txn", request).await?;
        Ok(())
    }

    /// Deletes the keys with this prefix in one call, and returns their number.
    pub(crate) async fn delete_prefix(&mut self, prefix: &str) -> anyhow::Result<u64> {
        let request = DeleteRangeRequest { key: prefix.into(), range_end: end_of(prefix) };
        let answer: DeleteRangeResponse =
            self.unary("/etcdserverpb.KV/DeleteRange", request).await?;
        Ok(answer.deleted)
    }

    /// Tries the nodes in turn until one acknowledges the put.
    pub(crate) async fn put_at_any_node(
        &mut self,
        key: Vec<u8>,
        value: Vec<u8>,
    ) -> anyhow::Result<()> {
        let give_up = Instant::now() + READY_WITHIN;
        loop {
            match tokio::time::timeout(ATTEMPT_MAX, self.put(key.clone(), value.clone())).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(error)) if Instant::now() > give_up => return Err(error),
                Ok(Err(_)) => tokio::time::sleep(RETRY_AFTER).await,
                Err(_) => ensure!(Instant::now() < give_up, "no node of etcd answers"),
            }
            self.node = (self.node + 1) % self.channels.len();
        }
    }

    /// Reads a key, linearizably.
    pub(crate) async fn get(&mut self, key: Vec<u8>) -> anyhow::Result<Option<Vec<u8>>> {
        Ok(self.range(RangeRequest::of(key)).await?.kvs.pop().map(|found| found.value))
    }

    /// Whether the node has a key, without asking a quorum.
    pub(crate) async fn has_locally(&mut self, key: Vec<u8>) -> anyhow::Result<bool> {
        let request = RangeRequest { serializable: true, ..RangeRequest::of(key) };
        Ok(!self.range(request).await?.kvs.is_empty())
    }

    /// Reads the values of all keys with this prefix, in one call.
    pub(crate) async fn list(
        &mut self,
        prefix: &str,
        order: Order,
    ) -> anyhow::Result<impl Iterator<Item = Vec<u8>>> {
        let request = RangeRequest {
            key: prefix.into(),
            range_end: end_of(prefix),
            sort_target: order as i32,
            serializable: false,
        };
        Ok(self.range(request).await?.kvs.into_iter().map(|found| found.value))
    }

    /// Reads the keys, `per_read` in a call, and then writes all of them if none has changed. Returns their number.
    pub(crate) async fn rewrite(
        &mut self,
        keys: &[String],
        per_read: usize,
        value: Vec<u8>,
    ) -> anyhow::Result<usize> {
        let mut commit = TxnRequest::default();
        for keys in keys.chunks(per_read) {
            let read =
                |key: &String| Op { range: Some(RangeRequest::of(key.clone().into())), put: None };
            let request =
                TxnRequest { success: keys.iter().map(read).collect(), ..TxnRequest::default() };
            let found: TxnResponse = self.unary("/etcdserverpb.KV/Txn", request).await?;
            for (key, found) in keys.iter().zip(found.responses) {
                commit
                    .compare
                    .push(unchanged(key.clone().into(), &found.range.unwrap_or_default()));
                let put = PutRequest::of(key.clone().into(), value.clone());
                commit.success.push(Op { range: None, put: Some(put) });
            }
        }
        let answer: TxnResponse = self.unary("/etcdserverpb.KV/Txn", commit).await?;
        Ok(answer.responses.len())
    }

    /// Watches the keys with this prefix, from a revision or from now on.
    pub(crate) async fn watch(&mut self, prefix: &str, from: Option<u64>) -> anyhow::Result<Watch> {
        let (range_end, start_revision) = (end_of(prefix), from.unwrap_or(0));
        let create = Some(WatchCreateRequest { key: prefix.into(), range_end, start_revision });
        let requests = stream::iter([WatchRequest { create }]).chain(stream::pending());
        let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
        let codec = ProstCodec::<WatchRequest, WatchResponse>::default();
        let channel = &mut self.channels[self.node];
        channel.ready().await?;
        let opened = channel.streaming(tonic::Request::new(requests), path, codec).await?;
        let mut responses = opened.into_inner();
        let first = responses.message().await?;
        ensure!(
            first.is_some_and(|first| first.created && !first.canceled),
            "etcd refused a watch"
        );
        Ok(Watch { responses, received: VecDeque::new() })
    }

    /// Opens a lease, and waits for a lock in etcd's lock service.
    pub(crate) async fn lock(&mut self, name: Vec<u8>) -> anyhow::Result<Held> {
        let request = LockRequest { name, lease: self.lease(LEASE_SECONDS).await? };
        let LockResponse { key } = self.unary("/v3lockpb.Lock/Lock", request).await?;
        Ok(Held { client: self.clone(), key })
    }

    /// Creates the key with `value` if the key does not exist. Otherwise reads the existing value.
    pub(crate) async fn create(&mut self, key: Vec<u8>, value: Vec<u8>) -> anyhow::Result<()> {
        let is_absent = Compare {
            target: CREATE_REVISION,
            result: EQUAL,
            key: key.clone(),
            create_revision: Some(0),
            mod_revision: None,
        };
        let read = Op { range: Some(RangeRequest::of(key.clone())), put: None };
        self.write_if(is_absent, PutRequest::of(key, value), read).await?;
        Ok(())
    }

    /// Replaces a value with the result of `change`, retrying after a concurrent write.
    pub(crate) async fn update(
        &mut self,
        key: Vec<u8>,
        change: impl Fn(Option<&[u8]>) -> Vec<u8>,
    ) -> anyhow::Result<()> {
        let read = RangeRequest::of(key.clone());
        let mut found = self.range(read.clone()).await?;
        loop {
            let is_unchanged = unchanged(key.clone(), &found);
            let value = change(found.kvs.first().map(|old| old.value.as_slice()));
            let put = PutRequest::of(key.clone(), value);
            let read = Op { range: Some(read.clone()), put: None };
            match self.write_if(is_unchanged, put, read).await? {
                None => return Ok(()),
                Some(newer) => found = newer,
            }
        }
    }

    /// Writes `put` if `condition` holds. If not, runs the read request `otherwise` and returns its result.
    async fn write_if(
        &mut self,
        condition: Compare,
        put: PutRequest,
        otherwise: Op,
    ) -> anyhow::Result<Option<RangeResponse>> {
        let request = TxnRequest {
            compare: vec![condition],
            success: vec![Op { range: None, put: Some(put) }],
            failure: vec![otherwise],
        };
        let answer: TxnResponse = self.unary("/etcdserverpb.KV/Txn", request).await?;
        if answer.succeeded {
            return Ok(None);
        }
        let read = answer.responses.into_iter().next().and_then(|response| response.range);
        read.context("etcd did not read").map(Some)
    }

    async fn lease(&mut self, ttl: i64) -> anyhow::Result<i64> {
        let request = LeaseGrantRequest { ttl };
        let lease: LeaseGrantResponse =
            self.unary("/etcdserverpb.Lease/LeaseGrant", request).await?;
        Ok(lease.id)
    }

    async fn range(&mut self, request: RangeRequest) -> anyhow::Result<RangeResponse> {
        self.unary("/etcdserverpb.KV/Range", request).await
    }

    async fn unary<M, A>(&mut self, path: &'static str, message: M) -> anyhow::Result<A>
    where
        M: prost::Message + Default + 'static,
        A: prost::Message + Default + 'static,
    {
        let channel = &mut self.channels[self.node];
        channel.ready().await?;
        let codec = ProstCodec::<M, A>::default();
        let path = PathAndQuery::from_static(path);
        let answer = channel.unary(tonic::Request::new(message), path, codec).await;
        Ok(answer?.into_inner())
    }
}

impl Watch {
    /// Waits for the next write to a watched key, and returns the value.
    pub(crate) async fn next(&mut self) -> anyhow::Result<Vec<u8>> {
        loop {
            if let Some(event) = self.received.pop_front() {
                return Ok(event.kv.context("etcd sent an event without a key")?.value);
            }
            let response = self.responses.message().await?.filter(|response| !response.canceled);
            self.received.extend(response.context("etcd ended a watch")?.events);
        }
    }
}

impl Held {
    pub(crate) async fn release(mut self) -> anyhow::Result<()> {
        let request = UnlockRequest { key: self.key };
        let _: Nothing = self.client.unary("/v3lockpb.Lock/Unlock", request).await?;
        Ok(())
    }
}

/// The condition that a key is still as it was read.
fn unchanged(key: Vec<u8>, read: &RangeResponse) -> Compare {
    let mod_revision = Some(read.kvs.first().map_or(0, |old| old.mod_revision));
    Compare { target: MOD_REVISION, result: EQUAL, key, create_revision: None, mod_revision }
}

/// A key after every key with this prefix, because 0xff never occurs in UTF-8.
fn end_of(prefix: &str) -> Vec<u8> {
    [prefix.as_bytes(), &[0xff]].concat()
}
