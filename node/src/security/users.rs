//! Decides which users of this machine a listener on loopback serves: its own user, root, and those of `allow_user`.
//!
//! The caller is the user that owns the other end of the connection, so a relay counts as the user that runs it.
//!
//! A name may get its id only after the start: a directory service can be late, and systemd's `DynamicUser` exists only
//! while its service runs. So the names are looked up again before a caller is refused.
//!
//! Invariant: a caller is served only if the kernel names its user.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use std::{fs, io};

use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use super::sock_diag::SockDiag;
use crate::runtime::{self, Instant, locked};

/// The word in `allow_user` that admits every caller.
const ALL: &str = "all";
/// The default of `/proc/sys/kernel/overflowuid`.
const OVERFLOW_UID: u32 = 65_534;
/// The pause between two lookups of the names, so that refused callers cannot flood a directory service.
const LOOKUP_PAUSE: Duration = Duration::from_secs(1);

/// The users that a listener serves.
pub struct Users {
    /// Whether every caller is admitted, without asking the kernel.
    admits_all: bool,
    own: u32,
    /// Looked up by `check_kernel`, because only a node that checks users needs it.
    own_name: OnceLock<String>,
    /// The id of each name, or `None` if it never had one. A failed lookup keeps the last id.
    named: Mutex<BTreeMap<String, Option<u32>>>,
    /// A single permit, held during a lookup, which may hang.
    looking: Arc<Semaphore>,
    /// When the last lookup for a caller ended.
    looked: Mutex<Option<Instant>>,
    /// The id that all users outside this process's user namespace have, if there are such users.
    unmapped: Option<u32>,
    kernel: SockDiag,
}

/// A caller that is not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForeignUser {
    /// The user with this id.
    Id(u32),
    /// A user that has no id in this process's user namespace.
    Unmapped,
    /// The caller has closed its socket, or an address translation hides that socket.
    Unknown,
}

/// A caller that was not served when it connected, and the users among which it may be by now.
pub(crate) type Unadmitted = (ForeignUser, Arc<Users>);

impl Users {
    /// Admits this process's user, root, and `names`: user names, user ids, or `all`.
    /// Blocks on the user database.
    pub fn new(names: &[String]) -> Users {
        let named = names.iter().filter(|name| *name != ALL).map(|it| (it.clone(), id_of(it)));
        let own = rustix::process::geteuid().as_raw();
        Users {
            admits_all: names.iter().any(|name| name == ALL),
            own,
            own_name: OnceLock::new(),
            named: Mutex::new(named.collect()),
            looking: Arc::new(Semaphore::new(1)),
            looked: Mutex::new(None),
            unmapped: unmapped(),
            kernel: SockDiag::default(),
        }
    }

    /// The names that the user database has not known so far.
    pub fn unknown(&self) -> Vec<String> {
        let named = locked(&self.named);
        named.iter().filter(|(_, id)| id.is_none()).map(|(name, _)| name.clone()).collect()
    }

    /// Looks up the caller of an accepted connection. Returns `None` if it is served. Takes microseconds.
    /// Ask [`Users::admits_after_lookup`] before refusing the caller.
    ///
    /// # Errors
    /// If the connection was reset, or the kernel does not answer.
    pub fn foreign(&self, accepted: &TcpStream) -> io::Result<Option<ForeignUser>> {
        Ok(self.identify(accepted)?.1)
    }

    /// Like [`Users::foreign`], and also returns the caller's name or id, if the kernel has told it.
    pub(crate) fn identify(
        &self,
        accepted: &TcpStream,
    ) -> io::Result<(Option<String>, Option<ForeignUser>)> {
        if self.admits_all {
            return Ok((None, None));
        }
        let owner = self.kernel.owner(accepted.peer_addr()?, accepted.local_addr()?)?;
        // After a reset, the answer could be about a new connection between the same addresses.
        accepted.peer_addr()?;
        Ok(match owner {
            None => (None, Some(ForeignUser::Unknown)),
            Some(_) if owner == self.unmapped => (None, Some(ForeignUser::Unmapped)),
            Some(id) => (Some(self.name_of(id)), (!self.admits(id)).then_some(ForeignUser::Id(id))),
        })
    }

    /// Does not ask the user database, which may hang.
    fn name_of(&self, id: u32) -> String {
        let named =
            || locked(&self.named).iter().find(|it| *it.1 == Some(id)).map(|it| it.0.clone());
        match id {
            0 => "root".to_owned(),
            _ if let Some(name) = self.own_name.get().filter(|_| id == self.own) => name.clone(),
            _ => named().unwrap_or_else(|| id.to_string()),
        }
    }

    /// Looks the names up again, at most once a second, and returns whether one of them is this caller now.
    pub async fn admits_after_lookup(self: Arc<Self>, user: ForeignUser) -> bool {
        let ForeignUser::Id(id) = user else { return false };
        if !self.admits(id)
            && let Ok(permit) = Arc::clone(&self.looking).acquire_owned().await
            && locked(&self.looked).is_none_or(|at| runtime::now() >= at + LOOKUP_PAUSE)
        {
            let users = Arc::clone(&self);
            runtime::blocking(move || {
                users.look_up();
                drop(permit);
            })
            .await;
        }
        self.admits(id)
    }

    fn admits(&self, id: u32) -> bool {
        id == 0 || id == self.own || locked(&self.named).values().any(|named| *named == Some(id))
    }

    fn look_up(&self) {
        let before = locked(&self.named).clone();
        for (name, was) in before {
            if let Some(id) = id_of(&name).filter(|id| Some(*id) != was) {
                tracing::info!("the user {name:?} of --allow-user now has the id {id}");
                locked(&self.named).insert(name, Some(id));
            }
        }
        *locked(&self.looked) = Some(runtime::now());
    }

    /// Checks that the kernel can tell users apart, by asking it who owns this process's listener at `addr`.
    /// Blocks on the user database.
    pub(crate) fn check_kernel(&self, addr: SocketAddr) -> io::Result<()> {
        if self.admits_all {
            return Ok(());
        }
        let why = match self.kernel.owner(addr, SocketAddr::new(addr.ip(), 0))? {
            None => "it does not find the node's own socket",
            owner if owner == self.unmapped => {
                "in this user namespace, all users outside it have the id of the node's user"
            }
            owner if owner != Some(self.own) => "it names another user for the node's own socket",
            Some(_) => {
                if let Some(user) = uzers::get_user_by_uid(self.own) {
                    self.own_name.get_or_init(|| user.name().to_string_lossy().into_owned());
                }
                return Ok(());
            }
        };
        Err(io::Error::other(why))
    }
}

impl ForeignUser {
    /// Returns the words for this caller, and the value of `allow_user` that admits it. Blocks on the user database.
    pub(crate) fn describe(self) -> (String, String) {
        let unnamed = |words: &str| (words.to_owned(), ALL.to_owned());
        match self {
            ForeignUser::Id(id) => match uzers::get_user_by_uid(id) {
                Some(user) => {
                    let name = user.name().to_string_lossy().into_owned();
                    (format!("user {name} (uid {id})"), name)
                }
                None => (format!("user {id}"), id.to_string()),
            },
            ForeignUser::Unmapped => unnamed("a user outside its user namespace"),
            ForeignUser::Unknown => unnamed("a caller whose socket is closed or cannot be found"),
        }
    }
}

/// The id of a user's name, or the number that `name` spells. Blocks on the user database.
fn id_of(name: &str) -> Option<u32> {
    uzers::get_user_by_name(name).map(|user| user.uid()).or_else(|| name.parse().ok())
}

/// See user_namespaces(7), "Unmapped user and group IDs". A kernel without user namespaces has no `uid_map`.
fn unmapped() -> Option<u32> {
    let map = fs::read_to_string("/proc/self/uid_map").ok()?;
    let counts = map.lines().filter_map(|line| line.split_whitespace().nth(2)?.parse::<u64>().ok());
    (counts.sum::<u64>() < u64::from(u32::MAX)).then(|| {
        let set = fs::read_to_string("/proc/sys/kernel/overflowuid").unwrap_or_default();
        set.trim().parse().unwrap_or(OVERFLOW_UID)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    // guarantee: only-its-own-user
    #[tokio::test]
    async fn refused_callers_cause_one_lookup_in_each_pause() {
        let (users, caller) =
            (Arc::new(Users::new(&["61002".to_owned()])), ForeignUser::Id(61_002));
        let forget = || locked(&users.named).insert("61002".to_owned(), None);
        forget();
        assert!(Arc::clone(&users).admits_after_lookup(caller).await);
        forget();
        // A slow machine must not outlast the pause.
        let looked = locked(&users.looked).replace(runtime::now() + 3600 * LOOKUP_PAUSE);
        assert!(looked.is_some() && !Arc::clone(&users).admits_after_lookup(caller).await);
        *locked(&users.looked) = Some(runtime::now() - LOOKUP_PAUSE);
        assert!(Arc::clone(&users).admits_after_lookup(caller).await);
    }
}
