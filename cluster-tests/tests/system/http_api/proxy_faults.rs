//! Behind the proxies of docs/guides/http.md, a hung node or a lost answer gives no wrong result.
// guarantee: http-masters, http-matches-openapi

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Cluster, HANG, Options};

use super::proxies::{self, Front, Kind};
use super::{Caller, expect};

#[tokio::test(flavor = "multi_thread")]
async fn haproxy() -> anyhow::Result<()> {
    try_faults(Kind::Haproxy).await
}

#[tokio::test(flavor = "multi_thread")]
async fn nginx() -> anyhow::Result<()> {
    try_faults(Kind::Nginx).await
}

async fn try_faults(kind: Kind) -> anyhow::Result<()> {
    if !proxies::are_installed()? {
        return Ok(());
    }
    let cluster = Cluster::start(1, Options::default()).await?;
    let relay = Relay::start(Caller::of(&cluster, 0))?;
    let front = Front::start(kind, &cluster, std::slice::from_ref(&relay.address)).await?;
    one_of_two_writes_after_a_404(&front.caller)?;
    a_create_with_aconnection_answer_stays_a_success(&relay, &front.caller)?;
    a_claim_waits_and_is_never_repeated(&relay, &front.caller)?;
    a_late_write_of_the_owner_is_refused(&cluster, &relay, &front.caller).await?;
    cluster.finish().await
}

fn one_of_two_writes_after_a_404(caller: &Caller) -> anyhow::Result<()> {
    let (get, put) = ("GET /v1/state?object=o&key=rival", "PUT /v1/state?object=o&key=rival");
    let absent = expect(caller, 404, get, &[], "")?;
    let condition = format!("If-Match: {}", absent.header("etag").context("a 404 has no tag")?);
    // A 412 that finds no value has the same tag.
    assert_eq!(
        expect(caller, 412, put, &["If-Match: *"], "0")?.header("etag"),
        absent.header("etag")
    );
    expect(caller, 400, put, &[&format!("{condition}, \"1\"")], "0")?;
    expect(caller, 201, put, &[&condition], "1")?;
    expect(caller, 412, put, &[&condition], "2")?;
    assert_eq!(expect(caller, 200, get, &[], "")?.body, "1");
    Ok(())
}

fn a_create_with_aconnection_answer_stays_a_success(
    relay: &Relay,
    caller: &Caller,
) -> anyhow::Result<()> {
    let (put, headers) =
        ("PUT /v1/state?object=o&key=once", ["If-None-Match: *", "Idempotency-Key: 1"]);
    let caught = relay.catch(put);
    thread::scope(|scope| {
        let asked = scope.spawn(|| expect(caller, 502, put, &headers, "1"));
        let (request, connection) = caught.recv_timeout(HANG)?;
        ensure!(relay.node.send(&request)?.status == 201);
        drop(connection);
        asked.join().expect("it does not panic")
    })?;
    expect(caller, 201, put, &headers, "1").map(drop)
}

fn a_claim_waits_and_is_never_repeated(relay: &Relay, caller: &Caller) -> anyhow::Result<()> {
    let take = |master: &str| {
        format!(
            "POST /v1/claim?changesource=s&master={master}&turn=0123456789abcdef&ttl=1h&wait=2s"
        )
    };
    expect(caller, 200, &take("10.0.0.7:8080"), &[], "")?;
    assert_eq!(expect(caller, 409, &take("standby"), &[], "")?.json()?["owner"], "10.0.0.7:8080");

    // The node hangs, the caller leaves, and the proxy gives the request up.
    let (caught, mut leaving) = (relay.catch(&take("gone")), TcpStream::connect(&caller.endpoint)?);
    write!(leaving, "{} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n", take("gone"))?;
    let (_, mut hung) = caught.recv_timeout(HANG)?;
    drop(leaving);
    hung.set_read_timeout(Some(HANG))?;
    let end = hung.read(&mut [0]).map_err(|error| error.kind());
    ensure!(matches!(end, Ok(0) | Err(io::ErrorKind::ConnectionReset)), "{end:?}");
    drop(hung);

    // The node dies with a request, and the proxy says so instead of trying another node.
    let caught = relay.catch(&take("unlucky"));
    thread::scope(|scope| {
        let asked = scope.spawn(|| expect(caller, 502, &take("unlucky"), &[], ""));
        drop(caught.recv_timeout(HANG)?);
        asked.join().expect("it does not panic")
    })?;
    let masters = expect(caller, 200, "GET /v1/masters?limit=9", &[], "")?.json()?;
    assert_eq!(masters["masters"].as_array().map(Vec::len), Some(2), "{masters}");
    Ok(())
}

async fn a_late_write_of_the_owner_is_refused(
    cluster: &Cluster,
    relay: &Relay,
    caller: &Caller,
) -> anyhow::Result<()> {
    let caught = relay.catch("PUT /v1/state?object=job");
    let master = proxies::example(cluster, "A master", std::slice::from_ref(caller), ["job", "m"])?;
    let (late, _hung) = caught.recv_timeout(HANG)?;
    ensure!(late.to_lowercase().contains("\nidempotency-key: "), "{late}");
    let is_written =
        async || expect(caller, 200, "GET /v1/state?object=job&key=last", &[], "").ok();
    cluster.wait("the master writes again", is_written).await?;
    drop(master);
    assert_eq!(relay.node.send(&late)?.refusal(412)?, "precondition-failed");
    Ok(())
}

/// The start of a request to hold back, and who gets the request with its unanswered connection.
type Trap = Option<(String, mpsc::Sender<(String, TcpStream)>)>;

/// Stands between a proxy and a node. It passes each request on, unless the test has asked for that one.
struct Relay {
    address: String,
    node: Caller,
    trap: Arc<Mutex<Trap>>,
}

impl Relay {
    fn start(node: Caller) -> anyhow::Result<Relay> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let relay =
            Relay { address: listener.local_addr()?.to_string(), node, trap: Arc::default() };
        let (node, trap) = (relay.node.endpoint.clone(), Arc::clone(&relay.trap));
        thread::spawn(move || {
            for proxy in listener.incoming().flatten() {
                let (node, trap) = (node.clone(), Arc::clone(&trap));
                // An error closes the connection, which the proxy reports to the test.
                thread::spawn(move || pass_on(proxy, &node, &trap));
            }
        });
        Ok(relay)
    }

    /// Holds back the next request that begins with `start`.
    fn catch(&self, start: &str) -> mpsc::Receiver<(String, TcpStream)> {
        let (send, caught) = mpsc::channel();
        *self.trap.lock().unwrap() = Some((start.to_owned(), send));
        caught
    }
}

fn pass_on(mut proxy: TcpStream, node: &str, trap: &Mutex<Trap>) -> anyhow::Result<()> {
    let (mut reader, mut request, mut length) = (BufReader::new(&proxy), String::new(), 0);
    for line in reader.by_ref().lines() {
        let line = line?;
        match line.to_lowercase().split_once(": ") {
            _ if line.is_empty() => break,
            Some(("connection", _)) => continue,
            Some(("content-length", number)) => length = number.parse()?,
            _ => {}
        }
        request += &format!("{line}\r\n");
    }
    request += "Connection: close\r\n\r\n";
    reader.take(length).read_to_string(&mut request)?;
    if let Some((_, test)) =
        trap.lock().unwrap().take_if(|(start, _)| request.starts_with(&**start))
    {
        return Ok(test.send((request, proxy))?);
    }
    let mut node = TcpStream::connect(node)?;
    node.write_all(request.as_bytes())?;
    io::copy(&mut node, &mut proxy)?;
    Ok(proxy.shutdown(Shutdown::Write)?)
}
