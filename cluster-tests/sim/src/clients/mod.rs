//! Simulated clients that behave like the client library. They use sessions, and resend a write with the same seq until
//! it is answered or times out.

pub(crate) mod counters;
mod creators;
mod exclusive;
mod expiring;
mod locks;
mod masters;
pub(crate) mod movers;
mod nested;
mod readers;
pub(crate) mod removers;
pub(crate) mod stored;
pub(crate) mod transactions;
mod watchers;
mod writers;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use holdfast_machine::{Command, Origin, Refusal, Reply, Request, sessions};
use holdfast_node::sim::{self, CallFailed, Plant, World, plant};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::history::{Answer, Call, Recorder};

/// The namespace of all clients, except those that remove.
pub(crate) const NAMESPACE: &str = "default";
/// The clients that remove have numbers above this one.
pub(crate) const REMOVERS_FROM: usize = 100;
/// How long a write is retried before its outcome is reported as unknown.
const CALL_MAX: Duration = Duration::from_secs(6);
/// Pause before another node is tried.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// Idle timeout of a session, long enough that no session expires during a simulation.
const IDLE_MS: u64 = 600_000;

/// What all clients share.
#[derive(Clone)]
pub(crate) struct Shared {
    pub(crate) world: Arc<World>,
    pub(crate) recorder: Recorder,
    /// The id of the object under which the clients store all their values.
    pub(crate) object: i64,
    /// The ids of the change sources that the simulated masters compete for.
    pub(crate) sources: Vec<i64>,
    /// The probability that a client uses a write timeout shorter than an election.
    pub(crate) gives_up: f64,
    /// Set when the run is over.
    pub(crate) stop: Arc<AtomicBool>,
    /// How many clients are still running.
    pub(crate) busy: Arc<AtomicU64>,
}

impl Shared {
    fn goes_on(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    fn any_node(&self, random: &mut SmallRng) -> u64 {
        let nodes = self.world.ids();
        nodes[random.random_range(0..nodes.len())]
    }

    fn start<F: Future<Output = ()> + Send + 'static>(
        &self,
        number: usize,
        random: &mut SmallRng,
        kind: impl FnOnce(Client) -> F,
    ) {
        let client = Client::new(number, self, random);
        self.busy.fetch_add(1, Ordering::Relaxed);
        let (busy, lives) = (Arc::clone(&self.busy), kind(client));
        sim::spawn(async move {
            lives.await;
            busy.fetch_sub(1, Ordering::Relaxed);
        });
    }
}

/// Starts all clients.
pub(crate) fn start(shared: &Shared, random: &mut SmallRng) {
    for number in 1..=3 {
        shared.start(number, random, creators::race);
        shared.start(10 + number, random, writers::write);
        shared.start(20 + number, random, masters::claim);
        shared.start(30 + number, random, watchers::watch);
        shared.start(60 + number, random, transactions::share);
        shared.start(80 + number, random, locks::hold);
        shared.start(90 + number, random, locks::share);
    }
    shared.start(29, random, nested::nest);
    for number in 1..=2 {
        shared.start(40 + number, random, readers::read);
        shared.start(50 + number, random, exclusive::create);
        shared.start(55 + number, random, expiring::write);
        shared.start(65 + number, random, movers::move_items);
        shared.start(75 + number, random, counters::count);
        shared.start(REMOVERS_FROM + number, random, removers::remove);
        // With the deliberate bug `RevisionPerEntry`, two uploads could get the same id. A node would then fail and end
        // the simulation before another check could detect the bug. So start no upload clients in that case.
        if !plant::is(Plant::RevisionPerEntry) {
            shared.start(70 + number, random, stored::keep);
        }
    }
}

pub(crate) struct Client {
    pub(crate) number: usize,
    pub(crate) shared: Shared,
    pub(crate) random: SmallRng,
    node: u64,
    /// The session id, or 0 until a session is open.
    session: u64,
    seq: u64,
}

impl Client {
    pub(crate) fn new(number: usize, shared: &Shared, random: &mut SmallRng) -> Client {
        let mut random = SmallRng::seed_from_u64(random.random());
        let node = shared.any_node(&mut random);
        Client { number, shared: shared.clone(), random, node, session: 0, seq: 0 }
    }

    fn goes_on(&self) -> bool {
        self.shared.goes_on()
    }

    /// Waits for approximately the given time.
    async fn pause(&mut self, about: Duration) {
        let pause = about.mul_f64(self.random.random_range(0.5..1.5));
        sim::sleep(pause).await;
    }

    /// Returns a value that is unique to this client's next write.
    fn unique(&self) -> String {
        format!("{}.{}", self.number, self.seq + 1)
    }

    /// Returns the id of a random node to send calls to.
    fn any_node(&mut self) -> u64 {
        self.shared.any_node(&mut self.random)
    }

    /// Sends a write with exactly-once retries. Returns `None` if the write was not applied or its outcome is unknown.
    pub(crate) async fn write(&mut self, command: Command) -> Option<Result<Reply, Refusal>> {
        let patience = match self.random.random_bool(self.shared.gives_up) {
            true => Duration::from_millis(self.random.random_range(20..1000)),
            false => CALL_MAX,
        };
        let given_up = sim::now() + patience;
        self.have_session(given_up).await?;
        self.seq += 1;
        let began = sim::now();
        // `first_incomplete` is this write itself, because all earlier writes have been answered or abandoned.
        let origin = Origin {
            session: self.session,
            seq: self.seq,
            first_incomplete: self.seq,
            resent: false,
        };
        let request = Request { origin: Some(origin), command: command.clone() };
        let answer = self.send(request, given_up).await;
        let known = match &answer {
            Answer::Reply { reply, .. } => Some(Ok(reply.clone())),
            Answer::Refused(refusal) => Some(Err(refusal.clone())),
            Answer::NotApplied | Answer::Unknown => None,
        };
        if matches!(&answer, Answer::Refused(Refusal::SessionExpired { .. })) {
            self.session = 0;
        }
        let (client, ended) = (self.number, sim::now());
        let call = Call { client, began, ended, command, answer };
        self.shared.recorder.lock().calls.push(call);
        known
    }

    /// Resends a write until it is answered.
    async fn send(&mut self, mut request: Request, given_up: Duration) -> Answer {
        let mut is_unknown = false;
        loop {
            let left = given_up.saturating_sub(sim::now());
            if left.is_zero() {
                return if is_unknown { Answer::Unknown } else { Answer::NotApplied };
            }
            // The timeout is usually long enough for an election, but sometimes so short that attempts overlap.
            let timeout = match self.random.random_bool(0.8) {
                true => Duration::from_secs(2),
                false => Duration::from_millis(self.random.random_range(3..300)),
            };
            let sent = self.shared.world.write(self.node, request.clone(), timeout.min(left)).await;
            match sent {
                Ok(response) => {
                    self.shared.world.note(format_args!(
                        "c{} at {}: {:?}",
                        self.number, response.revision, response.outcome
                    ));
                    return match response.outcome {
                        Ok(reply) => Answer::Reply { revision: response.revision, reply },
                        // This refusal does not reveal whether an earlier attempt was applied.
                        Err(Refusal::SessionExpired { .. } | Refusal::StaleSeq { .. })
                            if is_unknown =>
                        {
                            self.session = 0;
                            Answer::Unknown
                        }
                        Err(refusal) => Answer::Refused(refusal),
                    };
                }
                Err(CallFailed::NotApplied(_)) => {}
                Err(CallFailed::Unknown(_)) => is_unknown = true,
            }
            if is_unknown && let Some(origin) = &mut request.origin {
                origin.resent = true;
            }
            self.node = self.any_node();
            self.pause(RETRY_PAUSE).await;
        }
    }

    async fn have_session(&mut self, given_up: Duration) -> Option<()> {
        while self.session == 0 {
            if sim::now() > given_up {
                return None;
            }
            let open = sessions::Command::Open { idle_ms: IDLE_MS };
            let request = Request { origin: None, command: Command::Session(open) };
            let timeout = Duration::from_secs(1);
            if let Ok(response) = self.shared.world.write(self.node, request, timeout).await
                && let Ok(Reply::Session(sessions::Reply::Opened { session, .. })) =
                    response.outcome
            {
                (self.session, self.seq) = (session, 0);
                break;
            }
            self.node = self.any_node();
            self.pause(RETRY_PAUSE).await;
        }
        Some(())
    }
}
