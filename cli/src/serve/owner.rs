//! Lets root run a node in another user's data directory, without leaving files that this user cannot read.
//!
//! The process takes that user as its effective user, so each file has the right owner from its creation, even after
//! `kill -9`. It keeps root's capabilities, because its seed, its ports or the path to the directory may need them.
//! See capabilities(7), "Effect of user ID changes on capabilities".
//!
//! The calls change only the calling thread and the threads that it starts later.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::process::{self, Gid, Uid};
use rustix::thread::{self, CapabilitySet};

use crate::output::shell;

/// What root needs to change its user, and to still open its own files.
const NEEDED: CapabilitySet =
    CapabilitySet::SETUID.union(CapabilitySet::SETGID).union(CapabilitySet::DAC_OVERRIDE);

/// Proof that this process was root, and now writes as another user. Holds its former group.
pub(crate) struct Adopted(Gid);

/// Makes root write as the node's user: the owner of IDENTITY, or of a directory without one.
///
/// # Errors
/// A warning for the operator. The command goes on, because a container's root may own a node in any volume.
pub(crate) fn adopt(dir: &Path) -> Result<Option<Adopted>, String> {
    // The node creates a missing directory, and reports one that it cannot use.
    let Ok(found) = dir.join("IDENTITY").metadata().or_else(|_| dir.metadata()) else {
        return Ok(None);
    };
    let (user, group, adopted) = (found.uid(), found.gid(), Adopted(process::getegid()));
    if user == 0 || !process::geteuid().is_root() {
        return Ok(None);
    }
    switch(Uid::from_raw(user), Gid::from_raw(group)).map(|()| Some(adopted)).map_err(|error| {
        format!(
            "new files belong to root, which cannot act as user {user}: {error}; before that user runs \
             the node, run chown -R {user}:{group} {}",
            shell::path(dir)
        )
    })
}

impl Adopted {
    /// Becomes root again. A program that this thread executes would otherwise start without capabilities.
    pub(crate) fn undo(self) -> io::Result<()> {
        switch(Uid::ROOT, self.0)
    }
}

fn switch(user: Uid, group: Gid) -> io::Result<()> {
    // The kernel clears both when the user changes.
    let (capabilities, signal) =
        (thread::capabilities(None)?, process::parent_process_death_signal()?);
    if !capabilities.effective.contains(NEEDED) {
        return Err(io::Error::other("it lacks CAP_SETUID, CAP_SETGID or CAP_DAC_OVERRIDE"));
    }
    thread::set_thread_res_gid(None, group, None)?;
    thread::set_thread_res_uid(None, user, None)?;
    thread::set_capabilities(None, capabilities)?;
    Ok(process::set_parent_process_death_signal(signal)?)
}
