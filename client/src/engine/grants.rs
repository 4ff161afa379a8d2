//! The *grants* that a program inherits: the claims and locks of the `holdfast` commands under which it runs.
//!
//! `HOLDFAST_GRANTS` lists them as JSON, the outermost first. The items are public only for the command, and may change
//! in any release.

use std::env::{self, VarError};
use std::sync::Arc;
use std::{fmt, fs, io};

use holdfast_proto::v1 as proto;
use serde::{Deserialize, Serialize};

/// The name of the environment variable.
pub const VARIABLE: &str = "HOLDFAST_GRANTS";
/// The field of a refusal that names the grant whose fence the write has inherited.
pub const INHERITED_FROM: &str = "inherited_from";

/// A list of grants. Clones are cheap.
#[derive(Debug, Clone, Default)]
pub struct Grants(Arc<[Grant]>);

/// One claim or lock.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Grant {
    /// What was granted.
    #[serde(flatten)]
    pub kind: Kind,
    /// The id of the cluster that has granted it.
    pub cluster: String,
    /// Its namespace; never empty.
    pub namespace: String,
    /// The name of the change source or the lock.
    pub name: String,
    /// Its fencing token.
    #[serde(with = "decimal")]
    pub fence: u64,
}

/// The kind of a [`Grant`].
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Kind {
    /// A claim, which applies to all of the command's processes.
    Claim {
        /// The id of the change source.
        #[serde(with = "decimal")]
        source: i64,
    },
    /// A lock, which applies only within one session. So a daemon that the command starts can write after the release.
    Lock {
        /// The command's session, as getsid(2) gives it.
        session: i32,
    },
}

impl Grants {
    /// Reads the grants of this process.
    ///
    /// # Errors
    /// If the variable is malformed.
    pub fn from_env() -> io::Result<Grants> {
        Grants::parse(env::var(VARIABLE))
    }

    pub(super) fn parse(variable: Result<String, VarError>) -> io::Result<Grants> {
        let list: Result<Vec<Grant>, String> = match variable {
            Ok(text) if text.is_empty() => Ok(Vec::new()),
            Ok(text) => serde_json::from_str(&text).map_err(|error| error.to_string()),
            Err(VarError::NotPresent) => Ok(Vec::new()),
            Err(VarError::NotUnicode(_)) => Err("it is not UTF-8".to_owned()),
        };
        list.map(|list| Grants(list.into())).map_err(|why| {
            io::Error::new(io::ErrorKind::InvalidInput, format!("{VARIABLE} is malformed: {why}"))
        })
    }

    /// Returns the variable's text for a command that also runs under `inner`.
    #[must_use]
    pub fn text_with(&self, inner: &Grant) -> String {
        let list = Vec::from_iter(self.0.iter().chain([inner]));
        serde_json::to_string(&list).expect("strings and numbers are JSON")
    }

    /// The grants of a namespace that apply to this process now, the innermost first.
    pub(crate) fn applying<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Grant> {
        let of_namespace = self.0.iter().rev().filter(move |grant| grant.namespace == namespace);
        of_namespace.filter(|grant| match grant.kind {
            Kind::Claim { .. } => true,
            // In doubt the write is fenced, because a needless refusal loses nothing.
            Kind::Lock { session } => own_session().is_none_or(|own| own == session),
        })
    }
}

impl Grant {
    pub(crate) fn wire_fence(&self) -> proto::Fence {
        let (changesource_id, lock) = match self.kind {
            Kind::Claim { source } => (source, String::new()),
            Kind::Lock { .. } => (0, self.name.clone()),
        };
        proto::Fence { changesource_id, token: self.fence, lock }
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            Kind::Claim { .. } => write!(f, "the claim of {}", self.name),
            Kind::Lock { .. } => write!(f, "lock {}", self.name),
        }
    }
}

/// The session of this process; `None` without /proc.
///
/// A session that began outside the pid namespace has the id 0, which rustix's `getsid` cannot return.
#[must_use]
pub fn own_session() -> Option<i32> {
    // The process name may contain anything. The state, the parent, the group and the session follow it.
    let stat = fs::read("/proc/self/stat").ok()?;
    let fields = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
    fields.split_ascii_whitespace().nth(3)?.parse().ok()
}

/// Numbers of 64 bits are strings, as in all our JSON.
mod decimal {
    use std::fmt::Display;
    use std::str::FromStr;

    use serde::{Deserialize as _, Deserializer, Serializer, de};

    pub(super) fn serialize<S: Serializer>(
        number: &impl Display,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.collect_str(number)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>, T: FromStr<Err: Display>>(
        from: D,
    ) -> Result<T, D::Error> {
        String::deserialize(from)?.parse().map_err(de::Error::custom)
    }
}
