//! Commits over a network that loses one request and one reply in ten, and occasionally fails completely. A variable's
//! version must equal the number of commits reported as successful.
//!
//! That equality shows three things. A commit that failed with `BusyRetry` was not applied. A commit that was retried
//! after `CommitUncertain` was applied once. No retry conflicted with its own earlier attempt.
// guarantee: commit-outcomes, three-outcomes

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use holdfast_client::Client;
use holdfast_client::stm::{CommitError, Key, Store, Value};
use holdfast_cluster_tests::{
    Cluster, HANG, Options, Proxy, millis, report, scale, timed, wait_for,
};
use tokio::sync::watch;

use super::lossy_calls::LossyCalls;

/// One in every `SHARED_IN` commits writes the variable that all clients share.
const SHARED_IN: usize = 4;
/// How long a commit retries, before [`stretched`].
const BUDGET: Duration = millis(250);
/// How long the test cuts all connections each time, before [`stretched`]. A cut outlasts the time that a commit may
/// take.
const CUT_FOR: Duration = millis(400);
/// A client's longest pause between commits, before [`stretched`]. It lets some commits begin during a cut.
const PAUSE_MAX: Duration = millis(20);
/// How long a run at full scale waits until every kind of failure has occurred.
const RUN_MAX: Duration = Duration::from_secs(600);

/// The outcomes of one client's commits.
#[derive(Debug, Default, Clone, Copy)]
struct Told {
    own: u64,
    shared: u64,
    busy: u64,
    uncertain: u64,
    conflicts: u64,
}

// guarantee: commit-outcomes, three-outcomes
#[tokio::test(flavor = "multi_thread")]
async fn versions_are_the_number_of_successes() -> anyhow::Result<()> {
    let commits: usize = scale(10_000, timed(160, 60));
    let cluster = Cluster::start(3, Options { hide_endpoints: true, ..Options::default() }).await?;
    let (mut losses, mut cuts) = (Vec::new(), Vec::new());
    for endpoint in cluster.endpoints() {
        let lossy = LossyCalls::start(&endpoint).await?;
        cuts.push(Proxy::start(lossy.address()).await?);
        losses.push(lossy);
    }
    let endpoints: Vec<String> = cuts.iter().map(Proxy::address).collect();

    let client = |number: usize| {
        cluster.client_with(|config| {
            config.endpoints.clone_from(&endpoints);
            config.endpoints.rotate_left(number % endpoints.len());
            // The timeout is short, so that some commits are uncertain at their deadline.
            config.call_timeout = stretched(CUT_FOR);
            config.attempt_timeout = stretched(millis(100));
        })
    };
    let store = cluster.client().stm().with_budget(HANG);
    tokio::time::timeout(HANG, settle_an_applied_commit(&client(0), &store, &losses)).await??;

    let (over, is_over) = watch::channel(false);
    let (cut, cuts_begin) = watch::channel(());
    let cutting = tokio::spawn(cut_now_and_then(cuts, cut, is_over));
    let (enough, is_enough) = watch::channel(false);
    let mut so_far = Vec::new();
    let clients = (0..scale(16, timed(8, 4))).map(|number| {
        let (tell, told) = watch::channel(Told::default());
        so_far.push(told);
        tokio::spawn(commit_often(
            client(number),
            number,
            tell,
            cuts_begin.clone(),
            is_enough.clone(),
        ))
    });
    let clients: Vec<_> = clients.collect();
    let lost = || {
        losses
            .iter()
            .map(LossyCalls::lost)
            .fold((0, 0), |all, lost| (all.0 + lost.0, all.1 + lost.1))
    };
    // Wait until each kind of fault has occurred. Stop early if a client has ended, so that its error is reported.
    let happened = wait_for("every kind of trouble happens", scale(RUN_MAX, HANG), || {
        let sum = so_far.iter().fold(Told::default(), |sum, told| sum.plus(*told.borrow()));
        let (requests, replies) = lost();
        let has_happened = sum.own + sum.shared >= commits as u64
            && requests.min(replies) > commits / 20
            && sum.busy.min(sum.uncertain).min(sum.conflicts) > 0;
        let has_ended = clients.iter().any(|client| client.is_finished());
        std::future::ready((has_happened || has_ended).then_some(()))
    })
    .await;
    enough.send_replace(true);
    let clients = tokio::time::timeout(HANG, futures::future::join_all(clients)).await;
    over.send_replace(true);
    let cuts = cutting.await??;

    let mut sum = Told::default();
    for (number, client) in clients.context("the clients hang")?.into_iter().enumerate() {
        let told = client?.with_context(|| format!("client {number}"))?;
        let version = store.usevar(&own_key(number)?).await?.version();
        ensure!(version == told.own, "client {number}: version {version}, {told:?}");
        sum = sum.plus(told);
    }
    let shared = store.usevar(&shared_key()?).await?;
    ensure!(shared.version() == sum.shared, "version {}, {sum:?}", shared.version());
    ensure!(shared.get::<u64>()? == Some(sum.shared), "lost updates: {shared:?}, {sum:?}");
    let (requests, replies) = lost();
    happened.with_context(|| format!("{sum:?}, {requests} requests and {replies} replies lost"))?;
    report(
        "commits through a lossy network",
        format!(
            "{} commits, {} of them of one shared variable, with {requests} requests and {replies} \
             replies lost and {cuts} cuts: {} times busy, {} times uncertain, {} conflicts; all \
             versions equal the successes",
            sum.own + sum.shared,
            sum.shared,
            sum.busy,
            sum.uncertain,
            sum.conflicts
        ),
    );
    cluster.finish().await
}

/// Commits again after an uncertain commit that was applied, which chance gives too seldom in a small run.
async fn settle_an_applied_commit(
    client: &Client,
    direct: &Store,
    losses: &[LossyCalls],
) -> anyhow::Result<()> {
    let key = Key::new("unanswered")?;
    let mut value = take(&client.stm().with_budget(stretched(BUDGET)), &key).await?;
    value.set(&1)?;
    losses.iter().for_each(|lossy| lossy.set_hides_commits(true));
    while direct.usevar(&key).await?.version() == 0 {
        ensure!(value.commit().await.is_err(), "a reply has come through");
    }
    losses.iter().for_each(|lossy| lossy.set_hides_commits(false));
    while let Err(error) = value.commit().await {
        ensure!(matches!(error, CommitError::CommitUncertain { .. }), "it was applied: {error}");
    }
    ensure!(value.version() == 1 && direct.usevar(&key).await?.version() == 1, "{value:?}");
    Ok(())
}

/// Lengthens all times of an untimed run alike. Otherwise a loaded machine would finish hardly any commit in time.
fn stretched(time: Duration) -> Duration {
    time * timed(1, 5)
}

async fn cut_now_and_then(
    proxies: Vec<Proxy>,
    cut: watch::Sender<()>,
    mut is_over: watch::Receiver<bool>,
) -> anyhow::Result<u32> {
    let every = stretched(millis(600));
    for cuts in 0.. {
        let over = is_over.wait_for(|over| *over);
        if tokio::time::timeout(every, over).await.is_ok() {
            return Ok(cuts);
        }
        for proxy in &proxies {
            proxy.cut().await?;
        }
        cut.send_replace(());
        tokio::time::sleep(stretched(CUT_FOR)).await;
        for proxy in &proxies {
            proxy.heal().await?;
        }
    }
    unreachable!("the loop ends by itself")
}

fn own_key(number: usize) -> anyhow::Result<Key> {
    Ok(Key::new(("own", number))?)
}

fn shared_key() -> anyhow::Result<Key> {
    Ok(Key::new("shared")?)
}

/// Commits until `is_enough` becomes true. Before each commit, sends the outcome counts so far to `tell`.
async fn commit_often(
    client: Client,
    number: usize,
    tell: watch::Sender<Told>,
    mut cuts_begin: watch::Receiver<()>,
    is_enough: watch::Receiver<bool>,
) -> anyhow::Result<Told> {
    let store = client.stm().with_budget(stretched(BUDGET));
    let mut told = Told::default();
    let mut own = take(&store, &own_key(number)?).await?;
    for nth in (1..).take_while(|_| !*is_enough.borrow()) {
        tell.send_replace(told);
        // Only a commit that begins during a cut is surely busy, and few do so by chance.
        if number == 0 && told.busy == 0 {
            cuts_begin.mark_unchanged();
            cuts_begin.changed().await?;
        }
        tokio::time::sleep(stretched(PAUSE_MAX).mul_f64(rand::random_range(0.0..1.0))).await;
        if nth % SHARED_IN == 0 {
            commit_shared(&store, &mut told).await?;
            continue;
        }
        own.set(&nth)?;
        while let Err(error) = own.commit().await {
            told.note(&error);
            // No other client writes this variable, so a conflict would be with this client's own applied commit.
            if matches!(error, CommitError::ConcurrentUpdate(_) | CommitError::Refused(_)) {
                bail!("commit {nth}: {error}");
            }
        }
        told.own += 1;
        ensure!(own.version() == told.own, "the copy does not follow: {own:?}, {told:?}");
    }
    Ok(told)
}

/// Increments the variable that all clients write.
async fn commit_shared(store: &Store, told: &mut Told) -> anyhow::Result<()> {
    let key = shared_key()?;
    'anew: loop {
        let mut shared = take(store, &key).await?;
        let counted = shared.get::<u64>()?.unwrap_or(0);
        shared.set(&(counted + 1))?;
        while let Err(error) = shared.commit().await {
            told.note(&error);
            match error {
                CommitError::ConcurrentUpdate(_) => continue 'anew,
                CommitError::BusyRetry { .. } | CommitError::CommitUncertain { .. } => {}
                CommitError::Refused(_) => bail!("{error}"),
            }
        }
        told.shared += 1;
        return Ok(());
    }
}

/// Reads a variable into a local `Value`, retrying until the read succeeds.
async fn take(store: &Store, key: &Key) -> anyhow::Result<Value> {
    loop {
        match store.usevar(key).await {
            Ok(value) => return Ok(value),
            Err(holdfast_client::Error::Unavailable { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

impl Told {
    fn plus(self, other: Told) -> Told {
        Told {
            own: self.own + other.own,
            shared: self.shared + other.shared,
            busy: self.busy + other.busy,
            uncertain: self.uncertain + other.uncertain,
            conflicts: self.conflicts + other.conflicts,
        }
    }

    fn note(&mut self, error: &CommitError) {
        match error {
            CommitError::BusyRetry { .. } => self.busy += 1,
            CommitError::CommitUncertain { .. } => self.uncertain += 1,
            CommitError::ConcurrentUpdate(_) => self.conflicts += 1,
            CommitError::Refused(_) => {}
        }
    }
}
