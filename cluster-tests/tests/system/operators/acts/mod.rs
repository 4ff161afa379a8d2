//! Tests random sequences of operator actions (*acts*) on real nodes. Acts stop, copy and move nodes, fill their disks,
//! and start old copies or run a copy beside its original. The cluster must either serve or suggest a remedy that
//! works. No id or fence is issued twice, and orderly acts lose no data.
//!
//! The run for one seed has several rounds. Each round is a few acts (`plan`, `site`), after which the `operator`
//! follows the program's advice until the cluster is healthy. Throughout, clients request new ids and fences from every
//! node address (`ledger`).
//!
//! `HOLDFAST_SEED=7` runs one seed with all its rounds, and `HOLDFAST_SEED=7..20` several. A seed reproduces its acts,
//! but not their timing. `HOLDFAST_KEEP=1` keeps the logs of a failed seed.
// guarantee: cluster-identity, safe-restore

mod ledger;
mod node;
mod operator;
mod plan;
mod site;

use std::fmt::Write as _;
use std::ops::Range;
use std::path::Path;
use std::sync::Mutex;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{HANG, given_seeds, is_full, loopfs, report};
use tokio::task::JoinSet;

use ledger::Ledger;
use operator::{Losses, Operator};
use plan::{Act, Plan};
use site::Site;

/// The seed used in CI. Its first round starts copies of all three nodes with `--moved`, and restarts one copy.
const CI_SEED: u64 = 1;
const CI_ROUNDS: usize = 1;
const FULL_SEEDS: u64 = 48;
const FULL_ROUNDS: usize = 5;
/// Number of seeds that run concurrently. A run spends most of its time waiting.
const AT_A_TIME: usize = 4;
/// Number of lines that a failed seed prints from the end of each log.
const TAIL_LINES: usize = 30;

/// A text log of one seed's test run. It lists the random operator actions and the repair steps that followed.
struct Journal {
    began: Instant,
    text: String,
}

impl Journal {
    fn note(&mut self, line: String) {
        writeln!(self.text, "{:6.1} s  {line}", self.began.elapsed().as_secs_f64()).unwrap();
    }
}

/// Totals over all seeds.
#[derive(Default)]
struct Totals {
    acts: usize,
    numbers: usize,
    losses: Losses,
    failed: Vec<u64>,
}

#[test]
fn after_any_acts_the_cluster_serves_or_names_a_way_out() -> anyhow::Result<()> {
    let Some(base) = loopfs::usable(env!("CARGO_TARGET_TMPDIR"))? else { return Ok(()) };
    let (seeds, rounds) = seeds()?;
    let runtime = tokio::runtime::Runtime::new()?;
    let (left, totals) = (Mutex::new(seeds.clone()), Mutex::new(Totals::default()));
    let next = || left.lock().unwrap().next();
    std::thread::scope(|scope| {
        for _ in 0..AT_A_TIME {
            scope.spawn(|| {
                while let Some(seed) = next() {
                    if let Err(error) = runtime.block_on(search(seed, rounds, base, &totals)) {
                        println!("----- HOLDFAST_SEED={seed} fails: {error:#}");
                        totals.lock().unwrap().failed.push(seed);
                    }
                }
            });
        }
    });
    let Totals { acts, numbers, losses, failed } = totals.into_inner()?;
    ensure!(failed.is_empty(), "these seeds fail; run one with HOLDFAST_SEED: {failed:?}");
    let Losses { replaced, recovered } = losses;
    report(
        "operators' acts",
        format!(
            "seeds {seeds:?}: {acts} acts, {numbers} ids and fences, none given twice; the printed \
             advice led to {replaced} replaced nodes and {recovered} recoveries"
        ),
    );
    Ok(())
}

/// Returns the seeds to run, and the number of rounds per seed.
fn seeds() -> anyhow::Result<(Range<u64>, usize)> {
    let Some(seeds) = given_seeds()? else {
        let first = u64::from(rand::random::<u32>());
        return Ok(match is_full() {
            true => (first..first + FULL_SEEDS, FULL_ROUNDS),
            false => (CI_SEED..CI_SEED + 1, CI_ROUNDS),
        });
    };
    Ok((seeds, FULL_ROUNDS))
}

/// Runs one seed. An error includes the journal and the tails of the logs.
async fn search(
    seed: u64,
    rounds: usize,
    base: &Path,
    totals: &Mutex<Totals>,
) -> anyhow::Result<()> {
    let mut plan = Plan::new(seed);
    let mut scratch =
        tempfile::Builder::new().prefix(&format!("holdfast-acts-{seed}-")).tempdir()?;
    let mut site = Site::new(plan.size, base, scratch.path())?;
    let mut journal = Journal { began: Instant::now(), text: String::new() };
    let rounds: Vec<Vec<Act>> = (0..rounds).map(|_| plan.round()).collect();
    let Err(error) = play(&mut site, &rounds, &mut journal, totals).await else {
        println!("HOLDFAST_SEED={seed} passes:\n{}", journal.text);
        return Ok(());
    };
    let mut story = format!("{error:#}\n{} machines:\n{}", plan.size, journal.text);
    for log in site.seats().map(|seat| &seat.log).filter(|log| log.exists()) {
        let said = std::fs::read_to_string(log)?;
        let lines: Vec<&str> = said.lines().collect();
        let tail = lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n");
        writeln!(story, "--- the end of {}:\n{tail}", log.display())?;
    }
    scratch.disable_cleanup(std::env::var_os("HOLDFAST_KEEP").is_some());
    Err(anyhow::Error::msg(story))
}

async fn play(
    site: &mut Site,
    rounds: &[Vec<Act>],
    journal: &mut Journal,
    totals: &Mutex<Totals>,
) -> anyhow::Result<()> {
    let (ledger, mut clients) = (Ledger::default(), JoinSet::new());
    Operator::heal(site, journal).await.context("the first start")?;
    for seat in site.seats() {
        clients.spawn(ledger.clone().draw_at(seat.client.clone()));
    }
    ledger.check(&site.client(HANG), true).await?;
    for acts in rounds {
        for act in acts {
            journal.note(format!("{act:?}"));
            site.act(act).await?;
        }
        let (losses, is_orderly) =
            (Operator::heal(site, journal).await?, acts.iter().all(Act::is_orderly));
        journal.note("healthy".to_owned());
        ensure!(!is_orderly || losses == Losses::default(), "orderly acts have cost {losses:?}");
        ledger.check(&site.client(HANG), is_orderly).await?;
        let mut totals = totals.lock().unwrap();
        totals.acts += acts.len();
        totals.losses.replaced += losses.replaced;
        totals.losses.recovered += losses.recovered;
    }
    totals.lock().unwrap().numbers += ledger.numbers();
    Ok(())
}
