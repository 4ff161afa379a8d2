//! The faults and their locations.

use std::time::Duration;

use holdfast_cluster_tests::machines::Uplink;
use holdfast_cluster_tests::millis;

use super::bed::{Bed, OUTSIDER, PROXY, VOTERS};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    /// The first of two name servers is off, so a lookup takes 5 s.
    SlowLookups,
    FailingLookups,
    /// A firewall passes only established connections.
    NoNewConnections,
    /// A firewall has forgotten the established connections, and silently drops their packets.
    LostState,
    /// A firewall resets each connection after 300 kB, so the bytes of a larger write keep moving in vain.
    Resets,
    /// Packets of more bytes are lost, and the sender is not told.
    Mtu(u32),
    /// 10 Mbit/s.
    SlowLink,
    /// 1 Mbit/s, so that a megabyte stops the writes for more than ten seconds.
    VerySlowLink,
    /// The nodes reach each other through HAProxy, which takes their bytes at once and passes on about 256 kbit/s on
    /// each connection.
    SlowProxy,
    /// HAProxy has its default buffers, and all its connections to a node share 256 kbit/s. Their queue loses
    /// heartbeats, or holds them for 0.56 s.
    CrowdedProxy,
    /// Half of the large packets are lost.
    LargeLoss,
    /// 2 Mbit/s behind a queue of 3 s, in which pings and heartbeats wait too.
    DeepQueue,
    /// A round trip of 150 ms, with 2 % loss in each direction.
    FarAndLossy,
    /// 15 % loss in each direction.
    HeavyLoss,
    /// Each sync takes so many seconds. This must not be mistaken for a fault of the network.
    SlowSyncs(u64),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Location {
    Leader,
    Follower,
    /// All links between nodes, or the lookups of all machines.
    Everywhere,
    /// The links of the client that makes the large write.
    Client,
}

impl Fault {
    pub(super) fn begin(self, bed: &mut Bed<'_>) -> anyhow::Result<()> {
        let (machines, paths) = bed.cell.location.machines_and_paths(bed);
        let filter = |rules: &[&str]| bed.router.filter(&paths, rules);
        let uplink = |kbit_per_second, queue_ms, delay_ms| Uplink {
            kbit_per_second,
            queue: millis(queue_ms),
            delay: millis(delay_ms),
        };
        let proxied = VOTERS.map(|to| (PROXY, to));
        match self {
            Fault::SlowLookups => machines.iter().try_for_each(|&it| bed.names.slow_down(it)),
            Fault::FailingLookups => machines.iter().try_for_each(|&it| bed.names.refuse(it)),
            Fault::NoNewConnections => filter(&["tcp flags & (syn | ack) == syn drop"]),
            Fault::LostState => {
                filter(&["tcp flags & (syn | ack) == syn ct mark set 1", "ct mark 0 drop"])
            }
            Fault::Resets => filter(&["ct bytes > 300000 reject with tcp reset"]),
            Fault::Mtu(bytes) => filter(&[&format!("ip length > {bytes} drop")]),
            Fault::SlowLink => bed.router.shape(&paths, uplink(10_000, 50, 0)),
            Fault::VerySlowLink => bed.router.shape(&paths, uplink(1000, 50, 0)),
            // The proxy's send buffer holds about 4 kB, which pass once in each round trip.
            Fault::SlowProxy => bed.router.shape_inbound(&proxied, uplink(100_000, 50, 130)),
            Fault::CrowdedProxy => bed.router.shape_inbound(&proxied, uplink(256, 50, 0)),
            Fault::LargeLoss => filter(&["ip length > 1400 numgen random mod 2 < 1 drop"]),
            Fault::DeepQueue => bed.router.shape(&paths, uplink(2000, 3000, 0)),
            Fault::FarAndLossy => {
                filter(&["numgen random mod 100 < 2 drop"])?;
                bed.router.shape(&paths, uplink(100_000, 50, 75))
            }
            Fault::HeavyLoss => filter(&["numgen random mod 100 < 15 drop"]),
            Fault::SlowSyncs(seconds) => bed.delay_syncs(&machines, Duration::from_secs(seconds)),
        }
    }

    pub(super) fn has_proxy(self) -> bool {
        matches!(self, Fault::SlowProxy | Fault::CrowdedProxy)
    }

    /// How long a leader needs to store so much on both followers.
    pub(super) fn time_for(self, kilobytes: usize) -> Duration {
        let at = |kilobytes_per_second| millis(1000 * kilobytes as u64 / kilobytes_per_second);
        match self {
            // The followers share the leader's uplink.
            Fault::SlowLink => at(600),
            Fault::VerySlowLink => at(55),
            // Heartbeats, reports and resent packets take a good part of such links.
            Fault::SlowProxy | Fault::CrowdedProxy | Fault::LargeLoss => at(9),
            Fault::DeepQueue => at(120),
            // TCP sends about 1 / sqrt(loss) packets in a round trip.
            Fault::FarAndLossy => at(68),
            // A write waits for the sync in progress, for that of the entries ahead, and then for its own.
            Fault::SlowSyncs(seconds) => Duration::from_secs(3 * seconds),
            _ => Duration::ZERO,
        }
    }
}

impl Location {
    fn machines_and_paths(self, bed: &Bed<'_>) -> (Vec<u8>, Vec<(u8, u8)>) {
        let from = |one| VOTERS.into_iter().filter(move |&to| to != one).map(move |to| (one, to));
        let around = |one| (vec![one], from(one).flat_map(|(a, b)| [(a, b), (b, a)]).collect());
        match self {
            Location::Leader => around(bed.leader),
            Location::Follower => around(bed.follower),
            Location::Client => around(OUTSIDER),
            Location::Everywhere => {
                ((1..=OUTSIDER).collect(), VOTERS.into_iter().flat_map(from).collect())
            }
        }
    }
}
