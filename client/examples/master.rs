//! A master that does numbered units of work while it owns the change source `counter`.
//!
//! After `holdfast up`, run `cargo run -p holdfast-client --example master -- NAME` in several terminals, each with
//! another name. Stop, kill or suspend the owner, or run `holdfast changesource move counter NAME`: another master goes
//! on with the next unit.

#![expect(clippy::print_stdout, reason = "it shows what it does")]

use std::time::Duration;

use holdfast_client::{Client, JsonError, Turn};
use tokio::signal::unix::{SignalKind, signal};

const USAGE: &str = "usage: master NAME [PAUSE_MS [TTL_MS]]";

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let name = args.next().ok_or(USAGE)?;
    let mut millis = |default| args.next().map_or(Ok(default), |text| text.parse().or(Err(USAGE)));
    let [pause, ttl] = [millis(1_000)?, millis(10_000)?].map(Duration::from_millis);

    let (mut terminate, ctrl_c) = (signal(SignalKind::terminate())?, tokio::signal::ctrl_c());
    let shutdown = async {
        tokio::select! { _ = terminate.recv() => {}, _ = ctrl_c => {} }
    };
    let standby = Client::from_env()?.standby("counter", &name).ttl(ttl);
    println!("standing by");
    standby.run(shutdown, |turn| count(turn, &name, pause)).await?;
    Ok(())
}

/// One fenced write records a unit and its result, here the master's name. So each unit counts exactly once.
async fn count(turn: Turn, name: &str, pause: Duration) -> Result<(), JsonError> {
    let counter = turn.state().object("counter", "Example");
    let (mut unit, _): (u64, String) = counter.get("last").await?.unwrap_or_default();
    while !turn.wait_stopping(pause).await {
        unit += 1;
        counter.set("last", &(unit, name)).await?;
        println!("unit {unit}");
    }
    println!("stopped");
    Ok(())
}
