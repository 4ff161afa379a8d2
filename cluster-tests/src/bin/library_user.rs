//! The Rust program of the tests that mix languages. It finds its cluster with `Client::from_env`.
//!
//! - `master SOURCE NAME TTL_SECONDS STEP_SECONDS LOG` appends `begin` and `end` of each step to a file, with its name,
//!   its fencing token and the time. It stops at SIGTERM.
//! - `copy CLASS FROM TO KEY...` copies values between two objects, through serde.
//! - `create CLASS OBJECT KEY JSON` creates a value, and prints the one that stands. Its callback prints `ready`, and
//!   waits for a line of input.
//! - `write ENDPOINT` sets a variable and a value, and saves an object, with clients for that endpoint. It does so again
//!   after leaving its session, and prints the six results.

use std::fs::File;
use std::io::Write as _;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, bail};
use holdfast_client::persistence::{ClusterStore, Object, Store as _};
use holdfast_client::stm::{Codec, Content, Key, Plan};
use holdfast_client::{Client, ClientConfig, Turn};
use holdfast_cluster_tests::HANG;
use serde_json::Value;
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let (client, args) = (Client::from_env()?, Vec::from_iter(std::env::args().skip(1)));
    let seconds = |text: &str| text.parse().map(Duration::from_secs_f64);
    match Vec::from_iter(args.iter().map(String::as_str))[..] {
        ["master", source, name, ttl, step, log] => {
            let (step, log) =
                (seconds(step)?, File::options().create(true).append(true).open(log)?);
            let mut terminate = signal(SignalKind::terminate())?;
            let standby = client.standby(source, name).ttl(seconds(ttl)?);
            standby.run(terminate.recv(), |turn| work(turn, source, name, step, &log)).await?;
        }
        ["copy", class, from, to, ref keys @ ..] => {
            let [from, to] = [from, to].map(|name| client.state().object(name, class));
            for key in keys {
                let value: Value = from.get(key).await?.with_context(|| format!("no {key}"))?;
                to.set(key, &value).await?;
            }
        }
        ["create", class, object, key, json] => {
            let value: Value = serde_json::from_str(json)?;
            let create = || {
                println!("ready");
                std::io::stdin().read_line(&mut String::new()).unwrap();
                value
            };
            println!("{}", client.state().object(object, class).atomic_create(key, create).await?);
        }
        ["write", endpoint] => {
            let config = ClientConfig { call_timeout: HANG, ..ClientConfig::new([endpoint]) };
            let (client, store) = (Client::connect(config.clone()), ClusterStore::new(config));
            write(&client, &store).await?;
            rustix::process::setsid()?;
            write(&client, &store).await?;
        }
        _ => bail!("unknown arguments: {args:?}"),
    }
    Ok(())
}

async fn write(client: &Client, store: &ClusterStore) -> anyhow::Result<()> {
    // The commit comes first, so that the client does not know its cluster yet.
    let plan = Plan::new().put(Key::new("key")?, Content::new(Codec::Bytes, Vec::new()));
    let committed = client.stm().with_budget(client.call_timeout()).prepare(plan).commit().await;
    println!("{}", committed.map_or_else(|error| error.to_string(), |_| "written".to_owned()));
    let set = client.state().object("o", "cli").set("key", &1).await;
    println!("{}", set.map_or_else(|error| error.to_string(), |_| "written".to_owned()));
    let saved = store.save(&Object::new("file", Vec::new())).await;
    println!("{}", saved.map_or_else(|error| error.to_string(), |_| "written".to_owned()));
    Ok(())
}

async fn work(
    turn: Turn,
    source: &str,
    name: &str,
    time: Duration,
    log: &File,
) -> anyhow::Result<()> {
    let object = turn.state().object(source, "Poller");
    while !turn.is_stopping() {
        let mut step = Step { log, owner: format!("{name} {}", turn.fence().token) };
        step.note("begin");
        tokio::time::sleep(time).await;
        object.update("steps", |steps| steps.unwrap_or(0_u64) + 1).await?;
    }
    Ok(())
}

/// Logs the end of a step, however it ends.
struct Step<'a> {
    log: &'a File,
    owner: String,
}

impl Step<'_> {
    fn note(&mut self, event: &str) {
        let now = UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
        self.log.write_all(format!("{event} {} {now}\n", self.owner).as_bytes()).unwrap();
    }
}

impl Drop for Step<'_> {
    fn drop(&mut self) {
        self.note("end");
    }
}
