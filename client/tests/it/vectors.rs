//! Runs the scripts in `proto/vectors/outcomes.json`. The Python client runs the same scripts.
// guarantee: exactly-once, three-outcomes

use std::collections::BTreeMap;

use futures::StreamExt as _;
use holdfast_client::Error;
use holdfast_proto::v1;
use serde::Deserialize;
use tonic::Status;

use crate::fake::{Action, CLUSTER, Node, SESSION, SHORT, client, status};
use crate::scale::HANG;

#[derive(Deserialize)]
struct Vectors {
    statuses: BTreeMap<String, Said>,
    scripts: Vec<Script>,
}

#[derive(Deserialize)]
struct Said {
    code: i32,
    reason: Option<String>,
    #[serde(default)]
    metadata: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Script {
    name: String,
    call: String,
    fates: Vec<String>,
    outcome: String,
    copies: Option<usize>,
}

impl Said {
    fn status(&self) -> Status {
        let Some(reason) = &self.reason else { return Status::new(self.code.into(), "foreign") };
        let header = v1::ResponseHeader { cluster_id: CLUSTER.to_owned(), ..Default::default() };
        let fields: Vec<_> = self.metadata.iter().map(|(name, text)| (&**name, &**text)).collect();
        status(&header, self.code.into(), reason, &fields)
    }
}

#[tokio::test]
async fn every_script_ends_in_its_outcome() -> Result<(), serde_json::Error> {
    let Vectors { statuses, scripts } =
        serde_json::from_str(include_str!("../../../proto/vectors/outcomes.json"))?;
    assert!(!scripts.is_empty());
    let runs = scripts.into_iter().map(|script| run(script, &statuses));
    futures::stream::iter(runs).for_each_concurrent(10, |run| run).await;
    Ok(())
}

async fn run(script: Script, statuses: &BTreeMap<String, Said>) {
    let Script { name, call, fates, outcome, copies } = script;
    let method = if call == "write" { "set_state" } else { "get_state" };
    let (node, last) = (Node::start(1).await, fates.len() - 1);
    let actions = fates.iter().map(|fate| match fate.as_str() {
        "answer" => Action::Grant,
        "cut" => Action::Cut,
        "silence" => Action::Hang,
        status => Action::Fail(statuses[status].status()),
    });
    node.on(method, actions);
    // Ten scripts share one thread, so their first steps need more time than those of one.
    let state = client(&[&node]).with_timeout(copies.map_or(2 * SHORT, |_| HANG)).state();
    let error = match call.as_str() {
        "write" if copies.is_none() && outcome == "not applied" => {
            node.limit_attempts(method, fates.len() + 1, state.set(1, "key", "value")).await.err()
        }
        "write" => state.set(1, "key", "value").await.err(),
        _ => state.get(1, "key").await.err(),
    };
    let reported = match &error {
        None => "answered",
        Some(Error::NotApplied { .. }) => "not applied",
        Some(Error::OutcomeUnknown { .. }) => "unknown",
        Some(Error::Unavailable { .. }) => "unavailable",
        Some(refused) => refused.reason().unwrap_or_default(),
    };
    assert_eq!(reported, outcome, "{name}: {error:?}");
    let seen = node.seen(method);
    assert!(copies.map_or(seen.len() > last, |copies| seen.len() == copies), "{name}: {seen:?}");
    for (nth, context) in seen.iter().filter_map(|attempt| attempt.context).enumerate() {
        assert_eq!(
            (context.session_id, context.seq, context.resent),
            (SESSION, 1, nth > 0),
            "{name}"
        );
    }
}
