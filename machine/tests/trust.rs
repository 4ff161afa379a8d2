//! Tests the limits on credentials, invitations and the seed. Also tests that removing a resource, such
//! as a session or a lease, removes the row that records its owner.
// guarantee: single-use-join, credentials-own-their-sessions

use std::assert_matches;
use std::ops::Range;

use holdfast_machine::limits::{CREDENTIALS_MAX, SEED_NAMES_MAX};
use holdfast_machine::owners::Owned;
use holdfast_machine::trust::{self, Authority, Command as Trust, Credential, Denial, Role};
use holdfast_machine::{
    Admission, Command, Origin, Reply, Request, State, Succession, objects, sessions,
};

use crate::support::{Cluster, NAMESPACE};

fn hash(number: u64) -> trust::SecretHash {
    blake3::hash(&number.to_be_bytes()).into()
}

fn authority(bytes: usize) -> Authority {
    Authority { certificate: String::new(), key: vec![0; bytes] }
}

fn succession(floor: u64) -> Succession<'static> {
    Succession { old_id: None, floor, random: 0, wall_ms: 0, members: b"" }
}

fn secured() -> Cluster {
    let mut cluster = Cluster::new();
    assert_eq!(run(&mut cluster, Trust::Revoke { id: 1 }), Err(Denial::NotSecured));
    let secure = |bytes| Trust::Secure { authority: authority(bytes), admin: hash(0) };
    assert!(cluster.run(Command::Trust(secure(8193))).is_err());
    assert_eq!(run(&mut cluster, secure(8192)), Ok(()));
    assert_eq!(run(&mut cluster, secure(1)), Err(Denial::AlreadySecured));
    cluster
}

/// Runs a command twice and asserts that the replies are equal, because `Trust` commands must be idempotent.
fn run(cluster: &mut Cluster, command: Trust) -> trust::Reply {
    let first = cluster.run(Command::Trust(command.clone()));
    assert_eq!(cluster.run(Command::Trust(command)), first);
    let Ok(Reply::Trust(reply)) = first else { panic!("{first:?}") };
    reply
}

fn client(name: &str, number: u64, namespaces: Vec<String>) -> Trust {
    Trust::Add(Credential {
        name: name.to_owned(),
        hash: hash(number),
        role: Role::Client,
        namespaces,
    })
}

#[test]
fn credentials_have_limits() {
    let cluster = &mut secured();
    let spaces = |count, bytes| vec!["n".repeat(bytes); count];
    for name in ["", ".a", "-a", "a/b", "a\n", "ä", &"a".repeat(65)] {
        assert_eq!(run(cluster, client(name, 1, spaces(1, 1))), Err(Denial::BadName), "{name}");
    }
    for namespaces in [spaces(0, 1), spaces(65, 1), spaces(3, 683)] {
        assert_eq!(run(cluster, client("a", 1, namespaces)), Err(Denial::BadNamespaces));
    }
    assert_eq!(run(cluster, client(&"a".repeat(64), 1, spaces(64, 32))), Ok(()));
    for (name, number) in [("admin", 2), ("other", 0)] {
        assert_eq!(
            run(cluster, client(name, number, spaces(1, 1))),
            Err(Denial::Exists("admin".to_owned()))
        );
    }
    for number in 2..=CREDENTIALS_MAX {
        let expected = if number < CREDENTIALS_MAX { Ok(()) } else { Err(Denial::TooMany) };
        assert_eq!(run(cluster, client(&number.to_string(), number, spaces(1, 1))), expected);
    }
    let partial =
        Trust::Renew { authority: authority(1), hashes: [("admin".to_owned(), [1; 32])].into() };
    assert_matches!(run(cluster, partial), Err(Denial::NotRenewed(_)));
    assert_eq!(trust::authority(&cluster.state), Ok(Some(authority(8192))));
}

#[test]
fn an_invitation_admits_one_key_until_its_deadline() {
    let cluster = &mut secured();
    let invite = |number| Trust::Invite { hash: hash(number), ttl_ms: 3_600_000 };
    let redeem = |key: &str| Trust::Redeem { hash: hash(0), key: key.to_owned() };
    (0..CREDENTIALS_MAX).for_each(|number| assert_eq!(run(cluster, invite(number)), Ok(())));
    assert_eq!(run(cluster, invite(CREDENTIALS_MAX)), Err(Denial::TooMany));
    assert_eq!(run(cluster, redeem("a")), Ok(()));
    assert_eq!(run(cluster, invite(0)), Ok(()));
    assert_eq!(run(cluster, redeem("b")), Err(Denial::Used));
    let row = trust::invitation(&cluster.state, &hash(0)).unwrap().unwrap();
    assert_eq!(
        [3_599_999, 3_600_000].map(|now| row.admits("a", now)),
        [Ok(()), Err(Denial::Expired)]
    );
    assert_eq!(run(cluster, Trust::Dismiss { key: "a".to_owned() }), Ok(()));
    assert_eq!(run(cluster, redeem("a")), Err(Denial::Revoked));
    assert_eq!(run(cluster, invite(CREDENTIALS_MAX)), Ok(()));
    assert_eq!(run(cluster, redeem("a")), Err(Denial::UnknownInvitation));
}

fn seed(hash: Option<trust::SecretHash>, admit: Range<usize>, revoke: Range<usize>) -> Trust {
    let [admit, revoke] = [admit, revoke].map(|nths| nths.map(|nth| format!("n{nth}:1")).collect());
    Trust::Seed { hash, admit, revoke }
}

#[test]
fn a_seed_has_a_limit_of_names_and_ends_with_its_ca() {
    let (cluster, max) = (&mut secured(), SEED_NAMES_MAX);
    let stored = |cluster: &Cluster| {
        let seed = trust::seed(&cluster.state).unwrap();
        (seed.hash, seed.names.len())
    };
    assert_eq!(run(cluster, seed(Some(hash(1)), 0..max, 0..0)), Ok(()));
    assert_eq!(run(cluster, seed(Some(hash(2)), 0..max + 1, 0..0)), Err(Denial::TooManyNames(65)));
    assert_eq!(run(cluster, seed(None, max..max + 1, 0..2)), Ok(()));
    assert_eq!(stored(cluster), (Some(hash(1)), max - 1));

    let hashes = [("admin".to_owned(), hash(3))].into();
    let renew = Trust::Renew { authority: authority(1), hashes };
    assert_eq!(run(cluster, renew.clone()), Ok(()));
    assert_eq!(stored(cluster), (None, max - 1));
    assert_eq!(run(cluster, seed(Some(hash(2)), 0..0, 0..0)), Ok(()));
    assert_eq!(run(cluster, renew), Ok(()));
    assert_eq!(stored(cluster), (Some(hash(2)), max - 1));
}

#[test]
fn a_seeded_state_counts_from_its_floor_and_a_successor_keeps_the_seed() {
    let seeded = |names| {
        let secure = Trust::Secure { authority: authority(1), admin: hash(0) };
        State::seeded(succession(100), [secure, seed(Some(hash(1)), 0..names, 0..0)]).unwrap()
    };
    assert_eq!(seeded(SEED_NAMES_MAX + 1), None);
    let state = seeded(3).unwrap();
    assert_eq!((state.header().revision, state.audit()), (100, Ok(Vec::new())));
    let later = state.clone().into_successor(succession(200)).unwrap();
    assert_eq!(trust::seed(&later), trust::seed(&state));
}

#[test]
fn owners_are_inherited_and_end_with_what_they_own() {
    let (mut cluster, owner) = (secured(), trust::id_of(&hash(1)));
    assert_eq!(run(&mut cluster, client("ci", 1, vec![NAMESPACE.to_owned()])), Ok(()));
    let open = Command::Session(sessions::Command::OpenFor { idle_ms: 60_000, owner });
    let mut upload = Request {
        origin: Some(Origin { session: 2, seq: 1, first_incomplete: 1, resent: false }),
        command: Command::Objects(objects::Command::OpenUpload {
            namespace: NAMESPACE.to_owned(),
            idle_ms: 60_000,
        }),
    };
    cluster.apply(vec![Request { origin: None, command: open }, upload.clone()]);
    assert_eq!(Owned::Upload.owner(&cluster.state, 3), Ok(Some(owner)));

    assert_matches!(cluster.state.admit(&mut upload), Admission::AnswerNow(_));
    assert_eq!(run(&mut cluster, Trust::Remove { name: "ci".to_owned() }), Ok(()));
    assert_matches!(cluster.state.admit(&mut upload), Admission::Refuse(_));

    let later = cluster.state.into_successor(succession(100)).unwrap();
    assert_eq!(
        [Owned::Session.owner(&later, 2), Owned::Upload.owner(&later, 3)],
        [Ok(None), Ok(None)]
    );
    assert_eq!(later.audit(), Ok(Vec::new()));
}

/// Invitations expire on the cluster clock, so an idle leader must advance it. Otherwise each change of leader would
/// give an invitation its full lifetime again.
#[test]
fn the_clock_runs_until_the_last_invitation_expires() {
    let mut cluster = secured();
    for (number, ttl_ms) in [(1, 3_600_000), (2, 1_000)] {
        assert_eq!(run(&mut cluster, Trust::Invite { hash: hash(number), ttl_ms }), Ok(()));
    }
    let mut tick = |clock_ms| {
        cluster.clock_ms = clock_ms;
        cluster.apply(vec![]);
        (cluster.state.next_deadline_ms(), cluster.state.has_lease())
    };
    assert_eq!(tick(3_599_999), (Some(3_600_000), true));
    assert_eq!(tick(3_600_000), (None, false));
}
