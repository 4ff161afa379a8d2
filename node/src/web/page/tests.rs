//! Tests the page's text, using a real state and made-up reports.

use std::time::Duration;

use futures::FutureExt as _;
use holdfast_machine::locks::{self, Requester, Slots, Want};
use holdfast_machine::{
    Command, Entry, LogPosition, Origin, Payload, Reply, Request, State, changesources, level,
    masters, sessions, values,
};
use holdfast_proto::peer::{Event, FailOver, Unowned, event::What};
use holdfast_proto::v1::{
    AlarmKind, ClusterHealth, Follower, Link, MemberHealth, MemberState, NodeReport, Security,
    Verdict,
};
use holdfast_report::machines::{DRAINS_CLASS, DRAINS_OBJECT};
use holdfast_report::plugin::{MASTER_CLASS, POLL_CLASS};
use serde_json::{Value, json};

use super::Sight;
use super::health::Facts;
use super::inventory::{Inventories, NAMED_MAX, PARTIES_MAX};
use super::namespaces::{self, NAMESPACE_LINKS_MAX};
use super::query::{Query, ROWS_MAX, SEARCH_WORDS_MAX};
use super::sizes::Sizes;
use super::text::{Clock, Shown as _};

const NOW: Duration = Duration::from_secs(1_700_000_000);
const NOW_MS: u64 = NOW.as_secs() * 1000;

/// A healthy three-node cluster, as seen by n1.
struct Site {
    facts: Facts,
    state: State,
    session: Option<u64>,
    events: Vec<Event>,
    /// The namespace that the next commands change.
    namespace: String,
}

/// The namespace that the viewer may not see.
const SECRET: &str = "secret";

impl Site {
    fn new() -> Site {
        let link = |node_id| Link { node_id, round_trip_us: Some(300), ..Link::default() };
        let member = |node_id| MemberHealth {
            node_id,
            voter: true,
            state: MemberState::Sound.into(),
            report: Some(NodeReport {
                node_id,
                links: (1..=3).filter(|to| *to != node_id).map(link).collect(),
                ..NodeReport::default()
            }),
            ..MemberHealth::default()
        };
        let health = ClusterHealth {
            verdict: Verdict::Healthy.into(),
            can_lose: 1,
            leader_id: 2,
            term: 7,
            members: (1..=3).map(member).collect(),
            broken_links: Vec::new(),
        };
        let facts = Facts {
            own: 1,
            cluster_id: String::new(),
            health,
            members: Default::default(),
            last_contact: Some(Duration::ZERO),
            backup_unix_ms: NOW_MS - 3 * 3_600_000,
            security: Security::Loopback,
            now_ms: NOW_MS,
        };
        let (state, namespace) = (State::new(), "default".to_owned());
        let mut site = Site { facts, state, session: None, events: Vec::new(), namespace };
        for level in level::FIRST + 1..=level::WEIGHTS {
            site.apply(Request::raise(level, 0).command);
        }
        let open = Command::Session(sessions::Command::Open { idle_ms: 10_000 });
        let Reply::Session(sessions::Reply::Opened { session, .. }) = site.apply(open) else {
            panic!("no session")
        };
        Site { session: Some(session), ..site }
    }

    fn namespace(&self) -> String {
        self.namespace.clone()
    }

    fn apply(&mut self, command: Command) -> Reply {
        let index = self.state.header().applied.map_or(0, |at| at.index + 1);
        let origin =
            |session| Origin { session, seq: index, first_incomplete: index, resent: false };
        let requests = vec![Request { origin: self.session.map(origin), command }];
        let entry = Entry { clock_ms: 0, wall_ms: NOW_MS - 180_000, requests };
        let applied = self.state.apply(LogPosition { index, term: 1 }, Payload::Batch(&entry));
        applied.unwrap().responses.remove(0).outcome.unwrap()
    }

    /// Adds a master and returns its lease.
    fn master(&mut self, name: &str) -> u64 {
        let (namespace, name) = (self.namespace(), name.to_owned());
        let (instance, ttl_ms, grace_ms) = ([0; 32], 6_800, 0);
        let open = masters::Command::OpenLease { namespace, name, instance, ttl_ms, grace_ms };
        let Reply::Masters(masters::Reply::Lease { lease, .. }) =
            self.apply(Command::Masters(open))
        else {
            panic!("no lease")
        };
        lease
    }

    /// Adds a change source. The first lease owns the source, and the other leases wait for it.
    fn source(&mut self, name: &str, leases: &[u64]) {
        let find =
            changesources::Command::FindId { namespace: self.namespace(), name: name.to_owned() };
        let Reply::ChangeSources(changesources::Reply::Id(changesource)) =
            self.apply(Command::ChangeSources(find))
        else {
            panic!("no id")
        };
        for &lease in leases {
            let wait =
                changesources::Command::Await { namespace: self.namespace(), changesource, lease };
            self.apply(Command::ChangeSources(wait));
        }
    }

    fn ask_for_lock(&mut self, name: &str, label: &str) {
        let open =
            locks::Command::OpenLease { namespace: self.namespace(), ttl_ms: 9_000, grace_ms: 0 };
        let Reply::Locks(locks::Reply::Lease { lease }) = self.apply(Command::Locks(open)) else {
            panic!("no lease")
        };
        self.apply(Command::Locks(locks::Command::Ask {
            namespace: self.namespace(),
            name: name.to_owned(),
            want: Want::Slots(Slots::Count(1)),
            lease,
            waits: true,
            first_lease: 0,
            requester: Some(Requester { host: "pc".to_owned(), pid: 9, label: label.to_owned() }),
        }));
    }

    fn store(&mut self, class: &str, name: &str, key: &str, value: &Value) {
        let (name, class_name) = (name.to_owned(), class.to_owned());
        let find = values::Command::GetObjectId { namespace: self.namespace(), name, class_name };
        let Reply::State(values::Reply::ObjectId(object)) = self.apply(Command::State(find)) else {
            panic!("no id")
        };
        self.apply(Command::State(values::Command::Create {
            namespace: self.namespace(),
            object,
            name: key.to_owned(),
            value: value.to_string().into_bytes().into(),
            fence: None,
            token: None,
        }));
    }

    fn silence(&mut self, id: u64, verdict: Verdict) {
        let health = &mut self.facts.health;
        (health.verdict, health.can_lose) = (verdict.into(), 0);
        for member in &mut health.members {
            if member.node_id == id {
                (member.state, member.report) = (MemberState::Silent.into(), None);
                (member.problem, member.silent_ms) = ("refused".to_owned(), 45_000);
            }
            let links = member.report.iter_mut().flat_map(|report| &mut report.links);
            for link in links.filter(|link| link.node_id == id) {
                (link.failing, link.since_ms) = (true, 45_000);
            }
        }
    }

    /// The markup of the page, without its style and script.
    fn html(&self, query: &str) -> String {
        let (state, events) = (&self.state, self.events.clone());
        let sight = Sight { state, events, granted: &[], may_list: &|name| name != SECRET };
        let page =
            sight.render(&mut Inventories::default(), Query::parse(query), || self.facts.clone());
        let body = axum::body::to_bytes(page.unwrap().into_body(), usize::MAX);
        let html = String::from_utf8(body.now_or_never().unwrap().unwrap().into()).unwrap();
        html[html.find("<body>").unwrap()..html.find("<script").unwrap()].to_owned()
    }

    /// Checks that the page's text contains these strings in order, and returns that text.
    #[track_caller]
    fn says(&self, query: &str, texts: &[&str]) -> String {
        let html = ["<bdi>", "</bdi>", "<code>", "</code>", "<b>", "</b>"]
            .iter()
            .fold(self.html(query), |html, inline| html.replace(inline, ""));
        let between_tags = html.split('<').filter_map(|part| Some(part.split_once('>')?.1));
        let words = between_tags.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ");
        texts.iter().fold(&*words, |rest, text| {
            rest.split_once(text).unwrap_or_else(|| panic!("no {text:?} in {rest:?}")).1
        });
        words
    }
}

#[test]
fn a_claim_without_a_lease_is_marked_and_its_master_is_not_folded() {
    let mut site = Site::new();
    let gone = masters::Command::FindId { namespace: site.namespace(), name: "gone".to_owned() };
    site.apply(Command::Masters(gone));
    let lease = site.master("a");
    site.source("git", &[]);
    site.source("svn", &[lease]);
    let find = masters::Command::FindId { namespace: site.namespace(), name: "hand@m".to_owned() };
    let Reply::Masters(masters::Reply::Id(master)) = site.apply(Command::Masters(find)) else {
        panic!("no id")
    };
    let (namespace, master) = (site.namespace(), Some(master));
    let claim = changesources::Command::SetMaster { namespace, changesource: 1, master };
    site.apply(Command::ChangeSources(claim));
    let texts = [
        "git hand@m",
        "no lease",
        "svn a",
        "m no lease",
        "a alive",
        "hand@m no lease",
        "1 inactive",
        "gone",
    ];
    let words = site.says("", &texts);
    assert_eq!(words.matches("no lease").count(), 3, "{words}");
}

// guarantee: status-without-quorum
#[test]
fn a_healthy_cluster_is_shown_in_order() {
    let mut site = Site::new();
    let leases = [site.master("a"), site.master("b")];
    site.source("git", &leases);
    site.source("svn", &[]);
    site.ask_for_lock("deploy", "make");
    site.ask_for_lock("deploy", "cron");
    let (from, to) = ("b".to_owned(), vec!["a".to_owned()]);
    let moved = FailOver { from, to, sources: 1200, took_ms: 1_900, ..FailOver::default() };
    let what = Some(What::FailOver(moved));
    site.events.push(Event { at_unix_ms: NOW_MS - 12_000, namespace: "ci".to_owned(), what });
    let git = changesources::get(&site.state, "default", 1).unwrap().unwrap();
    let texts = [
        "Seen by n1 at 2023-11-14 22:13:20 UTC",
        "Healthy at 2023-11-14 22:13:20 UTC One more node can fail. Leader n2 term 7 Voters healthy 3 of 3",
        "Warnings Last backup 3 h ago",
        "warning no master owns 1 change source: svn start a master. If a source is retired: holdfast",
        "1 of 2 owned",
        &format!("svn unowned git a {} b Masters", git.claimant.unwrap().token),
        "a alive 6.8 s left 1 change source b alive 6.8 s left nothing",
        "deploy make on pc for 3 min · fence",
        "· pid 9 cron on pc for 3 min · pid 9",
        "n2 leader healthy",
        "to n3 n1 0.3 ms 0.3 ms n2",
        "12 s ago Failover: 1,200 change sources went from b to a, 1.9 s after",
        "in namespace ci",
    ];
    assert!(!site.says("", &texts).contains("The lists are"));
}

// guarantee: status-without-quorum, inspectable-state
#[test]
fn a_full_cluster_shows_its_refusals_its_sizes_and_what_it_withholds() {
    let mut site = Site::new();
    site.ask_for_lock("deploy", "make");
    let succession = holdfast_machine::Succession {
        old_id: None,
        floor: 1000,
        random: 0,
        wall_ms: NOW_MS,
        members: &[],
    };
    site.state = site.state.into_successor(succession).unwrap();
    site.facts.health.verdict = Verdict::Degraded.into();
    let report = site.facts.health.members[1].report.as_mut().unwrap();
    report.alarms.push("any sentence".to_owned());
    report.push_alarm_kinds(AlarmKind::QuotaFull);
    let texts = [
        "Writes that add data are refused: the quota is full. One more node can fail.",
        "note lock deploy is withheld in namespace default for up to ",
        "Namespace Size Content default",
        "locks: 1 (",
    ];
    assert!(!site.says("", &texts).contains("Writes work"));
    let hidden = Sizes::read(&site.state, |name| name != "default").unwrap();
    assert!(hidden.rows.is_empty() && hidden.withheld.is_empty());
}

// guarantee: status-without-quorum
#[test]
fn trouble_has_the_words_and_remedies_of_doctor() {
    let mut site = Site::new();
    site.silence(3, Verdict::Degraded);
    site.facts.backup_unix_ms = 0;
    let report = site.facts.health.members[1].report.as_mut().unwrap();
    report.alarms.push("disk-low: 1 byte".to_owned());
    report.push_alarm_kinds(AlarmKind::DiskLow);
    let texts = [
        "Degraded",
        "No spare: one failure can stop writes. n3 unreachable 45 s, 1 alarm.",
        "problem the leader cannot reach n3: refused start n3",
        "problem alarm n2: disk-low: 1 byte free disk space on n2; see holdfast help disk-full",
        "warning the cluster knows of no backup",
        "n3 follower unreachable",
        "n1 0.3 ms failing 45 s",
    ];
    site.says("", &texts);
}

// guarantee: status-without-quorum
#[test]
fn without_a_quorum_the_lists_say_how_old_they_are() {
    let mut site = Site::new();
    site.source("git", &[]);
    site.silence(2, Verdict::NoQuorum);
    site.silence(3, Verdict::NoQuorum);
    let texts = [
        "No quorum",
        "1 of 3 voters answers (n1); n2 unreachable 45 s, n3 unreachable 45 s. n1 may only be cut off",
        "The cluster had no quorum when n1 answered",
        "bring back n2 or n3",
        "as n1 knew them 45 s ago",
        "git unowned",
    ];
    let words = site.says("", &texts);
    assert!(!words.contains("is lost") && !words.contains("are lost"), "it cannot know: {words}");
    site.facts.last_contact = Some(Duration::from_secs(50));
    site.says("", &["as n1 knew them 50 s ago"]);
    site.facts.last_contact = None;
    site.says("", &["from before n1 started"]);
    site.facts.health.verdict = Verdict::Unspecified.into();
    site.says("", &["No verdict", "run holdfast status"]);
}

// guarantee: status-without-quorum
#[test]
fn a_site_with_one_database_is_shown_from_its_records() {
    let mut site = Site::new();
    site.master("b");
    let takeover = json!({ "from": "a", "at": NOW.as_secs() - 180, "what": "claims" });
    let status = json!({
        "layout": "shared", "schedulers": ["all"], "change_sources": ["docs", "git"], "takeover": takeover,
    });
    site.store(MASTER_CLASS, "b", "status", &status);
    let hung = json!({ "master": "b", "overdue_since": NOW.as_secs() - 720, "limit": 600 });
    site.store(POLL_CLASS, "git", "poll", &hung);
    site.store(POLL_CLASS, "svn", "poll", &json!({ "finished_at": NOW.as_secs() - 12 }));
    let texts = [
        "git gets no new changes: its poll on b has run for 12 min (limit 10 min) on that master, end",
        "svn unowned 12 s ago git b never&ensp; overdue docs b",
        "2 change sources all shared claims of a, 3 min ago",
    ];
    assert!(!site.says("", &texts).contains("No alarms"));
}

// guarantee: consistent-site-status
#[test]
fn roles_a_drain_and_a_dead_master_are_shown() {
    let mut site = Site::new();
    let drain = json!({ "since": NOW.as_secs() - 180, "count": 1, "builds": ["<i> #7 on w"] });
    site.master("a");
    site.master("b");
    let dead = masters::Command::FindId { namespace: site.namespace(), name: "<i>".to_owned() };
    site.apply(Command::Masters(dead));
    for (name, role, drain) in
        [("a", "draining", Some(drain)), ("b", "active", None), ("<i>", "active", None)]
    {
        let configured = json!({ "change_sources": ["git"] });
        let status =
            json!({ "layout": "shared", "role": role, "drain": drain, "configured": configured });
        site.store(MASTER_CLASS, name, "status", &status);
    }
    site.store(POLL_CLASS, "cvs", "poll", &json!({}));
    let texts = [
        "no master runs 1 change source: git",
        "1 master down: &#60;i&#62;",
        "no other master can take over from b",
        "0 of 1 owned",
        "git unowned cvs not configured",
        "a draining for 3 min, waits for 1 build: &#60;i&#62; #7 on w draining",
        "b active",
        "&#60;i&#62; down",
    ];
    assert!(!site.says("", &texts).contains("No alarms"));
}

#[test]
fn a_source_shows_its_standbys_and_its_last_failover() {
    let mut site = Site::new();
    let leases = [site.master("a"), site.master("b")];
    site.source("docs", &leases[..1]);
    site.source("git", &leases);
    site.source("svn", &leases);
    let fence = |id| {
        changesources::get(&site.state, "default", id).unwrap().unwrap().claimant.unwrap().token
    };
    let what = Some(What::FailOver(FailOver {
        from: "<i>".to_owned(),
        to: vec!["a".to_owned()],
        first_source: "svn".to_owned(),
        sources: 1,

        first_revision: fence(1),
        last_revision: fence(2),
        took_ms: 1_900,
        ..FailOver::default()
    }));
    site.events.push(Event { at_unix_ms: NOW_MS - 12_000, namespace: site.namespace(), what });
    let last = "failover 12 s ago, from &#60;i&#62; took 1.9 s";
    site.says("", &[&format!("no standby {last} git a"), &format!("b {last} svn a"), "b Masters"]);
    assert!(site.html("").contains("mark plain\">failover<"), "a finished failover is no warning");
    for (planned, cell, line) in [
        (true, "handover 12 s ago, from &#60;i&#62; after 1.9 s without an owner", "Handover: "),
        (
            false,
            "forced move 12 s ago, from &#60;i&#62; 1.9 s after its last renewal",
            "Forced move: ",
        ),
    ] {
        let Some(What::FailOver(moved)) = &mut site.events[0].what else { panic!("no move") };
        (moved.planned, moved.forced) = (planned, !planned);
        assert!(!site.says("", &["Last change of owner", cell, line]).contains("failover 12 s"));
    }
    site.events[0].namespace = "other".to_owned();
    assert!(!site.says("", &[]).contains("Last change of owner"));
}

#[test]
fn events_say_only_what_happened() {
    let mut site = Site::new();
    let lease = site.master("z");
    site.source("git", &[lease]);
    let (from, to, first_source) = ("x".to_owned(), vec!["y".to_owned()], "git".to_owned());
    let moved = FailOver { from, to, first_source, sources: 1, ..FailOver::default() };
    let unowned =
        Unowned { from: "y".to_owned(), sources: 1, first_source: "git".to_owned(), revision: 1 };
    let all = [
        What::Unowned(unowned),
        What::FailOver(FailOver { planned: true, ..moved.clone() }),
        What::FailOver(FailOver { repeats: 3, ..moved }),
    ];
    let event = |what| Event {
        at_unix_ms: NOW_MS - 9000,
        namespace: "default".to_owned(),
        what: Some(what),
    };
    site.events = all.map(event).into();
    let texts = [
        "y left git without a successor",
        "Handover: git went from x to y",
        "git went from x to y 4 times",
    ];
    let words = site.says("", &texts);
    assert!(!words.contains("Last change of owner") && !words.contains("y in 0"), "{words}");
}

#[test]
fn remedies_name_their_namespace() {
    let mut site = Site::new();
    site.source("svn", &[]);
    site.says("", &["holdfast changesource remove NAME"]);
    site.namespace = "ci".to_owned();
    site.source("svn", &[]);
    site.says("namespace=ci", &["holdfast changesource remove --namespace ci NAME"]);
}

#[test]
fn an_upgrade_waits_for_a_node_that_is_down() {
    let mut site = Site::new();
    for report in site.facts.health.members.iter_mut().flat_map(|it| &mut it.report) {
        (report.cluster_level, report.supported_level, report.upgrade_pending) = (7, 8, true);
    }
    site.says("", &["feature level 7, rising to 8"]);
    site.silence(3, Verdict::Degraded);
    let waits = "feature level 7; level 8 waits for n3";
    site.says("", &["members replace n3. That ends the way back", waits, "Nodes At", waits]);
}

#[test]
fn empty_boxes_are_omitted_and_inactive_masters_folded() {
    let mut site = Site::new();
    assert_eq!(site.html("").matches("class=\"panel").count(), 2, "only nodes and links");
    site.master("b");
    site.apply(Command::Masters(masters::Command::FindId {
        namespace: site.namespace(),
        name: "a".to_owned(),
    }));
    site.says("", &["b alive", "1 inactive", "a inactive"]);
}

#[test]
fn skipped_changes_are_an_alarm() {
    let mut site = Site::new();
    site.master("b");
    let skipped = json!({ "count": 2, "newest": [{ "scheduler": "<i>", "what": "changes/7" }] });
    site.store(MASTER_CLASS, "b", "status", &json!({ "skipped": skipped }));
    let texts = ["has skipped changes/7", "2 changes are skipped in all", "admin retry"];
    assert!(!site.says("", &texts).contains("No alarms"));
    assert!(!site.html("").contains("<i>"));
}

#[test]
fn names_stay_text_wherever_they_appear() {
    let name = "<i>&\"'\n\u{202e}שלום";
    let shown = "<bdi>&#60;i&#62;&#38;&#34;&#39;<span class=\"control\" dir=\"ltr\">\\n</span>\
                 <span class=\"control\" dir=\"ltr\">\\u{202e}</span>שלום</bdi>";
    assert_eq!(name.isolated().to_string(), shown);
    let mut site = Site::new();
    let lease = site.master(name);
    site.source(name, &[lease]);
    site.ask_for_lock(name, "<i>");
    let takeover = json!({ "from": name, "at": 1, "what": name });
    site.store(
        MASTER_CLASS,
        name,
        "status",
        &json!({ "schedulers": [name], "takeover": takeover }),
    );
    site.store(POLL_CLASS, name, "poll", &json!({ "master": name, "overdue_since": 1 }));
    let (from, to, first_source) =
        (name.to_owned(), vec![name.to_owned(), "b".to_owned()], name.to_owned());
    let moved = FailOver { from, to, first_source, sources: 1, ..FailOver::default() };
    let (namespace, what) = (name.to_owned(), Some(What::FailOver(moved)));
    site.events.push(Event { at_unix_ms: 1, namespace, what });
    let html = site.html("");
    assert_eq!(html.matches(shown).count(), 13, "{html}");
    assert!(!html.contains("<i>") && !html.contains('\u{202e}'), "{html}");
    let asked = site.html("namespace=%22%3Ci%3E&q=%22%3Ci%3E&owner=%22%3Ci%3E");
    assert!(!asked.contains("<i>"), "{asked}");
}

#[test]
fn long_lists_are_paged_and_searched_as_a_whole() {
    let mut site = Site::new();
    let lease = site.master("Owner");
    (0..ROWS_MAX).for_each(|nth| site.source(&format!("git-{nth:02}"), &[lease]));
    assert!(!site.html("").contains("class=\"pager\""));
    site.source("last", &[]);
    assert!(!site.says("", &["last unowned git-00", "1–25 of 26"]).contains("git-24"));
    for beyond in ["sources=2", "sources=18446744073709551615"] {
        assert!(!site.says(beyond, &["git-24", "26–26 of 26"]).contains("git-23"));
    }
    site.says("sources=-1&utm=1", &["1–25 of 26"]);
    assert!(
        site.html("q=T").contains(r#"="?namespace=default&#38;q=T&#38;sources=2#sources">Next"#)
    );
    assert!(!site.says("q=24+oWNer", &["git-24"]).contains("git-23"));
    assert!(!site.says("owner=Owner", &["git-24"]).contains("unowned"));
    site.says("owner=Own", &["No change source matches"]);
    let words = |count| format!("q={}nothing", "git+".repeat(count));
    site.says(&words(SEARCH_WORDS_MAX - 1), &["No change source matches"]);
    site.says(&words(SEARCH_WORDS_MAX), &["git-24"]);
}

#[test]
fn a_long_queue_is_counted_and_still_searched() {
    let mut site = Site::new();
    site.ask_for_lock("a-quiet-one", "alone");
    (0..=PARTIES_MAX).for_each(|nth| site.ask_for_lock("busy", &format!("job-{nth}")));
    assert!(!site.says("", &["busy", "job-5", "a-quiet-one"]).contains("and 1 more"));
    site.ask_for_lock("busy", "hidden");
    assert!(
        !site.says("q=hidden", &["busy", "job-5", "and 1 more hidden"]).contains("a-quiet-one")
    );
    (PARTIES_MAX + 1..=NAMED_MAX).for_each(|_| site.ask_for_lock("busy", "late"));
    site.says("", &["and 96 more hidden", "late", "and 1 more"]);
}

#[test]
fn the_namespace_with_masters_is_shown_first() {
    let list = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    let chosen = |masters, locks, granted| {
        namespaces::first(&[list(masters), list(locks), list(granted)]).to_owned()
    };
    assert_eq!(chosen(&["ci", "default"], &[], &[]), "default");
    assert_eq!(chosen(&["prod"], &["default"], &[]), "prod");
    assert_eq!(chosen(&[], &[], &["mine"]), "mine");
    assert_eq!(chosen(&[], &[], &[]), "default");
}

#[test]
fn the_selector_has_a_limit_and_prefers_namespaces_with_unowned_sources() {
    let mut site = Site::new();
    for nth in 0..NAMESPACE_LINKS_MAX {
        site.namespace = format!("n-{nth:02}");
        site.master("a");
    }
    assert!(!site.says("", &["Namespace n-00", "n-11"]).contains("n-11 Show"));
    site.namespace = "z".to_owned();
    site.source("git", &[]);
    site.says("", &["Namespace n-00", "n-10 z 1 unowned Show"]);
}

/// A site with an owned source in `default`, and an owned and an unowned one in each of two other namespaces.
fn three_namespaces() -> Site {
    let mut site = Site::new();
    for name in ["default", "ci", SECRET] {
        site.namespace = name.to_owned();
        let lease = site.master("a");
        site.source(&format!("git-{name}"), &[lease]);
        if name != "default" {
            site.source(&format!("svn-{name}"), &[]);
            site.ask_for_lock("deploy", "make");
        }
    }
    site
}

#[test]
fn the_card_counts_all_namespaces_that_the_viewer_may_see() {
    let site = three_namespaces();
    let card = "Masters alive 2 Sources owned 2 of 3 1 unowned in ci";
    for query in ["", "namespace=ci", "namespace=empty"] {
        assert!(!site.says(query, &[card, "Namespace ci 1 unowned default"]).contains(SECRET));
    }
    let html = site.html("");
    assert!(html.contains(r#"<a href="?namespace=ci#sources" class="mark warn">2 of 3"#), "{html}");
    assert!(html.contains(r#"<main data-namespace="default">"#), "{html}");
}

#[test]
fn a_search_links_to_other_namespaces_and_outlasts_a_change_of_namespace() {
    let site = three_namespaces();
    let texts = ["Change source svn-ci and 1 more in namespace ci", "of this namespace matches"];
    site.says("q=-CI", &texts);
    let html = site.html("q=svn");
    assert!(html.contains(r#"href="?namespace=ci&#38;q=svn#sources"><bdi>svn-ci"#), "{html}");
    assert!(html.contains(r#"href="?namespace=ci&#38;q=svn#namespaces""#), "{html}");
    site.says("q=make", &["Lock deploy in namespace ci"]);
    let words = site.says("q=secret", &["No change source matches"]);
    assert!(!words.contains("Matches in other") && !site.html("").contains("elsewhere"));
}

#[test]
fn warnings_of_other_namespaces_are_linked_as_far_as_the_viewer_may_see_them() {
    let mut site = three_namespaces();
    let words = site.says("", &["Warnings", "other namespaces have warnings: ci Namespace"]);
    assert!(!words.contains("No alarms") && site.html("").contains("?namespace=ci#alarms"));
    assert!(!site.says("namespace=ci", &["no master owns 1"]).contains("other namespaces"));
    for name in ["d", "e", "f"] {
        assert!(!site.says("", &[]).contains("and 1 more Namespace"));
        site.namespace = name.to_owned();
        site.source("git", &[]);
    }
    site.says("", &["warnings: ci , d , e and 1 more Namespace"]);
}

#[test]
fn machines_are_shown_with_their_drains_and_link_to_just_their_sources() {
    let mut site = Site::new();
    for (source, master) in [("app", "app@m1"), ("mail", "mail@m10"), ("x@m1", "x@m1@m10")] {
        let lease = site.master(master);
        site.source(source, &[lease]);
    }
    site.master("mail@m1");
    site.master("mail@m2");
    let name = "app@<i>".to_owned();
    site.apply(Command::Masters(masters::Command::FindId { namespace: site.namespace(), name }));
    site.says("", &["No alarms", "m1 alive"]);
    site.store(DRAINS_CLASS, DRAINS_OBJECT, "m1", &json!(true));
    let texts = [
        "warning 1 machine drained: m1",
        "spread --resume MACHINE",
        "&#60;i&#62; down 0 nothing m1 drained 2 1 change source m2 alive 1 nothing m10 alive 2 2 change sources",
    ];
    site.says("", &texts);
    assert!(site.html("").contains(r#"href="?namespace=default&#38;machine=m1#sources""#));
    let words = site.says("machine=m1", &["Only those on m1", "app app@m1"]);
    assert!(!words.split("Machines").next().unwrap().contains("@m10"), "{words}");
}

#[test]
fn a_search_ignores_accents_in_names_and_in_its_words() {
    let mut site = Site::new();
    let lease = site.master("a");
    for name in ["café-dépôt", "cafe\u{301}-noir", "CAFE-plain", "other-straße"] {
        site.source(name, &[lease]);
    }
    site.ask_for_lock("café-lock", "make");
    for query in ["q=cafe", "q=CAFÉ", "q=cafe\u{301}"] {
        let words = site.says(query, &["CAFE-plain", "-noir", "café-dépôt", "café-lock"]);
        assert!(!words.contains("other-"), "{words}");
    }
    site.says("q=STRASSE", &["other-straße"]);
    let standby = site.master("Søren");
    site.source("Łódź", &[lease, standby]);
    site.says("q=lodz+soren", &["Łódź"]);
}

#[test]
fn a_namespace_that_does_not_exist_differs_from_one_without_masters() {
    let mut site = Site::new();
    site.namespace = "data".to_owned();
    site.store("cli", "demo", "greeting", &json!(1));
    site.says("namespace=dta", &["Namespace dta does not exist"]);
    site.says("namespace=data", &["Namespace data has no masters, change sources or locks"]);
    for query in ["", "namespace=default", "namespace=data", "namespace=secret"] {
        assert!(!site.says(query, &[]).contains("does not exist"), "{query}");
    }
}

#[test]
fn a_slow_link_is_named_and_its_node_not_given_up() {
    let mut site = Site::new();
    let delay = |site: &mut Site, round_trip_us| {
        let reports = site.facts.health.members.iter_mut().flat_map(|it| &mut it.report);
        let failing = reports.flat_map(|it| &mut it.links).filter(|link| link.failing);
        failing.for_each(|link| link.round_trip_us = Some(round_trip_us));
    };
    site.silence(3, Verdict::Degraded);
    delay(&mut site, 500_000);
    site.says("", &["start n3", "members replace n3"]);
    delay(&mut site, 500_001);
    let texts = ["the link from n2 to n3 is too slow", "check the network to n3", "0.3 ms slow"];
    assert!(!site.says("", &texts).contains("replace"));

    site.silence(2, Verdict::NoQuorum);
    delay(&mut site, 2_000_000);
    let texts = [
        "n1 to n2 is too slow, with a round trip of 2",
        "n1 may only be cut off: check the network to n2 and n3",
    ];
    assert!(!site.says("", &texts).contains("bring back"));
}

#[test]
fn a_node_whose_calls_have_just_begun_to_time_out_may_be_only_slow() {
    let mut site = Site::new();
    site.silence(3, Verdict::Degraded);
    let reports = site.facts.health.members.iter_mut().flat_map(|it| &mut it.report);
    reports.flat_map(|it| &mut it.links).for_each(|link| link.timed_out = link.failing);
    site.says("", &["start n3"]);
    site.facts.health.members[2].silent_ms = 14_000;
    let words = site.says("", &["n3 may be down, or only slow"]);
    assert!(!words.contains("start n3") && !words.contains("replace"), "{words}");
}

#[test]
fn findings_are_headed_by_the_worst_one() {
    let mut site = Site::new();
    site.facts.backup_unix_ms = 0;
    assert!(!site.says("", &["Warnings No backup yet"]).contains("Alarms"));
    site.silence(3, Verdict::Degraded);
    site.says("", &["Alarms No backup yet"]);
}

#[test]
fn just_after_an_election_the_card_neither_promises_writes_nor_blames_firewalls() {
    let mut site = Site::new();
    site.silence(3, Verdict::Degraded);
    site.says("", &["Writes work", "Voters healthy 2 of 3"]);
    site.facts.health.members[0].set_state(MemberState::NotReady);
    assert!(!site.says("", &["Writes may stall", "healthy 1 of 3"]).contains("Writes work"));

    site.facts.health.set_verdict(Verdict::NoQuorum);
    let follower =
        |node_id, error: &str| Follower { node_id, error: error.to_owned(), ..Follower::default() };
    let mut elect = |error| {
        let leader = site.facts.health.members[1].report.as_mut().unwrap();
        leader.followers = vec![follower(1, error), follower(3, "refused")];
        site.says("", &["n2 leads, but"])
    };
    assert!(!elect("").contains("firewalls"));
    assert!(elect("no answer").contains("check the firewalls"));
}

#[test]
fn commands_end_where_the_sentence_goes_on() {
    let text =
        "see holdfast help members invite, or holdfast local join for a <local> one: holdfast ps";
    let marked = "see <code>holdfast help members invite</code>, or <code>holdfast local join</code> for a \
                  &#60;local&#62; one: <code>holdfast ps</code>";
    assert_eq!(text.with_commands().to_string(), marked);
    assert_eq!(Clock(u64::MAX).to_string(), "an unknown time");
}
