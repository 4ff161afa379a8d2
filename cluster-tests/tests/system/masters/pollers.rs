//! Three masters run `examples/poll-git.sh` on a secured cluster, while commits arrive and processes fail.
// guarantee: commands-run-only-as-owners

use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Child, HANG, Percentiles, bound, millis, report, scale, wait_for};
use rustix::process::{Pid, Signal, kill_process};

use super::site::{COMMIT, Site};

const POLL_GIT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/poll-git.sh");

impl Site {
    /// Runs through each fault once.
    async fn round(&mut self) -> anyhow::Result<()> {
        // The name is started again at once, while the killed holder's command still runs.
        let old = self.owner().await?;
        self.masters[old.master].signal(Signal::KILL)?;
        // This write is applied after any renewal that the killed holder has sent.
        self.cluster.written_everywhere().await?;
        let again = self.master(old.master)?;
        let _killed = std::mem::replace(&mut self.masters[old.master], again);
        self.next_start(&old).await?;

        let old = self.owner().await?;
        kill_process(Pid::from_raw(old.pid).context("a pid")?, Signal::KILL)?;
        self.next_start(&old).await?;
        // If its lease was ending just then, the master stands by instead of exiting.
        self.masters[old.master].signal(Signal::TERM)?;
        self.restart(old.master).await?;

        let old = self.owner().await?;
        self.masters[old.master].signal(Signal::STOP)?;
        self.next_start(&old).await?;
        self.masters[old.master].signal(Signal::CONT)?;

        self.end_holder(Signal::TERM).await?;

        let old = self.owner().await?;
        self.cluster.ok(&format!("changesource move repo {}", (old.master + 2) % 3))?;
        self.next_start(&old).await?;

        self.owner().await?;
        let leader = self.cluster.leader().await?;
        self.cluster.kill(leader);
        self.cluster.leader_other_than(leader, HANG).await?;

        let old = self.owner().await?;
        self.cluster.kill_all();
        self.shell("flock running true").context("an outage ends the command")?;
        (0..3).try_for_each(|index| self.cluster.start_node(index))?;
        self.next_start(&old).await?;
        Ok(())
    }

    /// The recorded commits, in the order of their writes.
    async fn recorded(&self) -> anyhow::Result<Vec<String>> {
        let state = self.cluster.client().state();
        let mut items = state
            .list(state.find_object_id("repo", "commits").await?.context("no commit")?)
            .await?;
        items.sort_by_key(|item| item.mod_revision);
        Ok(items.into_iter().map(|item| item.name).filter(|name| name != "last").collect())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_commit_is_recorded_once_and_in_order() -> anyhow::Result<()> {
    let mut site = Site::start(&[], &[POLL_GIT]).await?;
    // In CI, fewer commits let an unoptimised command keep up on a busy machine.
    let committing = format!("until test -e enough; do {COMMIT}; sleep {}; done", scale(0.2, 1.0));
    let mut committer = Child::start(
        site.user.command("sh").args(["-ec", &committing]).current_dir(site.cluster.dir()),
    )?;
    for _ in 0..scale(20, 1) {
        site.round().await?;
    }
    site.shell("touch enough")?;
    tokio::time::timeout(HANG, committer.lines.recv()).await?;
    let commits = site.shell("git -C repo rev-list --reverse HEAD")?;
    let commits: Vec<&str> = commits.lines().collect();
    let mut recorded = Vec::new();
    while recorded.last().map(String::as_str) != commits.last().copied() {
        let more = async || site.recorded().await.ok().filter(|now| now.len() > recorded.len());
        recorded = wait_for("another commit is recorded", HANG, more).await?;
        tokio::time::sleep(millis(200)).await;
    }
    ensure!(recorded == commits, "{recorded:?} for {commits:?}");
    let starts = site.starts()?;
    ensure!(starts.iter().all(|it| it.is_alone), "{starts:?}");
    report(
        "script masters: recorded",
        format!("{} commits by {} commands", commits.len(), starts.len()),
    );
    site.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it measures time, so scripts/dev/full-size runs it"]
async fn the_next_command_starts_promptly() -> anyhow::Result<()> {
    let mut site = Site::start(&[], &["sleep", "3600"]).await?;
    for (signal, name, lease) in
        [(Signal::KILL, "kill -9", site.ttl), (Signal::TERM, "SIGTERM", Duration::ZERO)]
    {
        let mut took = Vec::new();
        for _ in 0..scale(20, 5) {
            took.push(site.end_holder(signal).await?);
        }
        let took = Percentiles::of(took);
        report(
            &format!("script masters: from {name} to the next command, lease {:?}", site.ttl),
            &took,
        );
        ensure!(took.worst() <= bound(lease + millis(250)), "{name}: {took}");
    }
    site.finish().await
}
