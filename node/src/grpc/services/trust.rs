//! The service `Trust`.

use holdfast_machine::trust::{self, Authority, Command, Credential, Denial, Role, SecretHash};
use holdfast_machine::{Reply, level};
use holdfast_proto::v1;
use holdfast_proto::v1::trust_client::TrustClient;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Response, Status};

use super::cluster::forwarded;
use crate::grpc::access::caller::{self, Caller};
use crate::grpc::{Answered, Calls, foreign, header};
use crate::runtime;
use crate::security::certificates;
use crate::security::tokens::{self, Tokens};
use crate::store::Network;

const ROLES: [(Role, v1::CredentialRole); 4] = [
    (Role::Admin, v1::CredentialRole::Admin),
    (Role::Client, v1::CredentialRole::Client),
    (Role::ReadOnly, v1::CredentialRole::ReadOnly),
    (Role::Monitor, v1::CredentialRole::Monitor),
];

#[tonic::async_trait]
impl v1::trust_server::Trust for Calls {
    async fn get_security(
        &self,
        _: Request<v1::GetSecurityRequest>,
    ) -> Result<Response<v1::GetSecurityResponse>, Status> {
        let security = match self.0.peers.security().in_effect() {
            Network::Secured => v1::Security::Secured,
            Network::Loopback => v1::Security::Loopback,
            Network::Insecure => v1::Security::Insecure,
        };
        let header = Some(self.0.header_of(&self.0.applied.state()));
        Ok(Response::new(v1::GetSecurityResponse { header, security: security.into() }))
    }

    async fn list_trust(
        &self,
        request: Request<v1::ListTrustRequest>,
    ) -> Result<Response<v1::ListTrustResponse>, Status> {
        let state = self.read(request.metadata(), None).await?;
        let credential = |Credential { name, role, namespaces, .. }| {
            let role =
                ROLES.iter().find(|(ours, _)| *ours == role).expect("all are listed").1.into();
            v1::Credential { name, role, namespaces }
        };
        let invitation = |row: trust::Invitation| v1::Invitation {
            id: trust::id_of(&row.hash),
            expires_unix_ms: row.deadline_wall_ms,
            used: row.used_by.is_some(),
            revoked: row.is_revoked,
        };
        let tokens = self.checked(Tokens::of(&state))?;
        let rotating = tokens.credentials.iter().filter(|it| tokens.valid(it).len() > 1);
        Ok(Response::new(v1::ListTrustResponse {
            header: Some(self.0.header_of(&state)),
            rotating: rotating.map(|it| it.name.clone()).collect(),
            credentials: tokens.credentials.into_iter().map(credential).collect(),
            invitations: self
                .checked(trust::invitations(&state))?
                .into_iter()
                .map(invitation)
                .collect(),
        }))
    }

    async fn add_credential(
        &self,
        request: Request<v1::AddCredentialRequest>,
    ) -> Result<Response<v1::AddCredentialResponse>, Status> {
        let (metadata, request) = self.of_admin(request)?;
        let v1::Credential { name, role, namespaces } = request.credential.unwrap_or_default();
        let role = ROLES.iter().find(|(_, theirs)| i32::from(*theirs) == role);
        let role =
            role.ok_or_else(|| self.0.bad_request("credential.role is missing".to_owned()))?.0;
        if tokens::is_reserved(&name) {
            return Err(self
                .0
                .bad_request(format!("the name {name} is reserved; choose another one")));
        }
        let command = Command::Add(Credential {
            name,
            hash: self.hash(&request.token_hash)?,
            role,
            namespaces,
        });
        self.change_all(&metadata, self.tokens(&metadata).await?.tidy()).await?;
        let header = Some(self.change_trust(&metadata, command).await?);
        Ok(Response::new(v1::AddCredentialResponse { header }))
    }

    async fn remove_credential(
        &self,
        request: Request<v1::RemoveCredentialRequest>,
    ) -> Result<Response<v1::RemoveCredentialResponse>, Status> {
        let (metadata, request) = self.of_admin(request)?;
        self.named(&self.tokens(&metadata).await?, &request.name)?;
        let command = Command::Remove { name: request.name };
        let header = Some(self.change_trust(&metadata, command).await?);
        Ok(Response::new(v1::RemoveCredentialResponse { header }))
    }

    async fn rotate_credential(
        &self,
        request: Request<v1::RotateCredentialRequest>,
    ) -> Result<Response<v1::RotateCredentialResponse>, Status> {
        let (metadata, request) = self.of_admin(request)?;
        let (hash, tokens) = (self.hash(&request.token_hash)?, self.tokens(&metadata).await?);
        let commands =
            [tokens.tidy(), tokens.add(self.named(&tokens, &request.name)?, hash)].concat();
        self.check_all_rotate(&metadata).await?;
        let header = Some(self.change_all(&metadata, commands).await?);
        Ok(Response::new(v1::RotateCredentialResponse { header }))
    }

    async fn finish_rotation(
        &self,
        request: Request<v1::FinishRotationRequest>,
    ) -> Result<Response<v1::FinishRotationResponse>, Status> {
        let (metadata, request) = self.of_admin(request)?;
        let tokens = self.tokens(&metadata).await?;
        let credential = self.named(&tokens, &request.name)?;
        let (valid, own) = (tokens.valid(credential), caller::secret(metadata.as_ref()));
        if valid.iter().rev().skip(1).any(|old| Some(*old) == own) {
            let message =
                "this call would retire its own token; make it with the new credential file";
            return Err(self.0.bad_request(message.to_owned()));
        }
        self.check_all_rotate(&metadata).await?;
        let header = Some(self.change_all(&metadata, tokens.retire(credential)).await?);
        Ok(Response::new(v1::FinishRotationResponse { header }))
    }

    async fn invite(
        &self,
        request: Request<v1::InviteRequest>,
    ) -> Result<Response<v1::InviteResponse>, Status> {
        let (metadata, request) = self.of_admin(request)?;
        let command =
            Command::Invite { hash: self.hash(&request.secret_hash)?, ttl_ms: request.ttl_ms };
        let header = Some(self.change_trust(&metadata, command).await?);
        Ok(Response::new(v1::InviteResponse { header }))
    }

    async fn revoke_invitation(
        &self,
        request: Request<v1::RevokeInvitationRequest>,
    ) -> Result<Response<v1::RevokeInvitationResponse>, Status> {
        let (metadata, request) = self.of_admin(request)?;
        let command = Command::Revoke { id: request.id };
        let header = Some(self.change_trust(&metadata, command).await?);
        Ok(Response::new(v1::RevokeInvitationResponse { header }))
    }

    async fn secure(
        &self,
        request: Request<v1::SecureRequest>,
    ) -> Result<Response<v1::SecureResponse>, Status> {
        let security = self.0.peers.security();
        if security.is_secured() {
            return Err(self.0.denied(&Denial::AlreadySecured));
        }
        if let Some(leader) = self.leader_elsewhere(&request) {
            return TrustClient::new(self.dial(&leader).await?).secure(forwarded(request)).await;
        }
        let (metadata, _, request) = request.into_parts();
        let (authority, admin) =
            (self.authority(request.authority)?, self.hash(&request.token_hash)?);
        self.check_level(&metadata, level::TRUST).await?;
        let recorded = self.0.record_keys(&security.key, header::deadline(&metadata)).await;
        let _no_joins = recorded.map_err(|refused| self.0.change_refused(&refused))?;
        let command = Command::Secure { authority, admin };
        let header = Some(self.change_trust(&metadata, command).await?);
        Ok(Response::new(v1::SecureResponse { header }))
    }

    async fn renew_trust(
        &self,
        request: Request<v1::RenewTrustRequest>,
    ) -> Result<Response<v1::RenewTrustResponse>, Status> {
        let (metadata, request) = self.of_admin(request)?;
        let hashes =
            request.token_hashes.into_iter().map(|(name, hash)| Ok((name, self.hash(&hash)?)));
        let tokens = self.tokens(&metadata).await?;
        let hashes = hashes.chain(tokens.void_hashes().map(Ok)).collect::<Result<_, Status>>()?;
        let command = Command::Renew { authority: self.authority(request.authority)?, hashes };
        let header = Some(self.change_trust(&metadata, command).await?);
        Ok(Response::new(v1::RenewTrustResponse { header }))
    }
}

impl Calls {
    pub(crate) async fn change_trust(
        &self,
        metadata: &MetadataMap,
        command: Command,
    ) -> Result<v1::ResponseHeader, Status> {
        let request = holdfast_machine::Request {
            origin: None,
            command: holdfast_machine::Command::Trust(command),
        };
        let Answered { reply, header } = self.carry_out(metadata, request).await?;
        let Reply::Trust(reply) = reply else { return Err(foreign(&reply)) };
        reply.map(|()| header).map_err(|denial| self.0.denied(&denial))
    }

    /// Carries out commands one by one, and stops at the first that fails.
    async fn change_all(
        &self,
        metadata: &MetadataMap,
        commands: Vec<Command>,
    ) -> Result<v1::ResponseHeader, Status> {
        let mut header = self.0.header_of(&self.0.applied.state());
        for command in commands {
            header = self.change_trust(metadata, command).await?;
        }
        Ok(header)
    }

    async fn tokens(&self, metadata: &MetadataMap) -> Result<Tokens, Status> {
        self.checked(Tokens::of(&self.read(metadata, None).await?))
    }

    fn named<'a>(&self, tokens: &'a Tokens, name: &str) -> Result<&'a Credential, Status> {
        tokens.credentials.iter().find(|credential| credential.name == name).ok_or_else(|| {
            let message = "the cluster has no credential of this name".to_owned();
            self.0.rejected(Code::NotFound, "UNKNOWN_CREDENTIAL", message)
        })
    }

    /// Refuses a rotation unless every member is known to honour it. A release that does not report would take a
    /// later token for a monitor's, and accept a retired one.
    async fn check_all_rotate(&self, metadata: &MetadataMap) -> Result<(), Status> {
        let (peers, deadline) = (&self.0.peers, header::deadline(metadata));
        for id in peers.roster().members().into_keys().filter(|id| *id != peers.own().node_id) {
            match runtime::until(deadline, peers.report(id)).await {
                Some(Ok((reports, _))) if reports.own.is_some() => {}
                Some(Ok(_)) => return Err(self.0.upgrade_pending()),
                Some(Err(_)) | None => {
                    let message = format!(
                        "n{id} does not answer; start or remove it, because every member must know of rotations"
                    );
                    return Err(self.0.rejected(Code::FailedPrecondition, "MEMBER_AWAY", message));
                }
            }
        }
        Ok(())
    }

    /// Refuses a call that passed only because this node was not secured: its cluster may be by now.
    pub(crate) fn of_admin<T>(&self, request: Request<T>) -> Result<(MetadataMap, T), Status> {
        Caller::of(&request).ok_or_else(|| self.0.denied(&Denial::NotSecured))?;
        let (metadata, _, request) = request.into_parts();
        Ok((metadata, request))
    }

    pub(crate) fn hash(&self, bytes: &[u8]) -> Result<SecretHash, Status> {
        let wrong =
            |_| self.0.bad_request(format!("a hash has {} bytes; SHA-256 has 32", bytes.len()));
        bytes.try_into().map_err(wrong)
    }

    /// Refuses a CA with which nodes could not make certificates: it would lock every client out.
    fn authority(&self, authority: Option<v1::Authority>) -> Result<Authority, Status> {
        let v1::Authority { certificate, key } = authority.unwrap_or_default();
        let authority = Authority { certificate, key };
        match certificates::signed(&certificates::new_key(), 0, &Default::default(), &authority) {
            Ok(_) => Ok(authority),
            Err(error) => {
                Err(self.0.bad_request(format!("authority cannot sign a certificate: {error}")))
            }
        }
    }
}
