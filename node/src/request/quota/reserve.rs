//! Decides which requests may use the reserve: the disk space left once free space is below the configured floor.
//!
//! Every request temporarily takes disk space in the log and in the state, even if it does not grow the state. The
//! leader subtracts the admitted bytes from the last measured free space, and refuses a request that would leave too
//! little:
//!
//! | request | must leave |
//! |---|---|
//! | stores data | half of the floor |
//! | stores a lock or a value that coordinates | a quarter of the floor, and only on a majority of the disks |
//! | any other above 4 KiB, such as a transaction of many deletes | 16 MiB |
//! | the rest: deletes, claims, sessions, leases | nothing; purging the log keeps up with them |
//!
//! While a checkpoint waits for space, the log cannot be purged. Then no request may store data, and even the smallest
//! must leave room for the log's next file.

use holdfast_machine::disk_space::{LARGE_REQUEST_LEAVES, LOG_LEAVES, SETTLED_TIMES, STATE_LEAVES};

use super::{Demand, NoRoom, Space};

/// Number of copies of a request's bytes on disk: one in the log, and the others in the state.
const COPIES: u64 = 1 + SETTLED_TIMES;
/// Maximum size of a small request, in bytes. A namespace and two names of maximum length fit in this size.
const SMALL_BYTES_MAX: u64 = 4 << 10;
/// The disks are measured again once requests may have used 1/`LOOK_SHARE` of the space left for overwrites.
const LOOK_SHARE: u64 = 8;
/// Minimum number of bytes admitted between measurements, so that a full disk is not measured after every keep-alive.
const LOOK_BYTES_MIN: u64 = 1 << 20;

/// The leader's estimate of the free space. Its totals count disk bytes since the node started.
#[derive(Default)]
pub(super) struct Reserve {
    /// The disk with the least space among those that a write must fit on; `None` if no disk has a free-space floor.
    tightest: Option<Space>,
    /// The same among the leader and a majority, which is all that a fail-over can wait for.
    tightest_of_quorum: Option<Space>,
    /// Estimated disk bytes needed, summed over all admitted requests.
    admitted: u64,
    /// The part of `admitted` whose requests had already finished when the free space in `tightest` was measured.
    measured: u64,
}

impl Reserve {
    /// Admits a request and returns the disk bytes that it is estimated to take, or returns why there is no space.
    pub(super) fn admit(&mut self, demand: Demand<'_>) -> Result<u64, NoRoom> {
        let cost = demand.bytes * COPIES;
        let coordinates = demand.stores && demand.purpose.is_some();
        let tightest = if coordinates { self.tightest_of_quorum } else { self.tightest };
        if let Some(disk) = tightest {
            let (node, actual) =
                (disk.node, disk.free_bytes.saturating_sub(self.admitted - self.measured));
            let (waits, is_large) = (disk.needed_bytes > 0, demand.bytes > SMALL_BYTES_MAX);
            let fits = match (demand.stores, is_large) {
                (true, _) if coordinates => !waits && actual >= coordination_floor(disk) + cost,
                (true, _) => !waits && actual >= disk.overwrite_floor() + cost,
                (false, true) => actual >= LARGE_REQUEST_LEAVES + cost,
                (false, false) => !waits || actual >= LOG_LEAVES + cost,
            };
            if !fits && waits {
                return Err(NoRoom::Backlog { node, actual, allowed: disk.needed_bytes });
            }
            if !fits {
                return Err(NoRoom::Disk { node, actual, allowed: disk.floor_bytes });
            }
        }
        self.admitted += cost;
        Ok(cost)
    }

    /// Whether enough bytes were admitted that the disks should be measured now.
    pub(super) fn is_look_due(&self) -> bool {
        let is_much = |disk: Space| {
            self.admitted - self.measured > (room(&disk) / LOOK_SHARE).max(LOOK_BYTES_MIN)
        };
        self.tightest.is_some_and(is_much)
    }

    /// Records newly measured free space. `finished` is the estimated disk bytes of all requests that were applied or
    /// abandoned before the measurement began.
    ///
    /// The leader's own disk must have space. At least `needed` of the disks in `voters` must also have space. `voters`
    /// includes the leader's disk. For coordination, `quorum` disks are enough.
    pub(super) fn note(
        &mut self,
        own: Space,
        voters: &[Space],
        [needed, quorum]: [usize; 2],
        finished: u64,
    ) {
        let mut voters = voters.to_vec();
        voters.sort_by_key(|disk| std::cmp::Reverse(rank(disk)));
        let tightest_of = |count: usize| {
            let disks = voters.iter().copied().take(count).chain([own]);
            disks.filter(|disk| disk.floor_bytes > 0 || disk.needed_bytes > 0).min_by_key(rank)
        };
        (self.tightest, self.tightest_of_quorum) = (tightest_of(needed), tightest_of(quorum));
        self.measured = finished;
    }
}

/// The disk bytes that coordination must leave free. It outlasts overwrites, and ends before checkpoints have to wait.
fn coordination_floor(disk: Space) -> u64 {
    (disk.floor_bytes / 4).max(STATE_LEAVES).min(disk.overwrite_floor())
}

/// Orders disks from the tightest to the roomiest.
fn rank(disk: &Space) -> (bool, u64, u64) {
    (disk.needed_bytes == 0, room(disk), disk.free_bytes)
}

/// How many bytes a disk has left for overwrites.
fn room(disk: &Space) -> u64 {
    disk.free_bytes.saturating_sub(disk.overwrite_floor())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLOOR: u64 = 64 << 20;

    fn disk(node: u64, free_bytes: u64) -> Space {
        let (free_inodes, floor_inodes, is_low) = (u64::MAX, 0, free_bytes < FLOOR);
        Space {
            node,
            free_bytes,
            floor_bytes: FLOOR,
            free_inodes,
            floor_inodes,
            is_low,
            needed_bytes: 0,
        }
    }

    fn alone(own: Space) -> Reserve {
        let mut reserve = Reserve::default();
        reserve.note(own, &[own], [1, 1], 0);
        reserve
    }

    fn overwrite(bytes: u64) -> Demand<'static> {
        Demand { growth: 0, bytes, stores: true, purpose: None }
    }

    fn delete(bytes: u64) -> Demand<'static> {
        Demand { stores: false, ..overwrite(bytes) }
    }

    // guarantee: bounded-resources
    #[test]
    fn coordination_outlasts_overwrites_and_a_full_minority() {
        let lock =
            Demand { purpose: Some((holdfast_machine::Purpose::Locks, "a")), ..overwrite(1) };
        for (floor_bytes, left) in [(4 * FLOOR, FLOOR), (FLOOR, STATE_LEAVES), (1000, 500)] {
            let with = |free| Space { floor_bytes, ..disk(1, free) };
            assert!(alone(with(left + COPIES)).admit(lock).is_ok());
            assert!(alone(with(left + COPIES - 1)).admit(lock).is_err());
        }
        let (mut reserve, voters) =
            (Reserve::default(), [disk(1, FLOOR), disk(2, FLOOR), disk(3, 0)]);
        reserve.note(voters[0], &voters, [3, 2], 0);
        assert!(reserve.admit(overwrite(1)).is_err() && reserve.admit(lock).is_ok());
        assert!(alone(Space { needed_bytes: 3 * FLOOR, ..disk(1, FLOOR) }).admit(lock).is_err());
    }

    // guarantee: bounded-resources
    #[test]
    fn overwrites_end_at_half_of_the_floor_also_between_measurements() {
        let own = disk(1, FLOOR / 2 + 1000 * COPIES);
        let mut reserve = alone(own);
        assert!(reserve.admit(overwrite(1001)).is_err());
        let first = reserve.admit(overwrite(600)).expect("it fits");
        reserve.admit(overwrite(400)).expect("it just fits");
        let refused = NoRoom::Disk { node: 1, actual: FLOOR / 2, allowed: FLOOR };
        assert_eq!(reserve.admit(overwrite(1)), Err(refused));
        // A new measurement shows the same free space. The first request has finished, so only the second is deducted.
        reserve.note(own, &[own], [1, 1], first);
        assert!(reserve.admit(overwrite(601)).is_err());
        assert!(reserve.admit(overwrite(600)).is_ok());
        assert!(alone(Space { floor_bytes: 0, ..disk(1, 0) }).admit(overwrite(1)).is_ok());
    }

    // guarantee: bounded-resources
    #[test]
    fn only_small_requests_use_the_last_bytes() {
        let large = SMALL_BYTES_MAX + 1;
        let enough = LARGE_REQUEST_LEAVES + large * COPIES;
        assert!(alone(disk(1, enough)).admit(delete(large)).is_ok());
        assert!(alone(disk(1, enough - 1)).admit(delete(large)).is_err());
        assert!(alone(disk(1, 0)).admit(delete(SMALL_BYTES_MAX)).is_ok());
    }

    // guarantee: bounded-resources, reserved-disk-space
    #[test]
    fn while_a_checkpoint_waits_the_rest_of_the_disk_is_for_deletes() {
        let waiting = |free| alone(Space { needed_bytes: 3 * FLOOR, ..disk(1, free) });
        let refused = NoRoom::Backlog { node: 1, actual: 2 * FLOOR, allowed: 3 * FLOOR };
        assert_eq!(waiting(2 * FLOOR).admit(overwrite(1)), Err(refused));
        assert!(waiting(LOG_LEAVES + COPIES).admit(delete(1)).is_ok());
        assert!(waiting(LOG_LEAVES + COPIES - 1).admit(delete(1)).is_err());
    }

    // guarantee: bounded-resources
    #[test]
    fn the_leader_and_the_needed_voters_must_have_room() {
        let refused_for = |free: &[u64], needed| {
            let voters: Vec<Space> = (1..).zip(free).map(|(n, free)| disk(n, *free)).collect();
            let mut reserve = Reserve::default();
            reserve.note(voters[0], &voters, [needed, 2], 0);
            reserve.admit(overwrite(1)).err()
        };
        let full = |node| Some(NoRoom::Disk { node, actual: 0, allowed: FLOOR });
        assert_eq!(refused_for(&[FLOOR, 0, FLOOR], 2), None);
        assert_eq!(refused_for(&[FLOOR, 0, FLOOR], 3), full(2));
        assert_eq!(refused_for(&[0, FLOOR, FLOOR], 2), full(1));
        assert_eq!(refused_for(&[FLOOR, 0], 2), full(2), "the third one is silent");
    }

    #[test]
    fn a_measurement_is_due_after_a_part_of_the_room_was_admitted() {
        for (room, bytes) in [(0, LOOK_BYTES_MIN), (LOOK_SHARE * FLOOR, FLOOR)] {
            let mut reserve = alone(disk(1, FLOOR / 2 + room));
            reserve.admitted = bytes;
            assert!(!reserve.is_look_due());
            reserve.admit(delete(1)).expect("it is small");
            assert!(reserve.is_look_due());
        }
    }
}
