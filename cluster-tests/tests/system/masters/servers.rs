//! Three masters run a web server on one port, behind a script, through an operator's everyday acts.
// guarantee: commands-run-only-as-owners

use std::time::Duration;

use anyhow::ensure;
use holdfast_cluster_tests::{HANG, Percentiles, bound, millis, ports, report, scale, wait_for};
use rustix::process::Signal;

use super::site::{Site, Start};

const SERVER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/masters/server.pl");
/// Passes a reload on, but not SIGTERM.
const SCRIPT: &str = r#"perl "$0" "$1" & trap 'kill -HUP $!' HUP; while kill -0 $!; do wait; done"#;

struct Servers {
    site: Site,
    /// A shell line that prints the server's fencing token, pid and number of reloads.
    ask: String,
    _port: ports::Port,
}

impl Servers {
    async fn start() -> anyhow::Result<Servers> {
        let port = ports::reserve(1)?.remove(0);
        let ask = format!("curl --noproxy '*' -fsS -m 5 {}", port.address());
        let flags = ["--check", &ask, "--check-limit", "6s"];
        let site = Site::start(&flags, &["sh", "-c", SCRIPT, SERVER, &port.address()]).await?;
        Ok(Servers { site, ask, _port: port })
    }

    /// Waits until two masters stand by, and the owner's server answers. Also returns the server's pid.
    async fn serving(&self, reloads: u64) -> anyhow::Result<(Start, u64)> {
        wait_for("the owner serves", HANG, async || {
            let (owner, answer) = (self.site.owner().await.ok()?, self.site.shell(&self.ask).ok()?);
            let numbers: Vec<u64> = answer.split(' ').flat_map(str::parse).collect();
            let [fence, pid, reloaded] = numbers[..] else { return None };
            (fence == owner.fence && reloaded >= reloads).then_some((owner, pid))
        })
        .await
    }

    /// Moves the source to the master `steps` after its owner. Returns the time from one server's end to the next start.
    async fn move_by(&self, steps: usize) -> anyhow::Result<Duration> {
        let (site, (old, _)) = (&self.site, self.serving(0).await?);
        let target = (old.master + steps) % 3;
        let credential = format!("--credential @/master-{}", old.master);
        site.cluster.ok(&format!("changesource move repo {target} {credential}"))?;
        ensure!(site.next_start(&old).await?.master == target);
        let written = |name| site.cluster.dir().join(name).metadata()?.modified();
        Ok(written("starts")?.duration_since(written("ended")?)?)
    }

    async fn round(&mut self) -> anyhow::Result<()> {
        // The second move goes back to the old owner, which waits last.
        self.move_by(1).await?;
        self.move_by(2).await?;

        self.serving(0).await?;
        self.site.masters.iter().try_for_each(|master| master.signal(Signal::HUP))?;
        self.serving(1).await?;

        for signal in [Signal::TERM, Signal::KILL] {
            self.site.end_holder(signal).await?;
            self.serving(0).await?;
        }

        let (old, server) = self.serving(0).await?;
        self.site.shell(&format!("kill -STOP {server}"))?;
        ensure!(self.site.next_start(&old).await?.master != old.master);

        let (cluster, leader) = (&self.site.cluster, self.site.cluster.leader().await?);
        cluster.kill(leader);
        self.move_by(1).await?;
        cluster.start_node(leader)?;
        cluster.settled().await
    }

    async fn finish(self) -> anyhow::Result<()> {
        self.serving(0).await?;
        let starts = self.site.starts()?;
        ensure!(starts.iter().all(|it| it.is_alone), "{starts:?}");
        ensure!(!self.site.cluster.dir().join("cannot-bind").exists());
        report("servers as masters: starts without an overlap", starts.len());
        self.site.finish().await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_server_runs_through_everyday_operations() -> anyhow::Result<()> {
    let mut servers = Servers::start().await?;
    for _ in 0..scale(20, 1) {
        servers.round().await?;
    }
    servers.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it measures time, so scripts/dev/full-size runs it"]
async fn a_move_starts_the_next_command_promptly() -> anyhow::Result<()> {
    let (servers, mut took) = (Servers::start().await?, Vec::new());
    for _ in 0..scale(20, 5) {
        took.push(servers.move_by(2).await?);
    }
    let took = Percentiles::of(took);
    report("script masters: a move, from the old command's end to the next command", &took);
    ensure!(took.worst() <= bound(millis(250)), "{took}");
    servers.finish().await
}
