//! What operators and clients do during a fault.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use futures::future::try_join_all;
use holdfast_client::stm::{Codec, CommitError, Content, Key, Plan};
use holdfast_client::{Client, Instance, LeaseHolder, Opened};
use holdfast_cluster_tests::{HANG, bound, noise, timed, wait_for};
use tokio::time::sleep;

use super::bed::{Bed, OUTSIDER, VOTERS};
use super::faults::Fault;

pub(super) const OVERLOAD_WRITERS: usize = 16;
const OVERLOAD_FOR: Duration = Duration::from_secs(30);

/// Each act but the snapshot ends with the cell's large write.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Act {
    Write,
    /// The client of the large write reaches only the follower.
    Forward,
    /// Many clients repeat the large write.
    Overload,
    /// `members lead` picks the follower.
    MoveLead,
    KillLeader,
    /// All disks finish nothing for 8 s, which outlasts the first timeout of an append.
    StallDisks,
    /// The follower restarts. Then the leader dies, so that the follower is needed.
    Restart,
    /// A fourth node joins.
    Join,
    /// The follower returns, and needs a snapshot of the cell's size.
    Snapshot,
}

impl Act {
    /// The steps before the fault.
    pub(super) async fn prepare(self, bed: &Bed<'_>) -> anyhow::Result<()> {
        if self == Act::Snapshot {
            const ENTRIES: usize = 100;
            bed.site.machine(bed.follower).kill();
            let first_missed = bed.status(bed.leader).await?.last_log_index + 1;
            for entry in 0..ENTRIES {
                let bytes = 1000 * bed.cell.kilobytes / ENTRIES;
                write(&bed.client, &format!("missed{entry}"), bytes).await?;
            }
            // Until then, the follower would catch up from the log.
            let has_purged = async || {
                bed.status(bed.leader).await.ok().filter(|it| it.purged_index > first_missed)
            };
            wait_for("the leader has purged what the follower lacks", HANG, has_purged).await?;
        }
        Ok(())
    }

    pub(super) async fn perform(self, bed: &Bed<'_>) -> anyhow::Result<()> {
        let (leader, follower) = (bed.site.machine(bed.leader), bed.site.machine(bed.follower));
        match self {
            Act::Write => {}
            Act::Forward => {
                let others = VOTERS.into_iter().filter(|&it| it != bed.follower);
                let paths: Vec<_> = others.map(|other| (OUTSIDER, other)).collect();
                bed.router.filter(&paths, &["reject with tcp reset"])?;
                return write_large(bed, &[bed.follower]).await;
            }
            Act::Overload => {
                let began = Instant::now();
                let repeat = async |_| {
                    while began.elapsed() < OVERLOAD_FOR {
                        write_large(bed, &VOTERS).await?;
                    }
                    anyhow::Ok(())
                };
                try_join_all((0..OVERLOAD_WRITERS).map(repeat)).await?;
            }
            Act::MoveLead => {
                let moved = bed.client.cluster().move_lead(Some(bed.follower.into())).await;
                moved.context("move the lead")?;
            }
            Act::KillLeader => {
                // A master with the default ttl keeps its lease.
                let ttl = bound(Duration::from_secs(10));
                let opened =
                    LeaseHolder::open(&bed.client, "master", &Instance::random(), ttl).await?;
                let Opened::Granted(master) = opened else { bail!("the name is in use") };
                leader.kill();
                let end = master.lost_at();
                let is_renewed = async || (master.lost_at() > end).then_some(());
                wait_for("the lease is renewed without the old leader", ttl, is_renewed).await?;
                sleep(timed(ttl, Duration::ZERO)).await;
                master.check().context("a master has lost its lease")?;
                master.close().await?;
            }
            Act::StallDisks => {
                bed.delay_syncs(&VOTERS, HANG)?;
                sleep(Duration::from_secs(8)).await;
                bed.delay_syncs(&VOTERS, Duration::ZERO)?;
            }
            Act::Restart => {
                follower.kill();
                bed.start_node(bed.follower, &["serve"])?;
                bed.wait_ready(bed.follower).await?;
                leader.kill();
            }
            Act::Join => bed.join(OUTSIDER).await?,
            Act::Snapshot => {
                // The follower also got a snapshot when it joined.
                let earlier = leader.log()?.len();
                bed.start_node(bed.follower, &["serve"])?;
                let is_installed = async || {
                    leader.log().ok()?.get(earlier..)?.find("n2 has installed the snapshot")
                };
                wait_for("the snapshot is installed", 2 * HANG, is_installed).await?;
                return bed.wait_ready(bed.follower).await;
            }
        }
        if bed.cell.fault == Fault::SlowLookups {
            let set = bed.command(&["state", "set", "Test/names", "key", "1"]).await?;
            set.ok().context("a command that connects by name")?;
        }
        write_large(bed, &VOTERS).await
    }
}

/// Makes the cell's large write from the fourth machine, with these nodes as the endpoints.
async fn write_large(bed: &Bed<'_>, nodes: &[u8]) -> anyhow::Result<()> {
    let (config, credential) = (bed.config(nodes), bed.credential.clone());
    let (bytes, object) = (1000 * bed.cell.kilobytes, bed.object);
    let job = async move {
        let client = Client::connect_with(config, credential);
        // This opens the session, for which a commit's retry budget may be too short.
        write_small(&client, object).await?;
        write(&client, "large", bytes).await
    };
    bed.site.machine(OUTSIDER).run(job).await.context("the large write")
}

pub(super) async fn write_small(client: &Client, object: i64) -> anyhow::Result<()> {
    Ok(client.state().add(object, "small", 1).await.map(drop)?)
}

/// Commits so many random bytes at once.
async fn write(client: &Client, name: &str, bytes: usize) -> anyhow::Result<()> {
    let mut plan = Plan::new();
    for (part, value) in noise(rand::random(), bytes).chunks(1_000_000).enumerate() {
        plan = plan.put(Key::new(&*format!("{name}-{part}"))?, Content::new(Codec::Bytes, value));
    }
    let mut commit = client.stm().prepare(plan);
    loop {
        match commit.commit().await {
            Err(CommitError::BusyRetry { .. }) => {}
            ended => return Ok(ended.map(drop)?),
        }
    }
}
