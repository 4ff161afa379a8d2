//! `holdfast config`: shows the settings that a node would get from the given flags, environment and file, and where
//! each comes from.

use std::collections::BTreeSet;
use std::path::Path;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Subcommand};
use holdfast_node::config::Config;
use serde_json::{Value, json};

use crate::cluster::service;
use crate::output::{Exit, Failure, Outcome, Output, one_line, print_line};
use crate::serve::settings::{self, SETTINGS, Setting};
use crate::serve::{ServeArgs, addresses, config_file, settle};

#[derive(Debug, Args)]
pub(crate) struct ConfigArgs {
    #[command(subcommand)]
    pub(crate) verb: ConfigVerb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigVerb {
    /// Print a node's settings; accepts the same flags as holdfast serve. Without any, reads
    /// /etc/holdfast/holdfast.toml if it exists
    Show {
        /// Also print the origin of each setting: flag, environment, file or default
        #[arg(long)]
        origin: bool,
        #[command(flatten)]
        serve: Box<ServeArgs>,
    },
    /// Print a commented configuration file with all settings
    Example,
}

/// Runs `holdfast config …`.
pub(crate) fn run(args: &ConfigArgs, matches: &ArgMatches, output: Output) -> Outcome<Exit> {
    match &args.verb {
        ConfigVerb::Example => settings::example().trim_end().lines().for_each(print_line),
        ConfigVerb::Show { serve, origin } => {
            let shown = shown(serve, matches)?;
            let lines: Vec<String> = shown.iter().map(|line| line.text(*origin)).collect();
            output.answer_verbatim(lines.join("\n"), || {
                json!({
                    "schema": "holdfast.config/v1",
                    "settings": shown.iter().map(Shown::json).collect::<Vec<_>>(),
                })
            });
        }
    }
    Ok(Exit::Done)
}

/// Where a setting comes from, highest precedence first.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Origin {
    Flag,
    /// The name of the environment variable.
    Environment(String),
    /// The path of the file.
    File(String),
    /// The setting is an address whose host is copied from another setting. The field is that other setting's key.
    Follows(&'static str),
    Default,
}

#[derive(Debug, PartialEq, Eq)]
struct Shown {
    key: &'static str,
    /// The setting's value, or `None` if the setting is not set and has no default.
    value: Option<String>,
    origin: Origin,
}

/// All settings of a node that is started with these flags. Without flags, those of this machine's service.
fn shown(serve: &ServeArgs, matches: &ArgMatches) -> Outcome<Vec<Shown>> {
    // Only clap's `ArgMatches` record where each value came from.
    let matches = matches.subcommand().and_then(|(_, config)| config.subcommand());
    let (_, matches) = matches.ok_or_else(|| Failure::bug("config show is no subcommand"))?;
    let is_flag = |key| matches.value_source(key) == Some(ValueSource::CommandLine);
    let is_bare =
        serve.config.is_none() && serve.data_dir.is_none() && !settings::keys().any(is_flag);
    let of_service = Some(Path::new(service::SETTINGS)).filter(|path| is_bare && path.exists());
    let path = serve.config.as_deref().or(of_service);
    let mut file = config_file::of(path)?;
    let file_keys = file.keys();
    file.data_dir = file.data_dir.or(of_service.map(|_| service::DATA_DIR.into()));
    let config = settle(serve, file)?;
    let path = path.map(|path| path.display().to_string()).unwrap_or_default();
    Ok(SETTINGS.iter().map(|setting| show(setting, &config, matches, &file_keys, &path)).collect())
}

fn show(
    setting: &Setting,
    config: &Config,
    matches: &ArgMatches,
    file_keys: &BTreeSet<String>,
    path: &str,
) -> Shown {
    let is_given = |key: &str| {
        let given = [ValueSource::CommandLine, ValueSource::EnvVariable];
        matches.value_source(key).is_some_and(|source| given.contains(&source))
            || file_keys.contains(key)
    };
    let value = (setting.value)(config);
    let origin = match matches.value_source(setting.key) {
        Some(ValueSource::CommandLine) => Origin::Flag,
        Some(ValueSource::EnvVariable) => {
            Origin::Environment(setting.variable().unwrap_or_default())
        }
        _ if file_keys.contains(setting.key) => Origin::File(path.to_owned()),
        _ => match addresses::followed(setting.key) {
            Some(followed) if value.is_some() && is_given(followed) => Origin::Follows(followed),
            Some(_) | None => Origin::Default,
        },
    };
    Shown { key: setting.key, value, origin }
}

impl Shown {
    /// Formats the setting as a line of a configuration file.
    fn text(&self, with_origin: bool) -> String {
        let line = match &self.value {
            Some(value) => format!("{} = {value}", self.key),
            None => format!("#{} is not set", self.key),
        };
        match with_origin {
            false => line,
            true => format!("{line:<48} # {}", self.origin.text()),
        }
    }

    fn json(&self) -> Value {
        let (origin, source) = match &self.origin {
            Origin::Flag => ("flag", Some(format!("--{}", self.key.replace('_', "-")))),
            Origin::Environment(variable) => ("environment", Some(variable.clone())),
            Origin::File(path) => ("file", Some(path.clone())),
            Origin::Follows(key) => ("default", Some((*key).to_owned())),
            Origin::Default => ("default", None),
        };
        let value = self.value.as_deref().map(value_json);
        json!({ "key": self.key, "value": value, "origin": origin, "source": source })
    }
}

/// Converts a value to JSON, where 64-bit numbers are strings.
fn value_json(value: &str) -> Value {
    let line = toml::from_str::<toml::Table>(&format!("value = {value}"));
    let parsed = line.ok().and_then(|mut line| line.remove("value"));
    match parsed.map(serde_json::to_value) {
        Some(Ok(Value::Number(number))) => json!(number.to_string()),
        Some(Ok(value)) => value,
        Some(Err(_)) | None => json!(value),
    }
}

impl Origin {
    fn text(&self) -> String {
        match self {
            Self::Flag => "flag".to_owned(),
            Self::Environment(variable) => format!("environment, {variable}"),
            Self::File(path) => format!("file, {}", one_line(path)),
            Self::Follows(key) => format!("default, the host of {key}"),
            Self::Default => "default".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    //! Tests of the reported origins, and that the output is a valid configuration file.

    use std::ffi::OsString;

    use super::*;
    use crate::args;

    fn shown_for(line: &str) -> Vec<Shown> {
        let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        let (args, matches) = args::parse(words).unwrap();
        let args::Command::Config(config) = args.command else { panic!("{line}") };
        let ConfigVerb::Show { serve, .. } = config.verb else { panic!("{line}") };
        shown(&serve, &matches).unwrap()
    }

    fn origin(shown: &[Shown], key: &str) -> Origin {
        shown.iter().find(|shown| shown.key == key).unwrap().origin.clone()
    }

    #[test]
    fn each_setting_says_where_it_comes_from() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("holdfast.toml");
        std::fs::write(&path, "heartbeat_ms = 60\nelection_min_ms = 200\n").unwrap();
        let path = path.display();
        let shown = shown_for(&format!(
            "holdfast config show --origin --config {path} --data-dir /d --heartbeat-ms 70"
        ));
        assert_eq!(origin(&shown, "data_dir"), Origin::Flag);
        assert_eq!(origin(&shown, "heartbeat_ms"), Origin::Flag, "it beats the file");
        assert_eq!(origin(&shown, "election_min_ms"), Origin::File(path.to_string()));
        assert_eq!(origin(&shown, "election_max_ms"), Origin::Default);
        let text: Vec<String> = shown.iter().map(|line| line.text(true)).collect();
        let text = text.join("\n");
        let line = format!("election_min_ms = 200{}# file, {path}", " ".repeat(28));
        assert!(text.contains(&line), "{text}");
        assert!(text.contains("heartbeat_ms = 70"), "{text}");
        assert!(text.contains("#node_id is not set"), "{text}");
        let again: config_file::ConfigFile = toml::from_str(&text).unwrap();
        assert_eq!(again.heartbeat_ms, Some(70));
    }

    #[test]
    fn an_address_that_follows_another_says_so() {
        let line = "holdfast config show --data-dir /d --client-addr 10.77.0.1:7480";
        let shown = shown_for(line);
        let find = |key| shown.iter().find(|shown| shown.key == key).unwrap();
        let peer = find("peer_addr");
        let text = peer.text(true);
        assert!(text.starts_with("peer_addr = \"10.77.0.1:7481\" "), "{text}");
        assert!(text.ends_with(" # default, the host of client_addr"), "{text}");
        assert_eq!(
            (&peer.json()["origin"], &peer.json()["source"]),
            (&json!("default"), &json!("client_addr"))
        );
        assert_eq!(find("advertise_peer").origin, Origin::Default);
        assert_eq!(
            origin(&shown_for("holdfast config show --data-dir /d"), "peer_addr"),
            Origin::Default
        );
    }

    #[test]
    fn json_names_the_source() {
        let shown = shown_for("holdfast config show --data-dir /d");
        assert_eq!(
            shown[0].json().to_string(),
            r#"{"key":"data_dir","origin":"flag","source":"--data-dir","value":"/d"}"#
        );
        let heartbeat = shown.iter().find(|shown| shown.key == "heartbeat_ms").unwrap().json();
        assert_eq!((&heartbeat["value"], &heartbeat["source"]), (&json!("50"), &Value::Null));
        assert_eq!(value_json("[\"a:1\"]"), json!(["a:1"]));
        let by_variable = Shown {
            key: "node_id",
            value: Some("2".to_owned()),
            origin: Origin::Environment("HOLDFAST_NODE_ID".to_owned()),
        };
        assert_eq!(by_variable.json()["source"], "HOLDFAST_NODE_ID");
        assert!(by_variable.text(true).ends_with("# environment, HOLDFAST_NODE_ID"));
    }
}
