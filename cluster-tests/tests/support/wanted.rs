//! Lets one test cover change sources and locks, which a lease asks for in the same ways.

use holdfast_client::{Claimed, Client, Error, LeaseHolder, Slots};

#[derive(Debug, Clone, Copy)]
pub(crate) enum Wanted {
    Source(i64),
    Lock(&'static str),
}

impl Wanted {
    /// Two change sources of a new group.
    pub(crate) async fn group(client: &Client, name: &str) -> Result<[i64; 2], Error> {
        let (sources, mut members) = (client.change_sources(), [0; 2]);
        for (nth, member) in members.iter_mut().enumerate() {
            *member = sources.find_id(&format!("{name}-{nth}")).await?;
            sources.set_group(*member, Some(name)).await?;
        }
        Ok(members)
    }

    /// Waits for the token.
    pub(crate) async fn wait(self, lease: &LeaseHolder) -> Result<u64, Error> {
        match self {
            Wanted::Source(id) => lease.await_claim(id).await,
            Wanted::Lock(name) => Ok(lease.acquire(name, &Slots::Count(1)).await?.token),
        }
    }

    /// Asks for the token once.
    pub(crate) async fn ask(self, lease: &LeaseHolder) -> Result<Option<u64>, Error> {
        Ok(match self {
            Wanted::Source(id) => match lease.claim(id).await? {
                Claimed::Granted { token } => Some(token),
                Claimed::AlreadyClaimed(_) => None,
            },
            Wanted::Lock(name) => {
                lease.try_acquire(name, &Slots::Count(1)).await?.map(|grant| grant.token)
            }
        })
    }

    pub(crate) async fn release(self, client: &Client, token: u64) -> Result<bool, Error> {
        match self {
            Wanted::Source(id) => client.change_sources().release(id, token).await,
            Wanted::Lock(name) => client.locks().release(name, token).await,
        }
    }

    /// The token of the present holder.
    pub(crate) async fn token(self, client: &Client) -> Result<Option<u64>, Error> {
        Ok(match self {
            Wanted::Source(id) => {
                client.change_sources().get(id).await?.and_then(|it| Some(it.claimant?.token))
            }
            Wanted::Lock(name) => {
                client.locks().get(name).await?.and_then(|it| Some(it.holders.first()?.grant.token))
            }
        })
    }

    /// The leases that wait, in order.
    pub(crate) async fn queue(self, client: &Client) -> Result<Vec<u64>, Error> {
        let queue = match self {
            Wanted::Source(id) => client.change_sources().waiting(id).await?,
            Wanted::Lock(name) => client.locks().get(name).await?.map(|lock| lock.waiting),
        };
        Ok(queue.unwrap_or_default())
    }
}
