//! A master over HTTP: it claims, waits, renews, learns of a move or a loss, and leaves.
// guarantee: http-masters

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use holdfast_client::MoveStage;
use holdfast_cluster_tests::{Cluster, LONG_TTL, Options};
use serde_json::{Value, json};

use super::roles::add;
use super::{Answer, Caller, expect};

/// The parameters of a request that joins the queue, and returns at once.
pub(crate) const QUEUE: &str = "ttl=1h&wait=1ms";

/// One turn of a master, and the node that it asks.
#[derive(Clone)]
pub(crate) struct Turn {
    caller: Caller,
    query: String,
}

impl Turn {
    pub(crate) fn new(caller: &Caller, source: &str, master: &str) -> Turn {
        let turn: u128 = rand::random();
        let query = format!("changesource={source}&master={master}&turn={turn:032x}");
        Turn { caller: caller.clone(), query }
    }

    /// The same turn at another node, or with another credential.
    pub(crate) fn at(&self, caller: &Caller) -> Turn {
        Turn { caller: caller.clone(), query: self.query.clone() }
    }

    /// The method and target of a request. `route` is such as `POST /v1/claim`.
    pub(crate) fn line(&self, route: &str, more: &str) -> String {
        let timeout = if more.contains("timeout=") { "" } else { "&timeout=1m" };
        format!("{route}?{}&{more}{timeout}", self.query)
    }

    pub(crate) fn ask(&self, route: &str, more: &str) -> anyhow::Result<Answer> {
        self.caller.ask(&self.line(route, more), &[], "")
    }

    pub(crate) fn take(&self, more: &str) -> anyhow::Result<Answer> {
        self.ask("POST /v1/claim", more)
    }

    pub(crate) fn renew(&self, fence: u64) -> anyhow::Result<Answer> {
        self.ask("POST /v1/claim/renew", &format!("fence={fence}"))
    }

    /// Ends the turn, and returns `released`.
    pub(crate) fn release(&self) -> anyhow::Result<bool> {
        let answer = self.ask("DELETE /v1/claim", "")?;
        answer.json()?["released"].as_bool().with_context(|| format!("{answer:?}"))
    }
}

impl Answer {
    /// The fencing token of a grant.
    pub(crate) fn fence(&self) -> anyhow::Result<u64> {
        ensure!(self.status == 200, "no grant: {self:?}");
        let fence = self.header("holdfast-fence").context("a fence")?;
        ensure!(self.json()?["fence"] == fence, "{self:?}");
        Ok(fence.parse()?)
    }

    /// The code, the owner, `queued` and `applied` of a 409.
    pub(crate) fn conflict(&self) -> anyhow::Result<Value> {
        ensure!(self.status == 409, "not 409: {self:?}");
        let error = self.json()?;
        Ok(json!([error["code"], error["owner"], error["queued"], error["applied"]]))
    }
}

/// The owner and the waiters of a change source, and the masters that have a lease.
pub(crate) fn picture(caller: &Caller, source: &str) -> anyhow::Result<Value> {
    let get = |target: &str| expect(caller, 200, &format!("GET {target}"), &[], "")?.json();
    let source = &get(&format!("/v1/changesources?name={source}"))?["changesources"][0];
    let masters = get("/v1/masters?limit=1000")?;
    let all = masters["masters"].as_array().context("masters")?.iter();
    let alive: Vec<_> = all.filter(|it| it["state"] == "alive").map(|it| &it["master"]).collect();
    Ok(json!([source["owner"]["master"], source["waiters"], alive]))
}

async fn start() -> anyhow::Result<(Cluster, Caller)> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let caller = Caller::of(&cluster, 0);
    Ok((cluster, caller))
}

#[tokio::test(flavor = "multi_thread")]
async fn masters_take_turns_and_may_repeat_each_request() -> anyhow::Result<()> {
    let (cluster, caller) = start().await?;
    let [a, b, c] = ["a", "b", "c"].map(|master| Turn::new(&caller, "git", master));
    // Go prints an hour like this.
    let fence = a.take("ttl=1h0m0s")?.fence()?;
    for repeat in [a.take("ttl=2h")?, a.renew(fence)?] {
        let mut grant = repeat.json()?;
        grant.as_object_mut().and_then(|it| it.remove("revision")).context("a revision")?;
        let expected = json!({
            "schema": "holdfast.claim-grant/v1", "changesource": "git", "master": "a",
            "fence": fence.to_string(), "ttl_ms": 3_600_000, "release_within_ms": null,
        });
        assert_eq!(grant, expected);
    }

    // None of these requests opens, renews or ends a lease.
    let (before, twin) = (caller.revision()?, Turn::new(&caller, "git", "a"));
    assert_eq!(b.take("ttl=1h")?.conflict()?, json!(["claimed", "a", false, "no"]));
    assert_eq!(twin.take(QUEUE)?.refusal(409)?, "lease-held");
    for refused in [twin.renew(fence)?, b.renew(fence)?, a.renew(fence + 1)?] {
        assert_eq!(refused.refusal(409)?, "lease-lost");
    }
    ensure!(!twin.release()? && !b.release()?);
    assert_eq!(caller.revision()?, before);

    for waiter in [&b, &c, &b] {
        assert_eq!(waiter.take(QUEUE)?.conflict()?, json!(["claimed", "a", true, "unknown"]));
    }
    assert_eq!(picture(&caller, "git")?, json!(["a", ["b", "c"], ["a", "b", "c"]]));
    ensure!(c.release()? && !c.release()?);
    let waits = std::thread::spawn(move || b.take("ttl=1h&wait=30m")?.fence());
    let is_waiting = async || cluster.status(0).await.ok().filter(|it| it.watches == 1);
    cluster.wait("the request waits", is_waiting).await?;
    ensure!(a.release()?);
    ensure!(waits.join().ok().context("a panic")?? > fence);
    assert_eq!(a.renew(fence)?.refusal(409)?, "lease-lost");
    assert_eq!(picture(&caller, "git")?, json!(["b", [], ["b"]]));
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_waits_for_whoever_knows_the_fence() -> anyhow::Result<()> {
    let (cluster, caller) = start().await?;
    let sources = cluster.client().change_sources();
    let move_to_first = async || {
        let id = sources.find_id("git").await?;
        let target = sources.waiting(id).await?.context("a queue")?[0];
        sources.begin_move(id, target, LONG_TTL).await?.context("the target waits")
    };
    let [a, b, c] = ["a", "b", "c"].map(|master| Turn::new(&caller, "git", master));
    let fence = a.take("ttl=1h")?.fence()?;
    b.take(QUEUE)?.conflict()?;
    c.take(QUEUE)?.conflict()?;

    let to_b = move_to_first().await?;
    for told in [a.renew(fence)?, a.take("ttl=1h")?] {
        let within_ms = told.json()?["release_within_ms"].as_u64();
        ensure!(within_ms.is_some_and(|it| (1..=3_600_000).contains(&it)), "{told:?}");
    }
    assert_eq!(to_b.stage().await?, MoveStage::Stopping);
    a.release()?;
    assert_eq!(to_b.stage().await?, MoveStage::Starting);

    // No answer has told b of its claim, so the next move need not wait for b.
    let to_c = move_to_first().await?;
    assert_eq!(b.take(QUEUE)?.conflict()?, json!(["claimed", "c", true, "unknown"]));
    let fence = c.take(QUEUE)?.fence()?;
    ensure!(matches!(to_c.stage().await?, MoveStage::Done { token, .. } if token == fence));

    ensure!(move_to_first().await?.force().await?);
    assert_eq!(c.renew(fence)?.refusal(409)?, "lease-lost");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_reports_each_end_of_a_claim() -> anyhow::Result<()> {
    let (cluster, caller) = start().await?;
    for end in ["changesource release git --force", "master expire a"] {
        let turn = Turn::new(&caller, "git", "a");
        let fence = turn.take("ttl=1h")?.fence()?;
        cluster.ok(end)?;
        assert_eq!(turn.renew(fence)?.refusal(409)?, "lease-lost", "{end}");
        turn.release()?;
        assert_eq!(picture(&caller, "git")?, json!([null, [], []]), "{end}");
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_post_after_its_delete_reopens_the_turn_for_one_ttl() -> anyhow::Result<()> {
    let (cluster, caller) = start().await?;
    let (old, new) = (Turn::new(&caller, "git", "a"), Turn::new(&caller, "git", "a"));
    let first = old.take("ttl=1h")?.fence()?;
    old.release()?;
    let sent = Instant::now();
    // On a busy machine, this lease can end before its request does.
    let late = old.take("ttl=1s")?;
    ensure!(late.status == 409 || late.fence()? > first, "{late:?}");
    assert_eq!(old.renew(first)?.refusal(409)?, "lease-lost");
    let fence = new.take("ttl=1h&wait=30m")?.fence()?;
    ensure!(sent.elapsed() >= Duration::from_millis(990), "the lease has ended early");

    // Once the name has a new turn, the requests of the old one do nothing.
    assert_eq!(old.take(QUEUE)?.refusal(409)?, "lease-held");
    ensure!(!old.release()?);
    assert_eq!(new.renew(fence)?.fence()?, fence);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_keeps_the_claims_that_it_has_without_a_lease() -> anyhow::Result<()> {
    let (cluster, caller) = start().await?;
    let client = cluster.client();
    let source = client.change_sources().find_id("svn").await?;
    client.change_sources().set_master(source, client.masters().find_id("a").await?).await?;
    assert_eq!(Turn::new(&caller, "git", "a").take(QUEUE)?.refusal(409)?, "lease-held");
    assert_eq!(picture(&caller, "svn")?[0], "a");
    cluster.finish().await
}

// guarantee: credentials-own-their-sessions
#[tokio::test(flavor = "multi_thread")]
async fn a_turn_belongs_to_its_credential() -> anyhow::Result<()> {
    let cluster = Cluster::start_secured(1).await?;
    let (own, other) = (add(&cluster, "own")?, add(&cluster, "other")?);
    let turn = Turn::new(&own, "git", "a");
    let (fence, foreign) = (turn.take("ttl=1h")?.fence()?, turn.at(&other));
    for refused in
        [foreign.take(QUEUE)?, foreign.renew(fence)?, foreign.ask("DELETE /v1/claim", "")?]
    {
        assert_eq!(refused.refusal(403)?, "forbidden");
    }
    // The node has an idle session of `own`, in which this lease would get the wrong owner.
    let second = Turn::new(&other, "svn", "b");
    second.renew(second.take("ttl=1h")?.fence()?)?.fence()?;

    cluster.ok("clients remove own")?;
    turn.renew(fence)?.refusal(401)?;
    assert_eq!(foreign.renew(fence)?.refusal(409)?, "lease-lost");
    ensure!(!foreign.release()? && second.release()?);
    cluster.finish().await
}
