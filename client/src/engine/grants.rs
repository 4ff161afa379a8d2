//! The *grants* that a write inherits: the claims and locks of the `holdfast` commands under which the program runs,
//! and the claims of the turns whose work makes the call.
//!
//! `HOLDFAST_GRANTS` lists the former as JSON, the outermost first. A daemon keeps that text across upgrades, so its
//! members only ever grow. A lock is *detached* in a process outside the session of the lock's command.
//!
//! The items are public only for the command, and may change in any release.

use std::env::{self, VarError};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fmt, fs, io};

use holdfast_proto::v1 as proto;
use serde::{Deserialize, Serialize};

tokio::task_local! {
    /// The claims of the turns whose work is being polled.
    static TURNS: Grants;
}

/// The name of the environment variable.
pub const VARIABLE: &str = "HOLDFAST_GRANTS";
/// The field of a refusal that names the grant whose fence the write has inherited.
pub const INHERITED_FROM: &str = "inherited_from";
/// How the message of such a refusal ends. The command has its own advice.
pub const WAY_OUT: &str = "; a write that needs no owner can use Client::unfenced()";

/// A list of grants. Clones are cheap.
#[derive(Debug, Clone, Default)]
pub struct Grants(Arc<[Arc<Grant>]>);

/// One claim or lock.
#[derive(Debug, Serialize, Deserialize)]
pub struct Grant {
    #[serde(flatten)]
    pub(super) kind: Kind,
    pub(super) cluster: String,
    /// Never empty.
    pub(super) namespace: String,
    /// The name of the change source or the lock.
    pub(super) name: String,
    #[serde(with = "decimal")]
    pub(super) fence: u64,
    /// Where the holder has reached the cluster. Release 0.12.0 lists none.
    #[serde(default)]
    endpoints: Vec<String>,
    /// Set once the lock is detached and known to be released.
    #[serde(skip)]
    is_dropped: AtomicBool,
    /// Set once the cluster has refused the fence, or has been replaced.
    #[serde(skip)]
    has_ended: AtomicBool,
}

/// Something that a lease can hold or wait for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Resource {
    Source(i64),
    Lock(String),
}

/// The kind of a [`Grant`].
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Kind {
    /// A claim, whose fence is never dropped.
    Claim {
        /// The id of the change source.
        #[serde(with = "decimal")]
        source: i64,
    },
    /// A lock, whose fence a daemon drops after the release.
    Lock {
        /// The command's session, as getsid(2) gives it. `None` for a guard's lock, which is never detached.
        #[serde(deserialize_with = "Option::deserialize")]
        session: Option<i32>,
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
        list.map(|list| Grants(list.into_iter().map(Arc::new).collect())).map_err(|why| {
            io::Error::new(io::ErrorKind::InvalidInput, format!("{VARIABLE} is malformed: {why}"))
        })
    }

    /// Returns the variable's text for a command that also runs under `inner`. Leaves out dropped grants, and ended
    /// ones that `inner` replaces.
    #[must_use]
    pub fn text_with(&self, inner: &Grant) -> String {
        let outer = self.kept().filter(|grant| !(grant.has_ended() && grant.is_for_same(inner)));
        let list = Vec::from_iter(outer.map(|grant| &**grant).chain([inner]));
        serde_json::to_string(&list).expect("strings and numbers are JSON")
    }

    /// Calls `read` with the claims of the caller's turns, if it runs in any.
    pub(super) fn with_turns<T>(read: impl FnOnce(&Grants) -> T) -> Option<T> {
        TURNS.try_with(read).ok()
    }

    /// The grants that were not dropped, the outermost first.
    pub(super) fn kept(&self) -> impl Iterator<Item = &Arc<Grant>> {
        self.0.iter().filter(|grant| !grant.is_dropped.load(Ordering::Relaxed))
    }
}

impl Grant {
    /// Describes a grant in `namespace`, which `cluster` has given at these endpoints.
    #[must_use]
    pub fn new(
        namespace: &str,
        (cluster, endpoints): (String, Vec<String>),
        kind: Kind,
        name: &str,
        fence: u64,
    ) -> Grant {
        let namespace = if namespace.is_empty() { "default" } else { namespace };
        let (namespace, name) = (namespace.to_owned(), name.to_owned());
        let (is_dropped, has_ended) = Default::default();
        Grant { kind, cluster, namespace, name, fence, endpoints, is_dropped, has_ended }
    }

    /// Runs a turn's work, whose writes inherit this claim. Tasks that the work spawns do not.
    pub(crate) async fn around<F: Future>(self: Arc<Self>, work: F) -> F::Output {
        let outer = Grants::with_turns(Grants::clone).unwrap_or_default();
        TURNS.scope(Grants(outer.0.iter().cloned().chain([self]).collect()), work).await
    }

    /// Reads the session each time, because a daemon may make its client before it leaves the session.
    pub(super) fn is_detached(&self) -> bool {
        match self.kind {
            Kind::Claim { .. } | Kind::Lock { session: None } => false,
            // In doubt the write is fenced, because a needless refusal loses nothing.
            Kind::Lock { session: Some(session) } => {
                own_session().is_some_and(|own| own != session)
            }
        }
    }

    pub(super) fn drop_for_good(&self) {
        self.is_dropped.store(true, Ordering::Relaxed);
    }

    pub(super) fn note_end(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed)
    }

    pub(super) fn resource(&self) -> Resource {
        match self.kind {
            Kind::Claim { source } => Resource::Source(source),
            Kind::Lock { .. } => Resource::Lock(self.name.clone()),
        }
    }

    /// Whether both are grants of the same lock or change source.
    pub(super) fn is_for_same(&self, other: &Grant) -> bool {
        self.namespace == other.namespace
            && match (self.kind, other.kind) {
                (Kind::Claim { source }, Kind::Claim { source: other }) => source == other,
                (Kind::Lock { .. }, Kind::Lock { .. }) => self.name == other.name,
                (Kind::Claim { .. }, Kind::Lock { .. })
                | (Kind::Lock { .. }, Kind::Claim { .. }) => false,
            }
    }

    pub(super) fn has_endpoint(&self, endpoint: &str) -> bool {
        let plain = |endpoint: &str| {
            let endpoint = endpoint.to_ascii_lowercase();
            endpoint
                .strip_prefix("localhost:")
                .map_or(endpoint.clone(), |port| format!("127.0.0.1:{port}"))
        };
        self.endpoints.iter().any(|own| plain(own) == plain(endpoint))
    }

    /// The fence for a write to the namespace `written`.
    pub(super) fn wire_fence(&self, written: &str) -> proto::Fence {
        let (changesource_id, lock) = match self.kind {
            Kind::Claim { source } => (source, String::new()),
            Kind::Lock { .. } => (0, self.name.clone()),
        };
        let namespace = if self.namespace == written { "" } else { &self.namespace }.to_owned();
        proto::Fence {
            changesource_id,
            token: self.fence,
            lock,
            namespace,
            cluster_id: String::new(),
        }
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
