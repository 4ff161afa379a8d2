//! `holdfast state create --exclusive --exec CMD`: creates a value from the output of `CMD`. Only one caller in the
//! cluster runs `CMD` at a time.
//!
//! The cluster grants one caller the right to create the value. That caller runs the command with `sh`, and the
//! command's standard output becomes the value. The command finds the grant's fencing token in `HOLDFAST_TOKEN`. It runs
//! under the guard of `guarded`, which ends it before another caller can get the right.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use holdfast_client::{Created, Creator, ExclusiveError, ExclusiveOptions, Reason, State};

use super::value::{INPUT_BYTES_MAX, Newline, check_value};
use crate::cluster::Connection;
use crate::commands::guarded::creation::{self, Creation};
use crate::commands::guarded::{self, Job, Rules, Signals, Timing};
use crate::output::{Code, Exit, Failure, Outcome, Output};
use crate::words::{human, parse_duration};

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
    /// A signal has asked this process to exit with this code.
    Interrupted(Exit),
}

/// One invocation of `state create --exclusive`.
pub(super) struct Exclusive<'a> {
    pub(super) connection: &'a Connection,
    pub(super) key: &'a str,
    pub(super) command: &'a str,
    pub(super) args: &'a ExclusiveArgs,
    pub(super) raw: bool,
    pub(super) newline: Newline,
    pub(super) output: Output,
}

impl Exclusive<'_> {
    /// Returns the value of the key. If the key has no value, runs the command and stores its output as the value.
    /// Returns an exit code instead if a signal has interrupted the command.
    pub(super) async fn create(
        &self,
        state: &State,
        object: i64,
    ) -> Outcome<Result<Created, Exit>> {
        let Exclusive { connection, key, args, .. } = *self;
        let options = ExclusiveOptions { ttl: args.ttl, wait: args.wait };
        let lost = match state.create_exclusive(object, key, options, |it| self.make(it)).await {
            Ok(created) => return Ok(Ok(created)),
            Err(ExclusiveError::Waited(wait)) => return Err(waited(key, wait)),
            Err(ExclusiveError::Callback(Unmade::Failed(failure))) => return Err(failure),
            Err(ExclusiveError::Callback(Unmade::Interrupted(exit))) => return Ok(Err(exit)),
            Err(ExclusiveError::Callback(Unmade::Lost)) => None,
            Err(ExclusiveError::Call(error))
                if error.known_reason() == Some(Reason::CreationLost) =>
            {
                Some(error)
            }
            Err(ExclusiveError::Call(error)) => return Err(connection.explain(&error).await),
        };
        // This caller lost the right to create the value, usually because another client wrote the value.
        if let Some(value) = connection.call(state.get(object, key)).await? {
            let (value, mod_revision, revision) = (value.bytes, value.mod_revision, value.revision);
            return Ok(Ok(Created { created: false, value, mod_revision, revision }));
        }
        Err(Failure::new(Code::CreationLost, format!("the right to create {key} was lost"))
            .cause(lost.map_or("it was not renewed in time".to_owned(), |error| error.to_string()))
            .help("nothing was written by this command; run it again"))
    }

    /// Runs the command under a guard, and returns the value that it has printed.
    async fn make(&self, creator: Creator) -> Result<Vec<u8>, Unmade> {
        let job = Job {
            subject: format!("the right to create {}", self.key),
            command: &["sh", "-c", self.command].map(OsString::from),
            env: vec![("HOLDFAST_TOKEN", Some(creator.token().to_string().into()))],
            rules: Rules::Create,
            check: None,
            timing: Timing::new(self.args.ttl, None),
            output: self.output,
            is_quiet: false,
        };
        let mut made = Err(Unmade::Lost);
        let run = async |signals: &mut Signals| {
            let judge = |creation| self.judge(creation);
            made = creation::run(&job, &creator, INPUT_BYTES_MAX + 1, signals, judge).await?;
            Ok(if let Err(Unmade::Interrupted(exit)) = made { exit } else { Exit::Done })
        };
        let ended = guarded::run_holder(self.connection, job.rules, self.output, run).await;
        ended.map_err(Unmade::Failed).and(made)
    }

    fn judge(&self, creation: Creation) -> Result<Vec<u8>, Unmade> {
        match creation {
            Creation::Printed(bytes) => {
                let value = self.newline.strip(bytes, self.raw, "the output of the command");
                let value = value.map_err(Unmade::Failed)?;
                check_value(&value, self.raw).map(|()| value).map_err(Unmade::Failed)
            }
            Creation::Failed(code) => Err(Unmade::Failed(
                Failure::new(Code::CommandFailed, format!("the command failed: {}", self.command))
                    .cause(format!("exit status: {code}"))
                    .help("nothing was created; the next waiting process may try"),
            )),
            Creation::Lost => Err(Unmade::Lost),
            Creation::Interrupted(exit) => Err(Unmade::Interrupted(exit)),
        }
    }
}

fn waited(key: &str, wait: Duration) -> Failure {
    let what = format!("another process was still creating {key} after {}", human(wait));
    Failure::new(Code::BeingCreated, what).help("wait longer with --wait")
}
