//! Generates random entries. There are few names, ids and clients, so that requests often collide.

use holdfast_machine::changesources::{self, Fence};
use holdfast_machine::fenced;
use holdfast_machine::{
    Applied, Bytes, Command, Edit, Entry, Origin, Reply, Request, State, creators, import, limits,
    masters, objects, sessions, stm, values,
};

use crate::replay::locks;
use crate::replay::random::Random;
use crate::replay::stored::Clients;

/// The content of a generated log entry.
pub(crate) enum Made {
    Blank,
    Membership(Vec<u8>),
    Batch(Entry),
}

/// What a simulated client remembers between requests.
#[derive(Clone, Default)]
struct Client {
    session: u64,
    next_seq: u64,
    first_incomplete: u64,
    /// The requests that the client has sent, kept for resending.
    sent: Vec<Request>,
}

pub(crate) struct Generator {
    random: Random,
    clients: Vec<Client>,
    clock_ms: u64,
    leases: Vec<u64>,
    /// Pairs of a lease id and the number of one renewal of that lease.
    renewals: Vec<(u64, u64)>,
    tokens: Vec<u64>,
    /// The change sources that clients have waited for, each with the waiting lease.
    places: Vec<(String, i64, u64)>,
    /// The values that clients have asked to create, each with the token that the client received.
    creations: Vec<(String, i64, String, u64)>,
    revisions: Vec<u64>,
    stored: Clients,
    locks: locks::Clients,
    /// The variable versions that clients have read. Later transactions use them as preconditions.
    read: Vec<(String, stm::Comparison)>,
    /// Whether this history lets more leases expire at once than one log entry can remove.
    has_many_leases: bool,
}

impl Generator {
    pub(crate) fn new(random: Random, has_many_leases: bool) -> Self {
        Generator {
            random,
            clients: vec![Client::default(); 4],
            clock_ms: 0,
            leases: vec![],
            renewals: vec![],
            tokens: vec![],
            places: vec![],
            creations: vec![],
            revisions: vec![],
            stored: Clients::default(),
            locks: locks::Clients::default(),
            read: vec![],
            has_many_leases,
        }
    }

    pub(crate) fn next(&mut self, state: &State) -> Made {
        match self.random.below(40) {
            0 => return Made::Blank,
            1 => return Made::Membership(self.random.next().to_le_bytes().to_vec()),
            _ => {}
        }
        self.clock_ms = match self.random.below(30) {
            0 => self.clock_ms + self.random.below(20_000),
            1 => self.clock_ms.saturating_sub(500),
            2..=4 => state.next_deadline_ms().unwrap_or(0).max(self.clock_ms),
            _ => self.clock_ms + self.random.below(200),
        };
        let wall_ms = 1_700_000_000_000 + self.random.below(1_000_000);
        let count = if self.has_many_leases { 12 } else { self.random.below(7) };
        let mut requests: Vec<_> = (0..count).map(|_| self.request(state)).collect();
        if self.random.one_in(20) {
            requests.push(crate::replay::level::raise(&mut self.random, state.header().level));
        }
        Made::Batch(Entry { clock_ms: self.clock_ms, wall_ms, requests })
    }

    /// Records what the clients learn from an entry's responses.
    pub(crate) fn learn(&mut self, entry: &Entry, applied: &Applied) {
        for (request, response) in entry.requests.iter().zip(&applied.responses) {
            self.revisions.push(response.revision);
            if let Ok(reply) = &response.outcome {
                self.learn_reply(&request.command, reply);
            }
            if let Some(origin) = request.origin
                && let Some(client) =
                    self.clients.iter_mut().find(|client| client.session == origin.session)
                && origin.seq == client.first_incomplete
            {
                client.first_incomplete += 1;
            }
        }
    }

    fn learn_reply(&mut self, command: &Command, reply: &Reply) {
        match reply {
            Reply::Session(sessions::Reply::Opened { session, .. }) => {
                let slot = self.random.below(self.clients.len() as u64);
                *self.client(slot) =
                    Client { session: *session, next_seq: 1, first_incomplete: 1, sent: vec![] };
            }
            Reply::Masters(masters::Reply::Lease { lease, .. }) => self.learn_lease(*lease),
            Reply::Masters(masters::Reply::Renewed { renewal, .. }) => {
                if let Command::Masters(
                    masters::Command::KeepAlive { lease, .. }
                    | masters::Command::KeepWithinGrace { lease, .. },
                ) = *command
                {
                    self.renewals.push((lease, *renewal));
                }
            }
            Reply::ChangeSources(changesources::Reply::Granted { token }) => {
                self.tokens.push(*token);
            }
            Reply::ChangeSources(changesources::Reply::Waiting { .. }) => {
                if let Command::ChangeSources(changesources::Command::Await {
                    namespace,
                    changesource,
                    lease,
                }) = command
                {
                    self.places.push((namespace.clone(), *changesource, *lease));
                }
            }
            Reply::Creators(
                creators::Reply::Creating { token, .. } | creators::Reply::Waiting { token, .. },
            ) => {
                if let Command::Creators(creators::Command::Ask {
                    namespace, object, name, ..
                }) = command
                {
                    self.creations.push((namespace.clone(), *object, name.clone(), *token));
                }
            }
            Reply::Locks(reply) => {
                if let holdfast_machine::locks::Reply::Lease { lease } = reply {
                    self.learn_lease(*lease);
                }
                if let Command::Locks(command) = command {
                    self.locks.learn(command, reply);
                }
            }
            Reply::Objects(reply) => {
                if let Command::Objects(command) = command {
                    self.stored.learn(command, reply);
                }
            }
            Reply::Session(_)
            | Reply::State(_)
            | Reply::Masters(_)
            | Reply::ChangeSources(_)
            | Reply::Creators(_)
            | Reply::Import(_)
            | Reply::Stm(_)
            | Reply::Level(_)
            | Reply::Backups(_)
            | Reply::Trust(_)
            | Reply::Keyed(_)
            | Reply::Removal(_)
            | Reply::Moves(_)
            | Reply::Commit(_)
            | Reply::Claimed(_)
            | Reply::Fences(_)
            | Reply::Fenced(_) => {}
        }
    }

    fn learn_lease(&mut self, lease: u64) {
        self.leases.push(lease);
        self.renewals.push((lease, 0));
    }

    fn client(&mut self, slot: u64) -> &mut Client {
        &mut self.clients[usize::try_from(slot).expect("it is small")]
    }

    fn request(&mut self, state: &State) -> Request {
        let slot = self.random.below(self.clients.len() as u64);
        let Client { session, next_seq, mut first_incomplete, .. } = *self.client(slot);
        if session == 0 || self.random.one_in(30) {
            let command = self.session_command(session);
            return Request { origin: None, command: Command::Session(command) };
        }
        if self.random.one_in(5) {
            let sent = &self.clients[usize::try_from(slot).expect("it is small")].sent;
            // Prefer a recent request, which may not have been answered yet.
            let late = if self.random.one_in(3) { 0 } else { sent.len().saturating_sub(4) };
            if let Some(mut again) = self.random.pick(&sent[late..]).cloned() {
                if let Some(origin) = &mut again.origin {
                    origin.resent = true;
                }
                return again;
            }
        }
        let seq = match self.random.below(25) {
            0 => self.random.below(next_seq + 3),
            _ => next_seq,
        };
        if self.random.one_in(25) {
            first_incomplete = self.random.below(next_seq + 2);
        }
        let origin = Origin { session, seq, first_incomplete, resent: false };
        let command = self.command(state);
        let is_of_nodes = matches!(
            command,
            Command::Masters(masters::Command::ShrinkLease { .. })
                | Command::Objects(
                    objects::Command::StageChunk { .. } | objects::Command::StageObjects { .. }
                )
        );
        let origin = (!is_of_nodes && !self.random.one_in(200)).then_some(origin);
        let mut request = Request { origin, command };
        if self.random.one_in(2) {
            // As on a leader, `State::admit` may record a revision in the request. Half of all requests take this path.
            let _ = state.admit(&mut request);
        }
        let client = self.client(slot);
        if !is_of_nodes {
            client.next_seq = client.next_seq.max(seq + 1);
        }
        client.sent.push(request.clone());
        request
    }

    fn session_command(&mut self, session: u64) -> sessions::Command {
        match self.random.below(12) {
            0 => sessions::Command::Close { session },
            1 | 2 => sessions::Command::Keep { session },
            3 => sessions::Command::Open { idle_ms: 1 },
            _ => sessions::Command::Open {
                idle_ms: limits::SESSION_IDLE_MS_MIN + self.random.below(20_000),
            },
        }
    }

    fn command(&mut self, state: &State) -> Command {
        if self.random.one_in(12) {
            let namespace = self.namespace();
            return Command::Commit(super::commits::command(&mut self.random, state, namespace));
        }
        let of_leases = if self.has_many_leases { 8 } else { 4 };
        match self.random.below(21 + of_leases) {
            0..4 => Command::State(self.state_command().with_lifetime(self.lifetime())),
            4..8 => Command::ChangeSources(self.changesource_command()),
            8..10 => self.creation_command(),
            10 => Command::Import(self.import_command()),
            11..15 => Command::Objects(self.stored.command(&mut self.random)),
            15..17 => Command::Stm(self.transaction(state)),
            17..20 => {
                let (namespace, lease) = (self.namespace(), self.lease());
                Command::Locks(self.locks.command(&mut self.random, namespace, lease))
            }
            20 => Command::Fenced(self.fenced(state)),
            _ => Command::Masters(self.master_command()),
        }
    }

    /// Generates a write that is guarded by a lock's fencing token, in the lock's namespace.
    fn fenced(&mut self, state: &State) -> fenced::Command {
        let stray = (self.namespace(), "lock-0".to_owned());
        let ((namespace, lock), token) = self.locks.grant(&mut self.random, stray);
        let write = if self.random.one_in(3) {
            fenced::Write::Stm(stm::Command { namespace, ..self.transaction(state) })
        } else {
            let (object, name) = (self.id(), self.name("key", 3));
            fenced::Write::State(match self.random.one_in(4) {
                true => values::Command::Delete { namespace, object, name, fence: None },
                false => values::Command::Set {
                    namespace,
                    object,
                    name,
                    value: self.value(),
                    if_revision: None,
                    fence: None,
                    noted_revision: None,
                },
            })
        };
        fenced::Command { lock, token, write }
    }

    /// Generates a lifetime that is over within a history. A few are too short.
    fn lifetime(&mut self) -> values::Lifetime {
        let expire_ms = self.random.one_in(2).then(|| 950 + self.random.below(8000));
        match self.random.one_in(3) {
            true => values::Lifetime::Keep(expire_ms),
            false => values::Lifetime::Replace(expire_ms),
        }
    }

    fn state_command(&mut self) -> values::Command {
        let namespace = self.namespace();
        // Some writes go to the values that other clients want to create.
        let kind = if self.random.one_in(6) { "created" } else { "key" };
        let (object, name) = (self.id(), self.name(kind, 3));
        let (value, fence) = (self.value(), self.fence());
        match self.random.below(13) {
            12 => {
                let prefix = if self.random.one_in(3) { name } else { kind.to_owned() };
                let up_to_revision = if self.random.one_in(2) { self.revision() } else { 0 };
                let after_name =
                    if self.random.one_in(4) { self.name(kind, 3) } else { String::new() };
                let step = values::prefix::Step { prefix, up_to_revision, after_name };
                values::Command::DeletePrefix { namespace, object, step }
            }
            0 | 1 => {
                let (name, class_name) = (self.name("object", 2), self.name("class", 2));
                values::Command::GetObjectId { namespace, name, class_name }
            }
            2 => values::Command::Delete { namespace, object, name, fence },
            3 | 4 => values::Command::Create { namespace, object, name, value, fence, token: None },
            5 => {
                let edit = Edit::Append(value);
                values::Command::Edit { namespace, object, name, edit, fence }
            }
            6 => {
                // `Edit::Add` needs a stored number, which the usual keys rarely hold. So it mostly uses separate keys.
                let kind = if self.random.one_in(6) { "key" } else { "number" };
                let (name, edit) = (self.name(kind, 2), Edit::Add(1));
                values::Command::Edit { namespace, object, name, edit, fence }
            }
            _ => {
                let if_revision = self.random.one_in(4).then(|| self.revision());
                let noted_revision = self.random.one_in(3).then(|| self.revision());
                let item = (namespace, object, name, value);
                let (namespace, object, name, value) = item;
                values::Command::Set {
                    namespace,
                    object,
                    name,
                    value,
                    if_revision,
                    fence,
                    noted_revision,
                }
            }
        }
    }

    /// Generates a command for a client that wants to create a value. The client first asks for the right to create.
    /// Later it renews the right, gives up the right, or writes the value.
    fn creation_command(&mut self) -> Command {
        let late = self.creations.len().saturating_sub(8);
        let known = self.random.pick(&self.creations[late..]).cloned();
        let Some((namespace, object, name, token)) = known.filter(|_| !self.random.one_in(2))
        else {
            let (namespace, object, name) = (self.namespace(), self.id(), self.name("created", 3));
            let ttl_ms = limits::CREATE_TTL_MS_MIN - 1 + self.random.below(1_000);
            let wait_ms = self.random.below(2_000);
            return Command::Creators(creators::Command::Ask {
                namespace,
                object,
                name,
                ttl_ms,
                wait_ms,
            });
        };
        match self.random.below(7) {
            0 => Command::Creators(creators::Command::Abandon { namespace, object, name, token }),
            1 | 2 => {
                let (value, fence, token) = (self.value(), self.fence(), Some(token));
                Command::State(values::Command::Create {
                    namespace,
                    object,
                    name,
                    value,
                    fence,
                    token,
                })
            }
            3 => {
                let fence = None;
                Command::State(values::Command::Delete { namespace, object, name, fence })
            }
            _ => Command::Creators(creators::Command::Keep { namespace, object, name, token }),
        }
    }

    /// Generates an import. Its rows often exist already; most of those match the stored row, and some conflict.
    fn import_command(&mut self) -> import::Command {
        let (namespace, count) = (self.namespace(), 1 + self.random.below(3));
        let rows = (0..count).map(|_| {
            let number = self.random.below(4);
            let id = 1 + number.cast_signed() + i64::from(self.random.one_in(20));
            match self.random.below(4) {
                0 => {
                    import::Row::Master { id, name: format!("master-{number}"), last_active_ms: 7 }
                }
                1 => {
                    let group = self.random.one_in(5).then(|| self.name("group", 2));
                    import::Row::ChangeSource { id, name: format!("source-{number}"), group }
                }
                2 => {
                    let name = format!("imported-{number}");
                    import::Row::Object { id: id + 10, name, class_name: "class-0".to_owned() }
                }
                _ => {
                    let (object, name) = (self.id() + 10, self.name("key", 3));
                    let remaining_ms = self.random.one_in(2).then(|| self.random.below(3000));
                    import::Row::item(object, name, self.value(), remaining_ms)
                }
            }
        });
        let rows = rows.collect();
        import::Command { namespace, rows }
    }

    /// Generates a transaction that checks the versions of some variables and writes some of them. The expected
    /// versions may come from an earlier read, and so be stale.
    fn transaction(&mut self, state: &State) -> stm::Command {
        let namespace = self.namespace();
        for _ in 0..2 {
            let key = self.variable();
            let found = stm::get(state, &namespace, &key).expect("no fault");
            let (version, revision) =
                found.map_or((0, 0), |found| (found.version, found.mod_revision));
            let mod_revision = (!self.random.one_in(4)).then_some(revision);
            self.read.push((namespace.clone(), stm::Comparison { key, version, mod_revision }));
        }
        let mut comparisons: Vec<stm::Comparison> = Vec::new();
        for _ in 0..self.random.below(4) {
            let late = self.read.len().saturating_sub(if self.random.one_in(4) { 30 } else { 4 });
            let Some((of, comparison)) = self.random.pick(&self.read[late..]).cloned() else {
                break;
            };
            let is_there = comparisons.iter().any(|other| other.key == comparison.key);
            if of == namespace && (!is_there || self.random.one_in(20)) {
                comparisons.push(comparison);
            }
        }
        if let Some(first) = comparisons.first_mut().filter(|_| self.random.one_in(30)) {
            first.version += self.random.below(3);
            first.mod_revision = first.mod_revision.map(|revision| revision + self.random.below(3));
        }
        let mut writes: Vec<stm::Write> = Vec::new();
        for _ in 0..self.random.below(4) {
            let key = self.variable();
            if writes.iter().any(|write| *write.key() == key) && !self.random.one_in(20) {
                continue;
            }
            let put = |value| stm::Write::Put { key: key.clone(), codec: stm::Codec::Json, value };
            writes.push(match self.random.below(40) {
                0..6 => stm::Write::Delete { key },
                6 => put(vec![7; limits::VALUE_BYTES_MAX + 1].into()),
                _ => put(self.value()),
            });
        }
        if self.random.one_in(60) {
            let keys = 0..limits::TRANSACTION_KEYS_MAX as u64 + self.random.below(2);
            let read = |key: u64| stm::Comparison {
                key: key.to_be_bytes().as_slice().into(),
                version: 0,
                mod_revision: None,
            };
            comparisons = keys.map(read).collect();
            writes.clear();
        }
        stm::Command { namespace, comparisons, writes }
    }

    /// The key of one of a few variables. Occasionally the key is too long.
    fn variable(&mut self) -> Bytes {
        self.name("variable", 4).into_bytes().into()
    }

    fn master_command(&mut self) -> masters::Command {
        let namespace = self.namespace();
        let of_leases = if self.has_many_leases { 30 } else { 4 };
        match self.random.below(8 + of_leases) {
            0 => masters::Command::FindId { namespace, name: self.name("master", 4) },
            1 => {
                let active = self.random.one_in(2);
                masters::Command::SetState { namespace, master: self.id(), active }
            }
            2 | 3 if self.random.one_in(4) => {
                masters::Command::KeepWithinGrace { namespace, lease: self.lease() }
            }
            2 | 3 => masters::Command::KeepAlive { namespace, lease: self.lease() },
            4 => masters::Command::CloseLease { namespace, lease: self.lease() },
            5 => masters::Command::OpenLease {
                namespace,
                name: self.name("master", 4),
                instance: [7; 32],
                ttl_ms: self.random.below(600),
                grace_ms: self.random.below(600),
            },
            6 | 7 => {
                let late = self.renewals.len().saturating_sub(6);
                let (lease, renewal) =
                    self.random.pick(&self.renewals[late..]).copied().unwrap_or((1, 0));
                masters::Command::ShrinkLease { namespace, lease, renewal }
            }
            _ => {
                let names = if self.has_many_leases { 300 } else { 4 };
                let instance = [u8::from(self.random.one_in(3)); 32];
                let name = self.name("master", names);
                let more_ms = self.random.below(4_000);
                let ttl_ms = limits::LEASE_TTL_MS_MIN + more_ms;
                let grace_ms = limits::LEASE_GRACE_MS_MIN + self.random.below(more_ms + 1);
                let grace_ms = if self.random.one_in(2) { grace_ms } else { 0 };
                masters::Command::OpenLease { namespace, name, instance, ttl_ms, grace_ms }
            }
        }
    }

    fn changesource_command(&mut self) -> changesources::Command {
        let (namespace, changesource) = (self.namespace(), self.id());
        match self.random.below(13) {
            0 => changesources::Command::FindId { namespace, name: self.name("source", 4) },
            1 | 2 => {
                let master = (!self.random.one_in(4)).then(|| self.id());
                changesources::Command::SetMaster { namespace, changesource, master }
            }
            3 => {
                let token = self.random.pick(&self.tokens).copied().unwrap_or(1);
                changesources::Command::Release { namespace, changesource, token }
            }
            4 | 5 => changesources::Command::Await { namespace, changesource, lease: self.lease() },
            6 => {
                let stray = (namespace, changesource, self.lease());
                let late = self.places.len().saturating_sub(3);
                let place = self.random.pick(&self.places[late..]).cloned();
                let (namespace, changesource, lease) = place.unwrap_or(stray);
                changesources::Command::StopAwaiting { namespace, changesource, lease }
            }
            7 | 8 => {
                let group = (!self.random.one_in(4)).then(|| self.name("group", 2));
                changesources::Command::SetGroup { namespace, changesource, group }
            }
            _ => changesources::Command::Claim { namespace, changesource, lease: self.lease() },
        }
    }

    fn namespace(&mut self) -> String {
        if self.random.one_in(10) { "other".to_owned() } else { "default".to_owned() }
    }

    /// Picks one of a few names. Occasionally the name is too long.
    fn name(&mut self, kind: &str, names: u64) -> String {
        match self.random.below(150) {
            0 => kind.repeat(limits::NAME_BYTES_MAX),
            1 => format!("{kind}\0with\0zeros"),
            _ => format!("{kind}-{}", self.random.below(names)),
        }
    }

    fn id(&mut self) -> i64 {
        let id = if self.random.one_in(30) { 0 } else { 1 + self.random.below(5) };
        id.cast_signed()
    }

    fn value(&mut self) -> Bytes {
        let len = if self.random.one_in(20) { 3000 } else { 2 };
        vec![b'a' + u8::from(self.random.one_in(2)); len].into()
    }

    fn fence(&mut self) -> Option<Fence> {
        let token = self.random.pick(&self.tokens).copied().unwrap_or(1);
        let fence = Fence { changesource: self.id(), token };
        self.random.one_in(8).then_some(fence)
    }

    /// Picks a lease id, usually of a recently opened lease.
    fn lease(&mut self) -> u64 {
        let late = self.leases.len().saturating_sub(6);
        let from = if self.random.one_in(5) { &self.leases } else { &self.leases[late..] };
        self.random.pick(from).copied().unwrap_or(1)
    }

    fn revision(&mut self) -> u64 {
        self.random.pick(&self.revisions).copied().unwrap_or(0)
    }
}
