//! Runs the golden scripts in `scenarios`. n1 leads in term 7, and all times are in milliseconds.
//!
//! - `voters ID...` starts a cluster in which all is well, and `joint ID...` adds a second set of voters.
//! - `member ID FACT...` says how a member answers the leader, and shows its contact and flow.
//! - `report ID FACT...` says what it reports.
//! - `decide` shows what the leader concludes, and tells the followers. So does `tell`, for any leader.
//! - `ready FACT...` shows the readiness of a node with those findings.
// guarantee: connected-majority-serves, one-health-verdict

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::time::Duration;

use goldenscript::{ArgumentConsumer, Command, Context};

use super::outlook::Outlook;
use super::quorum::{Answers, Contact, Decision, Flow, Report, Transfer, View};
use super::readiness::{Facts, Follower};
use crate::runtime;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const LEADER: u64 = 1;
const TERM: u64 = 7;

#[derive(Default)]
struct Scenario {
    voters: Vec<BTreeSet<u64>>,
    members: BTreeMap<u64, (Contact, Flow)>,
    reports: Vec<Report>,
    outlook: Outlook,
}

/// The arguments of a command. Each is taken once, so that a mistyped one is left over.
struct Args<'a> {
    keyed: ArgumentConsumer<'a>,
    words: BTreeSet<&'a str>,
}

#[test]
fn a_leader_counts_its_members() {
    run("counting");
}

#[test]
fn a_leader_gives_way_only_for_an_election_that_can_succeed() {
    run("giving_way");
}

#[test]
fn a_node_is_ready_while_writes_work_through_it() {
    run("readiness");
}

fn run(name: &str) {
    let path = format!("{}/src/liveness/scenarios/{name}", env!("CARGO_MANIFEST_DIR"));
    goldenscript::run(&mut Scenario::default(), path).expect("the script runs");
}

impl goldenscript::Runner for Scenario {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String> {
        let mut keyed = command.consume_args();
        let words = std::iter::from_fn(|| keyed.next_pos()).collect();
        let mut args = Args { keyed, words };
        let shown = match command.name.as_str() {
            "voters" => {
                *self = Scenario::default();
                self.add_voters(args.ids())
            }
            "joint" => self.add_voters(args.ids()),
            "member" => self.member(&mut args)?,
            "report" => self.report(&mut args)?,
            "decide" => self.decide(),
            "tell" => {
                let (term, waited) = (args.number("term", TERM)?, args.time("waited")?);
                self.outlook.note(term, args.has("no-quorum"), waited, runtime::now());
                String::new()
            }
            "ready" => self.ready(&mut args)?,
            other => return Err(format!("unknown command {other}").into()),
        };
        args.keyed.reject_next()?;
        args.words.first().map_or(Ok(shown), |word| Err(format!("unknown word {word}").into()))
    }
}

impl Scenario {
    fn add_voters(&mut self, ids: BTreeSet<u64>) -> String {
        self.members.extend(ids.iter().map(|id| (*id, (Contact::Following, Flow::Moving))));
        self.voters.push(ids);
        String::new()
    }

    fn member(&mut self, args: &mut Args<'_>) -> Result<String> {
        let answers = Answers {
            silence: args.time("silent")?,
            silence_max: Duration::from_millis(1050),
            election_max: Duration::from_millis(args.number("election", 300)?),
            answers_survey: !args.has("unreached"),
            is_paused: args.has("paused"),
        };
        let transfer = Transfer {
            standstill: args.time("standstill")?,
            has_failed: args.has("failed"),
            is_narrow: args.has("narrow"),
            follows_failure: args.has("after-failure"),
        };
        let (ids, state) = (args.ids(), (answers.contact(), transfer.flow()));
        self.members.extend(ids.iter().map(|id| (*id, state)));
        Ok(format!("{}: {:?}, {:?}", names(&ids), state.0, state.1))
    }

    fn report(&mut self, args: &mut Args<'_>) -> Result<String> {
        let node = *args.ids().first().ok_or("no node")?;
        let reaches = args.keyed.take_key("reaches").unwrap_or_default().split_whitespace();
        let reaches = reaches.map(str::parse).collect::<std::result::Result<_, _>>()?;
        let (term, has_disk_alarm) = (args.number("term", TERM)?, args.has("disk-alarm"));
        self.reports.retain(|report| report.node != node);
        self.reports.push(Report { node, term, reaches, has_disk_alarm });
        Ok(String::new())
    }

    fn decide(&mut self) -> String {
        let members = self.members.clone();
        let view = View { leader: LEADER, term: TERM, voters: &self.voters, members };
        let Decision { can_commit, paused } = view.decide(|| self.reports.clone());
        self.outlook.note(TERM, !can_commit, Duration::ZERO, runtime::now());
        match (can_commit, paused.is_empty()) {
            (true, _) => "can commit".to_owned(),
            (false, true) => "cannot commit, but stays".to_owned(),
            (false, false) => format!("cannot commit, and pauses {}", names(&paused)),
        }
    }

    fn ready(&self, args: &mut Args<'_>) -> Result<String> {
        let term = args.number("term", TERM)?;
        let failing = Some(args.time("failing")?).filter(|lasted| !lasted.is_zero());
        let follower = Follower {
            raft_term: args.number("raft-term", term)?,
            hung_for: args.time("hung")?,
            applied_term: args.number("applied-term", term)?,
            applied: 50,
            behind: args.has("behind").then_some(90),
            failing: failing.map(|lasted| (lasted, "refused".to_owned())),
        };
        let facts = Facts {
            term,
            leader: (!args.has("no-leader")).then_some(LEADER),
            follower: (!args.has("leader")).then_some(follower),
            silent_for_ms: args.has("silent").then_some(300),
            outlook: self.outlook,
            slow: args.has("slow-disk").then(|| "the disk is slow".to_owned()),
            moved: args.has("moved").then(|| "waiting for n3".to_owned()),
        };
        Ok(facts
            .judge()
            .map_or_else(|why| format!("not ready: {why}"), |it| format!("ready: {it}")))
    }
}

impl Args<'_> {
    fn has(&mut self, word: &str) -> bool {
        self.words.remove(word)
    }

    fn ids(&mut self) -> BTreeSet<u64> {
        let ids = self.words.iter().filter_map(|word| word.parse().ok()).collect();
        self.words.retain(|word| word.parse::<u64>().is_err());
        ids
    }

    fn number(&mut self, key: &str, default: u64) -> Result<u64> {
        Ok(self.keyed.take_key(key).map_or(Ok(default), str::parse)?)
    }

    fn time(&mut self, key: &str) -> Result<Duration> {
        self.number(key, 0).map(Duration::from_millis)
    }
}

fn names(ids: &BTreeSet<u64>) -> String {
    Vec::from_iter(ids.iter().map(|id| format!("n{id}"))).join(", ")
}
