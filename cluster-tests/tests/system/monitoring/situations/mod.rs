//! `docs/internals/situations.md` has a table of situations. This test puts one cluster, watched by one Prometheus,
//! into each of them, and checks that `status`, `/readyz`, the alerts, the log and `doctor` show what the table says.
// guarantee: one-health-verdict

mod narrows;
mod table;

use std::collections::BTreeSet;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{
    Cluster, Flow, HANG, Options, Prometheus, Proxy, http, is_timed, millis,
};

use narrows::Narrows;
use table::{Cell, Row};

/// The pause between polls, each of which starts a process.
const LOOK_EVERY: Duration = millis(500);
/// Words that identify a log line about a problem.
const TROUBLES: [&str; 2] = [" lost ", " cannot reach "];

/// The cluster, the Prometheus that scrapes it, and the rows of the situations table that are still untested.
struct Stage {
    cluster: Cluster,
    prometheus: Prometheus,
    rows: Vec<Row>,
    /// The names of the rows that no situation has matched yet.
    untried: BTreeSet<String>,
    /// The alerts named in the situations table. On a busy machine, other alerts can fire too.
    alerts: BTreeSet<String>,
    /// The length of n1's log when the current situation began.
    log_begin: usize,
}

#[tokio::test(flavor = "multi_thread")]
async fn every_surface_says_what_the_table_says() -> anyhow::Result<()> {
    let Some(program) = Prometheus::program("prometheus")? else { return Ok(()) };
    let mut stage = Stage::start(&program).await?;
    let all = stage.cluster.endpoints().join(",");

    stage.begin(1).await?;
    stage.cluster.slow(2, millis(150))?;
    stage.expect("Far node", &all).await?;
    let tunnel = Proxy::start(&stage.cluster.endpoint(2)).await?;
    tunnel.up(Flow::Delay(millis(150)));
    tunnel.down(Flow::Delay(millis(150)));
    stage.expect("Caller behind a proxy", &tunnel.address()).await?;
    stage.cluster.heal();

    stage.begin(1).await?;
    stage.cluster.network().change(|rules| rules.cut(&[3].into(), &[2].into()));
    stage.expect("Cut between followers", &all).await?;
    stage.cluster.mute(&[2]);
    stage.expect("One-way cut", &all).await?;
    stage.cluster.heal();

    stage.begin(3).await?;
    stage.cluster.kill(2);
    stage.expect("Dead node", &all).await?;
    let members = stage.cluster.succeed(&["members"])?.stdout;
    let dead = members.lines().find(|line| line.starts_with("n3")).context("n3")?;
    ensure!(dead.split_whitespace().nth(4) == Some("-"), "it has applied something: {members}");
    stage.cluster.start_node(2)?;

    stage.begin(1).await?;
    let had = stage.cluster.status(2).await?.last_log_index;
    stage.cluster.kill(2);
    stage.expect("Dead node", &all).await?;

    outrun(&stage.cluster, had).await?;
    let narrows = Narrows::before(&stage.cluster, 3).await?;
    stage.cluster.start_node(2)?;
    stage.expect("Node behind", &all).await?;
    narrows.widen();

    stage.begin(1).await?;
    stage.cluster.leave_alone(0).await?;
    stage.expect("No quorum", &all).await?;
    ensure!(stage.untried.is_empty(), "situations that were not tried: {:?}", stage.untried);
    stage.cluster.finish().await
}

#[test]
fn the_other_alerts_fire_beyond_their_limits() -> anyhow::Result<()> {
    let Some(promtool) = Prometheus::program("promtool")? else { return Ok(()) };
    let series =
        concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/monitoring/situations/rules.yml");
    let ended = Command::new(promtool).args(["test", "rules", series]).output()?;
    ensure!(ended.status.success(), "{ended:?}");
    Ok(())
}

/// Writes until a node whose log ends at `index` would need a snapshot too large to pass the [`Narrows`].
async fn outrun(cluster: &Cluster, index: u64) -> anyhow::Result<()> {
    let state = cluster.client().state();
    let object = state.get_object_id("ballast", "Test").await?;
    let random: Vec<u8> = (0..2 * narrows::BYTES_MAX).map(|_| rand::random()).collect();
    state.set(object, "random", random).await?;
    let is_purged = async || {
        for _ in 0..20 {
            state.add(object, "count", 1).await.ok()?;
        }
        let status = cluster.status(cluster.leader_now().await?).await.ok()?;
        (status.purged_index > index + 10).then_some(())
    };
    cluster.wait("the log is purged beyond what n3 has", is_purged).await
}

impl Stage {
    async fn start(program: &std::path::Path) -> anyhow::Result<Stage> {
        let args = ["--snapshot-every-entries=60", "--log-keep-entries=10"].map(str::to_owned);
        // A caller reaches only the endpoints that it is given, as if the nodes were behind a proxy.
        let options = Options { network: true, hide_endpoints: true, ..Options::electing() };
        let cluster = Cluster::start(3, Options { args: args.to_vec(), ..options }).await?;
        cluster.succeed(&["backup", &cluster.dir().join("backup").to_string_lossy()])?;
        let prometheus = Prometheus::start(program, &cluster.endpoints()).await?;
        let rows = table::rows()?;
        let names = rows.iter().flat_map(|row| row.alerts.texts());
        let alerts = names.map(|alert| name_of(&alert).to_owned()).collect();
        let untried = rows.iter().map(|row| row.name.clone()).collect();
        Ok(Stage { cluster, prometheus, rows, untried, alerts, log_begin: 0 })
    }

    /// Waits until the cluster is healthy under this leader, and n1 has logged the end of each problem.
    async fn begin(&mut self, leader: u64) -> anyhow::Result<()> {
        let cluster = &self.cluster;
        until("the cluster is healthy again", async || {
            cluster.client().cluster().move_lead(Some(leader)).await?;
            let said = cluster.succeed(&["status"])?.stdout;
            let begin = format!("Healthy. One more node can fail.\nleader n{leader} ");
            ensure!(said.starts_with(&begin), "{said}");
            let log = cluster.log(0)?;
            ensure!(log.rfind("lost n3: ") <= log.rfind("n3 is back"), "n3 is not back:\n{log}");
            Ok(())
        })
        .await?;
        self.log_begin = cluster.log(0)?.len();
        Ok(())
    }

    /// Waits until `status`, `/readyz`, the alerts, the log and `doctor` all match the table row `name` at once.
    async fn expect(&mut self, name: &str, endpoints: &str) -> anyhow::Result<()> {
        self.untried.remove(name);
        let row = self.rows.iter().find(|row| row.name == name);
        let row = row.with_context(|| format!("no row {name}"))?;
        until(name, async || {
            self.cluster.check()?;
            self.check_alerts(&row.alerts).await?;
            self.check_log(&row.log)?;
            self.check_readyz(&row.readyz).await?;
            self.check_command("status", endpoints, &row.status)?;
            self.check_command("doctor", endpoints, &row.doctor)
        })
        .await?;
        self.log_begin = self.cluster.log(0)?.len();
        Ok(())
    }

    async fn check_alerts(&self, cell: &Cell) -> anyhow::Result<()> {
        let mut firing = self.prometheus.firing().await?;
        firing.retain(|alert| self.alerts.contains(name_of(alert)));
        ensure!(firing == cell.texts(), "these alerts fire: {firing:?}");
        Ok(())
    }

    fn check_log(&self, cell: &Cell) -> anyhow::Result<()> {
        let log = self.cluster.log(0)?.split_off(self.log_begin);
        // Require a quiet log only in timed runs. In others, a CPU-starved node may be logged as lost at any time.
        let must_be_quiet = cell.texts().is_empty() && is_timed();
        ensure!(!(must_be_quiet && TROUBLES.iter().any(|word| log.contains(word))), "{log}");
        cell.check(&log)
    }

    async fn check_readyz(&self, cell: &Cell) -> anyhow::Result<()> {
        for index in self.cluster.running() {
            let name = format!("n{}", index + 1);
            let page = http::get(&self.cluster.endpoint(index), "/readyz").await?;
            let expected = cell.about(&name).with_context(|| format!("nothing about {name}"))?;
            expected.check(&format!("{} {}", page.status, page.body)).context(name)?;
        }
        Ok(())
    }

    fn check_command(&self, command: &str, endpoints: &str, cell: &Cell) -> anyhow::Result<()> {
        let ended = self.cluster.command(&[command, "--endpoints", endpoints])?;
        let said = ended.stdout + &ended.stderr;
        // Tolerate disk warnings, because the test machine's disk may be slow or small.
        let warns_of_disk =
            ["warning: a sync", "of disk space free"].iter().any(|it| said.contains(it));
        let exit = cell.exit().map(|exit| if exit == 0 && warns_of_disk { 1 } else { exit });
        ensure!(ended.code == exit, "{command} exits with {:?}:\n{said}", ended.code);
        cell.check(&said).context(command.to_owned())
    }
}

/// Extracts "HoldfastMemberSilent" from "HoldfastMemberSilent n3".
fn name_of(alert: &str) -> &str {
    alert.split(' ').next().unwrap_or_default()
}

/// Repeats a check until it passes; after [`HANG`], fails with its last error.
async fn until(what: &str, check: impl AsyncFn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let began = Instant::now();
    loop {
        let checked = check().await;
        if checked.is_ok() || began.elapsed() > HANG {
            println!("{what}: after {:.1?}", began.elapsed());
            return checked.context(what.to_owned());
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
