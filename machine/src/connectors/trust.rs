//! The access-control data of a secured cluster: the CA, the clients' credentials, invitations and the seed. A node
//! joins with either an invitation (valid for one node) or the seed (a secret that a list of nodes shares).
//!
//! # Invariants
//!
//! - Tokens and the secrets of invitations are stored as hashes. The first 8 bytes of a hash are the row's id.
//! - Once a state has a CA, it always has a CA and at least one admin.
//! - An invitation admits one node, identified by the node's key. Invitations expire by the cluster clock.
//! - Replacing the CA invalidates the seed. The seed's list of node names is kept for the next seed.
//! - Every command is idempotent, so none needs a session. No command raises the revision.
//!
//! # What it leaves out
//!
//! Cryptography and the permissions of each role are not handled here, but in the `node` crate.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::base::fault::{Fault, Stop};
use crate::base::level;
use crate::base::limits::{
    AUTHORITY_BYTES_MAX, CREDENTIAL_NAME_BYTES_MAX, CREDENTIAL_NAMESPACE_BYTES_MAX,
    CREDENTIAL_NAMESPACES_MAX, CREDENTIALS_MAX, INVITATION_TTL_MS_MAX, SEED_NAMES_MAX,
};
use crate::base::operation::{Context, Operation};
use crate::base::owners::{self, Owned};
use crate::base::refusal::{Field, Refusal, check_bounds, check_name};
use crate::base::rows::State;
use crate::base::table::{Counter, Described, Table, Txn, Value, View};

/// The cluster's CA. The table has a single row, under the key 0.
const AUTHORITY: Table<u8, Authority> = Table::new(0x80, "authority");
const CREDENTIALS: Table<u64, Credential> = Table::new(0x81, "credential");
const INVITATIONS: Table<u64, Invitation> = Table::new(0x82, "invitation");
/// The seed, which lets nodes join without an invitation. The table has a single row, under the key 0.
const SEED: Table<u8, Seed> = Table::new(0x83, "seed");

/// The name of the admin credential that is created when a cluster is secured.
pub const FIRST_ADMIN: &str = "admin";

/// The hash of a token or of an invitation's secret.
pub type SecretHash = [u8; 32];

/// The cluster's certificate authority.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authority {
    /// The CA's certificate, as PEM.
    pub certificate: String,
    /// The CA's private key.
    pub key: Vec<u8>,
}

/// A client's credential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    /// The credential's name, which is unique in the cluster.
    pub name: String,
    /// The hash of the credential's token. `Command::Renew` changes the hash.
    pub hash: SecretHash,
    /// What the credential may do.
    pub role: Role,
    /// The namespaces that the role applies to; empty for admins and monitors.
    pub namespaces: Vec<String>,
}

/// What a credential may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// May do everything.
    Admin,
    /// May read and write in the credential's namespaces.
    Client,
    /// May read in the credential's namespaces.
    ReadOnly,
    /// May read status and metrics.
    Monitor,
}

/// Permission for one node to join the cluster. The row is kept after the invitation becomes invalid, so that a node
/// that arrives too late can be told why it is refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// The hash of the invitation's secret.
    pub hash: SecretHash,
    /// When the invitation expires, by the cluster clock.
    pub deadline_ms: u64,
    /// When the invitation expires by the wall clock, in milliseconds since 1970. For display only.
    pub deadline_wall_ms: u64,
    /// The fingerprint of the first node key that used the invitation.
    pub used_by: Option<String>,
    /// Whether the invitation is revoked. That happens when an admin revokes it, when the CA is renewed, when the
    /// cluster is restored, or when the node that used the invitation is removed.
    pub is_revoked: bool,
}

/// Permission to join the cluster for the nodes that share a seed file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seed {
    /// The hash of the seed's secret; `None` after the CA was renewed.
    pub hash: Option<SecretHash>,
    /// The nodes that may join, each named by its client endpoint. Before the leader removes a member, it removes the
    /// member's endpoint from this set.
    pub names: BTreeSet<String>,
}

/// A command that changes the CA, the credentials, the invitations or the seed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields are those of the rows")]
pub enum Command {
    /// Stores the first CA, and the credential [`FIRST_ADMIN`].
    Secure { authority: Authority, admin: SecretHash },
    /// Replaces the CA, and gives each credential in `hashes` its new token hash. Voids all invitations and the seed.
    Renew { authority: Authority, hashes: BTreeMap<String, SecretHash> },
    /// Adds a credential.
    Add(Credential),
    /// Removes a credential, if it exists.
    Remove { name: String },
    /// Adds an invitation.
    Invite { hash: SecretHash, ttl_ms: u64 },
    /// Marks an invitation as used by the node whose key has the fingerprint `key`.
    Redeem { hash: SecretHash, key: String },
    /// Revokes an invitation.
    Revoke { id: u64 },
    /// Revokes the invitations used by the node whose key has the fingerprint `key`.
    Dismiss { key: String },
    /// Sets the seed's secret hash, if given. Nodes named in `admit` may then join, and those in `revoke` may not.
    Seed { hash: Option<SecretHash>, admit: BTreeSet<String>, revoke: BTreeSet<String> },
}

/// The result of a write. An error means that nothing changed.
pub type Reply = Result<(), Denial>;

/// Why a write changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe them")]
pub enum Denial {
    #[error(
        "this cluster is not secured, so it has no credentials; run holdfast trust secure first"
    )]
    NotSecured,
    #[error("this cluster is already secured")]
    AlreadySecured,
    #[error(
        "the name of a credential has 1 to {CREDENTIAL_NAME_BYTES_MAX} letters, digits, dots, dashes and \
         underscores, and begins with a letter or digit"
    )]
    BadName,
    #[error(
        "a client has 1 to {CREDENTIAL_NAMESPACES_MAX} namespaces of at most \
         {CREDENTIAL_NAMESPACE_BYTES_MAX} bytes in all; admins and monitors have none"
    )]
    BadNamespaces,
    #[error("credential {0} already exists; remove it first, or choose another name")]
    Exists(String),
    #[error(
        "the cluster already has {CREDENTIALS_MAX} of these (the limit); remove or revoke some"
    )]
    TooMany,
    #[error("{0} is the last admin; add another one first")]
    LastAdmin(String),
    #[error("credential {0} would get no token of its own; list the credentials and renew again")]
    NotRenewed(String),
    #[error("the cluster has no such invitation")]
    UnknownInvitation,
    #[error("the join line was already used by another node")]
    Used,
    #[error("the join line has expired")]
    Expired,
    #[error("the join line was revoked")]
    Revoked,
    #[error("the seed would admit {0} names; the limit is {SEED_NAMES_MAX}")]
    TooManyNames(u64),
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authority").finish_non_exhaustive()
    }
}

impl Value for Authority {
    const VERSION: u8 = 1;
    type At<'a> = Authority;
}

impl Value for Credential {
    const VERSION: u8 = 1;
    type At<'a> = Credential;
}

impl Value for Invitation {
    const VERSION: u8 = 1;
    type At<'a> = Invitation;
}

impl Value for Seed {
    const VERSION: u8 = 1;
    type At<'a> = Seed;
}

impl Invitation {
    /// Checks that the node with this key fingerprint may use the invitation at cluster time `clock_ms`.
    pub fn admits(&self, key: &str, clock_ms: u64) -> Reply {
        match &self.used_by {
            _ if self.is_revoked => Err(Denial::Revoked),
            Some(first) if first != key => Err(Denial::Used),
            _ if self.deadline_ms <= clock_ms => Err(Denial::Expired),
            _ => Ok(()),
        }
    }
}

impl Operation for Command {
    type Reply = Reply;

    fn validate(&self) -> Result<(), Refusal> {
        match self {
            Command::Secure { authority, .. } | Command::Renew { authority, .. } => {
                let bytes = authority.certificate.len() + authority.key.len();
                check_bounds(Field::Bytes, bytes as u64, 1..=AUTHORITY_BYTES_MAX)
            }
            Command::Add(new) => {
                new.namespaces.iter().try_for_each(|name| check_name(Field::Namespace, name))
            }
            Command::Invite { ttl_ms, .. } => {
                check_bounds(Field::TtlMs, *ttl_ms, 1..=INVITATION_TTL_MS_MAX)
            }
            Command::Remove { name }
            | Command::Redeem { key: name, .. }
            | Command::Dismiss { key: name } => check_name(Field::Name, name),
            Command::Revoke { .. } => Ok(()),
            Command::Seed { admit, revoke, .. } => {
                admit.iter().chain(revoke).try_for_each(|name| check_name(Field::Name, name))
            }
        }
    }

    fn level(&self) -> u32 {
        if matches!(self, Command::Seed { .. }) { level::SEEDS } else { level::TRUST }
    }

    fn needs_session(&self) -> bool {
        false
    }

    fn text_bytes(&self) -> usize {
        bincode::serde::encode_to_vec(self, bincode::config::standard())
            .map_or(0, |bytes| bytes.len())
    }

    fn raises_revision(&self) -> bool {
        false
    }

    // These commands ignore the quota. Their rows are limited in number, and an operator needs the commands most when
    // the quota is full.
    fn growth(&self, _: View<'_>) -> Result<u64, Fault> {
        Ok(0)
    }

    fn apply(&self, txn: &mut Txn<'_>, _: Context) -> Result<Reply, Stop> {
        Ok(match self {
            Command::Secure { authority, admin } => secure(txn, authority, *admin)?,
            _ if !AUTHORITY.contains(txn.view(), 0u8) => Err(Denial::NotSecured),
            Command::Renew { authority, hashes } => renew(txn, authority, hashes)?,
            Command::Add(credential) => add(txn, credential)?,
            Command::Remove { name } => remove(txn, name)?,
            Command::Invite { hash, ttl_ms } => invite(txn, *hash, *ttl_ms)?,
            Command::Redeem { hash, key } => redeem(txn, hash, key)?,
            Command::Revoke { id } if !INVITATIONS.contains(txn.view(), *id) => {
                Err(Denial::UnknownInvitation)
            }
            Command::Revoke { id } => revoke(txn, |row| id_of(&row.hash) == *id).map(Ok)?,
            Command::Dismiss { key } => {
                revoke(txn, |row| row.used_by.as_ref() == Some(key)).map(Ok)?
            }
            Command::Seed { hash, admit, revoke } => change_seed(txn, *hash, admit, revoke)?,
        })
    }
}

/// The id of the credential or invitation with this hash.
pub fn id_of(hash: &SecretHash) -> u64 {
    u64::from_be_bytes(*hash.first_chunk().expect("a hash has 32 bytes"))
}

/// The CA; `None` if the cluster is not secured.
pub fn authority(state: &State) -> Result<Option<Authority>, Fault> {
    AUTHORITY.get(state.view(), 0u8)
}

/// The credential whose token has this hash.
pub fn credential(state: &State, hash: &SecretHash) -> Result<Option<Credential>, Fault> {
    Ok(CREDENTIALS.get(state.view(), id_of(hash))?.filter(|row| row.hash == *hash))
}

/// The credential with this id.
pub fn credential_by_id(state: &State, id: u64) -> Result<Option<Credential>, Fault> {
    CREDENTIALS.get(state.view(), id)
}

/// Whether the credential with this id still exists.
pub fn has_credential(state: &State, id: u64) -> bool {
    exists(state.view(), id)
}

/// Whether the credential with this id exists. Like [`has_credential`], but usable while a command is applied.
pub(crate) fn exists(view: View<'_>, id: u64) -> bool {
    CREDENTIALS.contains(view, id)
}

/// All credentials, sorted by id.
pub fn credentials(state: &State) -> Result<Vec<Credential>, Fault> {
    all(&CREDENTIALS, state.view())
}

/// The invitation whose secret has this hash.
pub fn invitation(state: &State, hash: &SecretHash) -> Result<Option<Invitation>, Fault> {
    Ok(INVITATIONS.get(state.view(), id_of(hash))?.filter(|row| row.hash == *hash))
}

/// All invitations, sorted by id.
pub fn invitations(state: &State) -> Result<Vec<Invitation>, Fault> {
    all(&INVITATIONS, state.view())
}

/// The seed, or an empty seed if the cluster never had one.
pub fn seed(state: &State) -> Result<Seed, Fault> {
    Ok(SEED.get(state.view(), 0u8)?.unwrap_or_default())
}

/// When the last invitation expires; `None` if all have expired.
pub(crate) fn invited_until_ms(view: View<'_>) -> Result<Option<u64>, Fault> {
    Ok(Some(Counter::InvitedUntilMs.get(view)?).filter(|until_ms| *until_ms > view.clock_ms))
}

/// Whether a session belongs to a credential that no longer exists.
pub(crate) fn is_orphan(view: View<'_>, session: u64) -> Result<bool, Fault> {
    Ok(Owned::Session.get(view, session)?.is_some_and(|id| !CREDENTIALS.contains(view, id)))
}

fn all<'a, V: Value>(table: &Table<u64, V>, view: View<'a>) -> Result<Vec<V::At<'a>>, Fault> {
    table.scan_all(view).map(|row| Ok(row?.1)).collect()
}

fn secure(txn: &mut Txn<'_>, authority: &Authority, hash: SecretHash) -> Result<Reply, Fault> {
    if let Some(present) = AUTHORITY.get(txn.view(), 0u8)? {
        return Ok(if present == *authority { Ok(()) } else { Err(Denial::AlreadySecured) });
    }
    AUTHORITY.put(txn, 0u8, authority)?;
    add(
        txn,
        &Credential {
            name: FIRST_ADMIN.to_owned(),
            hash,
            role: Role::Admin,
            namespaces: Vec::new(),
        },
    )
}

fn renew(
    txn: &mut Txn<'_>,
    authority: &Authority,
    hashes: &BTreeMap<String, SecretHash>,
) -> Result<Reply, Fault> {
    let (old, mut new) = (all(&CREDENTIALS, txn.view())?, BTreeMap::new());
    for row in &old {
        let Some(&hash) = hashes.get(&row.name).filter(|hash| !new.contains_key(&id_of(hash)))
        else {
            return Ok(Err(Denial::NotRenewed(row.name.clone())));
        };
        new.insert(id_of(&hash), Credential { hash, ..row.clone() });
    }
    for row in old {
        CREDENTIALS.delete(txn, id_of(&row.hash));
    }
    new.iter().try_for_each(|(id, row)| CREDENTIALS.put(txn, *id, row))?;
    // If this CA is already stored, the command may be a late duplicate. It must not invalidate a seed set since then.
    if AUTHORITY.get(txn.view(), 0u8)?.as_ref() != Some(authority)
        && let Some(seed) = SEED.get(txn.view(), 0u8)?
    {
        SEED.put(txn, 0u8, &Seed { hash: None, ..seed })?;
    }
    AUTHORITY.put(txn, 0u8, authority)?;
    revoke(txn, |_| true).map(Ok)
}

fn change_seed(
    txn: &mut Txn<'_>,
    hash: Option<SecretHash>,
    admit: &BTreeSet<String>,
    revoke: &BTreeSet<String>,
) -> Result<Reply, Fault> {
    let old = SEED.get(txn.view(), 0u8)?.unwrap_or_default();
    let names = &(&old.names | admit) - revoke;
    if names.len() > SEED_NAMES_MAX {
        return Ok(Err(Denial::TooManyNames(names.len() as u64)));
    }
    SEED.put(txn, 0u8, &Seed { hash: hash.or(old.hash), names }).map(Ok)
}

fn add(txn: &mut Txn<'_>, new: &Credential) -> Result<Reply, Fault> {
    let Credential { name, namespaces, .. } = new;
    let is_name = name.len() <= CREDENTIAL_NAME_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    let are_namespaces = matches!(new.role, Role::Admin | Role::Monitor) == namespaces.is_empty()
        && namespaces.len() <= CREDENTIAL_NAMESPACES_MAX
        && namespaces.iter().map(String::len).sum::<usize>() <= CREDENTIAL_NAMESPACE_BYTES_MAX;
    let (present, id) = (all(&CREDENTIALS, txn.view())?, id_of(&new.hash));
    Ok(match present.iter().find(|row| row.name == *name || id_of(&row.hash) == id) {
        Some(same) if same == new => Ok(()),
        Some(other) => Err(Denial::Exists(other.name.clone())),
        None if !is_name => Err(Denial::BadName),
        None if !are_namespaces => Err(Denial::BadNamespaces),
        None if present.len() as u64 >= CREDENTIALS_MAX => Err(Denial::TooMany),
        None => CREDENTIALS.put(txn, id, new).map(Ok)?,
    })
}

fn remove(txn: &mut Txn<'_>, name: &str) -> Result<Reply, Fault> {
    let present = all(&CREDENTIALS, txn.view())?;
    if !present.iter().any(|row| row.role == Role::Admin && row.name != name) {
        return Ok(Err(Denial::LastAdmin(name.to_owned())));
    }
    if let Some(row) = present.iter().find(|row| row.name == name) {
        CREDENTIALS.delete(txn, id_of(&row.hash));
    }
    Ok(Ok(()))
}

fn invite(txn: &mut Txn<'_>, hash: SecretHash, ttl_ms: u64) -> Result<Reply, Fault> {
    if INVITATIONS.contains(txn.view(), id_of(&hash)) {
        return Ok(Ok(()));
    }
    let present = all(&INVITATIONS, txn.view())?;
    if present.len() as u64 >= CREDENTIALS_MAX {
        let ended = present.iter().filter(|row| row.is_revoked || row.deadline_ms <= txn.clock_ms);
        let Some(oldest) = ended.min_by_key(|row| row.deadline_ms) else {
            return Ok(Err(Denial::TooMany));
        };
        INVITATIONS.delete(txn, id_of(&oldest.hash));
    }
    let [deadline_ms, deadline_wall_ms] =
        [txn.clock_ms, txn.wall_ms].map(|now| now.saturating_add(ttl_ms));
    Counter::InvitedUntilMs.set(txn, deadline_ms.max(Counter::InvitedUntilMs.get(txn.view())?))?;
    let row = Invitation { hash, deadline_ms, deadline_wall_ms, used_by: None, is_revoked: false };
    INVITATIONS.put(txn, id_of(&hash), &row).map(Ok)
}

fn redeem(txn: &mut Txn<'_>, hash: &SecretHash, key: &str) -> Result<Reply, Fault> {
    let Some(row) = INVITATIONS.get(txn.view(), id_of(hash))?.filter(|row| row.hash == *hash)
    else {
        return Ok(Err(Denial::UnknownInvitation));
    };
    let reply = row.admits(key, txn.clock_ms);
    if reply.is_ok() {
        INVITATIONS.put(txn, id_of(hash), &Invitation { used_by: Some(key.to_owned()), ..row })?;
    }
    Ok(reply)
}

pub(crate) fn revoke(
    txn: &mut Txn<'_>,
    is_meant: impl Fn(&Invitation) -> bool,
) -> Result<(), Fault> {
    for row in all(&INVITATIONS, txn.view())?.into_iter().filter(is_meant) {
        INVITATIONS.put(txn, id_of(&row.hash), &Invitation { is_revoked: true, ..row })?;
    }
    Ok(())
}

/// Describes a row of this file's tables, or of the tables in `base/owners.rs`.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    AUTHORITY
        .describe(key, value)
        .or_else(|| CREDENTIALS.describe(key, value))
        .or_else(|| INVITATIONS.describe(key, value))
        .or_else(|| SEED.describe(key, value))
        .or_else(|| owners::describe(key, value))
}

/// Appends any violations of this file's invariants.
pub(crate) fn audit(view: View<'_>, _: u64, broken: &mut Vec<String>) -> Result<(), Fault> {
    let has_admin = all(&CREDENTIALS, view)?.iter().any(|row| row.role == Role::Admin);
    if has_admin != AUTHORITY.contains(view, 0u8) {
        broken.push("there is a CA without an admin, or an admin without a CA".to_owned());
    }
    Ok(())
}
