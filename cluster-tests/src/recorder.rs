//! Records clients' calls and their answers, for `holdfast_history` to check.
//!
//! All times are in microseconds on CLOCK_BOOTTIME, the clock that lease holders use.

use std::sync::{Mutex, MutexGuard, PoisonError};

use holdfast_client::{Applied, BootTime, Created, Error, State, Value, Written};
use holdfast_history::{
    Answer, Call, FencedWrite, Held, IdCall, Op, Outcome, STEPS_MAX, Sighting, Stream, Tenure,
    check_fences, check_ids, check_keys, check_revisions, check_sightings, check_streams,
    check_tenures,
};

/// Everything recorded in a run.
#[derive(Debug, Clone, Default)]
pub struct Record {
    /// The calls that access one object's keys.
    pub calls: Vec<Call>,
    /// The periods in which a master owned a change source, as that master saw them.
    pub tenures: Vec<Tenure>,
    /// Clients' observations of change sources.
    pub sightings: Vec<Sighting>,
    /// The writes that carried a fencing token and that the cluster accepted.
    pub fenced: Vec<FencedWrite>,
    /// What the watchers of the recorded object saw.
    pub streams: Vec<Stream>,
    /// The lookups, uses and removals of other objects.
    pub ids: Vec<IdCall>,
}

/// Collects records from many tasks.
#[derive(Debug, Default)]
pub struct Recorder {
    // This is a std lock. It is held briefly to add a record, and never across an await.
    record: Mutex<Record>,
}

/// Returns the current time in microseconds since boot, the unit of all recorded times.
#[must_use]
pub fn boot_us() -> u64 {
    micros(BootTime::now())
}

/// Converts a time to microseconds since boot, the unit of all recorded times.
#[must_use]
pub fn micros(moment: BootTime) -> u64 {
    u64::try_from(moment.since_boot().as_micros()).expect("no machine runs that long")
}

impl Record {
    /// Checks the record against all rules. Returns the number of steps that the linearizability search took.
    ///
    /// # Errors
    /// Fails if a rule is violated, and names the first such rule. Also fails if the search reaches its step limit.
    pub fn check(&self) -> Result<u64, holdfast_history::Error> {
        check_revisions(&self.calls)?;
        let steps = check_keys(&self.calls, STEPS_MAX)?;
        check_streams(&self.calls, &self.streams)?;
        check_tenures(&self.tenures)?;
        check_sightings(&self.tenures, &self.sightings)?;
        check_fences(&self.tenures, &self.fenced)?;
        check_ids(&self.ids)?;
        Ok(steps)
    }

    /// How many calls were unanswered and may have had an effect.
    #[must_use]
    pub fn unanswered(&self) -> usize {
        self.calls.iter().filter(|call| call.outcome == Outcome::Unknown).count()
    }
}

impl Recorder {
    /// Records a call on a key. The call must have just ended.
    pub fn call(&self, client: usize, key: &str, op: Op, invoked_us: u64, outcome: Outcome) {
        self.lock().calls.push(Call { client, key: key.into(), invoked_us, op, outcome });
    }

    /// Records a finished period in which a master owned a change source.
    pub fn tenure(&self, tenure: Tenure) {
        self.lock().tenures.push(tenure);
    }

    /// Records a client's observation of a change source.
    pub fn sighting(&self, sighting: Sighting) {
        self.lock().sightings.push(sighting);
    }

    /// Records a write that carried a fencing token and that the cluster accepted.
    pub fn fenced(&self, write: FencedWrite) {
        self.lock().fenced.push(write);
    }

    /// Records what a watcher saw.
    pub fn stream(&self, stream: Stream) {
        self.lock().streams.push(stream);
    }

    /// Records what a call learned about an id.
    pub fn id(&self, call: IdCall) {
        self.lock().ids.push(call);
    }

    /// Inspects the record so far.
    pub fn look<T>(&self, look: impl FnOnce(&Record) -> T) -> T {
        look(&self.lock())
    }

    /// Takes the record, leaving it empty.
    #[must_use]
    pub fn take(&self) -> Record {
        std::mem::take(&mut *self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Makes a call on a key of an object, and returns its outcome. A call refused by the client or the cluster counts as
/// not applied.
pub async fn ask(state: &State, object: i64, key: &str, op: &Op) -> Outcome {
    let answer = match op {
        Op::Get => state.get(object, key).await.map(found),
        Op::Set { value } => state.set(object, key, &**value).await.map(written),
        Op::SetIf { value, if_revision } => {
            state.set_if(object, key, &**value, *if_revision).await.map(written)
        }
        Op::Create { value } => state.create(object, key, &**value).await.map(created),
        Op::Delete => state.delete(object, key).await.map(Answer::Deleted),
    };
    outcome(answer)
}

/// Converts a call's result to an `Outcome` stamped with the current time. Call this as soon as the result arrives.
pub fn outcome(result: Result<Answer, Error>) -> Outcome {
    match result {
        Ok(answer) => Outcome::Returned { at_us: boot_us(), answer },
        Err(error) => match error.applied() {
            Applied::No => Outcome::NotApplied,
            Applied::Unknown => Outcome::Unknown,
        },
    }
}

/// Converts the result of a read to the `Answer` that the history checker uses.
#[must_use]
pub fn found(value: Option<Value>) -> Answer {
    match value {
        None => Answer::Absent,
        Some(Value { bytes, mod_revision, revision, .. }) => {
            Answer::Found { held: Held { value: bytes.into(), mod_revision }, revision }
        }
    }
}

/// Converts the result of an overwriting write, such as a set, to the `Answer` that the history checker uses.
#[must_use]
pub fn written(written: Written) -> Answer {
    let Written { written, value, mod_revision, revision } = written;
    match written {
        true => Answer::Written { mod_revision, revision },
        false => {
            let held = value.map(|value| Held { value: value.into(), mod_revision });
            Answer::Lost { held, revision }
        }
    }
}

fn created(created: Created) -> Answer {
    let Created { created, value, mod_revision, revision } = created;
    match created {
        true => Answer::Written { mod_revision, revision },
        false => Answer::Lost { held: Some(Held { value: value.into(), mod_revision }), revision },
    }
}
