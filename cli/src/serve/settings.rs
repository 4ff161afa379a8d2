//! The single list of all node settings that a configuration file can hold.
//!
//! The clap definition gives each setting's meaning, flag and environment variable. [`Config::validate`] checks the
//! setting's value. This list says how to read each setting's final value from a `Config`. The valid file keys, `config
//! show` and the example configuration are derived from this list. Tests check that the list, the command line and the
//! file have the same keys.

use std::fmt::{Display, Write as _};

use clap::{Arg, Args as _, Command};
use holdfast_node::config::{Config, Start};

use super::args::ServeArgs;

#[derive(Debug)]
pub(crate) struct Setting {
    /// The key in the file. The matching flag has dashes instead of underscores.
    pub(crate) key: &'static str,
    /// Describes any constraints on the value beyond its type. Empty if there are none.
    bound: &'static str,
    /// What the example file shows if there is no default.
    example: &'static str,
    /// The setting's value in the file's syntax, or `None` if it is not set.
    pub(crate) value: fn(&Config) -> Option<String>,
}

/// All settings, in the order in which `holdfast serve` defines their flags.
pub(crate) const SETTINGS: &[Setting] = &[
    Setting::new("data_dir", |config| Some(quoted(config.data_dir.display())))
        .bound("one process at a time; ~ is the home directory")
        .example("\"/var/lib/holdfast\""),
    Setting::new("client_addr", |config| Some(quoted(config.client_addr))),
    Setting::new("peer_addr", |config| Some(quoted(config.peer_addr))),
    Setting::new("advertise_client", |config| config.advertise_client.as_ref().map(quoted))
        .bound("required if client_addr is 0.0.0.0 or [::]")
        .example("\"node1.example:7480\""),
    Setting::new("advertise_peer", |config| config.advertise_peer.as_ref().map(quoted))
        .bound("required if peer_addr is 0.0.0.0 or [::]")
        .example("\"node1.example:7481\""),
    Setting::new("allow_host", |config| quoted_list(&config.allow_host))
        .bound("at most 64 names or IP addresses")
        .example("[\"holdfast.example\"]"),
    Setting::new("allow_user", |config| quoted_list(&config.allow_user))
        .bound("allowing a proxy's user admits whoever can reach the proxy")
        .example("[\"prometheus\"]"),
    Setting::new("peer_source_addr", |config| config.peer_source_addr.map(quoted))
        .bound("an address of this machine")
        .example("\"192.0.2.1\""),
    Setting::new("node_id", |config| config.node_id.map(|id| id.to_string()))
        .bound("1 or more")
        .example("1"),
    Setting::new("join", |config| match &config.start {
        Start::Join(endpoints) => quoted_list(endpoints),
        Start::Existing | Start::Form => None,
    })
    .example("[\"node1.example:7480\", \"node2.example:7480\", \"node3.example:7480\"]"),
    Setting::new("seed", |config| config.seed.as_ref().map(|path| quoted(path.display())))
        .bound("ignored once the node has joined")
        .example("\"/etc/holdfast/seed\""),
    Setting::new("heartbeat_ms", |config| Some(config.heartbeat_ms.to_string())).bound("1 or more"),
    Setting::new("election_min_ms", |config| Some(config.election_min_ms.to_string()))
        .bound("more than twice heartbeat_ms"),
    Setting::new("election_max_ms", |config| Some(config.election_max_ms.to_string()))
        .bound("more than election_min_ms"),
    Setting::new("snapshot_every_entries", |config| {
        Some(config.snapshot_every_entries.to_string())
    })
    .bound("1 or more"),
    Setting::new("log_keep_entries", |config| Some(config.log_keep_entries.to_string())),
    Setting::new("quota_bytes", |config| Some(config.quota_bytes.to_string()))
        .bound("1048576 or more; if it is set, the memory does not limit the state"),
    Setting::new("disk_floor_bytes", |config| Some(config.disk_floor_bytes.to_string()))
        .bound("67108864 or more, or 0 for none"),
    Setting::new("log_format", |config| Some(quoted(config.log_format.name())))
        .bound("text or json"),
    Setting::new("log_writes", |config| Some(config.log_writes.to_string())).bound("true or false"),
];

/// The keys of a configuration file.
pub(crate) fn keys() -> impl Iterator<Item = &'static str> {
    SETTINGS.iter().map(|setting| setting.key)
}

impl Setting {
    const fn new(key: &'static str, value: fn(&Config) -> Option<String>) -> Setting {
        Setting { key, bound: "", example: "", value }
    }

    const fn bound(self, bound: &'static str) -> Setting {
        Setting { bound, ..self }
    }

    const fn example(self, example: &'static str) -> Setting {
        Setting { example, ..self }
    }

    /// The setting's flag in `serve`, including its help text and environment variable.
    pub(crate) fn arg(&self) -> Option<Arg> {
        flags().get_arguments().find(|arg| arg.get_id() == self.key).cloned()
    }

    /// The environment variable for this setting.
    pub(crate) fn variable(&self) -> Option<String> {
        let arg = self.arg()?;
        arg.get_env().map(|name| name.to_string_lossy().into_owned())
    }
}

/// Returns an example configuration file that gives every setting's meaning, unit, default and constraints. All
/// settings are commented out. Each shows its default, or an example value if it has no default.
pub(crate) fn example() -> String {
    let defaults = Config::new("");
    let mut text = "# Settings of a Holdfast node: holdfast serve --config FILE.\n\
                    # Each line shows the default, or an example if there is no default. To change a \
                    setting, remove its #.\n\
                    # Flags override environment variables, which override this file.\n\
                    # Written by holdfast config example.\n"
        .to_owned();
    for setting in SETTINGS {
        let arg = setting.arg();
        let help = arg.as_ref().and_then(Arg::get_help).map(ToString::to_string);
        let mut names = vec![format!("--{}", setting.key.replace('_', "-"))];
        names.extend(setting.variable());
        let bound = match setting.bound {
            "" => String::new(),
            bound => format!("; {bound}"),
        };
        let default = Some(setting.example.to_owned()).filter(|example| !example.is_empty());
        let shown = default.or_else(|| (setting.value)(&defaults)).unwrap_or_default();
        // Writing to a string cannot fail.
        let _ = write!(
            text,
            "\n# {}{bound}.\n# {}\n#{} = {shown}\n",
            help.unwrap_or_default(),
            names.join(", "),
            setting.key,
        );
    }
    text
}

fn flags() -> Command {
    ServeArgs::augment_args(Command::new("serve"))
}

/// Quotes and escapes `text` as a TOML string.
fn quoted(text: impl Display) -> String {
    toml::Value::String(text.to_string()).to_string()
}

/// A list of strings in TOML; `None` if it is empty.
fn quoted_list(texts: &[String]) -> Option<String> {
    let quoted: Vec<String> = texts.iter().map(quoted).collect();
    (!quoted.is_empty()).then(|| format!("[{}]", quoted.join(", ")))
}

#[cfg(test)]
mod tests {
    //! Tests that the command line, the file and the example have the same settings.

    use super::*;
    use crate::serve::config_file::ConfigFile;
    use crate::serve::settle::settle;

    /// Flags that have no key in the configuration file, such as one-off actions and the path of that file itself.
    const NOT_IN_FILE: &[&str] =
        &["config", "form", "secure", "insecure_network", "new_admin", "moved", "help", "output"];

    #[test]
    fn every_flag_of_serve_is_a_setting_or_an_act() {
        let serve = flags();
        let flags = serve.get_arguments().filter(|arg| !arg.is_hide_set());
        let flags: Vec<&str> = flags.map(|arg| arg.get_id().as_str()).collect();
        let expected: Vec<&str> = keys().collect();
        let in_file: Vec<&str> =
            flags.into_iter().filter(|flag| !NOT_IN_FILE.contains(flag)).collect();
        assert_eq!(in_file, expected, "add what is missing to SETTINGS");
        for setting in SETTINGS {
            assert!(setting.variable().is_some(), "{} has no variable", setting.key);
        }
    }

    /// The example file with every setting uncommented.
    fn all_set() -> String {
        let set = |line: &str| match line.strip_prefix('#') {
            Some(rest) if !rest.starts_with(' ') => rest.to_owned(),
            _ => line.to_owned(),
        };
        example().lines().map(set).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn the_example_parses_as_it_is_and_with_every_line_set() {
        assert_eq!(toml::from_str::<ConfigFile>(&example()).unwrap(), ConfigFile::default());
        let file: ConfigFile = toml::from_str(&all_set()).unwrap();
        let set: Vec<String> = file.keys().into_iter().collect();
        let mut expected: Vec<&str> = keys().collect();
        expected.sort_unstable();
        assert_eq!(set, expected);
    }

    #[test]
    fn the_example_shows_the_defaults() {
        let file: ConfigFile = toml::from_str(&all_set()).unwrap();
        let defaults = Config::new("/var/lib/holdfast");
        let settled = settle(&ServeArgs::default(), file).unwrap();
        for setting in SETTINGS.iter().filter(|setting| setting.example.is_empty()) {
            assert_eq!((setting.value)(&settled), (setting.value)(&defaults), "{}", setting.key);
        }
    }

    #[test]
    fn the_example_in_the_documentation_is_this_one() {
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/holdfast.toml");
        if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
            std::fs::write(&path, example()).unwrap();
        }
        let written = std::fs::read_to_string(&path).unwrap();
        assert_eq!(written, example(), "holdfast config example > docs/holdfast.toml");
    }
}
