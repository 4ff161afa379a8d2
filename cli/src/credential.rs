//! The credential of this command.
//!
//! A command talks to one cluster, with several clients. So the credential is chosen once, together with the
//! endpoints, and every client that is made afterwards uses it.

use std::path::Path;
use std::sync::OnceLock;

use holdfast_client::{Client, ClientConfig, Credential};

use crate::codes::Code;
use crate::errors::{Failure, Outcome};

static CHOSEN: OnceLock<Credential> = OnceLock::new();

/// Chooses the file of `--credential`, or else of `HOLDFAST_CREDENTIAL`.
pub(crate) fn choose(flag: Option<&Path>) -> Outcome<Option<&'static Credential>> {
    if chosen().is_some() {
        return Ok(chosen());
    }
    let read = flag.map_or_else(Credential::from_env, |path| Credential::read(path).map(Some));
    Ok(read.map_err(unusable)?.map(|credential| CHOSEN.get_or_init(|| credential)))
}

pub(crate) fn chosen() -> Option<&'static Credential> {
    CHOSEN.get()
}

/// The namespace that was named; if that is empty, the only one of the credential, or else `default`.
pub(crate) fn namespace(named: &str) -> &str {
    match named {
        "" => chosen().and_then(|chosen| chosen.file().namespace.as_deref()).unwrap_or("default"),
        named => named,
    }
}

pub(crate) fn client(config: ClientConfig) -> Client {
    Client::connect_with(config, chosen().cloned())
}

pub(crate) fn unusable(error: std::io::Error) -> Failure {
    Failure::new(Code::BadCredential, error.to_string())
        .help("name a file that holdfast clients add wrote, or admin.credential from the first node's data directory")
}
