//! Three masters on a secured cluster, each with its own credential, and a log of when their commands started.

use std::path::Path;
use std::time::{Duration, Instant};

use holdfast_cluster_tests::{
    Child, Cluster, Ended, HANG, Options, User, lasting, millis, wait_for,
};
use rustix::process::Signal;

/// Logs its start, and becomes the command. All processes of a command share a file lock, so the kernel tells the next
/// command whether any of them is left.
const WRAPPER: &str = r#"exec 9>>running
flock --nonblock 9 && company=alone || company=overlap
flock --shared 9
echo "$HOLDFAST_MASTER $$ $HOLDFAST_FENCE $company" >>starts
exec "$@""#;
pub(super) const COMMIT: &str =
    "git -C repo -c user.name=a -c user.email=a@example.org commit -q --allow-empty -m a";

/// Three masters, named by their index, that compete for the change source `repo`.
pub(super) struct Site {
    pub(super) masters: Vec<Child>,
    pub(super) cluster: Cluster,
    pub(super) user: User,
    pub(super) ttl: Duration,
    /// The last arguments of `claim`.
    words: Vec<String>,
}

/// One start of a master's command.
#[derive(Debug)]
pub(super) struct Start {
    pub(super) master: usize,
    pub(super) pid: i32,
    pub(super) fence: u64,
    pub(super) is_alone: bool,
}

impl Site {
    pub(super) async fn start(flags: &[&str], command: &[&str]) -> anyhow::Result<Site> {
        let cluster = Cluster::start(3, Options { secured: true, ..Options::electing() }).await?;
        let (user, ttl) = (User::new()?, lasting(millis(2_000)));
        let words = [flags, &["--", "sh", "-c", WRAPPER, "wrapper"], command].concat();
        let words = words.into_iter().map(str::to_owned).collect();
        for index in 0..3 {
            cluster.ok(&format!(
                "clients add master-{index} --namespace default --file @/master-{index}"
            ))?;
        }
        let mut site = Site { masters: Vec::new(), cluster, user, ttl, words };
        site.shell(&format!("touch starts && git init -q repo && {COMMIT}"))?;
        site.masters = (0..3).map(|index| site.master(index)).collect::<Result<_, _>>()?;
        Ok(site)
    }

    pub(super) fn master(&self, index: usize) -> anyhow::Result<Child> {
        let credential = self.cluster.dir().join(format!("master-{index}"));
        let mut claim = self.user.command("holdfast");
        claim.args(["changesource", "claim", "repo", "--rejoin", "--as", &index.to_string()]);
        claim.args(["--ttl", &format!("{:?}", self.ttl), "--credential"]).arg(credential);
        claim.args(["--endpoints", &self.cluster.endpoints().join(",")]);
        claim.args(&self.words);
        claim.env_remove("HOLDFAST_TIMEOUT").env("TMPDIR", self.cluster.dir());
        Child::start(claim.current_dir(self.cluster.dir()))
    }

    pub(super) fn shell(&self, line: &str) -> anyhow::Result<String> {
        Ended::of(self.user.command("sh").args(["-c", line]).current_dir(self.cluster.dir()), HANG)?
            .ok()
    }

    pub(super) fn starts(&self) -> anyhow::Result<Vec<Start>> {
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
    pub(super) async fn owner(&self) -> anyhow::Result<Start> {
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

    pub(super) async fn next_start(&self, old: &Start) -> anyhow::Result<Start> {
        let next = async || self.starts().ok()?.into_iter().find(|it| it.fence > old.fence);
        wait_for("another command starts", HANG, next).await
    }

    /// Starts a master again, once it and its command have closed their output.
    pub(super) async fn restart(&mut self, index: usize) -> anyhow::Result<()> {
        let lines = &mut self.masters[index].lines;
        tokio::time::timeout(HANG, async { while lines.recv().await.is_some() {} }).await?;
        self.masters[index] = self.master(index)?;
        Ok(())
    }

    /// Signals the owner's `claim` process, and returns how soon the next command ran.
    pub(super) async fn end_holder(&mut self, signal: Signal) -> anyhow::Result<Duration> {
        let (old, began) = (self.owner().await?, Instant::now());
        self.masters[old.master].signal(signal)?;
        self.next_start(&old).await?;
        let took = began.elapsed();
        self.restart(old.master).await?;
        Ok(took)
    }

    pub(super) async fn finish(mut self) -> anyhow::Result<()> {
        self.masters.clear();
        self.shell("flock running true")?;
        self.cluster.finish().await
    }
}
