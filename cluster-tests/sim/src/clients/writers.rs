//! Clients that overwrite a few shared keys (*registers*), with unique values or, like pollers, with one fixed value.

use std::time::Duration;

use holdfast_machine::{Command, values};
use rand::RngExt as _;

use super::{Client, NAMESPACE};

/// How many registers there are.
pub(crate) const REGISTERS: usize = 4;
/// The value that pollers write repeatedly.
const SAME: &str = "same";
const PAUSE: Duration = Duration::from_millis(60);

pub(crate) fn register(number: usize) -> String {
    format!("register-{number}")
}

pub(super) async fn write(mut client: Client) {
    while client.goes_on() {
        let value = if client.random.random_bool(0.5) { SAME.to_owned() } else { client.unique() };
        let command = values::Command::Set {
            namespace: NAMESPACE.to_owned(),
            object: client.shared.object,
            name: register(client.random.random_range(0..REGISTERS)),
            value: value.into_bytes().into(),
            if_revision: None,
            fence: None,
            noted_revision: None,
        };
        // The result can be ignored here: `write` records it, and it is checked when the simulation ends.
        let _ = client.write(Command::State(command)).await;
        // Sometimes pause for long. This delays the next write, which tells the cluster that earlier writes are done.
        let pause = if client.random.random_bool(0.15) { 30 * PAUSE } else { PAUSE };
        client.pause(pause).await;
    }
}
