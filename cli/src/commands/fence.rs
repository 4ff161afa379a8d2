//! The flags with which every write of a value or a variable names its claim or its lock, or declines to inherit one.

use std::str::FromStr;

use clap::Args;
use holdfast_client::stm::Store;
use holdfast_client::{Client, Fence, LockFence, State};

use super::changesource::claim;
use super::guarded::environment;
use crate::cluster::Connection;
use crate::output::{Code, Failure, Outcome};

#[derive(Debug, Args)]
pub(crate) struct FenceArgs {
    /// Write only while this claim of a change source is valid [default: the innermost claim or lock under which
    /// this command runs]
    #[arg(long, value_name = "CHANGESOURCE:FENCE", allow_hyphen_values = true)]
    fence: Option<FenceRef>,
    /// Write only while this lock is held
    #[arg(long, value_name = "LOCK:FENCE", allow_hyphen_values = true, conflicts_with = "fence")]
    lock: Option<FenceRef>,
    /// Write even if the claim or lock under which this command runs has ended
    #[arg(long, conflicts_with_all = ["fence", "lock"])]
    no_fence: bool,
}

impl FenceArgs {
    /// The API of object state, under the fence.
    pub(super) async fn state(&self, connection: &Connection) -> Outcome<State> {
        let state = self.client(connection)?.state();
        Ok(match (self.claim(connection).await?, self.lock(connection).await?) {
            (Some(claim), _) => state.with_fence(claim),
            (None, Some(lock)) => state.with_fence(lock),
            (None, None) => state,
        })
    }

    /// The API of variables, under the fence. It retries a commit until the call timeout while the cluster is busy.
    pub(super) async fn store(&self, connection: &Connection) -> Outcome<Store> {
        let store = self.client(connection)?.stm().with_budget(connection.client.call_timeout());
        Ok(match (self.claim(connection).await?, self.lock(connection).await?) {
            (Some(claim), _) => store.with_claim(claim),
            (None, Some(lock)) => store.with_fence(lock),
            (None, None) => store,
        })
    }

    /// The client, with the inherited grants unless a flag has chosen the fence.
    fn client(&self, connection: &Connection) -> Outcome<Client> {
        Ok(match self.no_fence || self.fence.is_some() || self.lock.is_some() {
            true => connection.client.clone(),
            false => connection.client.with_grants(environment::inherited()?),
        })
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
