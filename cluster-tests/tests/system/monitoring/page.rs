//! Tests the status page of real nodes: what each role sees, and what the page still shows without a quorum.
//!
//! `scripts/dev/test-page` tests the page in a browser.
// guarantee: status-without-quorum, roles-on-every-call

use std::process::Command;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::Cluster;

/// Returns the HTTP status and the document.
fn curl(args: &[&str]) -> anyhow::Result<(u16, String)> {
    let flags = ["-sS", "--noproxy", "*", "-H", "Accept: text/html", "-w", "%{http_code}"];
    let output = Command::new("curl").args(flags).args(args).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut page = String::from_utf8(output.stdout)?;
    Ok((page.split_off(page.len() - 3).parse()?, page))
}

#[tokio::test(flavor = "multi_thread")]
async fn each_role_sees_what_it_may_list_also_without_a_quorum() -> anyhow::Result<()> {
    let cluster = Cluster::start_secured(2).await?;
    for (namespace, source) in [("default", "git-public"), ("payroll", "git-private")] {
        let client = cluster.client_with(|config| config.namespace = namespace.to_owned());
        client.change_sources().find_id(source).await?;
    }
    let config = |name: &str| cluster.dir().join(format!("{name}.curl")).display().to_string();
    for (name, role) in
        [("boss", "--role=admin"), ("reader", "--read-only"), ("eye", "--role=monitor")]
    {
        cluster.ok(&format!("clients add {name} {role} --format=curl --file @/{name}.curl"))?;
    }
    let endpoint = cluster.endpoint(0);
    let look = |name: &str, query: &str| {
        curl(&["-K", &config(name), &format!("https://{endpoint}/{query}")])
    };
    let shows = async |word: &str| {
        let headline = format!(r#"<span id="word">{word}</span>"#);
        let has = async || look("boss", "").ok().filter(|(_, page)| page.contains(&headline));
        cluster.wait(word, has).await
    };
    cluster.written_everywhere().await?;
    shows("Healthy").await?;

    let (status, page) = curl(&[&format!("http://{endpoint}/")])?;
    ensure!(status == 401 && page.contains("holdfast ui") && !page.contains("git-"), "{page}");

    cluster.kill(1);
    let (_, page) = shows("No quorum").await?;
    page.find("The lists are as n1 knew them").with_context(|| page.clone())?;
    let words = ["git-public", "git-private", "payroll", "may not list"];
    for (name, query, expected) in [
        ("boss", "", (200, [true, false, true, false])),
        ("boss", "?namespace=payroll", (200, [false, true, true, false])),
        ("reader", "", (200, [true, false, false, false])),
        ("reader", "?namespace=payroll", (403, [false, false, true, true])),
        ("eye", "", (200, [false, false, false, true])),
        ("eye", "?namespace=default", (403, [false, false, false, true])),
    ] {
        let (status, page) = look(name, query)?;
        assert_eq!((status, words.map(|word| page.contains(word))), expected, "{name} {query}");
        ensure!(page.contains("No quorum"), "{page}");
    }
    ensure!(!cluster.log(0)?.contains("forbidden"), "a page fills the audit log");
    Ok(())
}
