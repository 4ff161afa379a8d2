//! Decides which users of this machine a listener on loopback serves: its own user, root, and those of `allow_user`.
//!
//! The caller is the user that owns the other end of the connection, so a relay counts as the user that runs it.
//!
//! Invariant: a caller is served only if the kernel names its user.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::{fs, io};

use tokio::net::TcpStream;

use super::sock_diag::SockDiag;
use crate::config::Invalid;

/// The word in `allow_user` that admits every caller.
const ALL: &str = "all";
/// The default of `/proc/sys/kernel/overflowuid`.
const OVERFLOW_UID: u32 = 65_534;

/// The users that a listener serves.
pub struct Users {
    /// `None` admits every caller, without asking the kernel.
    allowed: Option<BTreeSet<u32>>,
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

impl Users {
    /// Admits this process's user, root, and `names`: user names, user ids, or `all`.
    ///
    /// # Errors
    /// If a name is unknown to the system's user database.
    pub fn new(names: &[String]) -> Result<Users, Invalid> {
        let mut ids = BTreeSet::from([0, rustix::process::geteuid().as_raw()]);
        for name in names.iter().filter(|name| *name != ALL) {
            let id = uzers::get_user_by_name(name).map(|user| user.uid());
            ids.insert(id.or_else(|| name.parse().ok()).ok_or_else(|| Invalid {
                field: "allow-user",
                value: format!("{name:?}"),
                rule: "it must be the name of a user of this machine, a user id, or all",
            })?);
        }
        let allowed = names.iter().all(|name| name != ALL).then_some(ids);
        Ok(Users { allowed, unmapped: unmapped(), kernel: SockDiag::default() })
    }

    /// Looks up the caller of an accepted connection. Returns `None` if it is served. Takes microseconds.
    ///
    /// # Errors
    /// If the connection was reset, or the kernel does not answer.
    pub fn foreign(&self, accepted: &TcpStream) -> io::Result<Option<ForeignUser>> {
        let Some(allowed) = &self.allowed else { return Ok(None) };
        let owner = self.kernel.owner(accepted.peer_addr()?, accepted.local_addr()?)?;
        // After a reset, the answer could be about a new connection between the same addresses.
        accepted.peer_addr()?;
        Ok(match owner {
            None => Some(ForeignUser::Unknown),
            Some(_) if owner == self.unmapped => Some(ForeignUser::Unmapped),
            Some(id) => (!allowed.contains(&id)).then_some(ForeignUser::Id(id)),
        })
    }

    /// Checks that the kernel can tell users apart, by asking it who owns this process's listener at `addr`.
    pub(crate) fn check_kernel(&self, addr: SocketAddr) -> io::Result<()> {
        if self.allowed.is_none() {
            return Ok(());
        }
        let why = match self.kernel.owner(addr, SocketAddr::new(addr.ip(), 0))? {
            None => "it does not find the node's own socket",
            owner if owner == self.unmapped => {
                "in this user namespace, all users outside it have the id of the node's user"
            }
            owner if owner != Some(rustix::process::geteuid().as_raw()) => {
                "it names another user for the node's own socket"
            }
            Some(_) => return Ok(()),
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

/// See user_namespaces(7), "Unmapped user and group IDs". A kernel without user namespaces has no `uid_map`.
fn unmapped() -> Option<u32> {
    let map = fs::read_to_string("/proc/self/uid_map").ok()?;
    let counts = map.lines().filter_map(|line| line.split_whitespace().nth(2)?.parse::<u64>().ok());
    (counts.sum::<u64>() < u64::from(u32::MAX)).then(|| {
        let set = fs::read_to_string("/proc/sys/kernel/overflowuid").unwrap_or_default();
        set.trim().parse().unwrap_or(OVERFLOW_UID)
    })
}
