//! curl, Python and Prometheus verify a node's TLS certificate and use the files from `holdfast clients`.
// guarantee: single-use-join, no-leaked-secrets

use anyhow::ensure;
use holdfast_cluster_tests::{Cluster, Prometheus};

use super::run;
use crate::system::upgrades::frozen::secured_by_0_2_0;

/// Shell function that runs curl and prints the HTTP status code, or `000` if there is no answer.
const STATUS: &str = "status() { curl -s -o /dev/null -w '%{http_code} ' \"$@\" || true; }";

/// Verifies a node's certificate with `VERIFY_X509_STRICT`, which Python 3.13 sets by default.
const PYTHON: &str = r#"python3 -c '
import socket, ssl, sys
context = ssl.create_default_context(cafile="ci.ca.pem")
context.verify_flags |= ssl.VERIFY_X509_STRICT
for name in sys.argv[2:]:
    context.wrap_socket(socket.create_connection(sys.argv[1].split(":")), server_hostname=name).close()
'"#;

#[tokio::test(flavor = "multi_thread")]
async fn an_upgraded_node_is_verified_by_its_present_hosts() -> anyhow::Result<()> {
    let cluster = secured_by_0_2_0().await?;
    cluster.start_node(0)?;
    cluster.leader().await?;
    run(&cluster, "holdfast clients add ci --format curl")?;
    let endpoint = cluster.endpoint(0);
    // Nodes connect to their advertised address, so these addresses stay on loopback.
    for (advertised, allowed, expected) in [
        ("127.0.0.2", "one.test", "200 200 200 000 200 000 "),
        ("127.0.0.3", "Two.test.:443", "200 200 000 200 000 200 "),
    ] {
        cluster.stop(0).await?;
        let address = endpoint.replace("127.0.0.1", advertised);
        cluster.start_node_with(
            0,
            &["--advertise-client", &address, "--allow-host", allowed].map(str::to_owned),
        )?;
        cluster.leader().await?;
        let script = format!(
            "{STATUS}\nfor host in 127.0.0.1 localhost 127.0.0.2 127.0.0.3 one.test two.test; do
               status -K ci.curl --connect-to ::{endpoint} $host/v1/status
             done"
        );
        assert_eq!(run(&cluster, &script)?, expected);
    }
    run(&cluster, &format!("{PYTHON} {endpoint} two.test 127.0.0.3 ::1 holdfast.internal"))?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn written_configurations_work_and_are_private() -> anyhow::Result<()> {
    let Some(program) = Prometheus::program("prometheus")? else { return Ok(()) };
    let cluster = Cluster::start_secured(1).await?;
    let script = format!(
        r#"{STATUS}
        umask 0; url={endpoint}/v1/locks; mkdir 'a "b\c'; cd 'a "b\c'
        holdfast clients add ci --format curl >../said
        holdfast clients rotate ci --format curl >>../said
        status -K ci.curl $url; status -K ci.new.curl $url; status -K ci.curl http://$url
        holdfast clients rotate ci --finish >>../said
        status -K ci.curl $url; status -K ci.new.curl $url
        holdfast clients convert - --format curl --file - <"$HOLDFAST_CREDENTIAL" 2>>../said | status -K - $url
        holdfast clients add scraper --format prometheus --file p.yml >>../said
        # The name is taken, the role cannot scrape, the file exists, the CA is another one.
        echo other >other.ca.pem
        for words in 'ci --format prometheus' 'admin --format curl --file x' 'x --format prometheus --role client' \
          'x --format curl --file ci.curl' 'other --format curl'; do
          holdfast clients add $words 2>>../said || printf '%s ' $?
        done
        rm other.ca.pem; echo; stat -c '%a %n' *; mv p.yml scraper.ca.pem ..
        sed -i s/15s/1s/ ../p.yml"#,
        endpoint = cluster.endpoint(0)
    );
    let expected = "200 200 000 401 200 200 5 5 2 9 9 \n600 admin.ca.pem\n600 ci.ca.pem\n600 ci.curl\n\
                    600 ci.new.curl\n600 p.yml\n600 scraper.ca.pem\n";
    let (printed, said) = (run(&cluster, &script)?, run(&cluster, "cat said")?);
    assert_eq!(printed, expected, "{said}");
    ensure!(!said.contains("hfc1_"), "a token was printed: {said}");
    Prometheus::start_with(&program, &cluster.dir().join("p.yml"), 1).await?;
    cluster.finish().await
}
