//! Nodes must refuse malformed requests, requests in other key-value stores' styles, and requests that other web sites
//! make. A refused request must not change the state.
// guarantee: http-matches-openapi, no-cross-site-access

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Cluster, Options};

use super::{Caller, run};

const KEY: &str = "/v1/state?object=o&key=k";
const CLAIM: &str = "/v1/claim?changesource=s&master=m&turn=0123456789abcdef";
const VALUE: &str = "\"<script>hidden</script>\"";

/// Each line has the expected status and a request without headers. Every PUT is sent with a valid body.
const MISTAKES: &str = "\
    404 GET /v1
    404 GET /v1/kv/o/k
    404 GET /v1/status/leader
    404 PUT /v1/state/o/k
    404 GET /v1/../v1/status
    405 POST KEY
    405 PATCH KEY
    405 GET /v1/lock/renew?name=l&fence=1
    405 PUT /v1/lock?name=l&ttl=1m
    405 DELETE /v1/members
    400 PUT KEY&cas=0
    400 PUT KEY&ttl=30s
    400 PUT KEY&key=other
    400 PUT KEY&namespace=
    400 PUT KEY&namespace=LONG
    400 PUT KEY&lock=l
    400 PUT KEY&fence=1
    400 PUT KEY&raw=maybe
    400 PUT KEY&timeout=0s
    400 PUT /v1/state?object=o
    400 PUT /v1/state?object=o&key=%ff
    400 PUT /v1/state?object=o&key=%f
    400 PUT /v1/state?object=o&key=LONG
    400 PUT /v1/state?object=LONG&key=k
    409 PUT /v1/state?object=new&key=k&lock=l&fence=1
    400 DELETE /v1/state?object=o
    400 DELETE KEY&recurse
    404 DELETE /v1/state?object=new&key=k
    400 GET KEY&index=1
    400 GET KEY&wait=true
    400 GET KEY&after=-1
    400 GET KEY&after=18446744073709551616
    410 GET KEY&after=18446744073709551615
    400 GET /v1/locks?limit=0
    400 GET /v1/locks?limit=1001
    400 POST /v1/lock?name=l
    400 POST /v1/lock?name=l&ttl=30
    400 POST /v1/lock?name=l&ttl=499ms
    400 POST /v1/lock?name=l&ttl=86401s
    400 POST /v1/lock?name=l&ttl=18446744073709551615h
    400 POST /v1/lock?name=l&ttl=1m&slots=0
    400 POST /v1/lock?name=l&ttl=1m&capacity=1&weight=2
    400 POST /v1/lock?name=l&ttl=1m&label=LONG
    400 POST /v1/lock?name=LONG&ttl=1m
    409 POST /v1/lock/renew?name=l&fence=1
    400 DELETE /v1/lock?name=l
    409 DELETE /v1/lock?name=l&fence=1
    405 GET CLAIM
    400 POST CLAIM
    400 POST CLAIM&ttl=499ms
    400 POST CLAIM&ttl=86401s
    400 POST CLAIM&ttl=10s&wait=5001ms
    400 POST CLAIM&ttl=10s&fence=1
    400 POST /v1/claim?changesource=s&master=m&ttl=10s
    400 POST /v1/claim?changesource=s&master=m&ttl=10s&turn=0123456789abcde
    400 POST /v1/claim?changesource=s&master=m&ttl=10s&turn=LONGEST_TURNx
    400 POST /v1/claim?changesource=s&master=LONG&ttl=10s&turn=0123456789abcdef
    400 POST /v1/claim?master=m&ttl=10s&turn=0123456789abcdef
    400 POST /v1/claim/renew?changesource=s&master=m&turn=0123456789abcdef
    409 POST /v1/claim/renew?changesource=s&master=m&turn=LONGEST_TURN&fence=1
    400 DELETE CLAIM&fence=1
    400 GET /v1/holder?lock=l
    503 GET /v1/holder?lock=l&label=a";

#[tokio::test(flavor = "multi_thread")]
async fn bad_requests_are_refused_and_change_nothing() -> anyhow::Result<()> {
    let env = vec![("HOLDFAST_ALLOW_HOST".to_owned(), "other.test, proxy.test".to_owned())];
    let cluster = Cluster::start(1, Options { env, ..Options::default() }).await?;
    let caller = Caller::of(&cluster, 0);
    assert_eq!(caller.ask(&format!("PUT {KEY}"), &[], VALUE)?.status, 201);
    let before = caller.revision()?;
    mistakes(&caller)?;
    web_sites(&caller)?;
    own_users(&caller)?;
    // HTTP/2 has the host in `:authority`.
    let ask = |host: &str| {
        let (endpoint, curl) = (&caller.endpoint, "curl -s --http2-prior-knowledge -o /dev/null");
        let url = format!("--connect-to ::{endpoint} 'http://{host}{KEY}'");
        run(&cluster, &format!("{curl} -w '%{{http_version}} %{{http_code}}' {url}"))
    };
    assert_eq!([ask("site.test")?, ask("proxy.test")?], ["2 403", "2 200"]);
    assert_eq!(caller.revision()?, before);
    cluster.finish().await
}

fn mistakes(caller: &Caller) -> anyhow::Result<()> {
    for mistake in MISTAKES.lines() {
        let (status, line) = mistake.trim().split_once(' ').context("a status")?;
        let line = line.replace("CLAIM", CLAIM).replace("LONGEST_TURN", &"x".repeat(64));
        let line = line.replace("KEY", KEY).replace("LONG", &"x".repeat(20_000));
        let body = if line.starts_with("PUT") { "1" } else { "" };
        caller.ask(&line, &[], body)?.refusal(status.parse()?).context(mistake)?;
    }
    let long_key = format!("Idempotency-Key: {}", "x".repeat(256));
    for (status, header, body) in [
        (400, "Accept: */*", "hello"),
        (400, "Accept: */*", ""),
        (400, "If-Match: yes", "1"),
        (400, "If-None-Match: **", "1"),
        (400, "Idempotency-Key: ", "1"),
        (400, long_key.as_str(), "1"),
        (412, "If-Match: \"0\"", "1"),
        (412, "If-None-Match: *", "1"),
        (413, "Content-Length: 1048577\r\nExpect: 100-continue", ""),
        (415, "Content-Encoding: gzip", "1"),
    ] {
        caller
            .ask(&format!("PUT {KEY}"), &[header], body)?
            .refusal(status)
            .context(header.to_owned())?;
    }
    caller.ask("POST /v1/lock?name=l&ttl=1m", &[], "{\"wait\": \"1m\"}")?.refusal(400)?;
    caller.ask(&format!("POST {CLAIM}&ttl=1m"), &["If-None-Match: *"], "")?.refusal(400)?;
    // A method override header is ignored.
    assert_eq!(
        caller.ask(&format!("GET {KEY}"), &["X-HTTP-Method-Override: DELETE"], "")?.body,
        VALUE
    );
    Ok(())
}

fn web_sites(caller: &Caller) -> anyhow::Result<()> {
    for (code, header) in [
        ("foreign-host", "Host: site.test:7480"),
        ("foreign-origin", "Origin: http://site.test"),
        ("foreign-origin", "Origin: http://127.0.0.1:8010"),
        ("foreign-origin", "Origin: null"),
        ("foreign-origin", "Sec-Fetch-Site: cross-site"),
    ] {
        for line in
            ["GET KEY", "DELETE KEY", "OPTIONS KEY", "POST /v1/lock?name=l&ttl=1m", "GET /v1/x"]
        {
            let answer = caller.ask(&line.replace("KEY", KEY), &[header], "")?;
            assert_eq!(answer.refusal(403).context(line)?, code, "{line} {header}");
        }
        for line in ["GET /", "GET /metrics"] {
            let page = caller.ask(line, &[header], "")?;
            ensure!(page.status == 403 && page.body.contains(code), "{header}: {page:?}");
            page.is_protected()?;
        }
        for path in ["/livez", "/readyz"] {
            assert_eq!(caller.ask(&format!("GET {path}"), &[header], "")?.status, 200, "{path}");
        }
    }
    let absolute = caller.ask(&format!("GET http://site.test{KEY}"), &[], "")?;
    ensure!(absolute.body.contains("--allow-host site.test"), "{absolute:?}");
    let value = caller.ask(&format!("GET {KEY}"), &["Accept: text/html"], "")?;
    assert_eq!(value.header("content-type"), Some("application/json"));
    value.is_protected()
}

/// Checks that legitimate requests pass: through a tunnel or proxy, from a link on another site, or as a health check.
fn own_users(caller: &Caller) -> anyhow::Result<()> {
    for headers in [
        &["Host: localhost:17480"][..],
        &["Host: proxy.test", "Origin: https://proxy.test"],
        &["Sec-Fetch-Site: cross-site", "Sec-Fetch-Mode: navigate", "Sec-Fetch-Dest: document"],
    ] {
        for line in ["GET /", "GET /v1/status"] {
            let answer = caller.ask(line, headers, "")?;
            assert_eq!(answer.status, 200, "{line} {headers:?}");
            answer.is_protected()?;
        }
    }
    assert_eq!(caller.send("GET /v1/status HTTP/1.0\r\n\r\n")?.status, 200);
    Ok(())
}
