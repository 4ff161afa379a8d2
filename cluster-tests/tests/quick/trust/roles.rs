//! Every call is refused if the caller's credential does not permit it.
// guarantee: roles-on-every-call, credentials-own-their-sessions

use std::time::Instant;

use anyhow::{Context as _, bail, ensure};
use holdfast_client::persistence::{Object, make_store};
use holdfast_cluster_tests::{Cluster, HANG, Options, bound, holdfast, millis, report};
use holdfast_proto::v1;
use prost::Message as _;
use tonic::Code;

use super::{add, audited, text};
use crate::support::wire::Wire;

const OF_ALL: &str =
    "Status GetHealth GetLoad ListMembers ListNamespaces GetLastBackup GetSecurity Exchange";
const OF_SESSIONS: &str = "OpenSession KeepSession CloseSession";
/// The read-only calls. `Commit` is among them because the test sends an empty commit, which writes nothing.
const READS: &str = "GetState GetStateMany ListObjects ListState Export GetMaster ListMasters GetChangeSource GetMove \
    ListContests ListRemovedObjects ListChangeSources GetLock ListLocks GetVariables ListVariables LoadObjects ListStoredObjects Watch Commit";
const WRITES: &str = "GetObjectId SetState CreateState AskToCreate KeepCreating AbandonCreating DeleteState \
    DeleteStatePrefix EditState CommitState FindMasterId SetMasterState OpenLease KeepAlive CloseLease AttachLease FindChangeSourceId \
    SetChangeSourceMaster Claim Release AwaitClaim StopAwaiting SetGroup OpenLockLease Acquire ReleaseLock \
    StopWaiting LeaseIds SaveObjects OpenUpload Upload CommitUpload AbandonUpload RemoveObjects \
    RemoveObject RemoveChangeSource RemoveMaster BeginMove AnswerMoves";

/// Maps each gRPC method in the protobuf definitions to whether it is unary.
fn calls() -> std::collections::BTreeMap<&'static str, bool> {
    let mut calls = std::collections::BTreeMap::new();
    macro_rules! each {
        ($kind:ident $path:literal $($rest:tt)*) => {
            calls.insert(
                &$path["/holdfast.".len()..],
                matches!(stringify!($kind), "piped" | "single" | "twin"),
            );
        };
    }
    holdfast_proto::for_each_call!(each);
    calls
}

#[tokio::test(flavor = "multi_thread")]
async fn each_role_makes_only_its_calls_in_only_its_namespaces() -> anyhow::Result<()> {
    let cluster = Cluster::start_secured(3).await?;
    let (follower, mut refusals) = (cluster.follower().await?, 0);
    // Empty requests are for the namespace `default`.
    let roles: [(&str, &[&str], &[&str]); 4] = [
        ("monitor", &["--role", "monitor"], &[OF_ALL]),
        ("neighbour", &["--namespace", "defaul,default2"], &[OF_ALL, OF_SESSIONS]),
        ("reader", &["--read-only"], &[OF_ALL, OF_SESSIONS, READS]),
        ("writer", &["--namespace", "other,default"], &[OF_ALL, OF_SESSIONS, READS, WRITES]),
    ];
    for (name, flags, allowed) in roles {
        let wire = Wire::of(&cluster, follower, &add(&cluster, name, flags)?).await?;
        for (method, is_unary) in calls() {
            let call = method.rsplit('/').next().context("a name")?;
            let is_allowed = allowed.join(" ").split(' ').any(|allowed| allowed == call);
            let status = wire.status(method, ()).await;
            let is_refused =
                matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated);
            ensure!(is_refused != is_allowed, "{name}, {method}: {status}");
            ensure!(
                !is_unary || wire.piped(method, Vec::new()).await == status.code(),
                "{name}, {method}, piped"
            );
            if is_refused {
                audited(&cluster, &format!("{name} at 127.0.0.1: {call} is forbidden")).await?;
                refusals += 1;
            }
        }
        let commit = v1::CommitRequest { writes: vec![Default::default()], ..Default::default() };
        let code = wire.piped("v1.Stm/Commit", commit.encode_to_vec()).await;
        ensure!((code == Code::PermissionDenied) != (name == "writer"), "{name} commits: {code}");
    }
    let endpoint = cluster.endpoint(follower);
    let admin = cluster.credential().context("secured")?.file().token.bearer();
    for (method, _) in calls() {
        let began = Instant::now();
        let guess = loop {
            let anonymous = Wire::tls(&cluster, &endpoint, None).await?;
            let guessing = anonymous.clone().with("authorization", "Bearer hfc1_00");
            let plain = Wire::plain(&endpoint).await?.with("authorization", admin.to_str()?);
            for wire in [anonymous, plain] {
                let status = wire.status(method, ()).await;
                ensure!(status.code() == Code::Unauthenticated, "{method}: {status}");
            }
            // A follower judges an unknown token only if its leader answers in time.
            let guess = guessing.status(method, ()).await;
            if guess.code() != Code::Unavailable || began.elapsed() > HANG {
                break guess;
            }
        };
        ensure!(guess.code() == Code::Unauthenticated, "{method}: {guess}");
    }
    report(
        "roles",
        format!(
            "{} calls by 4 credentials and 3 strangers; {refusals} forbidden and logged",
            calls().len()
        ),
    );
    cluster.finish().await
}

/// Builds a request with these fields as the next write of the session in `$context`. Increments the sequence number.
macro_rules! request {
    ($context:ident, $request:ident { $($field:ident: $value:expr),* }) => {{
        $context.seq += 1;
        v1::$request { context: Some($context), $($field: $value,)* ..Default::default() }
    }};
}

async fn session(wire: &Wire) -> anyhow::Result<v1::WriteContext> {
    let opened: v1::OpenSessionResponse = wire.call("v1.Cluster/OpenSession", ()).await?;
    Ok(v1::WriteContext { session_id: opened.session_id, ..Default::default() })
}

#[tokio::test(flavor = "multi_thread")]
async fn numbers_belong_to_the_credential_that_opened_them() -> anyhow::Result<()> {
    let cluster = Cluster::start_secured(3).await?;
    // Connect last, because a node soon closes a connection that has shown no token.
    let (owner, other) = (add(&cluster, "owner", &[])?, add(&cluster, "other", &[])?);
    let owner = Wire::of(&cluster, 0, &owner).await?;
    let other = Wire::of(&cluster, 1, &other).await?;
    let (mut ours, mut theirs, name) =
        (session(&owner).await?, session(&other).await?, || "a".to_owned());
    let first = request!(ours, GetObjectIdRequest { name: name(), class_name: name() });
    let v1::GetObjectIdResponse { object_id, .. } =
        owner.call("v1.State/GetObjectId", first.clone()).await?;
    let open = request!(ours, OpenLockLeaseRequest { ttl_ms: 60_000 });
    let v1::OpenLockLeaseResponse { lease_id, .. } =
        owner.call("v1.Locks/OpenLockLease", open).await?;
    let open = request!(ours, OpenUploadRequest { idle_ms: 60_000 });
    let v1::OpenUploadResponse { upload_id, .. } =
        owner.call("v1.Objects/OpenUpload", open).await?;
    let acquire = request!(ours, AcquireRequest { name: name(), lease_id: lease_id });
    let v1::AcquireResponse { outcome, .. } = owner.call("v1.Locks/Acquire", acquire).await?;
    let Some(v1::acquire_response::Outcome::Granted(grant)) = outcome else { bail!("{outcome:?}") };
    let ask = request!(
        ours,
        AskToCreateRequest { object_id: object_id, name: name(), ttl_ms: 60_000, wait_ms: 60_000 }
    );
    let v1::AskToCreateResponse { outcome, .. } = owner.call("v1.State/AskToCreate", ask).await?;
    let Some(v1::ask_to_create_response::Outcome::Creating(place)) = outcome else {
        bail!("{outcome:?}")
    };

    let keep = v1::KeepSessionRequest { context: Some(ours) };
    let close = v1::CloseSessionRequest { session_id: ours.session_id };
    let attach = v1::AttachLeaseRequest { lease_id, ..Default::default() };
    let upload = v1::UploadRequest { upload_id, ..Default::default() };
    let mut statuses = vec![
        other.status("v1.State/GetObjectId", first).await,
        other.status("v1.Cluster/KeepSession", keep).await,
        other.status("v1.Cluster/CloseSession", close).await,
        other.status("v1.Masters/AttachLease", attach).await,
        other.status("v1.Objects/Upload", upload).await,
    ];
    macro_rules! attempts {
        ($($method:literal $request:ident $fields:tt)*) => {
            $(statuses.push(other.status($method, request!(theirs, $request $fields)).await);)*
        };
    }
    attempts! {
        "v1.Masters/KeepAlive" KeepAliveRequest { lease_id: lease_id }
        "v1.Masters/CloseLease" CloseLeaseRequest { lease_id: lease_id }
        "v1.ChangeSources/Claim" ClaimRequest { lease_id: lease_id }
        "v1.ChangeSources/AwaitClaim" AwaitClaimRequest { lease_id: lease_id }
        "v1.ChangeSources/StopAwaiting" StopAwaitingRequest { lease_id: lease_id }
        "v1.Moves/AnswerMoves" AnswerMovesRequest { lease_id: lease_id }
        "v1.Locks/Acquire" AcquireRequest { lease_id: lease_id }
        "v1.Locks/StopWaiting" StopWaitingRequest { lease_id: lease_id }
        "v1.Locks/ReleaseLock" ReleaseLockRequest { name: name(), token: grant.token }
        "v1.Objects/CommitUpload" CommitUploadRequest { upload_id: upload_id }
        "v1.Objects/AbandonUpload" AbandonUploadRequest { upload_id: upload_id }
        "v1.State/KeepCreating" KeepCreatingRequest { token: place.token }
        "v1.State/AbandonCreating" AbandonCreatingRequest { token: place.token }
        "v1.State/CreateState" CreateStateRequest { token: Some(place.token) }
    }
    for (nth, status) in statuses.iter().enumerate() {
        ensure!(
            status.code() == Code::PermissionDenied
                && status.message().contains("another credential"),
            "{nth}: {status}"
        );
    }
    let guess = request!(theirs, CloseLeaseRequest { lease_id: place.token + 1 });
    let guess = other.status("v1.Masters/CloseLease", guess).await;
    ensure!(guess.message().contains("has not issued"), "{guess}");
    let release = request!(ours, ReleaseLockRequest { name: name(), token: grant.token });
    ensure!(owner.call::<v1::ReleaseLockResponse>("v1.Locks/ReleaseLock", release).await?.released);
    audited(&cluster, "owner at 127.0.0.1 calls Acquire for \"a\"").await?;
    let close = request!(ours, CloseLeaseRequest { lease_id: lease_id });
    owner.call::<v1::CloseLeaseResponse>("v1.Masters/CloseLease", close).await?;
    audited(&cluster, &format!("owner at 127.0.0.1 calls CloseLease for lease {lease_id}")).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_works_until_it_is_removed() -> anyhow::Result<()> {
    let cluster = Cluster::start_secured(3).await?;
    let ci = add(&cluster, "ci", &[])?;
    add(&cluster, "reader", &["--read-only"])?;
    let (file, program) = (text(ci.path()), holdfast()?);
    let locked = ["lock", "--credential", file, "--ttl", "1h", "a", "--", text(&program)];
    cluster.succeed(&[&locked[..], &["state", "set", "a", "b", "7"]].concat())?;
    ensure!(cluster.ok("state get a b --credential @/reader.credential")? == "7\n");
    let elsewhere = "state list --credential @/ci.credential --namespace x";
    cluster.refused(elsewhere, 5, "forbidden", "namespace")?;
    let (store, body) =
        (make_store(&format!("holdfast+tls:///default?credential={file}"))?, vec![7; 3 << 20]);
    let id = store.save(&Object::new("Large", body.clone())).await?;
    ensure!(store.load(id).await?.root().body == body);

    let mut watches = Vec::new();
    for index in cluster.running() {
        watches.push(Wire::of(&cluster, index, &ci).await?.open::<()>("v1.Watch/Watch", ()).await?);
    }
    let began = Instant::now();
    cluster.succeed(&["clients", "remove", "ci"])?;
    let ended = async {
        for mut watch in watches {
            while let Ok(Some(())) = watch.message().await {}
        }
    };
    tokio::time::timeout_at((began + bound(millis(1000))).into(), ended)
        .await
        .context("its watches end")?;
    report(
        "clients remove: start of the command to the end of its streams on three nodes",
        format!("{:.0?}", began.elapsed()),
    );
    cluster.refused("status --credential @/ci.credential", 5, "unauthenticated", "was removed")?;
    cluster.refused("clients remove admin", 5, "refused", "last admin")?;
    cluster.refused("clients add new --file @/ci.credential", 9, "local-files", "exists")?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_behind_does_nothing_new_for_a_removed_admin() -> anyhow::Result<()> {
    let cluster =
        Cluster::start(3, Options { secured: true, network: true, ..Options::default() }).await?;
    let (old, behind) = (add(&cluster, "old", &["--role", "admin"])?, cluster.follower().await?);
    let (wire, admin) =
        (Wire::of(&cluster, behind, &old).await?, cluster.client_only(cluster.leader().await?));
    cluster.written_everywhere().await?;
    cluster.partition(&[behind]);
    admin.trust().remove("old").await?;
    let (invited, read, ()) = tokio::join!(
        wire.status(
            "v1.Trust/Invite",
            v1::InviteRequest { secret_hash: vec![7; 32], ttl_ms: 1000 }
        ),
        wire.status("v1.State/ListObjects", ()),
        async {
            // This call is answered after the node has received the two calls above.
            wire.status("v1.Cluster/Status", ()).await;
            cluster.heal();
        }
    );
    ensure!(invited.code() != Code::Ok && read.code() != Code::Ok, "{invited}; {read}");
    ensure!(admin.trust().list().await?.invitations.len() == 2, "only those of n2 and n3");
    cluster.finish().await
}
