//! `holdfast state create --exclusive --exec CMD`: creates a value from the output of `CMD`. Only one caller in the
//! cluster runs `CMD` at a time.
//!
//! The cluster grants one caller the right to create the value. That caller runs the command with `sh`, and the
//! command's standard output becomes the value. The command finds the grant's fencing token in `HOLDFAST_TOKEN`. If the
//! caller loses the right, the command gets SIGTERM, and is killed if it does not exit.

use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use clap::Args;
use holdfast_client::{Created, Creator, ExclusiveError, ExclusiveOptions, State};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};

use super::value::{Newline, VALUE_BYTES_MAX, check_value, too_large};
use crate::cluster::Connection;
use crate::output::{Code, Failure, Outcome};
use crate::words::{human, parse_duration};

/// How long a command may take to exit after SIGTERM.
const END_WITHIN: Duration = Duration::from_secs(2);

/// The flags of `state create --exclusive`.
#[derive(Debug, Args)]
pub(crate) struct ExclusiveArgs {
    /// Create the value by running --exec; only one caller in the cluster runs it at a time, and the others wait
    #[arg(long, requires = "exec")]
    pub(crate) exclusive: bool,
    /// Shell command whose output becomes the value; gets the creator's fencing token in HOLDFAST_TOKEN
    #[arg(long, value_name = "CMD", requires = "exclusive", conflicts_with = "value")]
    pub(crate) exec: Option<String>,
    /// How long other callers wait before taking over if this process dies
    #[arg(long, requires = "exclusive", default_value = "2s", value_parser = parse_duration)]
    pub(crate) ttl: Duration,
    /// How long to wait while other callers are creating the value
    #[arg(long, requires = "exclusive", default_value = "60s", value_parser = parse_duration)]
    pub(crate) wait: Duration,
}

/// Why the command produced no value.
enum Unmade {
    /// The error to show to the user.
    Failed(Failure),
    /// While the command was running, this caller lost its exclusive right to create the value.
    Lost,
}

/// Returns the value of a key. If the key has no value, runs `command` and stores its output as the value.
pub(crate) async fn create(
    connection: &Connection,
    state: &State,
    (object, key): (i64, &str),
    command: &str,
    args: &ExclusiveArgs,
    raw: bool,
    newline: Newline,
) -> Outcome<Created> {
    let options = ExclusiveOptions { ttl: args.ttl, wait: args.wait };
    let create = |creator| make(command, creator, raw, newline);
    let lost = match state.create_exclusive(object, key, options, create).await {
        Ok(created) => return Ok(created),
        Err(ExclusiveError::Waited(wait)) => return Err(waited(key, wait)),
        Err(ExclusiveError::Callback(Unmade::Failed(failure))) => return Err(failure),
        Err(ExclusiveError::Callback(Unmade::Lost)) => None,
        Err(ExclusiveError::Call(error)) if error.reason() == Some("CREATION_LOST") => Some(error),
        Err(ExclusiveError::Call(error)) => return Err(connection.explain(&error).await),
    };
    // This caller lost the right to create the value, usually because another client wrote the value.
    if let Some(value) = connection.call(state.get(object, key)).await? {
        let (value, mod_revision, revision) = (value.bytes, value.mod_revision, value.revision);
        return Ok(Created { created: false, value, mod_revision, revision });
    }
    Err(Failure::new(Code::CreationLost, format!("the right to create {key} was lost"))
        .cause(lost.map_or("it was not renewed in time".to_owned(), |error| error.to_string()))
        .help("nothing was written by this command; run it again"))
}

fn waited(key: &str, wait: Duration) -> Failure {
    let what = format!("another process was still creating {key} after {}", human(wait));
    Failure::new(Code::BeingCreated, what).help("wait longer with --wait")
}

/// Runs the command and returns its output. Ends the command early if `creator` loses the right to create the value.
async fn make(
    command: &str,
    creator: Creator,
    raw: bool,
    newline: Newline,
) -> Result<Vec<u8>, Unmade> {
    let mut child = Command::new("sh")
        .args(["-c", command])
        .env("HOLDFAST_TOKEN", creator.token().to_string())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| failed("cannot run sh".to_owned(), error.to_string()))?;
    let ended = tokio::select! {
        ended = run(&mut child) => Some(ended),
        _ = creator.lost() => None,
    };
    let Some(ended) = ended else {
        end(&mut child).await;
        return Err(Unmade::Lost);
    };
    let ended = ended
        .map_err(|error| failed("cannot read from the command".to_owned(), error.to_string()))?;
    let Some((bytes, status)) = ended else {
        end(&mut child).await;
        return Err(Unmade::Failed(too_large("the output of the command")));
    };
    if !status.success() {
        return Err(failed(format!("the command failed: {command}"), status.to_string()));
    }
    let bytes = newline.strip(bytes);
    check_value(&bytes, raw).map_err(Unmade::Failed)?;
    Ok(bytes)
}

/// Returns the command's output and exit status, or `None` once the output exceeds `VALUE_BYTES_MAX` plus a newline.
async fn run(child: &mut Child) -> std::io::Result<Option<(Vec<u8>, ExitStatus)>> {
    let mut bytes = Vec::new();
    if let Some(stdout) = child.stdout.take() {
        stdout.take(VALUE_BYTES_MAX + 2).read_to_end(&mut bytes).await?;
    }
    if bytes.len() as u64 > VALUE_BYTES_MAX + 1 {
        return Ok(None);
    }
    Ok(Some((bytes, child.wait().await?)))
}

/// Terminates a command and waits for it to exit.
async fn end(child: &mut Child) {
    let pid = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
    if let Some(pid) = pid {
        // The child has not been reaped, so its pid is still valid. If the signal fails, the child has exited.
        let _ = kill_process(pid, Signal::TERM);
    }
    if tokio::time::timeout(END_WITHIN, child.wait()).await.is_err() {
        // An error means that the child has already exited.
        let _ = child.kill().await;
    }
}

fn failed(what: String, cause: String) -> Unmade {
    let failure = Failure::new(Code::CommandFailed, what);
    Unmade::Failed(
        failure.cause(cause).help("nothing was created; the next waiting process may try"),
    )
}
