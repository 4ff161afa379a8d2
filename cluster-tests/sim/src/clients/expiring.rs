//! Clients that write values with a lifetime: they race to create one key again and again, and each renews its own key.

use std::time::Duration;

use holdfast_machine::Command;
use holdfast_machine::values::{self, Lifetime, Write};
use rand::RngExt as _;

use super::{Client, NAMESPACE};

const PAUSE: Duration = Duration::from_millis(200);
/// The lifetime of every renewal. A shorter one that was abandoned could otherwise arrive late, and shorten another.
const RENEWED_MS: u64 = 1000;

pub(super) async fn write(mut client: Client) {
    while client.goes_on() {
        let (name, expire_ms, write) = if client.random.random_bool(0.7) {
            let write = Write::Create { value: client.unique().into_bytes().into(), token: None };
            ("lifetime".to_owned(), client.random.random_range(1000..2000), write)
        } else {
            let value = b"alive".as_slice().into();
            let write = Write::Set { value, if_revision: None, noted_revision: None };
            (format!("lifetime-of-{}", client.number), RENEWED_MS, write)
        };
        let command = values::Command::Expiring {
            namespace: NAMESPACE.to_owned(),
            object: client.shared.object,
            name,
            fence: None,
            lifetime: Lifetime::Replace(Some(expire_ms)),
            write,
        };
        // The result can be ignored here: `write` records it, and it is checked when the simulation ends.
        let _ = client.write(Command::State(command)).await;
        client.pause(PAUSE).await;
    }
}
