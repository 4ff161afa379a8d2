//! Loads a million keys in batches, while another client goes on writing.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use holdfast_cluster_tests::cpu_time;

use crate::figure::{Figure, Unit, millis};
use crate::system::{BATCH_KEYS, Caller, System, value};

const KEYS: u64 = 1_000_000;
/// The other client's pause between its writes.
const PAUSE: Duration = Duration::from_millis(10);
/// Time for the nodes to store what they have only logged.
const SETTLE: Duration = Duration::from_secs(6);

/// Measures the load, the delay of the other writes, and the disk space of all nodes afterwards.
pub(crate) async fn million(system: &System) -> anyhow::Result<Vec<Figure>> {
    let (leader, is_over) = (system.leader().await?, AtomicBool::new(false));
    let (before, began) = (cpu_time(&system.pids())?, Instant::now());
    let load = async {
        let mut caller = system.caller(leader);
        for batch in 0..KEYS / BATCH_KEYS {
            let numbers = batch * BATCH_KEYS..(batch + 1) * BATCH_KEYS;
            caller.load(numbers.map(|key| (format!("key {key:07}"), value(0, key)))).await?;
        }
        is_over.store(true, Ordering::Relaxed);
        anyhow::Ok(began.elapsed())
    };
    let (took, delays) = tokio::try_join!(load, write_until(system.caller(leader), &is_over))?;
    tokio::time::sleep(SETTLE).await;
    let used = cpu_time(&system.pids())? - before;
    Ok(vec![
        Unit::Seconds.figure("time", took.as_secs_f64()),
        Unit::Seconds.figure("processor time", used.as_secs_f64()),
        Unit::Millis.figure("other writes, median", millis(delays[delays.len() / 2])),
        Unit::Millis.figure("other writes, p99", millis(delays[delays.len() * 99 / 100])),
        Unit::Mebibytes.figure("disk space", system.disk_bytes()? as f64 / f64::from(1 << 20)),
    ])
}

/// Returns the sorted delays of at least one write.
async fn write_until(mut caller: Caller, is_over: &AtomicBool) -> anyhow::Result<Vec<Duration>> {
    let mut delays = Vec::new();
    while delays.is_empty() || !is_over.load(Ordering::Relaxed) {
        let began = Instant::now();
        caller.put("other", value(1, delays.len() as u64)).await?;
        delays.push(began.elapsed());
        tokio::time::sleep(PAUSE).await;
    }
    delays.sort();
    Ok(delays)
}
