//! `holdfast lock --once-per`: records the periods in which the command was started.
//!
//! The record is stored in the cluster, in the state object `once-per/NAME`. That object has one key for each recent
//! period, such as `2027-01-31T14:00:00Z/1h`. A caller runs the command only if it is the one that creates the key. The
//! write carries the lock's fence.
//!
//! Invariants:
//! - The key is created before the command starts, so the command never runs twice for the same period.
//! - Only one caller creates a key, even if several hold the lock at the same time.
//! - Periods are never ordered by date. They are compared only for equality, and evicted in write order. A host with a
//!   wrong clock may write a far-future key, but that key blocks no other period and is evicted like any other key.
//! - Periods of different lengths do not affect each other.

use std::cmp::Reverse;
use std::time::Duration;

use holdfast_client::{Applied, Error, HeldLock, Reason, State};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::args::PeriodLength;
use crate::cluster::{Connection, connect};
use crate::commands::stray;
use crate::output::{Code, Failure, Outcome};

const CLASS: &str = "once-per";
/// Number of recorded periods kept for each period length. A host whose clock lags by more periods than this finds no
/// record, and runs the command for those periods again. A host whose clock is ahead by fewer periods than this runs
/// the command early, and the other hosts later skip those periods.
const PERIODS_MAX: usize = 16;
/// Pause before the cluster is asked again.
const PAUSE: Duration = Duration::from_millis(100);
/// How many times a caller that finds the lock busy pauses to let the lock's holder record the period.
const LOOKS_MAX: u32 = 10;

/// One interval of `--once-per`, such as a particular hour, according to this machine's clock.
pub(super) struct Period {
    /// The key under which the period is recorded: its start and length, as in `2027-01-31T14:00:00Z/1h`.
    pub(super) key: String,
    length: PeriodLength,
}

/// The cluster's record of the periods in which a lock's command was started, together with the current period.
pub(super) struct Record<'a> {
    state: State,
    lock: String,
    object: i64,
    period: &'a Period,
}

/// The caller that started the command in a period. The fields are empty if another program wrote the key.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Run {
    pub(super) host: String,
    pid: u32,
    fence: String,
    /// The start time, by the clock of the host that ran the command.
    started: String,
}

impl Period {
    /// The period of this length that contains `time`.
    pub(super) fn at(time: Timestamp, length: PeriodLength) -> Period {
        let second = time.as_second() - time.as_second().rem_euclid(length.seconds());
        let start = Timestamp::from_second(second).unwrap_or(Timestamp::MIN);
        Period { key: format!("{start}/{length}"), length }
    }

    /// Builds the error for a command that was not started, although the cluster may have recorded its period as used.
    pub(super) fn wasted(&self, code: Code, what: &str) -> Failure {
        Failure::new(code, format!("the command was not started, and {what}"))
            .help("other callers skip a recorded period; to run the command now, leave out --once-per")
            .field("period", &self.key)
    }
}

impl<'a> Record<'a> {
    pub(super) async fn open(
        connection: &Connection,
        lock: &str,
        period: &'a Period,
        within: Duration,
    ) -> Outcome<Record<'a>> {
        stray::check_lock(lock)?;
        let (state, hurried) =
            (connection.client.state(), connection.within(within).client.state());
        let object = connection.ok(hurried.get_object_id(lock, CLASS).await).await?;
        Ok(Record { state, lock: lock.to_owned(), object, period })
    }

    /// Returns who recorded this period as used and when, or `None` if nobody has.
    pub(super) async fn find(&self, connection: &Connection) -> Outcome<Option<Run>> {
        let (state, key) = (connection.client.state(), &self.period.key);
        let mut found = state.get(self.object, key).await;
        if found.as_ref().is_err_and(|error| error.known_reason() == Some(Reason::UnknownObject)) {
            let new = connection.ok(state.find_object_id(&self.lock, CLASS).await).await?;
            let Some(object) = new else { return Ok(None) };
            found = state.get(object, key).await;
        }
        Ok(connection.ok(found).await?.map(|value| Run::read(&value.bytes)))
    }

    /// Like [`Record::find`], but waits briefly, because a concurrent caller may be about to record the run.
    pub(super) async fn find_soon(&self, connection: &Connection) -> Outcome<Option<Run>> {
        for _ in 0..LOOKS_MAX {
            if let Some(run) = self.find(connection).await? {
                return Ok(Some(run));
            }
            sleep(PAUSE).await;
        }
        Ok(None)
    }

    /// Records this caller as the one that runs the command in this period. If another caller recorded the period
    /// first, returns that caller's `Run`. Retries a failed write as long as the lock is held.
    pub(super) async fn claim(&self, held: &HeldLock) -> Outcome<Option<Run>> {
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let run = Run {
            host: host.trim_end().to_owned(),
            pid: std::process::id(),
            fence: held.grant().token.to_string(),
            started: format!("{:.0}", Timestamp::now()),
        };
        let run = serde_json::to_vec(&run).expect("strings and numbers are JSON");
        let (key, mut is_in_doubt) = (&self.period.key, false);
        loop {
            let created = async {
                self.forget_oldest(held).await?;
                let created = self.state.create_fenced(self.object, key, &*run, held.fence()).await;
                created.inspect_err(|error| is_in_doubt |= error.applied() == Applied::Unknown)
            };
            let error = match created.await {
                // `run` has our unique fence, so if the stored value equals `run`, one of our own attempts wrote it.
                Ok(created) => return Ok((created.value != run).then(|| Run::read(&created.value))),
                Err(error) => error,
            };
            if matches!(error, Error::Refused { .. }) || !held.is_live() {
                return Err(match is_in_doubt {
                    true => self
                        .period
                        .wasted(Code::OutcomeUnknown, &format!("the period {key} may be recorded"))
                        .cause(error.to_string()),
                    false => unrecorded(&error),
                });
            }
            sleep(PAUSE).await;
        }
    }

    /// Evicts the oldest periods to make space for the current period.
    async fn forget_oldest(&self, held: &HeldLock) -> Result<(), Error> {
        let suffix = format!("/{}", self.period.length);
        let mut others = self.state.list(self.object).await?;
        others.retain(|item| item.name.ends_with(&suffix) && item.name != self.period.key);
        others.sort_by_key(|item| Reverse(item.mod_revision));
        for item in others.iter().skip(PERIODS_MAX - 1) {
            self.state.delete_fenced(self.object, &item.name, held.fence()).await?;
        }
        Ok(())
    }
}

/// The failure for a period that was not recorded. The usual advice would not help, because `lock --no-fence` leaves
/// out only the lock's own fence.
fn unrecorded(error: &Error) -> Failure {
    let Some(failure) = connect::outlived(error) else { return connect::failure(error) };
    failure
        .help("the command was not started, because another owner may work now")
        .and_help("if it needs no outer claim or lock: env -u HOLDFAST_GRANTS holdfast lock …")
}

impl Run {
    fn read(bytes: &[u8]) -> Run {
        serde_json::from_slice(bytes).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    //! Tests of period boundaries and keys. The keys are stored, so they must not change.
    use super::*;

    #[test]
    fn a_period_is_the_utc_time_divided_by_the_length() {
        for (time, length, key) in [
            ("2027-01-31T13:59:59.999Z", "1h", "2027-01-31T13:00:00Z/1h"),
            ("2027-01-31T14:00:00Z", "3600s", "2027-01-31T14:00:00Z/1h"),
            ("2027-01-31T14:00:00+05:30", "60m", "2027-01-31T08:00:00Z/1h"),
            ("2027-01-31T14:00:00Z", "90m", "2027-01-31T13:30:00Z/90m"),
            ("2027-01-31T14:00:07Z", "5s", "2027-01-31T14:00:05Z/5s"),
            ("2027-01-31T14:00:00Z", "24h", "2027-01-31T00:00:00Z/1d"),
            ("2027-01-31T14:00:00Z", "7d", "2027-01-28T00:00:00Z/7d"),
            ("1969-12-31T23:59:59Z", "1d", "1969-12-31T00:00:00Z/1d"),
        ] {
            assert_eq!(Period::at(time.parse().unwrap(), length.parse().unwrap()).key, key);
        }
    }
}
