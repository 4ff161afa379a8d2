//! The outcomes of a commit: applied, busy, conflict or uncertain. Committing again resolves an uncertain commit, and
//! applies it exactly once.
// guarantee: commit-outcomes, three-outcomes

use std::assert_matches;
use std::time::{Duration, Instant};

use holdfast_client::Error;
use holdfast_client::stm::{CommitError, Interrupt, Key, TransactError, Value};
use tonic::Code;

use crate::fake::{Action, Node, SESSION, SHORT, Seen, client, client_of, closed_address, in_time};
use crate::scale::{HANG, bound, is_timed, timed};

const BUDGET: Duration = Duration::from_millis(500);

fn key(name: &str) -> Key {
    Key::new(name).expect("a short key")
}

/// Reads the variable x and sets the local copy to `number`, without committing.
async fn changed(client: &holdfast_client::Client, number: u32) -> Result<Value, Error> {
    let mut x = client.stm().with_budget(HANG).usevar(&key("x")).await?;
    x.set(&number).expect("a number is JSON");
    Ok(x)
}

fn numbers(node: &Node) -> Vec<(u64, u64)> {
    node.seen("commit").iter().map(Seen::number).collect()
}

// After a lost reply, the commit is resent with the same seq.
// guarantee: commit-outcomes
#[tokio::test]
async fn lost_reply_is_asked_for_again() -> Result<(), Error> {
    let node = Node::start(1).await;
    node.on("commit", [Action::applied_then(Action::Cut), Action::Grant]);
    let client = client(&[&node]);
    let mut x = changed(&client, 7).await?;
    let revision = in_time(x.commit()).await.expect("it was applied");
    assert_eq!((x.version(), x.mod_revision()), (1, revision), "the copy follows");
    assert!(!x.is_changed());
    assert_eq!(numbers(&node), [(SESSION, 1), (SESSION, 1)]);
    assert!(node.seen("commit")[1].is_resent());
    Ok(())
}

// Like a commit, the read fails once the retry budget is used up, rather than after the client's time-out.
#[tokio::test]
async fn reading_a_copy_fails_within_the_budget_if_no_node_can_be_reached() {
    let store = client_of(vec![closed_address()]).with_timeout(Duration::from_secs(600)).stm();
    let store = store.with_budget(BUDGET);
    let begun = Instant::now();
    let errors = [
        in_time(store.usevar(&key("x"))).await.map(drop).expect_err("nobody listens"),
        in_time(store.using([key("x"), key("y")])).await.map(drop).expect_err("nobody listens"),
    ];
    assert!(begun.elapsed() >= 2 * BUDGET);
    assert!(errors.iter().all(|e| matches!(e, Error::Unavailable { .. })), "{errors:?}");
}

// `BusyRetry` is returned within the retry budget, and only for a commit that can never be applied.
// guarantee: commit-outcomes
#[tokio::test]
async fn busy_is_said_within_the_budget() -> Result<(), Error> {
    let node = Node::start(1).await;
    node.on("commit", [node.no_leader()]);
    let client = client(&[&node]);
    // Open the session first, so that opening does not use up the retry budget.
    client.state().set(1, "key", "value").await?;
    // Attempts get four fifths of the budget.
    let budget = timed(BUDGET, SHORT * 5 / 4);
    let mut x = client.stm().with_budget(budget).usevar(&key("x")).await?;
    x.set(&7).expect("a number is JSON");
    let began = Instant::now();
    let error = node.limit_attempts("commit", 3, x.commit()).await.expect_err("there is no leader");
    assert_matches!(&error, CommitError::BusyRetry { .. });
    let took = began.elapsed();
    assert!(took >= budget && took < bound(budget + Duration::from_millis(500)), "{took:?}");
    assert!(x.is_changed() && x.version() == 0, "nothing was committed");
    // The node may hold the commit for almost the request's whole timeout, which must therefore be shorter than the
    // client's retry budget. In a past bug, a rejection came 10 ms late, leaving the outcome unknown.
    let told = node.seen("commit")[0].timeout;
    assert!(
        told <= budget - Duration::from_millis(20) && (told > budget / 2 || !is_timed()),
        "{told:?}"
    );
    // After `BusyRetry`, committing again sends a new write instead of resending the rejected one.
    node.always(Action::Grant);
    in_time(x.commit()).await.expect("there is one again");
    assert_eq!(x.version(), 1);

    let client = client_of(vec![closed_address()]);
    let nobody = client.with_timeout(BUDGET).stm().usevar(&key("x")).await;
    assert_matches!(nobody, Err(Error::Unavailable { .. }));
    Ok(())
}

// A commit that may have been applied is reported as uncertain, and committing again resolves it.
// guarantee: commit-outcomes
#[tokio::test]
async fn uncertain_commit_is_settled_by_committing_again() -> Result<(), Error> {
    let node = Node::start(1).await;
    node.on("commit", [Action::applied_then(Action::Hang)]);
    let client = client(&[&node]).with_timeout(SHORT);
    let mut x = changed(&client, 7).await?;
    for _ in 0..2 {
        let error = in_time(x.commit()).await.expect_err("no answer");
        assert_matches!(&error, CommitError::CommitUncertain { .. });
    }
    assert!(x.is_changed() && x.version() == 0);

    // Other writes continue meanwhile, in a new session.
    node.always(Action::Grant);
    let mut other = client.stm().with_budget(HANG).usevar(&key("other")).await?;
    other.set(&1).expect("JSON");
    in_time(other.commit()).await.expect("nothing is in its way");

    let revision = in_time(x.commit()).await.expect("it was applied once");
    assert_eq!((x.version(), x.mod_revision()), (1, revision));
    let numbers = numbers(&node);
    let (own, others): (Vec<_>, Vec<_>) =
        numbers.iter().copied().partition(|number| *number == (SESSION, 1));
    assert!(own.len() >= 3, "{numbers:?}");
    assert_eq!(others, [(SESSION + 1, 1)]);
    let found = client.stm().usevar(&key("x")).await?;
    assert_eq!((found.version(), found.get::<u32>()), (1, Ok(Some(7))));
    Ok(())
}

// If the copy is edited after an uncertain commit, that commit is resolved before the edits are committed.
// guarantee: commit-outcomes
#[tokio::test]
async fn later_change_is_committed_after_the_uncertain_one() -> Result<(), Error> {
    let node = Node::start(1).await;
    node.on("commit", [Action::applied_then(Action::Hang)]);
    let client = client(&[&node]).with_timeout(SHORT);
    let mut x = changed(&client, 7).await?;
    in_time(x.commit()).await.expect_err("no answer");
    x.set(&8).expect("JSON");
    node.always(Action::Grant);
    in_time(x.commit()).await.expect("both");
    assert_eq!(x.version(), 2);
    assert_eq!(client.stm().usevar(&key("x")).await?.get::<u32>(), Ok(Some(8)));
    Ok(())
}

// Committing again also resolves a commit whose future was dropped.
// guarantee: commit-outcomes
#[tokio::test]
async fn dropped_commit_is_settled_by_committing_again() -> Result<(), Error> {
    let node = Node::start(1).await;
    node.on("commit", [Action::applied_then(Action::Hang), Action::Grant]);
    let client = client(&[&node]);
    let mut x = changed(&client, 7).await?;
    tokio::select! {
        _ = x.commit() => panic!("it hangs"),
        _ = node.await_seen("commit", 1) => {}
    }
    in_time(x.commit()).await.expect("it was applied once");
    assert_eq!(x.version(), 1);
    assert_eq!(numbers(&node), [(SESSION, 1), (SESSION, 1)]);
    Ok(())
}

// An attempt whose reply was lost may have been applied, so a later rejection must not result in `BusyRetry`.
// guarantee: commit-outcomes
#[tokio::test]
async fn commit_is_not_busy_once_an_attempt_was_lost() -> Result<(), Error> {
    let node = Node::start(1).await;
    node.on("commit", [Action::applied_then(Action::Cut), node.no_leader()]);
    let client = client(&[&node]).with_timeout(SHORT);
    let mut x = changed(&client, 7).await?;
    let error = in_time(x.commit()).await.expect_err("nobody knows");
    assert_matches!(&error, CommitError::CommitUncertain { .. });
    Ok(())
}

// When a session expires, the cluster forgets whether the session's commits were applied. The client then rereads
// the variable: if it is unchanged, the commit was not applied.
// guarantee: commit-outcomes
#[tokio::test]
async fn variables_tell_of_a_commit_whose_session_is_gone() -> Result<(), Error> {
    for was_applied in [false, true] {
        let node = Node::start(1).await;
        let client = client(&[&node]);
        let mut x = changed(&client, 1).await?;
        in_time(x.commit()).await.expect("nothing is in its way");
        let expired = node.refusal(Code::FailedPrecondition, "SESSION_EXPIRED");
        let lost = if was_applied { Action::applied_then(Action::Cut) } else { Action::Cut };
        node.on("commit", [lost, expired, Action::Grant]);
        x.set(&2).expect("JSON");
        let error = in_time(x.commit()).await.expect_err("the session is gone");
        match was_applied {
            false => assert_matches!(&error, CommitError::BusyRetry { .. }),
            // The variable has changed, but another client could have changed it, so the outcome stays unknown.
            true => {
                assert_matches!(&error, CommitError::CommitUncertain { .. });
                assert!(error.to_string().contains("read the variables again"), "{error}");
            }
        }
    }
    Ok(())
}

// guarantee: commit-outcomes
#[tokio::test]
async fn conflict_names_the_variables_and_carries_them() -> Result<(), Error> {
    let node = Node::start(1).await;
    let client = client(&[&node]);
    let mut one = changed(&client, 1).await?;
    let mut two = changed(&client, 2).await?;
    in_time(one.commit()).await.expect("it is the first");
    let error = in_time(two.commit()).await.expect_err("it is the second");
    assert_eq!(error.to_string(), "nothing was committed: others have changed 'x'");
    let CommitError::ConcurrentUpdate(conflict) = error else { panic!("{error:?}") };
    let found = &conflict.variables[0];
    assert_eq!((found.version, found.mod_revision), (1, one.mod_revision()));
    assert_eq!(found.content.as_ref().map(|c| c.bytes().to_vec()), Some(b"1".to_vec()));
    Ok(())
}

// Resending the commit of a transaction with an unknown outcome reveals the outcome, and applies it only once.
// guarantee: isolated-transactions
#[tokio::test]
async fn uncertain_transaction_can_be_settled() -> Result<(), Error> {
    let node = Node::start(1).await;
    node.on("commit", [Action::applied_then(Action::Hang)]);
    let store = client(&[&node]).with_timeout(SHORT).stm().with_budget(HANG);
    let done = store.transact(|transaction| async move {
        let counted = transaction.get::<u32>(&key("n")).await?.unwrap_or(0);
        transaction.put(&key("n"), &(counted + 1))?;
        Ok::<_, Interrupt>(())
    });
    let Err(TransactError::Uncertain { mut commit, .. }) = in_time(done).await else {
        panic!("nobody has answered");
    };
    node.always(Action::Grant);
    let revision = in_time(commit.commit()).await.expect("it was applied");
    assert_eq!(in_time(commit.commit()).await.expect("it stays so"), revision);
    assert_eq!(store.usevar(&key("n")).await?.version(), 1);
    assert!(numbers(&node).iter().all(|number| *number == (SESSION, 1)));
    Ok(())
}

#[tokio::test]
async fn write_257_goes_on_when_the_commit_ahead_becomes_uncertain() -> Result<(), Error> {
    let node = Node::start(1).await;
    node.on("commit", [Action::Hang]);
    let client = client(&[&node]);
    let (mut x, state) = (changed(&client, 7).await?, client.state());
    let mut last = Box::pin(state.set(1, "key", "last"));
    let fill_window = async {
        node.await_seen("commit", 1).await;
        futures::future::try_join_all((0..255).map(|_| state.set(1, "key", "value"))).await?;
        assert!(futures::poll!(&mut last).is_pending());
        Ok::<_, Error>(())
    };
    tokio::select! {
        ended = x.commit() => panic!("{ended:?}"),
        filled = fill_window => filled?,
    }
    in_time(last).await?;
    assert_eq!(node.seen("set_state")[255].number(), (SESSION + 1, 1));
    Ok(())
}
