//! `holdfast bench`: measures a cluster's throughput, latency and CPU time per operation.
//!
//! - `target`: the cluster and its processes.
//! - `workload`: the calls to make.
//! - `load`: scheduling and measurement.
//! - `failover`: killing the leader.
//! - `cpu`: CPU time of processes.
//! - `figures`: results as text, JSON and CSV.
//!
//! # The model
//! By default, each client has its own connections and session. With `--connections`, clients share connections and
//! sessions, like the tasks of one program. In a *closed loop*, each client makes its next call when the previous call
//! is answered. A closed loop measures peak throughput, but hides how long other calls would have waited (coordinated
//! omission). In an *open loop* (`--rate`), calls are due at fixed times. Each call is measured from its due time, even
//! if it is sent late.
//!
//! # Invariants
//! A failed call counts as an error, not as an operation. Ctrl-C ends a run early: the command prints the results so
//! far and exits with code 130. Afterwards the written data, or the whole temporary cluster, is deleted.

mod args;
mod cpu;
mod failover;
mod figures;
mod load;
mod stop;
mod target;
mod workload;

use super::local::down::tear_down;
use crate::files::Destination;
use crate::output::{Exit, Outcome, Output, Progress};
use crate::system::program;
use args::Workload;
use figures::{Report, Run};
use load::Step;
use stop::Stop;
use target::{Scratch, Target};

pub(crate) use args::BenchArgs;

/// Runs the benchmark and prints the results.
pub(crate) async fn run(args: &BenchArgs, output: Output) -> Outcome<Exit> {
    if cfg!(debug_assertions) {
        output.note("This build is not optimised. For real figures: cargo build --profile dist");
    }
    // Each client needs a file descriptor per node, so raise the limit. If it is still too low, clients report errors.
    program::raise_descriptor_limit();
    let stop = Stop::listen()?;
    let scratch = args.local.then(Scratch::make).transpose()?;
    let opened = tokio::select! {
        target = Target::open(args, scratch.as_ref(), output) => target.map(Some),
        _ = stop.requested() => Ok(None),
    };
    let done = match opened {
        Ok(Some(target)) => measure_all(args, &target, &stop, output).await,
        // A signal arrived before the cluster was ready, so there are no results to print.
        Ok(None) => Ok(()),
        Err(failure) => Err(failure),
    };
    if let Some(scratch) = scratch {
        tear_down(&scratch.places).await;
    }
    done.map(|()| stop.exit())
}

async fn measure_all(
    args: &BenchArgs,
    target: &Target,
    stop: &Stop,
    output: Output,
) -> Outcome<()> {
    let mut report = Report::new(args, target.nodes);
    if args.workload == Workload::Failover {
        let label = format!("failover, {} kills", args.rounds);
        let _waiting = Progress::on_terminal(output, label);
        report.runs.push(failover::run(args, target, stop).await?);
    } else {
        for (index, clients) in args.clients.iter().enumerate() {
            let of = args.clients.len();
            let label =
                format!("{}, {clients} clients ({} of {of})", args.workload.name(), index + 1);
            let _waiting = Progress::on_terminal(output, label);
            if let Some(run) = measure(args, target, *clients, stop).await? {
                report.runs.push(run);
            }
            if stop.is_requested() {
                break;
            }
        }
    }
    report.interrupted = stop.is_requested();
    match &args.csv {
        Some(path) => {
            let csv = Destination::open(path)?;
            report.append_csv(&csv)?;
            csv.answer(output, report.text().lines(), || report.json());
        }
        None => output.answer_lines(report.text().lines(), || report.json()),
    }
    Ok(())
}

/// Runs one measurement with a fixed number of clients. Returns `None` if stopped before the first call.
async fn measure(
    args: &BenchArgs,
    target: &Target,
    clients: u32,
    stop: &Stop,
) -> Outcome<Option<Run>> {
    let made = tokio::select! {
        callers = workload::callers(args, target, clients) => callers?,
        _ = stop.requested() => return Ok(None),
    };
    let step = Step {
        warm_up: args.warm_up,
        duration: args.duration,
        rate: args.rate,
        processes: target.processes(),
    };
    let (measured, callers) = load::drive(made, &step, stop).await?;
    workload::clean_up(callers, target.is_scratch).await;
    Ok(Some(Run::of(clients, &measured)))
}
