//! `holdfast bench`: how fast a cluster is, and what an operation costs.
//!
//! `target` the cluster and its processes · `workload` what one call is · `load` who calls when, and
//! what is measured · `failover` kills of the leader · `cpu` what processes used · `figures` what
//! came out, as text, JSON and CSV.
//!
//! # The model
//! Clients are independent: each has connections and a session of its own, unless `--connections`
//! makes them share some, as the tasks of one program do. In a *closed loop* each client
//! makes its next call when the one before is answered; that measures what a cluster can do, but
//! hides how long others would have had to wait meanwhile (coordinated omission). In an *open loop*
//! (`--rate`) calls are due at fixed times, and each is measured from when it was due, however late
//! its client came to make it.
//!
//! # Invariants
//! A call that failed is an error and no operation. Ctrl-C ends a run early with the figures so far
//! and exit code 130. What was written is deleted again, or the whole cluster with it.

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

/// Measures, and prints what came out.
pub(crate) async fn run(args: &BenchArgs, output: Output) -> Outcome<Exit> {
    if cfg!(debug_assertions) {
        output.note("This build is not optimised. For real figures: cargo build --profile dist");
    }
    // Each client has a connection to each node. Clients beyond the limit fail, and report that.
    program::raise_descriptor_limit();
    let stop = Stop::listen()?;
    let scratch = args.local.then(Scratch::make).transpose()?;
    let opened = tokio::select! {
        target = Target::open(args, scratch.as_ref(), output) => target.map(Some),
        _ = stop.requested() => Ok(None),
    };
    let done = match opened {
        Ok(Some(target)) => measure_all(args, &target, &stop, output).await,
        // There is nothing to print yet.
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

/// One number of clients; none if it was stopped before the first of them could call.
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
