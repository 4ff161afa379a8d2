//! Tests requests that wait for a change or a lock, how such requests end, and connections that stay open.
// guarantee: http-matches-openapi

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use holdfast_cluster_tests::{Cluster, HANG, Options, bound, machines, report, scale, wait_for};

use super::expect;
use super::http2::Http2;
use super::roles::add;
use super::{Answer, Caller};
use crate::system::monitoring::metrics::Exposition;

/// A request that is waiting at the node.
struct Pending(JoinHandle<anyhow::Result<Answer>>);

impl Pending {
    /// Starts a request, and waits until `nth` requests are waiting at the node.
    async fn start(
        cluster: &Cluster,
        caller: &Caller,
        line: &str,
        nth: u32,
    ) -> anyhow::Result<Self> {
        watches(cluster, nth - 1).await?;
        let (caller, line) = (caller.clone(), format!("{line}&wait=1h&timeout=1m"));
        let thread = thread::spawn(move || caller.ask(&line, &[], ""));
        watches(cluster, nth).await.map(|()| Pending(thread))
    }

    fn answer(self) -> anyhow::Result<Answer> {
        self.0.join().map_err(|_| anyhow!("the caller panicked"))?
    }
}

async fn watches(cluster: &Cluster, count: u32) -> anyhow::Result<()> {
    let has = async || cluster.status(0).await.ok().filter(|status| status.watches == count);
    cluster.wait(&format!("{count} requests wait"), has).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_waits_for_its_own_change_or_lock() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let caller = &Caller::of(&cluster, 0);
    let sessions =
        async || anyhow::Ok(Exposition::of(&cluster, 0).await?.value("holdfast_sessions"));
    let before = sessions().await?.context("the metric")?;
    changes(&cluster, caller).await?;
    queue(&cluster, caller).await?;
    ensure!(sessions().await? <= Some(before));
    one_connection(caller)?;

    let poll = Pending::start(&cluster, caller, "GET /v1/masters?name=a", 1).await?;
    let take = Pending::start(&cluster, caller, "POST /v1/lock?name=deploy&ttl=1h", 2).await?;
    cluster.term(0)?;
    for pending in [poll, take] {
        ensure!(pending.answer()?.refusal(503)? == "not-ready");
    }
    ensure!(cluster.wait_end(0, HANG).await?.success());
    Ok(())
}

async fn changes(cluster: &Cluster, caller: &Caller) -> anyhow::Result<()> {
    let value = "/v1/state?object=job&key=k";
    let poll = Pending::start(cluster, caller, &format!("GET {value}&after=0"), 1).await?;
    for other in ["object=other&key=k", "object=job&key=kk", "object=job&key=k&namespace=n"] {
        expect(caller, 201, &format!("PUT /v1/state?{other}"), &[], "0")?;
    }
    expect(caller, 201, &format!("PUT {value}"), &[], "1")?;
    let created = poll.answer()?;
    ensure!(created.body == "1" && created.header("holdfast-changed") == Some("true"));

    // A request that starts waiting after a deletion still finds that deletion in the history.
    expect(caller, 200, &format!("DELETE {value}"), &[], "")?;
    let (before, now) = (created.header("holdfast-revision").context("none")?, caller.revision()?);
    for (target, status, has_changed) in [
        (value, 404, "true"),
        ("/v1/state/keys?object=job", 200, "true"),
        ("/v1/state/keys?object=job&prefix=k", 200, "true"),
        ("/v1/state/keys?object=job&prefix=kk", 200, "false"),
        ("/v1/state/keys?object=other", 200, "false"),
        ("/v1/state/objects?limit=1", 200, "false"),
    ] {
        for (after, has_changed) in [(before, has_changed), (&now, "false")] {
            let line = format!("GET {target}&after={after}&wait=1ms");
            let answer = expect(caller, status, &line, &[], "")?;
            ensure!(answer.header("holdfast-changed") == Some(has_changed), "{line}: {answer:?}");
        }
    }
    Ok(())
}

/// Tests requests that queue for the lock `deploy`, and leaves that lock held.
async fn queue(cluster: &Cluster, caller: &Caller) -> anyhow::Result<()> {
    let take = "POST /v1/lock?name=deploy&ttl=1h";
    let held = expect(caller, 200, take, &[], "")?;
    let lock = || expect(caller, 200, "GET /v1/lock?name=deploy", &[], "")?.json();
    ensure!(
        expect(caller, 409, &format!("{take}&wait=10ms"), &[], "")?.refusal(409)? == "lock-taken"
    );
    ensure!(lock()?["waiting"] == 0);

    let mut impatient = TcpStream::connect(&caller.endpoint)?;
    write!(impatient, "{take}&wait=1h&timeout=1m HTTP/1.1\r\n\r\n")?;
    let next = Pending::start(cluster, caller, &format!("{take}&label=next"), 2).await?;
    ensure!(lock()?["waiting"] == 2);
    drop(impatient);
    let has_left = async || lock().ok().filter(|lock| lock["waiting"] == 1);
    cluster.wait("the first waiter has left", has_left).await?;

    let fence = held.header("holdfast-fence").context("a fence")?;
    expect(caller, 200, &format!("DELETE /v1/lock?name=deploy&fence={fence}"), &[], "")?;
    let (granted, holder) = (next.answer()?.json()?, lock()?["holders"][0].take());
    ensure!(holder["fence"] == granted["fence"] && holder["label"] == "next", "{granted} {holder}");
    ensure!(holder["lease_remaining_ms"].as_u64() > Some(3_000_000), "{holder}");
    Ok(())
}

/// Sends two requests on one connection. At full scale, the first waits longer than a probe's connection may stay open.
fn one_connection(caller: &Caller) -> anyhow::Result<()> {
    let mut stream = TcpStream::connect(&caller.endpoint)?;
    stream.set_read_timeout(Some(HANG))?;
    let mut lines = BufReader::new(stream.try_clone()?).lines();
    for wait in [scale("11s", "1ms"), "1ms"] {
        write!(stream, "HEAD /v1/masters?wait={wait}&timeout=1m HTTP/1.1\r\n\r\n")?;
        let head = lines.by_ref().take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
        let head: Vec<String> = head.take(100).collect::<Result<_, _>>()?;
        ensure!(head.first().is_some_and(|line| line == "HTTP/1.1 200 OK"), "{head:?}");
    }
    Ok(())
}

// 256 waiting requests took all places of their connection, so a renewal on it came too late.
// guarantee: requests-are-isolated
#[tokio::test(flavor = "multi_thread")]
async fn waiting_requests_leave_their_connection_free() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let connection = Http2::connect(&cluster.endpoint(0), "localhost").await?;
    let take = "POST /v1/lock?name=l&ttl=1h&wait=1h&timeout=1m";
    let held = connection.ask(take, &[], "").await?;
    let mut waiting = tokio::task::JoinSet::new();
    for line in [take, "GET /v1/masters?wait=1h&timeout=1m"].repeat(256) {
        let connection = connection.clone();
        waiting.spawn(async move { connection.ask(line, &[], "").await });
    }
    watches(&cluster, 512).await?;
    let fence = held.headers()["holdfast-fence"].to_str()?;
    let renew = format!("POST /v1/lock/renew?name=l&fence={fence}&timeout=1m");
    assert_eq!(connection.ask(&renew, &[], "").await?.status(), 200);
    cluster.check()
}

// A lock that went to a vanished waiter would stay there for its whole ttl.
#[test]
fn a_waiter_whose_machine_is_off_leaves_the_queue() -> anyhow::Result<()> {
    machines::test(2, async |site| {
        let (endpoint, agent) = (site.machine(1).endpoint(), site.machine(2));
        site.machine(1).serve(&["--form"])?;
        crate::system::machines::votes(site, 1).await?;
        let (caller, take) =
            (&Caller { endpoint, ca: None, token: None }, "/v1/lock?name=w&ttl=1h");
        let held = expect(caller, 200, &format!("POST {take}"), &[], "")?;
        let url = format!("http://{}{take}&wait=1h&timeout=1m", caller.endpoint);
        let mut curl =
            agent.spawn(Command::new("curl").args(["-s", "--noproxy", "*", "-X", "POST", &url]))?;
        let has = async |waiting: u64| {
            let lock = expect(caller, 200, "GET /v1/lock?name=w", &[], "").ok()?;
            lock.json().ok().filter(|lock| lock["waiting"] == waiting)
        };
        wait_for("the agent waits", HANG, || has(1)).await?;
        agent.unplug()?;
        let began = Instant::now();
        curl.kill().and_then(|()| curl.wait())?;
        wait_for("the agent has left", bound(Duration::from_secs(30)), || has(0)).await?;
        report("a vanished waiter leaves after", format!("{:.1?}", began.elapsed()));
        let fence = held.header("holdfast-fence").context("a fence")?;
        expect(caller, 200, &format!("DELETE /v1/lock?name=w&fence={fence}"), &[], "")?;
        expect(caller, 200, &format!("POST {take}"), &[], "").map(drop)
    })
}

// guarantee: credentials-own-their-sessions
#[tokio::test(flavor = "multi_thread")]
async fn keys_and_waits_belong_to_their_credential() -> anyhow::Result<()> {
    let cluster = Cluster::start_secured(1).await?;
    let admin = Caller::of(&cluster, 0);
    let client = add(&cluster, "ci")?;
    for (caller, status, body) in [(&admin, 201, "1"), (&client, 200, "2"), (&admin, 201, "1")] {
        expect(caller, status, "PUT /v1/state?object=job&key=k", &["Idempotency-Key: same"], body)?;
    }

    expect(&admin, 200, "POST /v1/lock?name=deploy&ttl=1h", &[], "")?;
    let poll = Pending::start(&cluster, &client, "GET /v1/state?object=job&key=k", 1).await?;
    let take = Pending::start(&cluster, &client, "POST /v1/lock?name=deploy&ttl=1h", 2).await?;
    cluster.succeed(&["clients", "remove", "ci"])?;
    expect(&admin, 200, "PUT /v1/state?object=job&key=k", &[], "\"secret\"")?;
    watches(&cluster, 0).await?;
    for answer in [poll.answer(), take.answer()].into_iter().flatten() {
        // The request must get a 401, unless the node closed the connection without answering.
        answer.refusal(401)?;
    }
    let has_left = async || {
        let lock = expect(&admin, 200, "GET /v1/lock?name=deploy", &[], "").ok()?;
        lock.json().ok().filter(|lock| lock["waiting"] == 0)
    };
    cluster.wait("the waiter has left", has_left).await?;
    cluster.finish().await
}
