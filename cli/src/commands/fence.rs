//! The flags with which a write names a claim or a lock, or declines to inherit any.

use std::str::FromStr;

use clap::Args;
use holdfast_client::stm::Store;
use holdfast_client::{Fence, LockFence, State};

use super::changesource::claim;
use super::guarded::environment;
use crate::cluster::Connection;
use crate::output::{Code, Failure, Outcome};

#[derive(Debug, Args)]
pub(crate) struct FenceArgs {
    /// Write only while this claim of a change source is valid; the claims and locks under which this command runs
    /// count too
    #[arg(long, value_name = "CHANGESOURCE:FENCE", allow_hyphen_values = true)]
    fence: Option<FenceRef>,
    /// Write only while this lock is held
    #[arg(long, value_name = "LOCK:FENCE", allow_hyphen_values = true)]
    lock: Option<FenceRef>,
    #[command(flatten)]
    inherit: InheritArgs,
}

#[derive(Debug, Args)]
pub(crate) struct InheritArgs {
    /// Write even if a claim or lock under which this command runs has ended
    #[arg(long)]
    no_fence: bool,
}

impl InheritArgs {
    /// Clones the connection, with the inherited fences unless the flag declines them.
    pub(super) fn apply(&self, connection: &Connection) -> Outcome<Connection> {
        let mut chosen = connection.clone();
        chosen.client = match self.no_fence {
            true => connection.client.unfenced(),
            false => connection.client.with_grants(environment::inherited()?),
        };
        Ok(chosen)
    }
}

impl FenceArgs {
    /// Clones the connection, with the fences that the flags choose.
    pub(super) async fn apply(&self, connection: &Connection) -> Outcome<Connection> {
        let mut fenced = self.inherit.apply(connection)?;
        if let Some(claim) = self.claim(connection).await? {
            fenced.client = fenced.client.with_fence(claim);
        }
        if let Some(lock) = self.lock(connection).await? {
            fenced.client = fenced.client.with_fence(lock);
        }
        Ok(fenced)
    }

    /// The API of object state, under the fences.
    pub(super) async fn state(&self, connection: &Connection) -> Outcome<State> {
        Ok(self.apply(connection).await?.client.state())
    }

    /// The API of variables, under the fences. It retries a commit until the call timeout while the cluster is busy.
    pub(super) async fn store(&self, connection: &Connection) -> Outcome<Store> {
        Ok(self.apply(connection).await?.client.stm().with_budget(connection.client.call_timeout()))
    }

    /// Looks up the change source of `--fence`. A missing one counts as a stale fence, because exit code 1 would tell
    /// the caller that another write has won.
    async fn claim(&self, connection: &Connection) -> Outcome<Option<Fence>> {
        let Some(FenceRef { name, untrimmed, token }) = &self.fence else { return Ok(None) };
        let mut found = claim::find(connection, untrimmed).await;
        if name != untrimmed && found.as_ref().is_err_and(|failure| failure.code == Code::Absent) {
            found = claim::find(connection, name).await;
        }
        match found {
            Ok(source) => Ok(Some(Fence { change_source: source.id, token: *token })),
            Err(failure) if failure.code == Code::Absent => {
                Err(Failure { code: Code::StaleFence, ..failure })
            }
            Err(failure) => Err(failure),
        }
    }

    async fn lock(&self, connection: &Connection) -> Outcome<Option<LockFence>> {
        let Some(FenceRef { name, untrimmed, token }) = self.lock.clone() else { return Ok(None) };
        let locks = connection.client.locks();
        let is_exact = name == untrimmed || connection.call(locks.get(&untrimmed)).await?.is_some();
        Ok(Some(LockFence { lock: if is_exact { untrimmed } else { name }, token }))
    }
}

/// Identifies a claim on a change source or lock, by the name of that source or lock and by the claim's fence.
#[derive(Debug, Clone, PartialEq, Eq)]
struct FenceRef {
    /// The name of the change source or lock. It may contain colons.
    name: String,
    /// The name with the blanks before it. It counts if a change source or lock has exactly that name.
    untrimmed: String,
    token: u64,
}

impl FromStr for FenceRef {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let wanted = || "it is malformed; write a fence as git-main:12".to_owned();
        let (untrimmed, _) = text.rsplit_once(':').ok_or_else(wanted)?;
        let LockFence { lock: name, token } = text.parse().map_err(|_| wanted())?;
        Ok(Self { name, untrimmed: untrimmed.to_owned(), token })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fences() {
        let fence = "git:main:12".parse::<FenceRef>().unwrap();
        assert_eq!((fence.name.as_str(), fence.token), ("git:main", 12));
        assert!("git-main".parse::<FenceRef>().is_err());
        assert!("git-main:x".parse::<FenceRef>().is_err());
    }
}
