//! A master that does numbered units of work while it owns the change source `counter`.
//!
//! Start a cluster with `holdfast up`, and run this in several terminals, each with another name:
//!
//! ```text
//! cargo run -p holdfast-client --example master -- NAME [PAUSE_MS [TTL_MS]]
//! ```
//!
//! Kill or suspend the owner, or run `holdfast changesource move counter NAME`: another master goes on with the next
//! unit. At SIGTERM or Ctrl-C the owner hands over at once. `HOLDFAST_ENDPOINTS` and `HOLDFAST_CREDENTIAL` name another
//! cluster.

#![expect(clippy::print_stdout, reason = "it shows what it does")]

use std::convert::Infallible;
use std::time::Duration;

use holdfast_client::{
    Client, ClientConfig, Credential, Error, HeldClaim, Instance, LeaseHolder, Opened,
};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

const USAGE: &str = "usage: master NAME [PAUSE_MS [TTL_MS]]";
const RETRY_AFTER: Duration = Duration::from_millis(500);

struct Master {
    client: Client,
    name: String,
    /// The pause between two units of work.
    pause: Duration,
    ttl: Duration,
}

#[tokio::main]
async fn main() -> Outcome<()> {
    let mut args = std::env::args().skip(1);
    let name = args.next().ok_or(USAGE)?;
    let mut millis = |default| args.next().map_or(Ok(default), |text| text.parse().or(Err(USAGE)));
    let [pause, ttl] = [millis(1_000)?, millis(10_000)?].map(Duration::from_millis);
    let master = Master { client: connect()?, name, pause, ttl };

    let (mut terminate, mut lease) = (signal(SignalKind::terminate())?, None);
    // The work may be cancelled at any point.
    let outcome = tokio::select! {
        Err(error) = master.run(&mut lease) => Err(error),
        _ = terminate.recv() => Ok(()),
        _ = tokio::signal::ctrl_c() => Ok(()),
    };
    if let Some(lease) = lease.filter(LeaseHolder::is_live) {
        lease.close().await?;
        println!("handed over");
        master.client.close().await?;
    }
    outcome
}

fn connect() -> Outcome<Client> {
    let credential = Credential::from_env()?;
    let config = match (std::env::var("HOLDFAST_ENDPOINTS"), &credential) {
        (Ok(endpoints), _) => ClientConfig::new(endpoints.split(',')),
        (Err(_), Some(credential)) => ClientConfig::new(&credential.file().endpoints),
        (Err(_), None) => ClientConfig::new(["127.0.0.1:7480", "127.0.0.1:7490", "127.0.0.1:7500"]),
    };
    Ok(Client::connect_with(config, credential))
}

impl Master {
    /// Keeps a lease in `lease`, and takes its turns as the owner. Ends only with an error that would come again.
    async fn run(&self, lease: &mut Option<LeaseHolder>) -> Outcome<Infallible> {
        let instance = Instance::random();
        loop {
            let outcome = match lease {
                Some(lease) if lease.is_live() => self.take_turn(lease).await,
                _ => self.open(&instance).await.map(|opened| *lease = Some(opened)),
            };
            let Err(error) = outcome else { continue };
            match error.downcast_ref() {
                Some(Error::Refused { reason, .. }) if reason != "STALE_FENCE" => {
                    return Err(error);
                }
                None => return Err(error),
                Some(_) => println!("stopped: {error}"),
            }
            sleep(RETRY_AFTER).await;
        }
    }

    async fn open(&self, instance: &Instance) -> Outcome<LeaseHolder> {
        loop {
            match LeaseHolder::open(&self.client, &self.name, instance, self.ttl).await? {
                Opened::Granted(lease) => return Ok(lease),
                Opened::HeldBy(other) => {
                    println!("another process has the name {}", other.name);
                    sleep(other.remaining.max(RETRY_AFTER)).await;
                }
            }
        }
    }

    /// Waits for the change source, and works until it is lost. After an error, dropping the claim frees the source.
    async fn take_turn(&self, lease: &LeaseHolder) -> Outcome<()> {
        let source = self.client.change_sources().find_id("counter").await?;
        println!("waiting");
        let claim = lease.hold_claim(source).await?;
        println!("owner under fence {}", claim.fence().token);
        tokio::select! {
            loss = claim.lost() => println!("stopped: the claim is lost ({loss:?})"),
            Err(error) = self.work(&claim) => return Err(error),
        }
        Ok(())
    }

    /// One fenced write records a unit and its result, here the master's name. So each unit counts exactly once.
    async fn work(&self, claim: &HeldClaim) -> Outcome<Infallible> {
        let state = self.client.state();
        let object = state.get_object_id("counter", "Example").await?;
        // One read is enough: the cluster refuses the writes of all earlier owners.
        let mut unit = match state.get(object, "last").await? {
            Some(last) => serde_json::from_slice::<(u64, String)>(&last.bytes)?.0,
            None => 0,
        };
        loop {
            unit += 1;
            let result = serde_json::to_vec(&(unit, &self.name))?;
            state.set_fenced(object, "last", result, claim.fence()).await?;
            println!("unit {unit}");
            sleep(self.pause).await;
        }
    }
}
