//! Turns one node's successive views of the cluster into events.
//!
//! Invariant: a node records only changes that it saw happen. It skips a change that happened while it was stopped,
//! paused or partitioned, because it cannot know the time of that change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_proto::peer::event::What;
use holdfast_proto::peer::{Election, Event, Presence};
use holdfast_proto::v1::{ClusterHealth, MemberHealth, MemberState, Verdict};
use holdfast_report::words::millis;

use crate::monitoring::events::Events;
use crate::runtime::Instant;
use crate::tasks::health::changes::LASTING;

/// Maximum error in an event's time. A longer gap between two observations means that the process was paused.
const GAP_MAX: Duration = Duration::from_secs(3);

/// One observation of the cluster by this node: the leader, the term and the health at one moment.
pub(super) struct Sight {
    pub(super) own: u64,
    pub(super) now: Instant,
    pub(super) unix_ms: u64,
    pub(super) term: u64,
    pub(super) leader: Option<u64>,
    /// The time since this node last heard from a leader.
    pub(super) silence: Option<Duration>,
    /// Whether the node is the leader or has caught up.
    pub(super) is_ready: bool,
    pub(super) health: ClusterHealth,
}

/// Remembers earlier observations of the cluster, to detect what has changed in the next one.
#[derive(Default)]
pub(super) struct Observer {
    looked: Option<Instant>,
    /// The most recent term that had a leader, and that leader's node id.
    led: Option<(u64, u64)>,
    /// The time at which the last leader disappeared or lost its quorum.
    leaderless: Option<Instant>,
    /// The last term in which the node saw no leader.
    open_term: u64,
    /// The members at the last observation, if the node was ready then.
    members: Option<BTreeSet<u64>>,
    spells: BTreeMap<u64, Spell>,
}

/// A period in which a member has been continuously silent or continuously answering.
struct Spell {
    is_silent: bool,
    seen: Instant,
    began_unix_ms: u64,
    is_noted: bool,
}

impl Observer {
    pub(super) fn look(&mut self, sight: &Sight, events: &Events) {
        if self.looked.is_some_and(|looked| sight.now > looked + GAP_MAX) {
            *self = Observer::default();
        }
        self.looked = Some(sight.now);
        let elected = self.election(sight).map(What::Election);
        let news = elected.into_iter().chain(self.membership(sight));
        let event =
            |what| Event { at_unix_ms: sight.unix_ms, what: Some(what), ..Event::default() };
        events.merge(news.map(event).collect());
        if sight.leader == Some(sight.own) && sight.is_ready {
            events.note_unowned(sight.unix_ms);
        }
        for member in sight.health.members.iter().filter(|member| member.node_id != sight.own) {
            self.presence(sight, member, events);
        }
        self.spells.retain(|id, _| sight.health.members.iter().any(|it| it.node_id == *id));
    }

    fn election(&mut self, sight: &Sight) -> Option<Election> {
        let has_followed = self.led.is_some_and(|(_, leader)| leader != sight.own);
        let heard = sight.silence.filter(|_| has_followed).and_then(|it| sight.now.checked_sub(it));
        let Some(leader_id) = sight.leader else {
            self.open_term = sight.term;
            self.leaderless = self.leaderless.or(heard).or(self.led.map(|_| sight.now));
            return None;
        };
        let (term, leads) = (sight.term, leader_id == sight.own);
        let (before, since) = (self.led.replace((term, leader_id)), self.leaderless.take());
        if before.is_some_and(|(known, _)| known == term) {
            let lacks_quorum = leads && sight.health.verdict() == Verdict::NoQuorum;
            self.leaderless = lacks_quorum.then(|| since.unwrap_or(sight.now));
            return None;
        }
        // Measure the time without a leader. `heard` is the last contact with the old leader only if this node now
        // leads.
        let gap = heard.filter(|_| leads).or(since).map(|since| sight.now - since);
        let is_witness = gap.is_some_and(|gap| gap <= GAP_MAX || self.open_term == term);
        let leaderless_ms = gap.map(millis);
        (leads || is_witness).then_some(Election {
            term,
            leader_id,
            leaderless_ms,
            measured_by_leader: leads,
        })
    }

    fn membership(&mut self, sight: &Sight) -> Vec<What> {
        let members: BTreeSet<u64> = sight.health.members.iter().map(|it| it.node_id).collect();
        let mut news = Vec::new();
        if let Some(before) = self.members.take() {
            news.extend(members.difference(&before).copied().map(What::Joined));
            news.extend(before.difference(&members).copied().map(What::Left));
        }
        self.members = (sight.is_ready || sight.leader == Some(sight.own)).then_some(members);
        news
    }

    fn presence(&mut self, sight: &Sight, member: &MemberHealth, events: &Events) {
        let (node_id, is_silent) = (member.node_id, member.state() == MemberState::Silent);
        if !is_silent && !answers(sight, member) {
            return;
        }
        let began_unix_ms = sight.unix_ms.saturating_sub(member.silent_ms);
        let begin = || Spell { is_silent, seen: sight.now, began_unix_ms, is_noted: false };
        let spell = self.spells.entry(node_id).or_insert_with(begin);
        if spell.is_silent != is_silent {
            *spell = begin();
        }
        if !spell.is_noted && sight.now >= spell.seen + LASTING {
            spell.is_noted = true;
            let is_led = matches!(sight.health.verdict(), Verdict::Healthy | Verdict::Degraded);
            let seen_by = if is_led { 0 } else { sight.own };
            let presence = Presence { node_id, seen_by, silent_ms: 0 };
            events.note_presence(spell.began_unix_ms, presence, is_silent);
        }
    }
}

/// Whether a member is known to answer. A member that has not been asked yet counts as neither answering nor silent.
fn answers(sight: &Sight, member: &MemberHealth) -> bool {
    let own = sight.health.members.iter().find(|it| it.node_id == sight.own);
    let mut links = own.and_then(|own| own.report.as_ref()).into_iter().flat_map(|it| &it.links);
    member.state() == MemberState::Sound
        || member.report.is_some()
        || links.any(|link| link.node_id == member.node_id && !link.failing)
}

#[cfg(test)]
mod tests {
    //! Tests which events n1 records for its observations.
    // guarantee: status-without-quorum
    use super::*;
    use MemberState::{NotReady, Silent, Sound};

    struct Story {
        observer: Observer,
        events: Events,
        start: Instant,
        sight: Sight,
    }

    impl Story {
        /// Starts a scenario in which node n1 is ready and has just heard from a leader.
        fn new() -> Story {
            let start = crate::runtime::now();
            let sight = Sight {
                own: 1,
                now: start,
                unix_ms: 0,
                term: 0,
                leader: None,
                silence: Some(Duration::ZERO),
                is_ready: true,
                health: ClusterHealth::default(),
            };
            Story { observer: Observer::default(), events: Events::default(), start, sight }
        }

        /// Advances the time to `ms`, observing once a second and once more at `ms`.
        fn wait(&mut self, ms: u64) {
            while self.sight.unix_ms < ms {
                self.look(ms.min(self.sight.unix_ms + 1000));
            }
        }

        fn look(&mut self, ms: u64) {
            (self.sight.now, self.sight.unix_ms) = (self.start + Duration::from_millis(ms), ms);
            self.observer.look(&self.sight, &self.events);
        }

        fn lead(&mut self, ms: u64, term: u64, leader: Option<u64>, silence_ms: u64) {
            (self.sight.term, self.sight.leader) = (term, leader);
            self.sight.silence = Some(Duration::from_millis(silence_ms));
            self.look(ms);
        }

        fn members(&mut self, ms: u64, members: &[(u64, MemberState)]) {
            let member = |(node_id, state): &(u64, MemberState)| MemberHealth {
                node_id: *node_id,
                state: (*state).into(),
                ..MemberHealth::default()
            };
            self.sight.health.members = members.iter().map(member).collect();
            self.look(ms);
        }

        fn noted(&self) -> Vec<(u64, What)> {
            let events = self.events.all().0.into_iter().rev();
            events.map(|event| (event.at_unix_ms, event.what.unwrap())).collect()
        }
    }

    fn elected(term: u64, leader_id: u64, leaderless_ms: Option<u64>) -> What {
        let measured_by_leader = leader_id == 1;
        What::Election(Election { term, leader_id, leaderless_ms, measured_by_leader })
    }

    #[test]
    fn an_election_counts_from_the_last_word_of_the_old_leader() {
        let mut story = Story::new();
        story.lead(0, 1, Some(2), 0);
        story.lead(1000, 1, None, 300);
        story.lead(1100, 2, Some(3), 0);
        story.lead(2000, 3, Some(1), 200);
        story.lead(2500, 3, Some(1), 700);
        assert_eq!(
            story.noted(),
            [(1100, elected(2, 3, Some(400))), (2000, elected(3, 1, Some(200)))]
        );
    }

    #[test]
    fn a_leader_without_a_quorum_counts_as_none() {
        let mut story = Story::new();
        story.lead(0, 1, Some(1), 0);
        story.sight.health.set_verdict(Verdict::NoQuorum);
        story.wait(9000);
        story.lead(9500, 2, None, 0);
        story.lead(9600, 2, Some(2), 0);
        assert_eq!(story.noted(), [(0, elected(1, 1, None)), (9600, elected(2, 2, Some(8600)))]);
    }

    #[test]
    fn a_node_that_was_cut_off_or_paused_dates_nothing() {
        let mut story = Story::new();
        story.members(0, &[(1, Sound), (2, Sound)]);
        story.lead(0, 1, Some(2), 0);
        story.sight.is_ready = false;
        story.lead(500, 1, None, 300);
        story.wait(60_000);
        story.lead(60_001, 2, Some(2), 0);
        story.sight.is_ready = true;
        story.members(60_002, &[(1, Sound), (2, Sound), (3, Sound)]);
        (story.sight.term, story.sight.leader) = (3, None);
        story.members(120_000, &[(1, Sound), (2, Sound), (4, Sound)]);
        story.lead(120_001, 3, Some(2), 0);
        assert_eq!(story.noted(), []);
        story.members(120_002, &[(1, Sound), (2, Sound), (5, NotReady)]);
        assert_eq!(story.noted(), [(120_002, What::Joined(5)), (120_002, What::Left(4))]);
    }

    #[test]
    fn only_a_lasting_silence_is_noted_and_only_an_answer_ends_it() {
        let mut story = Story::new();
        story.members(0, &[(2, Silent)]);
        story.members(1000, &[(2, Sound)]);
        story.wait(4000);
        assert_eq!(story.noted(), []);
        story.members(5000, &[(2, Silent)]);
        story.wait(8000);
        story.members(8000, &[(2, NotReady)]);
        story.wait(12_000);
        story.members(12_000, &[(2, Sound)]);
        story.wait(15_000);
        let seen = |silent_ms| Presence { node_id: 2, seen_by: 1, silent_ms };
        assert_eq!(
            story.noted(),
            [(5000, What::Silent(seen(0))), (12_000, What::Back(seen(7000)))]
        );
    }
}
