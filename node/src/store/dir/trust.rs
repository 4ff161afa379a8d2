//! The file TRUST: the security settings that a node needs before it contacts another node. Data directories written by
//! release 0.1.0 do not have this file.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use super::data_dir::DataDir;
use super::error::{DirError, bad, unwritable};
use super::record::{Record, RecordError};

/// The current format version of the file TRUST, introduced in December 2026.
const FORMAT: u32 = 1;
pub(crate) const NAME: &str = "TRUST";

/// How a node protects its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Network {
    /// The node uses TLS and credentials. A secured node stays secured.
    Secured,
    /// The node uses only loopback addresses.
    Loopback,
    /// The node has no protection, either by the operator's choice or because an older release formed the cluster.
    Insecure,
}

impl Network {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Network::Secured => "secured",
            Network::Loopback => "loopback",
            Network::Insecure => "insecure",
        }
    }

    pub(crate) fn parse(name: &str) -> Option<Network> {
        [Network::Secured, Network::Loopback, Network::Insecure]
            .into_iter()
            .find(|it| it.name() == name)
    }
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct TrustFile {
    pub(crate) network: Network,
    /// The node's private key, as PKCS #8.
    pub(crate) key: Vec<u8>,
    /// Whether the node still has to write an admin credential.
    pub(crate) owes_admin: bool,
    /// The key fingerprint of each node that was a member when this node joined, by node id.
    pub(crate) members: BTreeMap<u64, String>,
}

impl DataDir {
    /// Reads TRUST; `None` if it does not exist.
    pub(crate) fn trust(&self) -> Result<Option<TrustFile>, DirError> {
        let file = self.path().join(NAME);
        Record::read_up_to(&file, "trust", FORMAT)?
            .as_ref()
            .map(parse)
            .transpose()
            .map_err(bad(&file))
    }

    /// Replaces TRUST durably. Blocks for two syncs.
    pub(crate) fn write_trust(&self, trust: &TrustFile) -> Result<(), DirError> {
        if trust.network == Network::Secured {
            // This fails if another user owns the volume, as is common in containers. The files inside are private
            // anyway.
            if let Err(error) = fs::set_permissions(self.path(), Permissions::from_mode(0o700)) {
                tracing::debug!("cannot make the data directory private: {error}");
            }
        }
        let fields = [
            ("network", trust.network.name().to_owned()),
            ("key", hex::encode(&trust.key)),
            ("owes_admin", if trust.owes_admin { "yes" } else { "no" }.to_owned()),
        ];
        let mut record = Record::new(FORMAT, &fields);
        record.fields.extend(trust.members.iter().map(|(id, key)| (id.to_string(), key.clone())));
        record
            .write(&self.path().join(NAME), "trust")
            .map_err(unwritable(self.path(), "write TRUST"))
    }
}

fn parse(record: &Record) -> Result<TrustFile, RecordError> {
    let members =
        record.fields.iter().filter_map(|(id, key)| Some((id.parse().ok()?, key.clone())));
    Ok(TrustFile {
        network: Network::parse(record.text("network")?).ok_or(RecordError::Field("network"))?,
        key: hex::decode(record.text("key")?).map_err(|_| RecordError::Field("key"))?,
        owes_admin: record.is_set("owes_admin")?,
        members: members.collect(),
    })
}
