//! Three masters run `examples/poll-git.sh` on a secured cluster, while commits arrive and processes fail.
// guarantee: commands-run-only-as-owners

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{
    Child, Cluster, Ended, HANG, Options, Percentiles, User, bound, lasting, millis, report, scale,
    wait_for,
};
use rustix::process::{Pid, Signal, kill_process};

const POLL_GIT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/poll-git.sh");
/// Logs its start, and becomes the command. All processes of a command share a file lock, so the kernel tells the next
/// command whether any of them is left.
const WRAPPER: &str = r#"exec 9>>running
flock --nonblock 9 && company=alone || company=overlap
flock --shared 9
echo "$HOLDFAST_MASTER $$ $HOLDFAST_FENCE $company" >>starts
exec "$@""#;
const COMMIT: &str =
    "git -C repo -c user.name=a -c user.email=a@example.org commit -q --allow-empty -m a";

/// Three masters, named by their index, that compete for the change source `repo`.
struct Site {
    masters: Vec<Child>,
    cluster: Cluster,
    user: User,
    ttl: Duration,
    command: &'static [&'static str],
}

/// One start of a master's command.
#[derive(Debug)]
struct Start {
    master: usize,
    pid: i32,
    fence: u64,
    is_alone: bool,
}

impl Site {
    async fn start(command: &'static [&'static str]) -> anyhow::Result<Site> {
        let cluster = Cluster::start(3, Options { secured: true, ..Options::electing() }).await?;
        let (user, ttl) = (User::new()?, lasting(millis(2_000)));
        let mut site = Site { masters: Vec::new(), cluster, user, ttl, command };
        site.shell(&format!("touch starts && git init -q repo && {COMMIT}"))?;
        site.masters = (0..3).map(|index| site.master(index)).collect::<Result<_, _>>()?;
        Ok(site)
    }

    fn master(&self, index: usize) -> anyhow::Result<Child> {
        let credential = self.cluster.credential().context("a credential")?;
        let mut claim = self.user.command("holdfast");
        claim.args(["changesource", "claim", "repo", "--rejoin", "--as", &index.to_string()]);
        claim.args(["--ttl", &format!("{:?}", self.ttl), "--credential"]).arg(credential.path());
        claim.args(["--endpoints", &self.cluster.endpoints().join(",")]);
        claim.args(["--", "sh", "-c", WRAPPER, "wrapper"]).args(self.command);
        claim.env_remove("HOLDFAST_TIMEOUT").env("TMPDIR", self.cluster.dir());
        Child::start(claim.current_dir(self.cluster.dir()))
    }

    fn shell(&self, line: &str) -> anyhow::Result<String> {
        Ended::of(self.user.command("sh").args(["-c", line]).current_dir(self.cluster.dir()), HANG)?
            .ok()
    }

    fn starts(&self) -> anyhow::Result<Vec<Start>> {
        let parse = |line: &str| {
            let [master, pid, fence, company] = line.split(' ').collect::<Vec<_>>()[..] else {
                anyhow::bail!("not a start: {line}");
            };
            let (master, pid, fence) = (master.parse()?, pid.parse()?, fence.parse()?);
            Ok(Start { master, pid, fence, is_alone: company == "alone" })
        };
        std::fs::read_to_string(self.cluster.dir().join("starts"))?.lines().map(parse).collect()
    }

    /// Waits until one master runs its command and two stand by.
    async fn owner(&self) -> anyhow::Result<Start> {
        let sources = self.cluster.client().change_sources();
        wait_for("one owner and two standbys", HANG, async || {
            let source = sources.list(None, None).await.ok()?.pop()?;
            let (queue, start) =
                (sources.waiting(source.id).await.ok()??, self.starts().ok()?.pop()?);
            let is_running = Path::new(&format!("/proc/{}", start.pid)).exists();
            (queue.len() == 2 && source.claimant?.token == start.fence && is_running)
                .then_some(start)
        })
        .await
    }

    async fn next_start(&self, old: &Start) -> anyhow::Result<Start> {
        let next = async || self.starts().ok()?.into_iter().find(|it| it.fence > old.fence);
        wait_for("another command starts", HANG, next).await
    }

    /// Starts a master again, once it and its command have closed their output.
    async fn restart(&mut self, index: usize) -> anyhow::Result<()> {
        let lines = &mut self.masters[index].lines;
        tokio::time::timeout(HANG, async { while lines.recv().await.is_some() {} }).await?;
        self.masters[index] = self.master(index)?;
        Ok(())
    }

    /// Signals the owner's `claim` process, and returns how soon the next command ran.
    async fn end_holder(&mut self, signal: Signal) -> anyhow::Result<Duration> {
        let (old, began) = (self.owner().await?, Instant::now());
        self.masters[old.master].signal(signal)?;
        self.next_start(&old).await?;
        let took = began.elapsed();
        self.restart(old.master).await?;
        Ok(took)
    }

    /// Runs through each fault once. Returns the fencing token of the command that the move started.
    async fn round(&mut self) -> anyhow::Result<u64> {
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
        let moved = self.next_start(&old).await?;

        self.owner().await?;
        let leader = self.cluster.leader().await?;
        self.cluster.kill(leader);
        self.cluster.leader_other_than(leader, HANG).await?;

        let old = self.owner().await?;
        self.cluster.kill_all();
        self.shell("flock running true").context("an outage ends the command")?;
        (0..3).try_for_each(|index| self.cluster.start_node(index))?;
        self.next_start(&old).await?;
        Ok(moved.fence)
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

    async fn finish(mut self) -> anyhow::Result<()> {
        self.masters.clear();
        self.shell("flock running true")?;
        self.cluster.finish().await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_commit_is_recorded_once_and_in_order() -> anyhow::Result<()> {
    let mut site = Site::start(&[POLL_GIT]).await?;
    // In CI, fewer commits let an unoptimised command keep up on a busy machine.
    let committing = format!("until test -e enough; do {COMMIT}; sleep {}; done", scale(0.2, 1.0));
    let mut committer = Child::start(
        site.user.command("sh").args(["-ec", &committing]).current_dir(site.cluster.dir()),
    )?;
    let mut moves = Vec::new();
    for _ in 0..scale(20, 1) {
        moves.push(site.round().await?);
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
    ensure!(starts.iter().all(|it| it.is_alone || moves.contains(&it.fence)), "{starts:?}");
    report(
        "script masters: recorded",
        format!("{} commits by {} commands", commits.len(), starts.len()),
    );
    site.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it measures time, so scripts/dev/full-size runs it"]
async fn the_next_command_starts_promptly() -> anyhow::Result<()> {
    let mut site = Site::start(&["sleep", "3600"]).await?;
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
