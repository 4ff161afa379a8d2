//! A lock never has more holders than slots. A command under `holdfast lock` never keeps running once the lock is lost.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use holdfast_client::{BootTime, LeaseHolder, LockOptions, LockWatch, Slots};
use holdfast_cluster_tests::{
    Cluster, HANG, Options, Percentiles, Proxy, bound, holdfast, lasting, millis, report, scale,
    timed, wait_for,
};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::Instant;

use crate::system::leases::grace::attached;

const TTL: Duration = Duration::from_secs(2);
/// A shell script that appends a CLOCK_BOOTTIME timestamp to the file `$0`. It does so `$1` times, `$2` seconds apart.
const NOTES: &str = r#"n=0
while [ "$n" -lt "$1" ]; do
  read -r up _ </proc/uptime
  echo "$HOLDFAST_FENCE $HOLDFAST_SLOT $up" >>"$0"
  sleep "$2"
  n=$((n + 1))
done"#;

/// A `holdfast lock` process, killed on drop. Its guard subprocess then ends the command that ran under the lock.
struct Holder(Child);

impl Holder {
    /// Takes a lock, and records timestamps while the lock is held.
    fn start(
        endpoints: &[String],
        options: &[&str],
        notes: &Path,
        count: u32,
        prelude: &str,
    ) -> anyhow::Result<Holder> {
        let mut command = Command::new(holdfast()?);
        command.args(["lock", "--endpoints", &endpoints.join(",")]).args(options);
        command.args(["--", "sh", "-c", &format!("{prelude}{NOTES}")]);
        command.arg(notes).arg(count.to_string()).arg(timed("0.01", "0.04"));
        Ok(Holder(command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn()?))
    }

    fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        Ok(kill_process(Pid::from_child(&self.0), signal)?)
    }

    async fn code(&mut self, within: Duration) -> anyhow::Result<Option<i32>> {
        let child = std::sync::Mutex::new(&mut self.0);
        let look = || async { child.lock().expect("only here").try_wait().transpose() };
        Ok(wait_for("holdfast lock ends", within, look).await??.code())
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The slot that one locked command held, and the time span in which the command ran.
#[derive(Debug, Clone)]
struct Ran {
    slot: String,
    from: f64,
    to: f64,
}

/// Parses the timestamps that the locked commands wrote to `path`. Returns each command's time span, keyed by fence.
fn notes(path: &Path) -> anyhow::Result<BTreeMap<u64, Ran>> {
    let mut all = BTreeMap::<u64, Ran>::new();
    let text = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        text => text?,
    };
    for line in text.lines() {
        let mut words = line.split(' ');
        let mut word = || words.next().with_context(|| format!("note {line:?}"));
        let (fence, slot, at) = (word()?.parse()?, word()?.to_owned(), word()?.parse()?);
        let ran = all.entry(fence).or_insert(Ran { slot: slot.clone(), from: at, to: at });
        ensure!(
            ran.slot == slot,
            "fence {fence} was granted for the slots {slot} and {}",
            ran.slot
        );
        ran.to = ran.to.max(at);
    }
    Ok(all)
}

/// The peak number of commands that ran at once.
fn most_at_once(ran: &BTreeMap<u64, Ran>) -> usize {
    let at = |moment: f64| ran.values().filter(|r| r.from < moment && moment < r.to).count();
    // The clock has a resolution of 10 ms, so one command's end may equal the next one's start.
    ran.values().map(|r| at(r.from + 0.001)).max().unwrap_or(0)
}

// guarantee: lock-slots, fenced-locks
#[tokio::test(flavor = "multi_thread")]
async fn held_lock_is_shown_and_fences_writes() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let first = cluster.ok("lock nightly -- printenv HOLDFAST_FENCE")?;
    let notes_at = cluster.dir().join("notes");
    let mut holder =
        Holder::start(&cluster.endpoints(), &["nightly", "--slots", "2"], &notes_at, 100_000, "")?;
    let (fence, _) =
        wait_for("it holds the lock", HANG, || async { notes(&notes_at).ok()?.pop_first() })
            .await?;
    ensure!(fence > first.trim().parse()?, "fence {fence} after {first}");
    let shown = cluster.json("lock show nightly")?;
    let held_under = shown["holders"][0]["fence"].as_str().context("a fence is text")?;
    ensure!(shown["slots"] == 2 && held_under.parse() == Ok(fence), "{shown}");
    ensure!(cluster.status(0).await?.masters_alive == 0, "a holder is no master");
    ensure!(cluster.ok("lock list")?.contains("nightly"));

    // A request with a different number of slots is refused with an explanation.
    cluster.run("lock nightly -- true")?.fails(5, &["has 2 slots"])?;
    // A write under the fence succeeds while the lock is held.
    let write = format!("state set nightly last 1 --lock nightly:{fence}");
    cluster.ok(&write)?;
    holder.signal(Signal::TERM)?;
    ensure!(holder.code(HANG).await? == Some(143));
    cluster.refused(&write, 5, "stale-fence", "")?;
    cluster.refused("lock show nightly", 1, "absent", "")?;
    cluster.finish().await
}

// guarantee: lock-slots, lost-locks-are-reported
#[tokio::test(flavor = "multi_thread")]
async fn lock_can_be_waited_for_and_taken_away() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let notes_at = cluster.dir().join("notes");
    let options = ["deploy", "--ttl", timed("2s", "10s")];
    let mut holder = Holder::start(&cluster.endpoints(), &options, &notes_at, 100_000, "")?;
    wait_for("it holds the lock", HANG, || async { notes(&notes_at).ok()?.pop_first() }).await?;
    for wait in ["0s", "200ms"] {
        cluster.refused(&format!("lock deploy --wait {wait} -- true"), 1, "lock-taken", "")?;
    }
    // A waiter that is interrupted leaves the queue at once, not when its ttl has passed.
    let mut waiter =
        Holder::start(&cluster.endpoints(), &["deploy", "--ttl", "600s"], &notes_at, 1, "")?;
    let locks = cluster.client().locks();
    let waiting = || async { locks.get("deploy").await.ok()??.waiting.pop() };
    wait_for("it waits", HANG, waiting).await?;
    waiter.signal(Signal::TERM)?;
    ensure!(waiter.code(HANG).await? == Some(143));
    let has_left = async || locks.get("deploy").await.ok()??.waiting.is_empty().then_some(());
    wait_for("it has left", bound(millis(100)), has_left).await?;
    cluster.ok("lock release deploy --force")?;
    let lost = holder.code(HANG).await?;
    ensure!(lost.is_some_and(|code| code != 0), "the holder of a lost lock ended with {lost:?}");
    // Waiters that gave up do not block the lock.
    cluster.ok("lock deploy --wait 0s -- true")?;
    cluster.finish().await
}

// guarantee: lock-slots
#[tokio::test(flavor = "multi_thread")]
async fn waiter_outlasts_an_outage_longer_than_its_lease() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let locks = cluster.client().locks();
    // The test keeps the outage going until this lease is lost, which takes longer than the waiter's ttl and timeout.
    let short = lasting(TTL / 2);
    let held =
        locks.hold("job", &LockOptions { ttl: short * timed(4, 2), ..Default::default() }).await?;
    let short = format!("{short:?}");
    let options = ["job", "--ttl", &short, "--timeout", &short];
    let mut waiter =
        Holder::start(&cluster.endpoints(), &options, &cluster.dir().join("notes"), 1, "")?;
    wait_for("it waits", HANG, || async { locks.get("job").await.ok()??.waiting.pop() }).await?;
    cluster.kill(0);
    held.lost().await;
    cluster.start_node(0)?;
    ensure!(waiter.code(HANG).await? == Some(0));
    cluster.finish().await
}

// A cancelled waiter that stayed in the queue would get the lock, and hold it until its lease expires.
// guarantee: lock-slots
#[tokio::test(flavor = "multi_thread")]
async fn dropped_wait_leaves_the_queue() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let (locks, options) =
        (cluster.client().locks(), LockOptions { ttl: 10 * HANG, ..Default::default() });
    let held = locks.hold("job", &options).await?;
    let waiting =
        async |count| (locks.get("job").await.ok()??.waiting.len() == count).then_some(());
    tokio::select! {
        second = locks.hold("job", &options) => bail!("{second:?}"),
        waits = cluster.wait("it waits", || waiting(1)) => waits?,
    }
    cluster.wait("it has left", || waiting(0)).await?;
    held.release().await?;
    cluster.finish().await
}

// Releasing one lock from the command line does not close the holder's lease.
// guarantee: lock-slots
#[tokio::test(flavor = "multi_thread")]
async fn release_of_one_lock_leaves_the_others_of_its_lease() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let client = cluster.client();
    let lease = LeaseHolder::open_for_locks(&client, 10 * HANG, Duration::ZERO).await?;
    for name in ["a", "b"] {
        lease.acquire(name, &Slots::Count(1)).await?;
    }
    cluster.succeed(&["lock", "release", "a", "--force"])?;
    let left = client.locks().list().await?;
    ensure!(left.iter().map(|lock| &lock.name).eq(["b"]), "{left:?}");
    cluster.finish().await
}

// guarantee: lock-slots
#[tokio::test(flavor = "multi_thread")]
async fn watch_reports_each_grant_and_release_across_a_leader_kill() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options::electing()).await?;
    let (locks, options) =
        (cluster.client().locks(), LockOptions { ttl: 10 * HANG, ..Default::default() });
    let (mut one, mut all) =
        (locks.watch(Some("job"), None).await?, locks.watch(None, None).await?);
    let _other = locks.hold("other", &options).await?;
    let held = locks.hold("job", &options).await?;
    let holder = (held.lease().lease().id, held.grant().token);
    cluster.kill(cluster.leader().await?);
    held.release().await?;

    let next = async |watch: &mut LockWatch| {
        let change = tokio::time::timeout(HANG, watch.next()).await??;
        anyhow::Ok((change.name, change.holder))
    };
    ensure!(next(&mut all).await?.0 == "other");
    let mut again = locks.watch(Some("job"), Some(holder.1)).await?;
    for watch in [&mut one, &mut all, &mut again] {
        ensure!(next(watch).await? == ("job".to_owned(), Some(holder)));
        ensure!(next(watch).await? == ("job".to_owned(), None));
        ensure!(watch.revision() > holder.1);
    }
    cluster.finish().await
}

// guarantee: lease-grace
#[tokio::test(flavor = "multi_thread")]
async fn lock_with_a_grace_is_free_long_before_its_ttl() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options { hide_endpoints: true, ..Options::default() }).await?;
    let proxy = Proxy::start(&cluster.endpoint(0)).await?;
    let client = cluster.client_with(|config| config.endpoints = vec![proxy.address()]);
    let options = LockOptions { ttl: 10 * HANG, grace: lasting(TTL), ..Default::default() };
    let held = client.locks().hold("job", &options).await?;
    attached(held.lease(), options.grace).await?;
    proxy.cut().await?;
    let next = cluster.client().locks().try_hold("job", &options, HANG).await?;
    ensure!(next.is_some() && !held.is_live());
    cluster.finish().await
}

/// The fault that a test inflicts on the `holdfast lock` process that holds the lock.
#[derive(Debug, Clone, Copy)]
enum Fate {
    Killed,
    Frozen,
    CutOff,
    /// The holder is killed together with the process that reads its stderr, as can happen in a pipeline or under cron.
    KilledWithReader,
    GuardKilled,
    /// The holder and its guard are both killed, as by `pkill -9 -f holdfast`.
    BothKilled,
    /// The killed holder has a long ttl, and a grace period as short as the other holders' ttl.
    KilledWithGrace,
}

const FATES: [Fate; 7] = [
    Fate::Killed,
    Fate::Frozen,
    Fate::CutOff,
    Fate::KilledWithReader,
    Fate::GuardKilled,
    Fate::BothKilled,
    Fate::KilledWithGrace,
];

// guarantee: lost-locks-are-reported, holder-knows-first
#[tokio::test(flavor = "multi_thread")]
async fn next_command_starts_but_never_beside_the_last() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options { hide_endpoints: true, ..Options::default() }).await?;
    // Each round has its own lock, so rounds can run concurrently. A timed run still runs them one at a time.
    let rounds = (0..scale(4, 1) * FATES.len()).map(|round| succeed_holder(&cluster, round));
    let took: Vec<Duration> =
        futures::stream::iter(rounds).buffered(timed(1, 3)).try_collect().await?;
    let took = Percentiles::of(took);
    let ttl = lasting(TTL).as_secs();
    report(
        &format!("holder of a lock killed, frozen or cut off, {ttl} s ttl: to the next command"),
        &took,
    );
    // Beyond the ttl, allow 250 ms for the take-over, as for change sources, plus the time to start a process.
    ensure!(took.worst() <= lasting(TTL) + bound(millis(500)), "{took}");
    cluster.finish().await
}

/// Inflicts this round's `Fate` on a lock holder. Returns the time until the next holder's command started.
async fn succeed_holder(cluster: &Cluster, round: usize) -> anyhow::Result<Duration> {
    let fate = FATES[round % FATES.len()];
    // In every other pass through `FATES`, the locked commands ignore SIGTERM.
    let trap = if (round / FATES.len()).is_multiple_of(2) { "trap '' TERM\n" } else { "" };
    let prelude = &format!("{trap}echo $PPID >\"$0.guard\"\n");
    let (name, notes_at) = (format!("job-{round}"), cluster.dir().join(format!("{round}")));
    let proxy = Proxy::start(&cluster.endpoint(round % 3)).await?;
    let ttl = format!("{:?}", lasting(TTL));
    let options = [name.as_str(), "--ttl", &ttl];
    let graced = [name.as_str(), "--ttl", "600s", "--grace", &ttl];
    let own = if let Fate::KilledWithGrace = fate { &graced[..] } else { &options };
    let mut holder = Holder::start(&[proxy.address()], own, &notes_at, 100_000, prelude)?;
    wait_for("it holds the lock", HANG, || async { notes(&notes_at).ok()?.pop_first() }).await?;
    let mut next = Holder::start(&cluster.endpoints(), &options, &notes_at, 5, "")?;
    wait_for("the next one waits", HANG, || async {
        let lock = cluster.client().locks().get(&name).await.ok()??;
        (lock.waiting.len() == 1).then_some(())
    })
    .await?;
    if let Fate::KilledWithGrace = fate {
        // Give the holder time to attach its lease to a node. Until then, the full ttl applies, not the grace period.
        tokio::time::sleep(lasting(TTL)).await;
    }
    // Pick a random time between two renewals.
    tokio::time::sleep(millis(rand::random_range(0..700))).await;
    let guard = std::fs::read_to_string(notes_at.with_extension("guard"))?;
    let guard = Pid::from_raw(guard.trim().parse()?).context("a process id")?;
    let began = BootTime::now().since_boot();
    match fate {
        Fate::Killed | Fate::KilledWithGrace => holder.signal(Signal::KILL)?,
        Fate::Frozen => holder.signal(Signal::STOP)?,
        Fate::CutOff => proxy.cut().await?,
        Fate::KilledWithReader => {
            drop(holder.0.stderr.take());
            holder.signal(Signal::KILL)?;
        }
        Fate::GuardKilled => kill_process(guard, Signal::KILL)?,
        Fate::BothKilled => {
            holder.signal(Signal::KILL)?;
            kill_process(guard, Signal::KILL)?;
        }
    }
    ensure!(next.code(HANG).await? == Some(0));
    let ran: Vec<Ran> = notes(&notes_at)?.into_values().collect();
    let [first, second] = ran.as_slice() else { bail!("{fate:?}: {ran:?}") };
    ensure!(first.to <= second.from, "{fate:?}: both ran: {ran:?}");
    if let Fate::Frozen = fate {
        holder.signal(Signal::CONT)?;
    }
    if let Fate::Frozen | Fate::CutOff = fate {
        let code = holder.code(HANG).await?;
        ensure!(code == Some(5), "{fate:?}: the loss is reported with {code:?}");
    }
    Ok(Duration::from_secs_f64((second.from - began.as_secs_f64()).max(0.0)))
}

/// Holders and nodes are both killed, frozen and cut off.
// guarantee: lock-slots, fenced-locks
#[tokio::test(flavor = "multi_thread")]
async fn never_more_commands_than_slots_whatever_dies() -> anyhow::Result<()> {
    let cluster =
        Cluster::start(3, Options { hide_endpoints: true, network: true, ..Options::electing() })
            .await?;
    for slots in [1, 5] {
        let notes_at = cluster.dir().join(format!("storm-{slots}"));
        let proxies = cluster.proxies().await?;
        let until = Instant::now() + Duration::from_secs(scale(300, 4));
        let workers = (0..scale(200, 8)).map(|worker| {
            // Every third worker connects through the proxies, so that the test can cut its connections.
            let endpoints = match worker % 3 {
                0 => proxies.iter().map(Proxy::address).collect(),
                _ => cluster.endpoints(),
            };
            work(endpoints, worker, slots, notes_at.clone(), until)
        });
        let (held, faults, cuts) = tokio::join!(
            futures::future::join_all(workers),
            trouble(&cluster, until),
            cut(&proxies, until)
        );
        let (faults, cuts) = (faults?, cuts?);
        let (held, waits): (Vec<usize>, Vec<Duration>) =
            held.into_iter().collect::<anyhow::Result<_>>()?;
        let waited = Percentiles::of(waits).worst();
        let least = held.iter().min().copied().unwrap_or(0);
        ensure!(waited < bound(Duration::from_secs(250)), "somebody starved for {waited:?}");
        let ran = notes(&notes_at)?;
        let most = most_at_once(&ran);
        ensure!(most <= slots, "{most} commands ran at once");
        let mut ends = BTreeMap::new();
        let ended_by_guard = ran.values().filter(|ran| ran.to - ran.from > 0.5).count();
        for (fence, now) in &ran {
            let before = ends.insert(&now.slot, now.to).unwrap_or(0.0);
            ensure!(before <= now.from, "the command before {fence} still ran in its slot");
        }
        report(
            &format!("lock with {slots} slots, {} processes", held.len()),
            format!(
                "{} commands ({ended_by_guard} outlived their holder), at most {most} at once, each slot's fences rise; {faults} faults of nodes, {cuts} \
                 cuts; the least lucky ran {least}, the longest wait was {waited:.0?}",
                ran.len()
            ),
        );
    }
    cluster.finish().await
}

/// Runs commands in sequence, killing or freezing some. Returns how many succeeded, and the longest wait.
async fn work(
    endpoints: Vec<String>,
    worker: usize,
    slots: usize,
    notes_at: PathBuf,
    until: Instant,
) -> anyhow::Result<(usize, Duration)> {
    let (name, slots) = (format!("storm-{slots}"), slots.to_string());
    let options = [&name, "--ttl", "2s", "--slots", &slots];
    // The locked command starts by signalling `holdfast lock`. That is its grandparent: the guard is in between.
    let to_holder = |signal| {
        format!(
            "read -r _ _ _ holder _ </proc/$PPID/stat\nkill -{signal} $holder\n: >\"$0.{worker}\"\n"
        )
    };
    let hit = notes_at.with_extension(worker.to_string());
    let (mut done, mut longest) = (0, Duration::ZERO);
    while done == 0 || Instant::now() < until {
        let fate = rand::random_range(0..scale(50, 16));
        let (prelude, count) = match fate {
            0 => (to_holder("KILL"), 100_000),
            1 => (to_holder("STOP"), 100_000),
            _ => (String::new(), 5),
        };
        let mut holder = Holder::start(&endpoints, &options, &notes_at, count, &prelude)?;
        let moment = millis(rand::random_range(0..2000));
        match fate {
            0 | 1 => {
                while std::fs::remove_file(&hit).is_err() && holder.0.try_wait()?.is_none() {
                    tokio::time::sleep(millis(100)).await;
                }
                tokio::time::sleep(TTL + moment).await;
                continue;
            }
            // Cases 2 and 3 usually hit a process that is still waiting for the lock.
            2 => {
                tokio::time::sleep(moment).await;
                continue;
            }
            3 => {
                tokio::time::sleep(moment).await;
                holder.signal(Signal::STOP)?;
                tokio::time::sleep(TTL + moment).await;
                holder.signal(Signal::CONT)?;
            }
            _ => {}
        }
        // A holder that has lost the lock reports the loss, and another holder may then have the lock.
        let (began, within) =
            (Instant::now(), until.saturating_duration_since(Instant::now()) + 2 * HANG);
        done += usize::from(holder.code(within).await? == Some(0));
        longest = longest.max(began.elapsed());
    }
    Ok((done, longest))
}

/// Kills, freezes or cuts off a node every few seconds. Returns the number of faults.
async fn trouble(cluster: &Cluster, until: Instant) -> anyhow::Result<usize> {
    let mut count = 0;
    while Instant::now() < until {
        let node =
            if count % 2 == 0 { cluster.leader().await? } else { cluster.follower().await? };
        let moment = millis(rand::random_range(200..1500));
        if count % 3 == 2 {
            cluster.partition(&[node]);
            tokio::time::sleep(moment).await;
            cluster.heal();
        } else if rand::random() {
            cluster.kill(node);
            tokio::time::sleep(moment).await;
            cluster.start_node(node)?;
        } else {
            cluster.pause(node)?;
            tokio::time::sleep(moment).await;
            cluster.resume(node)?;
        }
        count += 1;
        cluster.settled().await?;
        tokio::time::sleep(moment).await;
    }
    Ok(count)
}

/// Occasionally cuts the proxies' connections. Returns the number of cuts.
async fn cut(proxies: &[Proxy], until: Instant) -> anyhow::Result<usize> {
    let mut count = 0;
    while Instant::now() < until {
        tokio::time::sleep(millis(rand::random_range(1000..4000))).await;
        for proxy in proxies {
            proxy.cut().await?;
        }
        tokio::time::sleep(millis(rand::random_range(200..3000))).await;
        for proxy in proxies {
            proxy.heal().await?;
        }
        count += 1;
    }
    Ok(count)
}
