//! What clients and watchers saw, timed by the simulation's clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use holdfast_machine::locks::{self, Want};
use holdfast_machine::{Command, Event, Refusal, Reply, State};

/// The record of one write call, from its first attempt to the end of its last retry.
#[derive(Clone, Debug)]
pub struct Call {
    /// The calling client.
    pub client: usize,
    /// When the write was first sent.
    pub began: Duration,
    /// When the write was answered or abandoned.
    pub ended: Duration,
    /// The command.
    pub command: Command,
    /// The outcome.
    pub answer: Answer,
}

impl Call {
    /// If this call acquires a lock, returns the lock's name, the lease id, and how much of the lock it asks for.
    #[must_use]
    pub fn asks_for_lock(&self) -> Option<(&str, u64, Want)> {
        match &self.command {
            Command::Locks(locks::Command::Acquire { name, lease, slots, .. }) => {
                Some((name, *lease, Want::Slots(slots.clone())))
            }
            Command::Locks(locks::Command::Ask { name, lease, want, .. }) => {
                Some((name, *lease, want.clone()))
            }
            _ => None,
        }
    }
}

/// The outcome of a write.
#[derive(Clone, Debug)]
pub enum Answer {
    /// The write was applied.
    Reply {
        /// The revision at which the write was applied.
        revision: u64,
        /// What the write did.
        reply: Reply,
    },
    /// The state machine refused the write.
    Refused(Refusal),
    /// The write was not applied and never will be.
    NotApplied,
    /// The outcome is unknown.
    Unknown,
}

/// The record of one linearizable read of all registers (the keys that the writer clients share).
#[derive(Clone, Debug)]
pub struct Read {
    /// The calling client.
    pub client: usize,
    /// When the read was sent.
    pub began: Duration,
    /// When the read was answered.
    pub ended: Duration,
    /// The revision of the state that was read.
    pub revision: u64,
    /// The revision and value of each register, by name.
    pub items: BTreeMap<String, (u64, Vec<u8>)>,
}

/// The values of all variables that the transaction clients use, read at one revision.
#[derive(Clone, Debug)]
pub struct Together {
    /// The reading client.
    pub client: usize,
    /// The state's revision.
    pub revision: u64,
    /// The values by key.
    pub values: BTreeMap<String, u64>,
}

/// One change to a pair of stored objects.
#[derive(Clone, Debug)]
pub struct StoredCall {
    /// The id of the first object. The second has the next id.
    pub pair: u64,
    /// The unique text that this change writes to both objects, or `None` if it removes them.
    pub stamp: Option<String>,
    /// The outcome.
    pub done: Done,
}

/// The outcome of a change to stored objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Done {
    /// The objects were saved at this revision.
    At(u64),
    /// The objects were removed.
    Removed,
    /// The outcome is unknown, or the change was not applied.
    Perhaps,
}

/// The stored objects that a client saw in one read, grouped into the pairs in which they are written.
#[derive(Clone, Debug)]
pub struct Pairs {
    /// The state's revision.
    pub revision: u64,
    /// The objects found in each pair, as (id, stamp, revision). The map's key is the id of the pair's first object.
    pub pairs: BTreeMap<u64, Vec<(u64, String, u64)>>,
}

/// The events that one watch delivered.
#[derive(Clone, Debug)]
pub struct Segment {
    /// The watching client.
    pub watcher: usize,
    /// The node that served the watch.
    pub node: u64,
    /// The watch started after this revision.
    pub after: u64,
    /// All revisions with their events, in order of arrival.
    pub revisions: Vec<(u64, Vec<Event>)>,
    /// The node reported that it had sent all events up to this revision.
    pub through: u64,
}

/// An observation that a node was the leader in a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeadSeen {
    /// The term that the node led.
    pub term: u64,
    /// The node.
    pub node: u64,
}

/// The times at which a node was seen as the leader of a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Led {
    /// When the node was first seen to lead.
    pub first: Duration,
    /// When the node was last seen to lead.
    pub last: Duration,
    /// When the leader was first seen ready to accept requests. From then on, it advances the cluster clock.
    pub ready: Option<Duration>,
}

/// The state at the end of a simulation, after all injected faults have ended.
#[derive(Clone, Debug, Default)]
pub struct Ended {
    /// When the last injected fault (such as a crash or a partition) ended.
    pub healed: Duration,
    /// Whether a node still had an outdated address of a voter at that time.
    pub has_old_addresses: bool,
    /// When the cluster acknowledged the test write that is sent once the injected faults have ended.
    pub wrote: Option<Duration>,
    /// Each node's applied state, after the nodes had time to catch up.
    pub states: BTreeMap<u64, State>,
    /// Object bodies that could not be read from a node, although that node's final state refers to them.
    pub bodies_missing: Vec<String>,
    /// The internal errors that stopped a node, as opposed to faults that the simulation injected.
    pub faults: Vec<String>,
}

/// The time in which links stayed cut, while a majority was connected.
#[derive(Clone, Debug, Default)]
pub struct UnderCuts {
    /// When the links were cut.
    pub began: Duration,
    /// When they were healed.
    pub ended: Duration,
    /// When any node acknowledged a write that was sent in that time, and its revision, in order.
    pub wrote: Vec<(Duration, u64)>,
    /// When each watch reached which revision, by the node on which it began.
    pub watched: BTreeMap<u64, Vec<(Duration, u64)>>,
    /// The nodes that in the end were ready although every write through them failed, and since when.
    pub falsely_ready: BTreeMap<u64, Duration>,
    /// How long the cluster may take to adapt to the cuts.
    pub outage_max: Duration,
    /// How long a watch may take to reach an acknowledged write.
    pub watch_max: Duration,
}

/// The time in which disks and links stayed slow.
#[derive(Clone, Debug, Default)]
pub struct UnderSlowness {
    /// When the faults began.
    pub began: Duration,
    /// When the upset was over.
    pub upset: Duration,
    /// When the faults ended.
    pub ended: Duration,
    /// The nodes that ran until then, with disks that finished their syncs.
    pub sound: BTreeSet<u64>,
    /// The follower that was too far away for its pings.
    pub far: Option<u64>,
    /// How long writes may pause; `None` if the sound nodes are no majority.
    pub pause_max: Option<Duration>,
    /// How many terms began.
    pub terms: u64,
    /// How many terms may begin.
    pub terms_max: u64,
    /// The acknowledged writes, in the order of their answers.
    pub written: Vec<Written>,
    /// What the nodes said, in order.
    pub looks: Vec<Look>,
}

/// An acknowledged write.
#[derive(Clone, Copy, Debug)]
pub struct Written {
    /// The node that took the call.
    pub node: u64,
    /// When it was sent.
    pub sent: Duration,
    /// When it was answered.
    pub answered: Duration,
}

/// What the nodes said about the cluster at one moment.
#[derive(Clone, Debug)]
pub struct Look {
    /// The moment.
    pub at: Duration,
    /// The last index that each running node had applied.
    pub applied: BTreeMap<u64, u64>,
    /// The index at which the leader's log ended; 0 without a leader.
    pub logged: u64,
    /// The term of the leader, if it took calls.
    pub served_term: Option<u64>,
    /// The nodes that were ready.
    pub ready: BTreeSet<u64>,
    /// The nodes whose verdict was healthy or degraded.
    pub writable: BTreeSet<u64>,
    /// The nodes whose verdict counted on every member.
    pub confident: BTreeSet<u64>,
}

/// Everything that was seen in one run.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The id of the object under which the clients store all their values.
    pub object: i64,
    /// The ids of the change sources. All except the first form one group, which is claimed as a whole.
    pub sources: Vec<i64>,
    /// Whether every clock is accurate to within half a percent.
    pub clocks_are_good: bool,
    /// The longest possible round trip between two nodes.
    pub round_trip_max: Duration,
    /// All writes, in the order in which they ended.
    pub calls: Vec<Call>,
    /// All linearizable reads that were answered.
    pub reads: Vec<Read>,
    /// All reads of variables that the transaction clients made, linearizable or not.
    pub together: Vec<Together>,
    /// All changes to stored objects, in the order in which they ended.
    pub stored: Vec<StoredCall>,
    /// All reads of stored objects, linearizable or not.
    pub pairs: Vec<Pairs>,
    /// All watches.
    pub segments: Vec<Segment>,
    /// Each node that was seen to lead, with its term.
    pub leads: BTreeMap<LeadSeen, Led>,
    /// Entries that were applied although too few voters had them on disk.
    pub too_few_copies: BTreeSet<String>,
    /// The writes under lasting cuts, if the plan has such cuts.
    pub under_cuts: Option<UnderCuts>,
    /// The writes and verdicts under lasting slowness, if the plan has it.
    pub under_slowness: Option<UnderSlowness>,
    /// How the run ended.
    pub ended: Ended,
}

impl History {
    /// Every event that any watch delivered, by revision.
    #[must_use]
    pub fn events(&self) -> BTreeMap<u64, &[Event]> {
        let revisions = self.segments.iter().flat_map(|segment| &segment.revisions);
        revisions.map(|(number, events)| (*number, events.as_slice())).collect()
    }

    /// Whether `revision` is in a range of revisions that some watch covered.
    #[must_use]
    pub fn is_watched(&self, revision: u64) -> bool {
        self.segments.iter().any(|segment| segment.after < revision && revision <= segment.through)
    }

    /// Returns the first member of the group that `changesource` is in. Without a group, returns `changesource` itself.
    #[must_use]
    pub fn head(&self, changesource: i64) -> i64 {
        match self.sources.as_slice() {
            [_, head, rest @ ..] if rest.contains(&changesource) => *head,
            _ => changesource,
        }
    }

    /// The writes that were answered, each with its reply and revision.
    pub fn replies(&self) -> impl Iterator<Item = (&Call, &Reply, u64)> {
        self.calls.iter().filter_map(|call| match &call.answer {
            Answer::Reply { revision, reply } => Some((call, reply, *revision)),
            Answer::Refused(_) | Answer::NotApplied | Answer::Unknown => None,
        })
    }
}

/// A history that is being recorded. All clones of a recorder share one history.
#[derive(Clone, Default)]
pub(crate) struct Recorder(Arc<Mutex<History>>);

impl Recorder {
    pub(crate) fn lock(&self) -> MutexGuard<'_, History> {
        self.0.lock().unwrap()
    }

    pub(crate) fn take(&self) -> History {
        std::mem::take(&mut *self.lock())
    }
}
