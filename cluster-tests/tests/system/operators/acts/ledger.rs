//! Records every id and fence that any node has issued.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{bail, ensure};
use holdfast_client::{Claimed, Client, ClientConfig};
use holdfast_cluster_tests::millis;

/// How long a client waits for a node that may be unable to serve.
const CALL_MAX: Duration = Duration::from_secs(2);
/// A client's pause between two draws. In a draw, the client asks the cluster for new ids and fences.
const PAUSE: Duration = millis(400);

#[derive(Clone, Default)]
pub(super) struct Ledger(Arc<Mutex<Book>>);

#[derive(Default)]
struct Book {
    /// Number of draws started. In a draw, a client gets one new id or fence of each kind. The names that the client
    /// uses contain the draw's index.
    begun: u64,
    /// For each issued id or fence, keyed by (kind, number): the index of the `draw` call that received it.
    given: BTreeMap<(&'static str, u64), u64>,
    /// The objects whose creation was acknowledged. Maps the `draw` index to the acknowledging cluster's id, if known.
    objects: BTreeMap<u64, Option<String>>,
    /// Two results of the last `check`: the draws whose objects it found, and the value of `begun` when it started.
    checked: (BTreeSet<u64>, u64),
    violations: Vec<String>,
}

impl Ledger {
    /// Keeps requesting new ids and fences from whichever node runs at this endpoint, until the task is aborted.
    pub(super) async fn draw_at(self, endpoint: String) {
        loop {
            if tokio::net::TcpStream::connect(&endpoint).await.is_ok() {
                let config = ClientConfig::new(vec![endpoint.clone()]);
                let client = Client::connect(ClientConfig { call_timeout: CALL_MAX, ..config });
                // A draw may fail, because the node may be stopping, waiting or out of disk space.
                if self.draw(&client).await.is_ok() {
                    let _may_fail = client.close().await;
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Checks that the cluster still has every object whose creation it acknowledged. If `is_orderly` is set, the last
    /// operator actions must not have lost data, so a cluster with a new id must also have its predecessor's objects.
    pub(super) async fn check(&self, client: &Client, is_orderly: bool) -> anyhow::Result<()> {
        let next = self.book().begun;
        let cluster = self.draw(client).await?;
        let acknowledged = self.book().objects.clone();
        let objects = client.state().list_objects().await?;
        let found = objects.iter().map(|object| object.name.parse());
        let found: BTreeSet<u64> = found.collect::<Result<_, _>>()?;
        let (before, since) = std::mem::replace(&mut self.book().checked, (found.clone(), next));
        let mut lost = acknowledged.iter().filter(|(draw, _)| !found.contains(draw));
        let inherits = |draw: &u64| is_orderly && (before.contains(draw) || *draw >= since);
        if let Some((draw, by)) =
            lost.find(|(draw, by)| by.as_ref() == Some(&cluster) || inherits(draw))
        {
            bail!("cluster {cluster} lacks the object of draw {draw}, acknowledged by {by:?}");
        }
        let violations = &self.book().violations;
        ensure!(violations.is_empty(), "{}", violations.join("; "));
        Ok(())
    }

    /// How many ids and fences were issued.
    pub(super) fn numbers(&self) -> usize {
        self.book().given.len()
    }

    /// Requests and records one new id or fence of each kind. Returns the id of the cluster.
    async fn draw(&self, client: &Client) -> anyhow::Result<String> {
        let before = client.cluster().members().await?.header.cluster_id;
        let draw = {
            let mut book = self.book();
            book.begun += 1;
            book.begun - 1
        };
        let name = draw.to_string();
        let object = client.state().get_object_id(&name, "Test").await?;
        self.note("object id", object.try_into()?, draw);
        self.book().objects.insert(draw, None);
        let master = client.masters().find_id(&name).await?;
        self.note("master id", master.try_into()?, draw);
        let source = client.change_sources().find_id(&name).await?;
        self.note("change source id", source.try_into()?, draw);
        if let Claimed::Granted { token } =
            client.change_sources().set_master(source, master).await?
        {
            self.note("fence", token, draw);
        }
        // Credit the object to this cluster only if the client has not switched to another cluster meanwhile.
        if client.cluster().members().await?.header.cluster_id == before {
            self.book().objects.insert(draw, Some(before.clone()));
        }
        Ok(before)
    }

    fn note(&self, kind: &'static str, number: u64, draw: u64) {
        let mut book = self.book();
        if let Some(earlier) = book.given.insert((kind, number), draw) {
            book.violations.push(format!("{kind} {number} went to draws {earlier} and {draw}"));
        }
    }

    fn book(&self) -> MutexGuard<'_, Book> {
        self.0.lock().unwrap()
    }
}
