//! `holdfast __work`: the command of a local master that was given none. It does numbered jobs.
//!
//! A job adds 1 to the change source's key in the state object `work`, under the claim's fencing token. The next owner
//! therefore continues at the next number.

use std::time::Duration;

use clap::Args;
use holdfast_client::{Client, Error, Fence, Reason};
use jiff::Timestamp;

use crate::cluster::{CallArgs, Connection, connect, endpoints};
use crate::output::{Exit, Outcome, print_line};

/// The name of the state object, in the class `cli`.
pub(crate) const OBJECT: &str = "work";
const JOB_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(crate) struct WorkArgs {
    #[command(flatten)]
    call: CallArgs,
    /// The change source that the master owns
    #[arg(long, env = "HOLDFAST_CHANGESOURCE")]
    changesource: String,
    /// The fencing token of its claim
    #[arg(long, env = "HOLDFAST_FENCE")]
    fence: u64,
}

/// Works until the guard ends this process, or the cluster refuses the fencing token.
pub(crate) async fn run(args: &WorkArgs) -> Outcome<Exit> {
    let endpoints = endpoints::resolve(&args.call.cluster)?;
    let client = Connection::to(endpoints, &args.call.namespace, args.call.timeout()).client;
    loop {
        let line = match job(&client, args).await {
            Ok(number) => format!("job {number} of {} (fence {})", args.changesource, args.fence),
            Err(error) if error.known_reason() == Some(Reason::StaleFence) => {
                return Err(connect::failure(&error));
            }
            Err(error) => error.to_string(),
        };
        print_line(&format!("{:.6} {line}", Timestamp::now()));
        tokio::time::sleep(JOB_EVERY).await;
    }
}

async fn job(client: &Client, args: &WorkArgs) -> Result<i64, Error> {
    let object = client.state().get_object_id(OBJECT, "cli").await?;
    let change_source = client.change_sources().find_id(&args.changesource).await?;
    let fence = Fence { change_source, token: args.fence };
    client.state().add_fenced(object, &args.changesource, 1, fence).await
}
