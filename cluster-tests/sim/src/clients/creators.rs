//! Clients that race to create the same items.

use std::time::Duration;

use holdfast_machine::{Command, values};
use holdfast_node::sim;

use super::{Client, NAMESPACE};

/// The length of a round. In each round, the clients race to create a new item.
const ROUND: Duration = Duration::from_millis(400);

pub(super) async fn race(mut client: Client) {
    while client.goes_on() {
        let round = sim::now().as_millis() / ROUND.as_millis();
        let command = values::Command::Create {
            namespace: NAMESPACE.to_owned(),
            object: client.shared.object,
            name: format!("create-{round}"),
            value: client.unique().into_bytes().into(),
            fence: None,
            token: None,
        };
        // The result can be ignored here: `write` records it, and it is checked when the simulation ends.
        let _ = client.write(Command::State(command)).await;
        client.pause(ROUND / 3).await;
    }
}
