//! `holdfast init`: asks nodes that were started with a seed file to form their cluster. Retries until the timeout.
//!
//! The caller may not reach every node, so the node that gets the request coordinates the other nodes.
//! For the reasons, see `docs/internals/design.md#bootstrap`.

use std::time::{Duration, Instant};

use clap::Args;
use holdfast_client::{ClientConfig, Error, Reason};
use holdfast_proto::v1::InitResponse;
use serde_json::json;
use tokio::task::JoinSet;

use crate::cluster::{ClusterArgs, connect, credential, endpoints};
use crate::output::{Code, Exit, Failure, Outcome, Output, Progress};
use crate::words::{counted, human, parse_duration};

/// Timeout of one init request. It is longer than the 5 s for which a node waits for an unresponsive peer.
const ATTEMPT_MAX: Duration = Duration::from_secs(12);
/// Pause between attempts, and between polls of the member list.
const PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Any of the nodes, and the credential that was written with their seed.
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// How long to wait for the nodes
    #[arg(long, env = "HOLDFAST_TIMEOUT", default_value = "60s", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
}

pub(crate) async fn run(args: &InitArgs, output: Output) -> Outcome<Exit> {
    let (began, endpoints) = (Instant::now(), endpoints::resolve(&args.cluster)?);
    if credential::chosen().is_none() {
        return Err(Failure::new(Code::Usage, "init needs the admin's credential of the seed")
            .help("add --credential DIR/admin.credential, from holdfast trust new DIR; without a seed, use holdfast form"));
    }
    let waiting = Progress::start(output, "waiting for the nodes");
    let InitResponse { cluster_id, founded, .. } = loop {
        match attempt(&endpoints).await {
            Ok(answer) => break answer,
            Err(failure) if failure.code.exit() == Exit::Refused => return Err(failure),
            Err(failure) if began.elapsed() >= args.timeout => return Err(failure),
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    };
    let text = if founded.is_empty() {
        format!("Cluster {cluster_id} exists already; nothing was changed.")
    } else {
        // Give the nodes time to join the new cluster, even if it was created just before `--timeout` ran out.
        let deadline = (began + args.timeout).max(Instant::now() + ATTEMPT_MAX);
        await_voters(&endpoints, &cluster_id, &founded, deadline).await?;
        let (nodes, took) = (counted(founded.len(), "node"), human(began.elapsed()));
        format!("Founded cluster {cluster_id} with {nodes} in {took}.")
    };
    drop(waiting);
    output.answer(&text, || {
        json!({ "schema": "holdfast.init/v1", "cluster_id": cluster_id, "founded": !founded.is_empty() })
    });
    Ok(Exit::Done)
}

/// Sends the init request once to every endpoint, concurrently.
async fn attempt(endpoints: &[String]) -> Outcome<InitResponse> {
    let mut asked = JoinSet::new();
    for endpoint in endpoints {
        let config = ClientConfig { call_timeout: ATTEMPT_MAX, ..ClientConfig::new([endpoint]) };
        let endpoint = endpoint.clone();
        asked.spawn(async move { credential::client(config).trust().init(&endpoint).await });
    }
    let (mut answers, mut errors) = (Vec::new(), Vec::new());
    for answer in asked.join_all().await {
        match answer {
            Ok(answer) => answers.push(answer),
            Err(error) => errors.push(error),
        }
    }
    answers.into_iter().max_by_key(|answer| answer.founded.len()).ok_or_else(|| failure(&errors))
}

/// Picks the most informative of the endpoints' errors.
fn failure(errors: &[Error]) -> Failure {
    let of_nodes =
        |failure: Failure, causes: &str| causes.lines().fold(failure, Failure::and_cause);
    for error in errors {
        if let Error::Refused { reason, message, .. } = error
            && reason == Reason::InitRefused.as_str_name()
        {
            let failure = Failure::new(Code::InitRefused, "no cluster was founded");
            return of_nodes(failure, message).help("mend that, and run holdfast init again");
        }
    }
    let mut attempts = errors.iter().flat_map(Error::cause).flat_map(|cause| &cause.attempts);
    if let Some(missing) =
        attempts.find(|it| it.reason.as_deref() == Some(Reason::NodeMissing.as_str_name()))
    {
        let failure = Failure::new(Code::NotReady, "not all listed nodes are ready for an init");
        return of_nodes(failure, &missing.message)
            .help("start them, check that their names resolve, and run holdfast init again");
    }
    let mut refusals = errors.iter().filter(|error| matches!(error, Error::Refused { .. }));
    match refusals.next() {
        Some(refusal) if refusals.count() + 1 == errors.len() => {
            let failure = connect::failure(refusal);
            match failure.code == Code::Unauthenticated {
                true => failure
                    .help("use the admin.credential that was written with the seed of these nodes")
                    .and_help("nodes with data keep their old cluster, whatever seed they get; a new one needs empty data directories"),
                false => failure,
            }
        }
        Some(_) | None => {
            let causes = errors.iter().map(|error| {
                let last = error.cause().and_then(|cause| cause.attempts.last());
                last.map_or_else(
                    || error.to_string(),
                    |it| format!("{}: {}", it.endpoint, it.message),
                )
            });
            causes.fold(Failure::new(Code::Unreachable, "no node answered"), Failure::and_cause).help(
                "start the nodes with holdfast serve --seed, or say where one is: --endpoints HOST:PORT",
            )
        }
    }
}

/// Waits until the new cluster has a voter for each of `names`, which are client endpoints.
async fn await_voters(
    endpoints: &[String],
    cluster_id: &str,
    names: &[String],
    deadline: Instant,
) -> Outcome<()> {
    let (client, mut missing) = (credential::client(ClientConfig::new(endpoints)), names.to_vec());
    loop {
        // `members` fails as long as the answering node has not joined the cluster.
        if let Ok(list) = client.cluster().members().await {
            missing.retain(|name| {
                !list.members.iter().any(|it| it.voter && it.client_endpoint == *name)
            });
        }
        if missing.is_empty() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let what =
                format!("cluster {cluster_id} was founded, but not all nodes have joined yet");
            return Err(Failure::new(Code::Degraded, what)
                .cause(format!("not known to be voters: {}", missing.join(", ")))
                .help("they join by themselves; their logs say what they wait for"));
        }
        tokio::time::sleep(PAUSE).await;
    }
}
