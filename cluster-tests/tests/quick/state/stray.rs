//! A name with a stray character, and a path that resembles a cluster's URI, each log one warning.

use std::io::{Read as _, Seek as _};

use holdfast_client::persistence::make_store;
use holdfast_client::{Client, ClientConfig};
use tracing_subscriber::util::SubscriberInitExt as _;

#[test]
fn the_client_warns_once() -> anyhow::Result<()> {
    let mut file = tempfile::tempfile()?;
    let log = tracing_subscriber::fmt().with_ansi(false).with_writer(file.try_clone()?);
    let _logs = log.finish().set_default();
    let near = ["holdfast:/a:1/jobs", " holdfast://a:1/jobs", "\u{feff}holdfast://a:1/jobs\r"];
    let others = ["jobs\r", "holdfast://a:1/stored\r", "./holdfast:/a", "holdfast://a:1/jobs"];
    for _ in 0..2 {
        let config = ClientConfig { namespace: "stray\r".to_owned(), ..ClientConfig::default() };
        assert_eq!(Client::connect(config).namespace(), "stray\r");
        for uri in near.iter().chain(&others) {
            make_store(uri)?;
        }
    }
    let mut logged = String::new();
    file.rewind()?;
    file.read_to_string(&mut logged)?;
    for (text, count) in [
        (r#"namespace "stray\r" begins or ends"#, 1),
        ("names a local directory; for a cluster, write holdfast://a:1/jobs\n", near.len()),
        (r#"store "jobs\r" begins or ends"#, 1),
        (r#"namespace "stored\r" begins or ends"#, 1),
        ("WARN", 3 + near.len()),
    ] {
        assert_eq!(logged.matches(text).count(), count, "{text} in {logged}");
    }
    Ok(())
}
