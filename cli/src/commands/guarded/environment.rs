//! The environment variables with which a command under a lock or a claim reaches its cluster, and fences its writes.

use std::time::Duration;

use holdfast_client::grants::{self, Grant, Grants, Kind};

use super::ending::Rules;
use super::handle::Variable;
use crate::cluster::{Connection, credential};
use crate::output::{Code, Failure, Outcome};

/// How long the start of a command may wait to learn which outer grants have ended.
const ASK_MAX: Duration = Duration::from_secs(1);

/// The grants under which this process runs.
pub(crate) fn inherited() -> Outcome<Grants> {
    Grants::from_env().map_err(|error| {
        Failure::new(Code::Usage, error.to_string())
            .help("pass it on as holdfast lock or changesource claim has set it, or unset it")
    })
}

/// Adds a grant of the connection's cluster and namespace to the `outer` ones.
pub(crate) async fn with_grant(
    outer: &Grants,
    connection: &Connection,
    kind: Kind,
    name: &str,
    fence: u64,
) -> Variable {
    let client = &connection.client;
    let place = (client.cluster_id().unwrap_or_default(), client.confirmed_endpoints().await);
    let inner = Grant::new(client.namespace(), place, kind, name, fence);
    // Otherwise a daemon that restarts itself under a lock would pass on a lost grant of that lock, and would collect
    // more fences than a write can have.
    connection.within(ASK_MAX).client.find_ended(outer, &inner).await;
    (grants::VARIABLE, Some(outer.text_with(&inner).into()))
}

/// The command writes where its grant is, unless it chooses another cluster or namespace.
pub(crate) async fn of_cluster(connection: &Connection, rules: Rules) -> [Variable; 4] {
    let client = &connection.client;
    let learned = client.confirmed_endpoints().await;
    let endpoints = if rules.is_master() { &learned } else { &connection.endpoints };
    let credential = credential::chosen().map_or("".as_ref(), |it| it.path());
    [
        ("HOLDFAST_ENDPOINTS", Some(endpoints.join(",").into())),
        ("HOLDFAST_LEARNED_ENDPOINTS", Some(learned.join(",").into())),
        ("HOLDFAST_CREDENTIAL", Some(credential.into())),
        ("HOLDFAST_NAMESPACE", Some(client.namespace().into())),
    ]
}
