//! Log entries, requests and responses, and their encoding.
//!
//! An [`Entry`] is the unit of replication. It carries requests and the time at which the leader created the entry. An
//! entry is encoded as a version byte followed by bincode, independently of the API's encoding.
//!
//! The enums here are stored in logs and sessions, so variants and fields may only be added at the end.

use serde::{Deserialize, Serialize};

use crate::apply::connectors::{Command, Reply};
use crate::apply::fences;
use crate::base::encoding::{self, CodecError};
use crate::base::limits::{DECODE_BYTES_MAX, OUTCOME_BYTES_MAX};
use crate::base::operation::Operation as _;
use crate::base::refusal::Refusal;
use crate::base::table::Value;
use crate::base::{level, limits, removing};
use crate::connectors::{fenced, stm, values};

const ENTRY_VERSION: u8 = 1;
const REQUEST_VERSION: u8 = 1;
const RESPONSE_VERSION: u8 = 1;

/// One log entry with commands. An entry without requests is a tick, which only advances the clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The cluster clock as stamped by the leader, in milliseconds. Ignored if it is below the state's clock.
    pub clock_ms: u64,
    /// The leader's wall clock, in milliseconds since 1970. For display only; nothing depends on it.
    pub wall_ms: u64,
    /// The requests, which are applied in order.
    pub requests: Vec<Request>,
}

impl Entry {
    /// Encodes the entry. Fails if it is larger than peers can decode.
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        encoding::encode(ENTRY_VERSION, self, DECODE_BYTES_MAX)
    }

    /// Decodes the output of [`Entry::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Entry, CodecError> {
        encoding::decode(ENTRY_VERSION, bytes, DECODE_BYTES_MAX)
    }
}

/// One write command, with the session and sequence number under which it was sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// Identifies the write, so that a retry is not applied twice. `None` for session commands, commands from nodes,
    /// pieces of uploads, and sessionless (`keyed`) writes. Any other write is refused if this field is `None`.
    pub origin: Option<Origin>,
    /// What to do.
    pub command: Command,
}

/// Identifies a write in its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The session's id.
    pub session: u64,
    /// The write's unique number in the session, starting at 1.
    pub seq: u64,
    /// The caller has received the answers to all its writes with a sequence number below this value.
    pub first_incomplete: u64,
    /// Whether the request may be a retransmission. Apply ignores this flag, but [`State::admit`] uses it.
    ///
    /// [`State::admit`]: crate::State::admit
    pub resent: bool,
}

/// The answer to one request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    /// The revision of the write or, if the write was refused, the revision of the state at that time.
    pub revision: u64,
    /// The reply or the refusal.
    pub outcome: Result<Reply, Refusal>,
}

impl Request {
    /// Returns the request that raises the feature level to `level`. Propose it once every member supports that level.
    ///
    /// `random` determines the first session id, and must differ between clusters; a hash of the cluster id will do.
    /// Two clusters with the same `random` would issue the same ids, and mistake each other's sessions for their own.
    pub fn raise(level: u32, random: u64) -> Request {
        let sessions_from = sessions_from(random);
        let command = Command::Level(level::Command::Raise { level, sessions_from });
        Request { origin: None, command }
    }

    /// Encodes the request for forwarding to the leader.
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        encoding::encode(REQUEST_VERSION, self, DECODE_BYTES_MAX)
    }

    /// Decodes the output of [`Request::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Request, CodecError> {
        encoding::decode(REQUEST_VERSION, bytes, DECODE_BYTES_MAX)
    }

    /// Runs the checks that do not depend on the state: the bounds of names, values, ids and times.
    pub fn validate(&self) -> Result<(), Refusal> {
        if matches!(self.command, Command::Level(_)) && self.origin.is_some() {
            return Err(Refusal::NodesOnly);
        }
        self.command.validate()?;
        match self.command.needs_session() && self.origin.is_none() {
            true => Err(Refusal::SessionRequired),
            false => Ok(()),
        }
    }

    /// The feature level needed to propose this request. Nodes below that level cannot read the request.
    pub fn level(&self) -> u32 {
        self.command.level()
    }

    /// Returns keys that this write may change. The leader tracks them while the write is pending. Only keys that an
    /// [`Admission::Answer`] can depend on are included.
    ///
    /// [`Admission::Answer`]: crate::Admission::Answer
    pub fn touches(&self) -> Vec<Vec<u8>> {
        self.command.touches(self.session())
    }

    /// Returns the keys that the leader relies on if it answers this request without a log entry. The leader may do so
    /// only if no pending write touches those keys. `None` if the request must always go through the log.
    pub fn relies_on(&self) -> Option<Vec<Vec<u8>>> {
        let mut keys = self.command.relies_on(self.session())?;
        keys.push(removing::pending_key(self.session()));
        Some(keys)
    }

    /// If this request is a compare-and-swap, the key of the row that it tries to replace.
    pub fn contends_for(&self) -> Option<Vec<u8>> {
        self.command.contends_for()
    }

    fn session(&self) -> u64 {
        self.origin.map_or(0, |origin| origin.session)
    }

    /// The approximate size of the request in an entry. Never less than the size of the request's names and value.
    pub fn encoded_len_hint(&self) -> usize {
        /// An upper bound on the size of any command's numbers, tags and lengths.
        const FIXED_BYTES: usize = 112;
        FIXED_BYTES + self.command.text_bytes()
    }
}

/// Maps random bits to the number from which a cluster's session ids count up.
pub(crate) fn sessions_from(random: u64) -> u64 {
    let (min, max) = (limits::SESSIONS_FROM_MIN, limits::SESSIONS_FROM_MAX);
    min + random % (max - min + 1)
}

impl Response {
    /// Returns whether the write lost a race: a value had changed since the caller read it, so nothing was written.
    pub fn has_lost(&self) -> bool {
        let Ok(reply) = &self.outcome else { return false };
        match reply {
            Reply::State(reply)
            | Reply::Fenced(fenced::Reply::State(reply))
            | Reply::Fences(fences::Reply::State(reply)) => {
                matches!(reply, values::Reply::Written { written: false, .. })
            }
            Reply::Stm(reply)
            | Reply::Fenced(fenced::Reply::Stm(reply))
            | Reply::Fences(fences::Reply::Stm(reply))
            | Reply::Claimed(reply) => {
                matches!(reply, stm::Reply::Conflict { .. })
            }
            Reply::Commit(reply) | Reply::Fences(fences::Reply::Commit(reply)) => {
                !reply.failed.is_empty()
            }
            Reply::Session(_)
            | Reply::Masters(_)
            | Reply::ChangeSources(_)
            | Reply::Creators(_)
            | Reply::Import(_)
            | Reply::Objects(_)
            | Reply::Level(_)
            | Reply::Locks(_)
            | Reply::Backups(_)
            | Reply::Trust(_)
            | Reply::Keyed(_)
            | Reply::Removal(_)
            | Reply::Fences(
                fences::Reply::Removal(_) | fences::Reply::Import(_) | fences::Reply::Objects(_),
            )
            | Reply::Moves(_) => false,
        }
    }

    /// Encodes the response, to store it in a session or return it to the forwarding node.
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        encoding::encode(RESPONSE_VERSION, self, OUTCOME_BYTES_MAX)
    }

    /// Decodes the output of [`Response::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Response, CodecError> {
        encoding::decode(RESPONSE_VERSION, bytes, OUTCOME_BYTES_MAX)
    }
}

impl Value for Response {
    const VERSION: u8 = RESPONSE_VERSION;
    const BYTES_MAX: usize = OUTCOME_BYTES_MAX;
    type At<'a> = Response;
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::{Bytes, changesources, creators, import, masters, objects, sessions};

    fn request(command: Command) -> Request {
        let (session, seq) = (u64::MAX, u64::MAX);
        let origin = Origin { session, seq, first_incomplete: u64::MAX, resent: true };
        Request { origin: Some(origin), command }
    }

    fn commit(text: &str) -> stm::Command {
        let (namespace, text) = (text.to_owned(), || Bytes::from(text.as_bytes()));
        let (version, mod_revision) = (u64::MAX, Some(u64::MAX));
        let codec = stm::Codec::Pickle;
        stm::Command {
            namespace,
            comparisons: vec![stm::Comparison { key: text(), version, mod_revision }; 20],
            writes: vec![stm::Write::Put { key: text(), codec, value: text() }; 20],
        }
    }

    /// Returns one request of each kind. Every field except the strings has its largest value.
    fn all(text: &str) -> Vec<Request> {
        let (namespace, name, fence) = (text.to_owned(), text.to_owned(), None);
        let big = (i64::MIN, u64::MAX);
        let item = values::Command::Set {
            namespace: namespace.clone(),
            object: big.0,
            name: name.clone(),
            value: text.as_bytes().into(),
            if_revision: Some(big.1),
            fence: Some(changesources::Fence { changesource: big.0, token: big.1 }),
            noted_revision: Some(big.1),
        };
        let delete = values::Command::Delete {
            namespace: namespace.clone(),
            object: big.0,
            name: name.clone(),
            fence,
        };
        let lease = masters::Command::OpenLease {
            namespace: namespace.clone(),
            name: name.clone(),
            instance: [255; 32],
            ttl_ms: big.1,
            grace_ms: big.1,
        };
        let group = changesources::Command::SetGroup {
            namespace: namespace.clone(),
            changesource: big.0,
            group: Some(name.clone()),
        };
        let rows = vec![
            import::Row::Master { id: big.0, name: name.clone(), last_active_ms: big.1 },
            import::Row::ChangeSource { id: big.0, name: name.clone(), group: Some(name.clone()) },
            import::Row::Object { id: big.0, name: name.clone(), class_name: name.clone() },
            import::Row::Item { object: big.0, name: name.clone(), value: text.as_bytes().into() },
        ];
        let ask = creators::Command::Ask {
            namespace: namespace.clone(),
            object: big.0,
            name,
            ttl_ms: big.1,
            wait_ms: big.1,
        };
        let claim = changesources::Command::Claim { namespace, changesource: big.0, lease: big.1 };
        vec![
            request(Command::State(item)),
            request(Command::State(delete)),
            request(Command::Masters(lease)),
            request(Command::ChangeSources(claim)),
            request(Command::ChangeSources(group)),
            request(Command::Session(sessions::Command::Open { idle_ms: big.1 })),
            request(Command::Creators(ask)),
            request(Command::Import(import::Command { namespace: text.to_owned(), rows })),
            request(Command::Objects(save(text))),
            request(Command::Objects(stage(text))),
            request(Command::Objects(objects::Command::StageChunk {
                namespace: text.to_owned(),
                upload: big.1,
                bytes: text.as_bytes().into(),
            })),
            request(Command::Objects(objects::Command::Remove {
                namespace: text.to_owned(),
                ids: vec![big.1; 100],
            })),
            request(Command::Stm(commit(text))),
            request(Command::Level(level::Command::Raise {
                level: u32::MAX,
                sessions_from: big.1,
            })),
        ]
    }

    fn record(text: &str) -> objects::Record {
        let metadata = (0..9).map(|nth| (format!("{text}{nth}"), text.to_owned())).collect();
        objects::Record { id: u64::MAX, class_name: text.to_owned(), metadata }
    }

    fn save(text: &str) -> objects::Command {
        let small = objects::Small { record: record(text), body: text.as_bytes().into() };
        objects::Command::Save { namespace: text.to_owned(), objects: vec![small; 5] }
    }

    fn stage(text: &str) -> objects::Command {
        let inline = objects::Body::Inline(text.as_bytes().into());
        let chunks = objects::Body::Chunks(vec![crate::Hash([255; 32]); 9]);
        let staged = |body| objects::Staged { record: record(text), body };
        let objects = [inline, chunks].map(staged).into();
        objects::Command::StageObjects { namespace: text.to_owned(), upload: u64::MAX, objects }
    }

    #[test]
    fn requests_read_back_and_fit_their_hint() {
        for request in all("name").into_iter().chain(all(&"n".repeat(70_000))).chain(all("")) {
            let bytes = request.encode().expect("it is below the limit");
            assert!(bytes.len() <= request.encoded_len_hint(), "{request:?}");
            assert_eq!(Request::decode(&bytes), Ok(request));
        }
    }

    #[test]
    fn an_entry_beyond_its_limit_is_an_error() {
        // The commit has its text 61 times.
        let requests = vec![request(Command::Stm(commit(&"n".repeat(DECODE_BYTES_MAX / 60))))];
        let entry = Entry { clock_ms: 0, wall_ms: 0, requests };
        assert_matches!(entry.encode(), Err(CodecError::TooLong { .. }));
        let bytes = vec![ENTRY_VERSION; DECODE_BYTES_MAX + 1];
        assert_matches!(Entry::decode(&bytes), Err(CodecError::TooLong { .. }));
    }

    /// The keys that a request relies on, apart from that of a pending removal.
    fn relied_on(request: &Request) -> Option<Vec<Vec<u8>>> {
        let mut keys = request.relies_on()?;
        assert_eq!(keys.pop(), Some(removing::pending_key(request.session())));
        Some(keys)
    }

    #[test]
    fn only_items_and_variables_can_be_relied_on() {
        let all = all("a");
        let keys: Vec<_> = all[..8].iter().map(relied_on).collect();
        assert_eq!(keys[0], Some(vec![b"\x22a\0\0\0\0\0\0\0\0\0\0a\0\0".to_vec()]));
        assert_eq!(keys[0], keys[1]);
        assert!(keys[2..6].iter().flatten().all(Vec::is_empty));
        assert_eq!(keys[7], None);
        assert_eq!(keys[6], keys[0], "a value ends the queue to create it");
        for (request, relies_on) in all.iter().zip(keys) {
            assert_eq!(request.touches(), relies_on.unwrap_or_default(), "{request:?}");
        }
    }

    // guarantee: atomic-commits
    #[test]
    fn a_commit_relies_on_what_it_compares_and_touches_what_it_writes() {
        let key = |text: &str| Bytes::from(text.as_bytes());
        let compared = stm::Comparison { key: key("x"), version: 1, mod_revision: None };
        let written = [
            stm::Write::Put { key: key("y"), codec: stm::Codec::Json, value: key("1") },
            stm::Write::Delete { key: key("z") },
        ];
        let mut request = request(Command::Stm(stm::Command {
            namespace: "a".to_owned(),
            comparisons: vec![compared],
            writes: written.into(),
        }));
        let of_session = |session: &[u8; 8]| {
            let row = |key: &str| [b"\x50a\0\0", key.as_bytes(), b"\0\0", session].concat();
            (Some(vec![row("x")]), vec![row("y"), row("z")])
        };
        assert_eq!((relied_on(&request), request.touches()), of_session(&[255; 8]));
        request.origin = request.origin.map(|origin| Origin { session: 7, ..origin });
        let another = of_session(&[0, 0, 0, 0, 0, 0, 0, 7]);
        assert_eq!((relied_on(&request), request.touches()), another, "another session's affair");
    }

    #[test]
    fn any_random_bits_give_a_number_within_bounds() {
        for random in [
            0,
            1,
            limits::SESSIONS_FROM_MAX - limits::SESSIONS_FROM_MIN,
            limits::SESSIONS_FROM_MAX,
            u64::MAX,
        ] {
            let request = Request::raise(2, random);
            assert_eq!(request.validate(), Ok(()), "{request:?}");
        }
    }
}
