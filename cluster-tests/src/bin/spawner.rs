//! A program with a spawned master, whose work fails on command. It finds its cluster with `Client::from_env`.
//!
//! Its arguments are `SOURCE NAME TTL_MS GRACE_MS FILE`. The work locks the file, and prints `overlap` if it cannot.
//! The program prints the client's log, stops the master at SIGTERM, and exits when its input ends.
//!
//! | input | effect |
//! |---|---|
//! | `status` | prints `status`, the status and the last error |
//! | `fail`, `panic`, `return` | the work does that, now or in its next turn |
//! | `block` | the work blocks its thread until the next order |

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use holdfast_client::{Client, Turn};
use holdfast_cluster_tests::report_to_parent;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Mutex, mpsc};

type Orders = Arc<Mutex<mpsc::UnboundedReceiver<String>>>;

#[tokio::main(worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    let args = Vec::from_iter(std::env::args().skip(1));
    let [source, name, ttl, grace, file] = &args[..] else { bail!("unknown arguments: {args:?}") };
    let (ttl, grace) = (Duration::from_millis(ttl.parse()?), Duration::from_millis(grace.parse()?));
    tracing_subscriber::fmt().with_ansi(false).with_target(false).init();

    let mut terminate = signal(SignalKind::terminate())?;
    let ((order, orders), file) = (mpsc::unbounded_channel(), file.clone());
    let orders = Arc::new(Mutex::new(orders));
    let standby = Client::from_env()?.standby(source, name).ttl(ttl).grace(grace);
    let master = standby.spawn(move |turn| work(turn, file.clone(), orders.clone()));

    let asked = master.clone();
    std::thread::spawn(move || {
        for line in std::io::stdin().lines().map_while(Result::ok) {
            if line == "status" {
                let error = asked.last_error().unwrap_or("-".into());
                report_to_parent(&format!("status {} {error}", asked.status()));
            } else {
                order.send(line).unwrap();
            }
        }
        std::process::exit(0);
    });
    terminate.recv().await;
    master.stop().await;
    report_to_parent("the stop has returned");
    std::future::pending().await
}

async fn work(turn: Turn, file: String, orders: Orders) -> anyhow::Result<()> {
    let file = File::create(file)?;
    if file.try_lock().is_err() {
        report_to_parent("overlap");
    }
    let (object, mut orders) = (turn.state().object("steps", "Test"), orders.lock().await);
    while !turn.wait_stopping(Duration::from_millis(50)).await {
        match orders.try_recv().as_deref() {
            Ok("fail") => bail!("on command"),
            Ok("panic") => panic!("on command"),
            Ok("return") => break,
            Ok("block") => {
                report_to_parent("blocking");
                tokio::task::block_in_place(|| orders.blocking_recv());
            }
            Ok(order) => bail!("unknown order {order}"),
            Err(_) => _ = object.update("count", |count| count.unwrap_or(0_u64) + 1).await?,
        }
    }
    Ok(())
}
