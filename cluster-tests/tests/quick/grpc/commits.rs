//! `CommitState`, a conditional delete, a lost create and a list with a prefix, through the generated client.
// guarantee: state-commits, bounded-resources

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Cluster, connect};
use holdfast_machine::limits::{COMMIT_BYTES_MAX, COMMIT_STEPS_MAX, REPLY_VALUE_BYTES_MAX};
use holdfast_proto::v1;
use holdfast_proto::v1::state_step::Step::{self, Delete, ExpectRevision, Put};
use holdfast_proto::v1::watch_client::WatchClient;
use tonic::Code;
use tonic::transport::Channel;

use crate::support::raw::{Answer, Raw, refused};

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_forwards_them_up_to_their_limits() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let channel = connect(&cluster.endpoint(cluster.follower().await?)).await?;
    let mut raw = Raw::on(channel.clone()).await?;
    bad_steps_are_refused(&mut raw).await.context("bad steps")?;
    a_create_says_that_its_winner_is_gone(&mut raw, channel.clone()).await.context("create")?;
    the_largest_reaches_a_watcher_whole(&mut raw, channel).await.context("largest")?;
    a_delete_can_have_a_condition(&mut raw).await.context("delete")?;
    a_list_can_have_a_prefix(&mut raw).await.context("list")?;
    cluster.finish().await
}

fn step(object: &str, name: &str, step: Step) -> v1::StateStep {
    let [object_name, class_name, name] = [object, "c", name].map(str::to_owned);
    v1::StateStep { object_name, class_name, name, step: Some(step), expire_ms: 0 }
}

async fn commit(raw: &mut Raw, steps: Vec<v1::StateStep>) -> Answer<v1::CommitStateResponse> {
    let request = v1::CommitStateRequest { context: raw.context(), steps, ..Default::default() };
    Ok(raw.state.commit_state(request).await?.into_inner())
}

async fn bad_steps_are_refused(raw: &mut Raw) -> anyhow::Result<()> {
    let (put, before) = (step("o", "k", Put(vec![])), raw.revision().await?);
    for bad in [
        v1::StateStep { step: None, ..put.clone() },
        step("o", "l", Delete(false)),
        v1::StateStep { expire_ms: 1000, ..step("o", "l", Delete(true)) },
        v1::StateStep { expire_ms: 1000, ..step("o", "l", ExpectRevision(0)) },
    ] {
        let answer = commit(raw, vec![put.clone(), bad]).await;
        ensure!(
            answer.as_ref().is_err_and(|it| it.message().starts_with("steps[1] ")),
            "{answer:?}"
        );
        refused(answer, Code::InvalidArgument, "BAD_REQUEST", &[])?;
    }
    let fields = [("field", "steps"), ("actual", "257"), ("allowed", "256")];
    let answer = commit(raw, vec![put; COMMIT_STEPS_MAX + 1]).await;
    refused(answer, Code::ResourceExhausted, "TRANSACTION_TOO_LARGE", &fields)?;
    ensure!(raw.revision().await? == before, "a refused call changed something");
    Ok(())
}

async fn the_largest_reaches_a_watcher_whole(
    raw: &mut Raw,
    channel: Channel,
) -> anyhow::Result<()> {
    let all = |kind: &dyn Fn(usize) -> Step| {
        Vec::from_iter((0..COMMIT_STEPS_MAX).map(|nth| step("o", &format!("{nth:03}"), kind(nth))))
    };
    let bytes = COMMIT_BYTES_MAX / COMMIT_STEPS_MAX - "oc000".len();
    let answer = commit(raw, all(&|nth| Put(vec![7; bytes + usize::from(nth == 0)]))).await;
    let fields = [("field", "bytes"), ("actual", "8388609"), ("allowed", "8388608")];
    refused(answer, Code::ResourceExhausted, "TRANSACTION_TOO_LARGE", &fields)?;

    let mut watcher = WatchClient::new(channel).max_decoding_message_size(16 << 20);
    let mut watch = watcher.watch(v1::WatchRequest::default()).await?.into_inner();
    let answer = commit(raw, all(&|_| Put(vec![7; bytes]))).await?;
    ensure!(answer.committed, "{answer:?}");
    let mod_revision = answer.header.context("a header")?.revision;
    let mut events = Vec::new();
    while events.is_empty() {
        events = watch.message().await?.context("the watch has ended")?.events;
    }
    assert_eq!(events.len(), 1 + COMMIT_STEPS_MAX, "the object and its values");
    assert!(events.iter().all(|event| event.revision == mod_revision));

    let answer = commit(raw, all(&|_| ExpectRevision(0))).await?;
    let failed = (0..).map(|nth| v1::FailedExpectation { nth, mod_revision });
    assert!(!answer.committed && answer.failed.into_iter().eq(failed.take(COMMIT_STEPS_MAX)));
    Ok(())
}

async fn a_delete_can_have_a_condition(raw: &mut Raw) -> anyhow::Result<()> {
    let (object_id, mut state) = (raw.object("deleted", "c").await?, raw.state.clone());
    raw.set(object_id, "k", b"1").await?;
    let present = raw.get(object_id, "k").await?.mod_revision;
    let mut request = |object_id, revision| v1::DeleteStateRequest {
        context: raw.context(),
        object_id,
        name: "k".to_owned(),
        if_revision: Some(revision),
        ..Default::default()
    };
    let fence = Some(v1::Fence { lock: "l".to_owned(), token: 1, ..Default::default() });
    let stale = state.delete_state(v1::DeleteStateRequest { fence, ..request(object_id, present) });
    refused(stale.await, Code::FailedPrecondition, "LOCK_LOST", &[])?;
    let unknown = state.delete_state(request(1_000_000, 0)).await;
    refused(unknown, Code::NotFound, "UNKNOWN_OBJECT", &[])?;
    for (revision, expected) in [
        (0, (false, true, present)),
        (present + 1, (false, true, present)),
        (present, (true, false, 0)),
        (present, (false, true, 0)),
        (0, (false, false, 0)),
    ] {
        let answer = state.delete_state(request(object_id, revision)).await?.into_inner();
        assert_eq!((answer.deleted, answer.is_mismatch, answer.mod_revision), expected);
    }
    Ok(())
}

async fn a_create_says_that_its_winner_is_gone(
    raw: &mut Raw,
    channel: Channel,
) -> anyhow::Result<()> {
    let object_id = raw.object("created", "c").await?;
    let mut other = Raw::on(channel).await?;
    other.set(object_id, "k", &[7; REPLY_VALUE_BYTES_MAX + 1]).await?;
    // A resent write has its outcome stored, so the node can be asked for that outcome once the winner has gone.
    let context = raw.context().map(|it| v1::WriteContext { resent: true, ..it });
    let create =
        v1::CreateStateRequest { context, object_id, name: "k".to_owned(), ..Default::default() };
    let mut lose = async || {
        let answer = raw.state.create_state(create.clone()).await?.into_inner();
        anyhow::Ok((answer.created, answer.value.len(), answer.is_gone))
    };
    assert_eq!(lose().await?, (false, REPLY_VALUE_BYTES_MAX + 1, false));
    other.set(object_id, "k", b"").await?;
    assert_eq!(lose().await?, (false, 0, false));
    commit(&mut other, vec![step("created", "k", Delete(true))]).await?;
    assert_eq!(lose().await?, (false, 0, true));
    Ok(())
}

async fn a_list_can_have_a_prefix(raw: &mut Raw) -> anyhow::Result<()> {
    let keys = ["a", "b", "b\0", "b/1", "c"];
    commit(raw, keys.map(|key| step("listed", key, Put(vec![]))).into()).await?;
    let object_id = raw.object("listed", "c").await?;
    for (prefix, after, expected, more) in [
        ("b", "", &keys[1..3], true),
        ("b", "b", &keys[2..4], false),
        ("b\0", "a", &keys[2..3], false),
        ("b", "c", &[], false),
    ] {
        let (prefix, after_name) = (prefix.to_owned(), after.to_owned());
        let request =
            v1::ListStateRequest { object_id, prefix, after_name, limit: 2, ..Default::default() };
        let page = raw.state.list_state(request).await?.into_inner();
        let names = Vec::from_iter(page.items.iter().map(|item| item.name.as_str()));
        assert_eq!((&names[..], page.more), (expected, more));
    }
    Ok(())
}
