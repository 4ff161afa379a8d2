//! Measures the CPU time and memory that an idle cluster uses.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use holdfast_cluster_tests::cpu_time;

use crate::figure::{Figure, Unit, millis};
use crate::system::System;

/// Time for the nodes to finish starting.
const SETTLE: Duration = Duration::from_secs(2);
/// Factor by which the idle benchmark runs longer than the others. CPU time is counted in coarse steps of 10 ms.
const LONGER: u32 = 3;

/// Measures the memory and CPU time that the idle nodes use, summed over all nodes.
pub(crate) async fn cost(system: &System, duration: Duration) -> anyhow::Result<Vec<Figure>> {
    let pids = system.pids();
    tokio::time::sleep(SETTLE).await;
    let (before, began) = (cpu_time(&pids)?, Instant::now());
    tokio::time::sleep(duration * LONGER).await;
    let used = millis(cpu_time(&pids)? - before) / began.elapsed().as_secs_f64();
    Ok(vec![
        Unit::Mebibytes.figure("memory (PSS)", memory(system, "Pss:")?),
        Unit::Mebibytes.figure("memory (RSS)", memory(system, "Rss:")?),
        Unit::MillisPerSecond.figure("CPU time", used),
    ])
}

/// Sums `field` of `/proc/PID/smaps_rollup` over the nodes, in MiB; see proc_pid_smaps(5).
pub(crate) fn memory(system: &System, field: &str) -> anyhow::Result<f64> {
    let mut kibibytes = 0.0;
    for pid in system.pids() {
        let path = format!("/proc/{pid}/smaps_rollup");
        let text = std::fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
        let number = text.split_whitespace().skip_while(|word| *word != field).nth(1);
        kibibytes += number.with_context(|| format!("{path} has no {field}"))?.parse::<f64>()?;
    }
    Ok(kibibytes / 1024.0)
}
