//! The configuration file of `serve`. The file is TOML, and its keys are the flag names spelt with underscores.
//!
//! An unknown key is nearly always a typo, and a silently ignored setting is worse than a node that does not start. So
//! an unknown key causes an error. The error names the line and the key that was probably meant. Forming a cluster and
//! accepting a moved directory are one-off actions, available only on the command line.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use holdfast_node::config::LogFormat;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use super::settings;
use crate::files::Input;
use crate::output::{Code, Failure, Outcome};
use crate::words::{nearest, parse_size};

/// Maximum file size in bytes. The fully commented example has 3 KiB.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The contents of a configuration file. Each key corresponds to the flag of the same name.
#[derive(Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ConfigFile {
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) client_addr: Option<SocketAddr>,
    pub(crate) peer_addr: Option<SocketAddr>,
    pub(crate) advertise_client: Option<String>,
    pub(crate) advertise_peer: Option<String>,
    pub(crate) allow_host: Option<Vec<String>>,
    pub(crate) allow_user: Option<Vec<String>>,
    pub(crate) peer_source_addr: Option<IpAddr>,
    pub(crate) node_id: Option<u64>,
    pub(crate) join: Option<Vec<String>>,
    pub(crate) seed: Option<PathBuf>,
    pub(crate) heartbeat_ms: Option<u64>,
    pub(crate) election_min_ms: Option<u64>,
    pub(crate) election_max_ms: Option<u64>,
    pub(crate) snapshot_every_entries: Option<u64>,
    pub(crate) log_keep_entries: Option<u64>,
    #[serde(default, deserialize_with = "size")]
    pub(crate) quota_bytes: Option<u64>,
    #[serde(default, deserialize_with = "size")]
    pub(crate) disk_floor_bytes: Option<u64>,
    pub(crate) log_format: Option<LogFormat>,
    pub(crate) log_writes: Option<bool>,
}

impl ConfigFile {
    /// The keys that the file sets.
    pub(crate) fn keys(&self) -> BTreeSet<String> {
        // Serialising to TOML drops the fields that are `None`, which leaves exactly the keys that are set.
        let set = toml::Table::try_from(self).expect("settings are strings, numbers and lists");
        set.keys().cloned().collect()
    }
}

/// Reads a configuration file. If `path` is `None`, returns a `ConfigFile` with no key set.
pub(crate) fn of(path: Option<&Path>) -> Outcome<ConfigFile> {
    let Some(path) = path else { return Ok(ConfigFile::default()) };
    let unusable = |failure: Failure| {
        Failure { code: Code::BadConfig, ..failure }.help("check --config and HOLDFAST_CONFIG")
    };
    let input = Input::open(path).map_err(unusable)?;
    let name = PathBuf::from(&input.name);
    parse(&input.text(FILE_BYTES_MAX).map_err(unusable)?, &name)
}

fn parse(text: &str, path: &Path) -> Outcome<ConfigFile> {
    toml::from_str(text).map_err(|error| {
        let line = error.span().map_or(1, |span| 1 + text[..span.start].matches('\n').count());
        let place = format!("{} line {line}", path.display());
        let message = error.message();
        match message.strip_prefix("unknown field `").and_then(|rest| rest.split('`').next()) {
            Some(key) => unknown_key(&place, key),
            None => Failure::new(Code::BadConfig, format!("{place}: {}", first_line(message)))
                .cause(format!("it says: {}", text.lines().nth(line - 1).unwrap_or("").trim()))
                .help("correct that line; holdfast config example shows all settings"),
        }
    })
}

/// Reads a number of bytes, or a text such as "8MiB".
fn size<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    let value = toml::Value::deserialize(deserializer)?;
    let text = value.as_str().map(str::to_owned).or(value.as_integer().map(|it| it.to_string()));
    parse_size(&text.unwrap_or_default()).map(Some).map_err(D::Error::custom)
}

fn unknown_key(place: &str, key: &str) -> Failure {
    let failure = Failure::new(Code::BadConfig, format!("{place}: there is no setting {key}"));
    match nearest(key, settings::keys()) {
        Some(near) => failure.help(format!("did you mean {near}?")),
        None => {
            let keys: Vec<&str> = settings::keys().collect();
            failure.help(format!("the settings are {}", keys.join(", ")))
        }
    }
}

fn first_line(message: &str) -> &str {
    message.lines().next().unwrap_or(message)
}

#[cfg(test)]
mod tests {
    //! Tests of valid files, and of the errors for invalid ones.
    use super::*;

    #[test]
    fn sizes_may_have_a_unit() {
        assert_eq!(parse_it("quota_bytes = \"8MiB\"").unwrap().quota_bytes, Some(8 << 20));
        let failure = parse_it("\ndisk_floor_bytes = \"8M\"").unwrap_err();
        assert!(failure.what.contains("line 2: write a number of bytes"), "{}", failure.what);
    }

    fn parse_it(text: &str) -> Outcome<ConfigFile> {
        parse(text, Path::new("holdfast.toml"))
    }

    #[test]
    fn every_key_is_known() {
        let file = parse_it(
            "data_dir = \"/d\"\nclient_addr = \"127.0.0.1:1\"\npeer_addr = \"127.0.0.1:2\"\n\
             advertise_client = \"a:1\"\nadvertise_peer = \"a:2\"\nallow_host = [\"c\"]\n\
             peer_source_addr = \"127.0.0.9\"\nnode_id = 3\njoin = [\"b:1\"]\nseed = \"/s\"\n\
             heartbeat_ms = 50\nelection_min_ms = 150\nelection_max_ms = 300\n\
             snapshot_every_entries = 1000\nlog_keep_entries = 10\nquota_bytes = 9000000\n\
             allow_user = [\"u\"]\ndisk_floor_bytes = 0\nlog_format = \"json\"\nlog_writes = true\n",
        )
        .unwrap();
        assert_eq!(file.node_id, Some(3));
        assert_eq!(file.join, Some(vec!["b:1".to_owned()]));
        assert_eq!(file.quota_bytes, Some(9_000_000));
        assert_eq!(file.log_format, Some(LogFormat::Json));
        assert_eq!(file.keys().len(), settings::keys().count());
        for key in settings::keys() {
            let failure = parse_it(&format!("{key} = {{ no = 1 }}")).unwrap_err();
            assert!(!failure.what.contains("no setting"), "{key}: {}", failure.what);
        }
        assert_eq!(parse_it("").unwrap(), ConfigFile::default());
    }

    #[test]
    fn a_mistyped_key_is_named_with_its_line_and_what_was_meant() {
        let failure = parse_it("# a file\ndata_dir = \"/d\"\nhartbeat_ms = 50\n").unwrap_err();
        assert_eq!(failure.code, Code::BadConfig);
        assert_eq!(failure.what, "holdfast.toml line 3: there is no setting hartbeat_ms");
        assert_eq!(failure.help.unwrap(), "did you mean heartbeat_ms?");
        let failure = parse_it("colour = 1").unwrap_err();
        assert!(failure.help.unwrap().starts_with("the settings are data_dir, "));
    }

    #[test]
    fn a_wrong_type_is_named_with_its_line() {
        let failure = parse_it("node_id = 1\nheartbeat_ms = \"fast\"\n").unwrap_err();
        assert!(failure.what.starts_with("holdfast.toml line 2: invalid type"), "{failure:?}");
        assert_eq!(failure.cause.unwrap(), "it says: heartbeat_ms = \"fast\"");
        let failure = parse_it("node_id = \n").unwrap_err();
        assert!(failure.what.starts_with("holdfast.toml line 1: "), "{failure:?}");
    }
}
