//! The access rule of each gRPC call. A request type without one does not compile, because [`guarded`] needs it.

use holdfast_machine::owners::Owned::{Creation, Upload};
use holdfast_proto::v1::*;
use tonic::{Status, Streaming};

use crate::api::access::guard::Check;
use crate::api::access::rule::Needs::{self, Admin, AnyCredential, Node, Reader, Writer};
use crate::api::access::rule::{
    Rule, about, acquire, claim, close_lease, only, quoted, read, release_lock, use_lease, write,
};
use crate::api::call::Call;

/// Runs `serve` if the request's access rule allows the call.
pub(super) async fn guarded<Q, A>(
    name: &'static str,
    rule: Rule,
    call: Call,
    request: Q,
    serve: impl AsyncFnOnce(Call, Q) -> Result<A, Status>,
) -> Result<A, Status> {
    let check = Check::of_call(&call, name, || rule);
    if let Some(check) = &check {
        check.run().await?;
        check.audit();
    }
    let answer = serve(call, request).await;
    check.map_or(Ok(()), |check| check.repeat_for_read())?;
    answer
}

/// A request type that has an access rule.
pub(super) trait Ruled {
    fn rule(&self) -> Rule;

    /// The minimum role for any request of this type. It can be checked before the request is decoded.
    fn least() -> Needs;
}

macro_rules! rules {
    ($request:ident: $($($name:ty),+ => $rule:expr;)*) => {$($(
        impl Ruled for $name {
            fn rule(&self) -> Rule {
                let $request = self;
                let _ = $request;
                $rule
            }

            fn least() -> Needs {
                Self::default().rule().least
            }
        }
    )+)*};
}

macro_rules! streams {
    ($($message:ty => $needs:expr;)*) => {$(
        impl Ruled for Streaming<$message> {
            fn rule(&self) -> Rule {
                only($needs)
            }

            fn least() -> Needs {
                $needs
            }
        }
    )*};
}

// These roles allow opening the stream. Each message in the stream is then checked against its own rule.
streams! {
    ExchangeRequest => AnyCredential;
    AttachLeaseRequest => Writer;
    UploadRequest => Writer;
}

rules! { r:
    GetStateRequest, GetStateManyRequest, ListObjectsRequest, ListStateRequest, ExportRequest,
    ListRemovedObjectsRequest, GetMoveRequest, ListContestsRequest,
    GetMasterRequest, ListMastersRequest, GetChangeSourceRequest, ListChangeSourcesRequest,
    GetLockRequest, ListLocksRequest, GetVariablesRequest, ListVariablesRequest,
    LoadObjectsRequest, ListStoredObjectsRequest, WatchRequest
        => read(&r.namespace);

    SetStateRequest, DeleteStateRequest, DeleteStatePrefixRequest,
    EditStateRequest, CommitStateRequest, AskToCreateRequest,
    FindMasterIdRequest, OpenLeaseRequest, OpenLockLeaseRequest, FindChangeSourceIdRequest,
    SetGroupRequest, LeaseIdsRequest, SaveObjectsRequest, OpenUploadRequest, RemoveObjectsRequest
        => session_write(&r.namespace, r.context);
    GetObjectIdRequest => session_write(&r.namespace, r.context).reads_if(r.only_existing);
    CommitRequest => session_write(&r.namespace, r.context).reads_if(r.writes.is_empty());

    CreateStateRequest => session_write(&r.namespace, r.context).own(Creation, r.token());
    KeepCreatingRequest, AbandonCreatingRequest
        => session_write(&r.namespace, r.context).own(Creation, r.token);
    KeepAliveRequest, StopAwaitingRequest, StopWaitingRequest, AnswerMovesRequest
        => use_lease(&r.namespace, r.lease_id).in_session(r.context);
    CommitUploadRequest, AbandonUploadRequest
        => session_write(&r.namespace, r.context).own(Upload, r.upload_id);

    ClaimRequest, AwaitClaimRequest
        => claim(&r.namespace, r.lease_id, r.changesource_id).in_session(r.context);
    // No ownership check: Buildbot lets any master free a change source, or make another master inactive.
    SetChangeSourceMasterRequest, ReleaseRequest, BeginMoveRequest => session_write(&r.namespace, r.context)
        .audit(format!(" for change source {}", r.changesource_id));
    SetMasterStateRequest => Rule {
        audit: (!r.active).then(|| format!(" to make master {} inactive", r.master_id)),
        ..session_write(&r.namespace, r.context)
    };
    CloseLeaseRequest => close_lease(&r.namespace, r.lease_id).in_session(r.context);
    AcquireRequest => acquire(&r.namespace, r.lease_id, &r.name).in_session(r.context);
    ReleaseLockRequest => release_lock(&r.namespace, &r.name, r.token).in_session(r.context);

    // `api::journal` audits removals and imports, on a plain cluster too.
    RemoveObjectRequest, RemoveChangeSourceRequest, RemoveMasterRequest
        => session_write(&r.namespace, r.context);
    RemoveNamespaceRequest => only(Admin).within(&r.namespace).in_session(r.context);

    AttachLeaseRequest => use_lease(&r.namespace, r.lease_id);
    UploadRequest => write(&r.namespace).own(Upload, r.upload_id);

    OpenSessionRequest => only(Reader);
    KeepSessionRequest => only(Reader).in_session(r.context);
    CloseSessionRequest => Rule { session: r.session_id, ..only(Reader) };

    StatusRequest, GetHealthRequest, GetLoadRequest, ListMembersRequest, GetLastBackupRequest, GetSecurityRequest
        => only(AnyCredential);
    // The service leaves out the namespaces that the caller may not read.
    ListNamespacesRequest => only(AnyCredential);
    JoinRequest => only(Node);

    // Admins only, because an import changes the id counters that all namespaces share.
    ImportRequest => only(Admin).within(&r.namespace).in_session(r.context);
    ListTrustRequest, GetSeedRequest => only(Admin);
    InitRequest => Rule { is_local: true, ..only(Admin) };
    ChangeSeedRequest => only(Admin).audit(format!(
        " to {} the secret, admit {} and revoke {}",
        if r.secret_hash.is_empty() { "keep" } else { "replace" },
        quoted(&r.admit.join(",")),
        quoted(&r.revoke.join(",")),
    ));
    TakeBackupRequest => Rule {
        is_local: r.read.is_some_and(|read| read.local),
        ..only(Admin).audit(String::new())
    };
    InviteRequest, SecureRequest, RenewTrustRequest, NoteBackupRequest
        => only(Admin).audit(String::new());
    RemoveMemberRequest, MoveLeadRequest => only(Admin).audit(format!(" for n{}", r.node_id));
    AddCredentialRequest
        => only(Admin).audit(about(r.credential.as_ref().map_or("", |new| &new.name)));
    RemoveCredentialRequest, RotateCredentialRequest, FinishRotationRequest
        => only(Admin).audit(about(&r.name));
    RevokeInvitationRequest => only(Admin).audit(format!(" for {:016x}", r.id));
}

fn session_write(namespace: &str, context: Option<WriteContext>) -> Rule {
    write(namespace).in_session(context)
}
