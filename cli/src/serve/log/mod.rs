//! A node's log, written to stderr. If stderr or stdout is closed or stalled, the node neither exits nor waits long.
//!
//! A `Sink` writes the lines, and drops them if necessary. `escaped` escapes control characters. This file chooses the
//! levels and format, and limits how long logging may delay the exit.

mod escaped;

use std::env;
use std::io::{self, IsTerminal as _};
use std::sync::OnceLock;
use std::time::Duration;

use holdfast_node::config::LogFormat;
use serde_json::json;
use tracing::Metadata;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};
use tracing_subscriber::fmt::writer::MakeWriterExt as _;

use crate::output::sink::Sink;
use crate::output::{Code, Exit, Failure, Outcome, is_node};

/// The log target of this module's own lines. `HOLDFAST_LOG` and readers of a JSON log match on this target.
const TARGET: &str = "holdfast::log";
/// The log filter used unless `HOLDFAST_LOG` is set. It hides openraft's warnings, because openraft warns about an
/// unreachable node twenty times a second.
const LEVELS_DEFAULT: &str = "warn,openraft=error,holdfast=info";
/// The levels that `HOLDFAST_LOG` may name.
const LEVELS: &str = "off, error, warn, info, debug or trace";
/// How long an exiting node waits for its log to be written. The same timeout then applies to writing the node's error
/// message.
const LAST_LINES_WITHIN: Duration = Duration::from_secs(1);

static SINK: OnceLock<Sink> = OnceLock::new();

/// Starts the log. Events for which `is_noise` returns true are omitted.
pub(crate) fn start(format: LogFormat, is_noise: fn(&Metadata<'_>) -> bool) -> Outcome<()> {
    let wanted = env::var_os("HOLDFAST_LOG").unwrap_or_default();
    let wanted = wanted.to_string_lossy();
    let (filter, doubtful) = levels(&wanted)?;
    let sink = Sink::start(io::stderr(), move |dropped| notice(format, dropped))
        .map_err(|error| Failure::bug(format!("cannot start the log: {error}")))?;
    let sink = SINK.get_or_init(|| sink);
    let is_wanted = move |event: &Metadata<'_>| !is_noise(event);
    let colours = io::stderr().is_terminal() && env::var_os("NO_COLOR").is_none();
    // Turn off the subscriber's own error reports. They use `eprintln!`, which panics if stderr is closed.
    let log = tracing_subscriber::fmt().log_internal_errors(false);
    let log = log.with_env_filter(filter);
    match format {
        LogFormat::Text => {
            let log = log.with_writer((move || sink).with_filter(is_wanted));
            log.with_ansi(colours).with_target(false).fmt_fields(escaped::Fields).init();
        }
        LogFormat::Json => {
            let log = log.with_writer((move || escaped::Json(sink)).with_filter(is_wanted));
            log.json().flatten_event(true).with_current_span(false).init();
        }
    }
    if let Some(word) = doubtful {
        tracing::warn!(
            target: TARGET,
            "HOLDFAST_LOG has {word:?}, which is taken as a module; a level is {LEVELS}"
        );
    }
    Ok(())
}

/// Flushes a node's log. Call this before the process prints its last message. If printing that message blocks for too
/// long, a watchdog thread ends the process with the code `exit`.
pub(crate) fn finish(exit: Exit) {
    if !is_node() {
        return;
    }
    // This watchdog thread ends the process if stderr blocks. A failure to spawn the thread is ignored.
    let _detached = std::thread::Builder::new().spawn(move || {
        std::thread::sleep(2 * LAST_LINES_WITHIN);
        std::process::exit(exit.number().into());
    });
    if let Some(sink) = SINK.get() {
        sink.drain(LAST_LINES_WITHIN);
    }
}

/// Builds the filter for a value of `HOLDFAST_LOG`. Also returns any word of the value that may be a mistyped level.
fn levels(wanted: &str) -> Outcome<(EnvFilter, Option<&str>)> {
    let mut parts: Vec<&str> =
        wanted.split(',').map(str::trim).filter(|it| !it.is_empty()).collect();
    let is_module = |part: &&str| !part.contains('=') && part.parse::<LevelFilter>().is_err();
    let doubtful = parts.iter().copied().find(is_module);
    // A mistyped level such as `warning` parses as a module name, which would mute all other modules. To prevent that,
    // add the default levels.
    if parts.is_empty() || doubtful.is_some() {
        parts.insert(0, LEVELS_DEFAULT);
    }
    let filter = EnvFilter::try_new(parts.join(",")).map_err(|error| {
        Failure::new(Code::BadConfig, format!("HOLDFAST_LOG is {wanted:?}"))
            .cause(error.to_string())
            .help(format!(
                "write LEVEL or MODULE=LEVEL, as in {LEVELS_DEFAULT}; a level is {LEVELS}"
            ))
    })?;
    Ok((filter, doubtful))
}

/// Formats the log line that says how many lines were dropped. It is written regardless of the log levels.
fn notice(log_format: LogFormat, dropped: u64) -> String {
    let message = "log lines were dropped, because standard error was full or could not be written";
    let mut now = String::new();
    SystemTime.format_time(&mut format::Writer::new(&mut now)).expect("a string takes any text");
    match log_format {
        LogFormat::Text => format!("{now}  WARN {message} dropped={dropped}\n"),
        LogFormat::Json => {
            let line = json!({
                "timestamp": now, "level": "WARN", "message": message, "dropped": dropped,
                "target": TARGET,
            });
            format!("{line}\n")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(wanted: &str) -> (String, Option<&str>) {
        let (filter, doubtful) = levels(wanted).unwrap();
        (filter.to_string(), doubtful)
    }

    #[test]
    fn no_mistake_in_the_levels_silences_the_log() {
        let default = read(LEVELS_DEFAULT);
        assert_eq!(read(""), default);
        assert_eq!(read("ERROR, h2=debug"), ("h2=debug,error".to_owned(), None));
        let (filter, doubtful) = read("warning");
        assert_eq!(doubtful, Some("warning"));
        assert_eq!(filter.replace("warning=trace,", ""), default.0);
        assert_eq!(levels("holdfast=loud").unwrap_err().code, Code::BadConfig);
    }

    #[test]
    fn the_notice_in_a_json_log_is_json() {
        let line: serde_json::Value = serde_json::from_str(&notice(LogFormat::Json, 7)).unwrap();
        assert_eq!((&line["level"], &line["dropped"]), (&json!("WARN"), &json!(7)));
    }
}
