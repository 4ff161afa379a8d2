//! Tests `ClusterStore` against nodes that drop connections, lose uploads or refuse calls.
// guarantee: atomic-saves, unavailable-is-not-missing

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use holdfast_client::persistence::{ClusterStore, Error, Filter, Id, Object, Store};
use holdfast_client::{Applied, ClientConfig};
use holdfast_proto::v1;
use tonic::{Code, Status};

use crate::fake::{Action, Node, SHORT, Seen, closed_address, in_time, patient};
use crate::persistence::contract;
use crate::scale::HANG;

const KIB: usize = 1 << 10;
const CHUNK: usize = 512 * KIB;

/// A cluster of one node, and a store on it.
pub(crate) async fn cluster() -> (Node, ClusterStore) {
    let node = Node::start(1).await;
    let store = store(&node.address, HANG);
    (node, store)
}

pub(crate) fn store(address: &str, wait: Duration) -> ClusterStore {
    ClusterStore::new(ClientConfig { call_timeout: wait, ..patient(vec![address.to_owned()]) })
}

/// Makes the next response streams of method `call` break. Stream `i` breaks after `parts[i]` messages.
pub(crate) fn break_streams(node: &Node, call: &'static str, parts: &[usize]) {
    node.on(call, parts.iter().copied().map(Action::BreakAfter).chain([Action::Grant]));
}

fn large(chunks: usize) -> Object {
    let byte = |at: usize| u8::try_from((at / CHUNK * 7 + at) % 256).expect("below 256");
    Object::new("Large", (0..chunks * CHUNK).map(byte).collect::<Vec<u8>>())
}

/// Makes the node end each upload stream after `answers` replies. The next message is stored, but gets no reply.
fn end_uploads_after(node: &Node, answers: usize) {
    node.script(move |seen| match seen.call {
        "upload" if seen.position == answers => Action::applied_then(Action::Fail(Status::ok(""))),
        _ => Action::Grant,
    });
}

async fn comes_back(store: &ClusterStore, object: &Object) {
    let id = object.id().expect("it was saved");
    let found = store.load(id).await.expect("it is there").into_root();
    assert!(found.body == object.body, "it came back otherwise");
}

#[tokio::test(flavor = "multi_thread")]
async fn client_of_a_cluster_keeps_the_contract() {
    let node = Node::start(1).await;
    let open = |place: &str| -> Arc<dyn Store> {
        let mut config = ClientConfig::new([&node.address]);
        config.namespace = place.to_owned();
        Arc::new(ClusterStore::new(config))
    };
    contract::all(&open).await;
}

// Only unacknowledged pieces are sent again.
// guarantee: atomic-saves
#[tokio::test(flavor = "multi_thread")]
async fn broken_upload_goes_on_behind_what_was_answered() {
    let (node, store) = cluster().await;
    end_uploads_after(&node, 3);
    let object = large(20);
    in_time(store.save(&object)).await.expect("it goes on");
    comes_back(&store, &object).await;
    assert_eq!(node.seen("open_upload").len(), 1);
    assert_eq!(store.progress().bytes().0, (40 * CHUNK) as u64);
    let number = |seen: &Seen| seen.request::<v1::UploadRequest>().number;
    let messages = node.seen("upload");
    let streams = messages.chunk_by(|_, next| next.position > 0);
    let streams: Vec<Vec<u64>> =
        streams.map(|stream| stream.iter().map(number).collect()).collect();
    let firsts: Vec<u64> = streams.iter().map(|stream| stream[0]).collect();
    // The body has 20 chunks. The object that refers to the chunks follows on a separate stream.
    assert_eq!(firsts, [1, 4, 7, 10, 13, 16, 19, 21]);
    for stream in &streams {
        assert!(stream.windows(2).all(|pair| pair[1] == pair[0] + 1), "{stream:?}");
        // The client sends at most 4 MiB beyond what the node has acknowledged.
        assert!(stream.len() <= 3 + 8, "{stream:?}");
    }
}

// guarantee: atomic-saves
#[tokio::test(flavor = "multi_thread")]
async fn lapsed_upload_is_begun_anew() {
    let (node, store) = cluster().await;
    let lapsed = node.refusal(Code::NotFound, "UNKNOWN_UPLOAD");
    // All uploads except the third and the seventh expire after two messages.
    node.script(move |seen| match (seen.call, seen.position) {
        ("upload", 2) if ![3, 7].contains(&seen.request::<v1::UploadRequest>().upload_id) => {
            lapsed.clone()
        }
        _ => Action::Grant,
    });
    let object = large(4);
    in_time(store.save(&object)).await.expect("the third one lives");
    comes_back(&store, &object).await;
    assert_eq!(node.seen("open_upload").len(), 3);

    // Retries are limited. The object keeps its id, and can be saved again.
    let object = large(5);
    let error = in_time(store.save(&object)).await.expect_err("all of them lapse");
    let said = error.of_call().and_then(|error| error.reason()).map(str::to_owned);
    assert_eq!(said.as_deref(), Some("UNKNOWN_UPLOAD"), "{error:?}");
    let id = object.id().expect("it has one");
    assert!(store.load(id).await.expect_err("nothing of it is there").is_load_error());
    assert_eq!(in_time(store.save(&object)).await.expect("now it lives"), id);
    comes_back(&store, &object).await;
}

// guarantee: atomic-saves, bounded-resources
#[tokio::test(flavor = "multi_thread")]
async fn refused_upload_is_abandoned() {
    let (node, store) = cluster().await;
    node.on("upload", [node.refusal(Code::ResourceExhausted, "QUOTA_FULL")]);
    let error = in_time(store.save(&large(4))).await.expect_err("there is no room");
    assert!(matches!(error, Error::Refused { .. }) && !error.is_unavailable(), "{error:?}");
    assert_eq!((node.seen("open_upload").len(), node.state().objects.uploads.len()), (1, 0));
    assert!(store.list(&Filter::default()).await.expect("it lists").is_empty());
}

// guarantee: store-operations, unavailable-is-not-missing
#[tokio::test(flavor = "multi_thread")]
async fn broken_load_is_begun_anew() {
    let (node, store) = cluster().await;
    let object = large(3);
    in_time(store.save(&object)).await.expect("it is saved");
    break_streams(&node, "load_objects", &[1, 1, 1]);
    in_time(comes_back(&store, &object)).await;
    assert_eq!(node.seen("load_objects").len(), 4);
}

// If the objects keep changing during a load, the load fails instead of mixing old and new versions.
// guarantee: atomic-saves
#[tokio::test(flavor = "multi_thread")]
async fn load_under_which_all_changes_is_given_up() {
    let (node, store) = cluster().await;
    let mut root = Object::new("Root", b"root".to_vec());
    root.children = vec![Arc::new(Object::new("Leaf", b"leaf".to_vec()))];
    let id = in_time(store.save(&root)).await.expect("it is saved");
    assert_eq!(store.load(id).await.expect("it loads").len(), 2);
    node.state().objects.is_restless = true;
    let error = in_time(store.load(id)).await.expect_err("its leaf is never of its revision");
    assert_matches!(error, Error::Unsteady { tries: 16, .. });
    // The root can still be loaded without its children.
    assert_eq!(store.load_alone(id).await.expect("it loads").body, b"root");
}

// guarantee: unavailable-is-not-missing, three-outcomes
#[tokio::test(flavor = "multi_thread")]
async fn nobody_there_is_no_load_error() {
    let store = store(&closed_address(), Duration::from_millis(200));
    let object = large(4);
    for error in [
        in_time(store.load(Id::LOWEST)).await.map(drop).expect_err("nobody is there"),
        in_time(store.save(&object)).await.map(drop).expect_err("nobody is there"),
    ] {
        assert!(error.is_unavailable() && !error.is_load_error(), "{error:?}");
        assert!(error.to_string().contains(&store.name()), "{error}");
    }
    assert_eq!(object.id(), None, "there was nobody to give it one");
}

// An upload fails when it makes no progress, not when it merely takes long.
// guarantee: unavailable-is-not-missing
#[tokio::test(flavor = "multi_thread")]
async fn upload_that_goes_nowhere_is_given_up() {
    let node = Node::start(1).await;
    let store = store(&node.address, SHORT);
    // Save once, so that the store has ids and a session.
    in_time(store.save(&Object::new("Small", b"".to_vec()))).await.expect("it is saved");
    end_uploads_after(&node, 0);
    let error = in_time(store.save(&large(4))).await.expect_err("no message is answered");
    assert!(error.is_unavailable(), "{error:?}");
    assert!(error.to_string().contains(&node.address), "{error}");
}

// A save that fails to get ids has sent no object. It counts as not applied, even if ids may have been reserved.
// guarantee: three-outcomes
#[tokio::test(flavor = "multi_thread")]
async fn save_that_got_no_ids_was_not_carried_out() {
    let node = Node::start(1).await;
    let store = store(&node.address, SHORT);
    node.on("lease_ids", [Action::Hang]);
    let object = Object::new("Small", b"".to_vec());
    let error = in_time(store.save(&object)).await.expect_err("the lease of ids hangs");
    assert_matches!(error, Error::Unavailable { applied: Applied::No, .. });
    node.always(Action::Grant);
    in_time(store.save(&object)).await.expect("it is saved");
    node.on("save_objects", [Action::Hang]);
    let error = in_time(store.save(&object)).await.expect_err("the save hangs");
    assert_matches!(error, Error::Unavailable { applied: Applied::Unknown, .. });
}
