//! Limits the state's growth by the quota and by the free space on the voters' disks.
//!
//! The leader checks here before it proposes a request that grows the state. Refusals never enter the log, so nodes
//! with different settings still apply the same entries. The *floor* is the disk space that must stay free when the
//! state grows. At the quota or the floor, memory and disk are not yet exhausted. So requests that do not grow the
//! state are still accepted (see [`State::growth`](holdfast_machine::State::growth)). `reserve` rations the space below
//! the floor. Locks and the values that coordination needs may still grow, within the limits of `failover_reserve`.
//!
//! Unless the operator has set the quota, the memory of the rows has a limit too, at which the quota counts as full.
//! That memory is an estimate, so the requests in flight are left out of it.
//!
//! A disk can run out of inodes before it runs out of bytes, so there is also a floor for inodes. A large value gets
//! its own file. The inode floor is the number of the smallest such files that would fill the byte floor.
//!
//! Invariants:
//! - Only a request with a ration takes the state beyond its quota, even if all requests in flight are applied first.
//! - Each flag, such as "disk is low", is set at one threshold and cleared at another, so that it does not flap.

mod demand;
mod failover_reserve;
mod reserve;
mod used;

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use holdfast_machine::{Purpose, Reserved, grouped};
use tokio::sync::{Notify, Semaphore};

use crate::runtime::locked;
use crate::store::StateStore;
pub(crate) use demand::Demand;
use failover_reserve::{Ration, Rations, Spent};
use reserve::Reserve;
pub(crate) use used::Used;

/// Disks are checked again once the admitted growth exceeds `min(free - floor, floor) / LOOK_SHARE`. The check is
/// needed because another process may have filled the disks.
const LOOK_SHARE: u64 = 64;
/// Number of inodes for everything except large values: the log, the state, and temporary files that are renamed. A
/// node that receives a snapshot briefly has a second state, which takes about ten files.
const INODES_BESIDE: u64 = 64;

/// Why there is no space for a request. The request was not proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NoRoom {
    #[error(
        "the state is {} bytes, and this write adds up to {}; the quota is {}. Delete something, or \
         raise --quota-bytes on all nodes",
        grouped(.actual), grouped(.asked), grouped(.allowed)
    )]
    Quota { actual: u64, asked: u64, allowed: u64 },
    #[error(
        "the rows take about {} bytes of memory; the limit is {}, a third of the leader's memory. Delete \
         something, add memory, or replace this limit with --quota-bytes on all nodes",
        grouped(.actual), grouped(.allowed)
    )]
    Memory { actual: u64, asked: u64, allowed: u64 },
    #[error(
        "n{node} has {} bytes of free disk space, and its floor is {}; free some space, or lower \
         --disk-floor-bytes",
        grouped(.actual), grouped(.allowed)
    )]
    Disk { node: u64, actual: u64, allowed: u64 },
    #[error(
        "n{node} has {} free inodes on its disk, and its floor is {}; delete files there, or lower \
         --disk-floor-bytes",
        grouped(.actual), grouped(.allowed)
    )]
    Inodes { node: u64, actual: u64, allowed: u64 },
    #[error(
        "n{node} has {} bytes of free disk space, and needs {} to store earlier writes; free some \
         space, or delete data",
        grouped(.actual), grouped(.allowed)
    )]
    Backlog { node: u64, actual: u64, allowed: u64 },
}

/// A refusal with its message. Clients get the same reason and numbers whether or not a reserve was tried.
#[derive(Debug)]
pub(crate) struct Refused {
    pub(crate) no_room: NoRoom,
    spent: Option<Spent>,
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.spent {
            Some(spent) => write!(f, "{spent}; {}", self.no_room),
            None => write!(f, "{}", self.no_room),
        }
    }
}

/// The free space on a node's data disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Space {
    pub(crate) node: u64,
    /// The bytes that will still be free after the node has written its applied state to disk.
    pub(crate) free_bytes: u64,
    pub(crate) floor_bytes: u64,
    /// How many more files can be created; `u64::MAX` if the file system has no limit.
    pub(crate) free_inodes: u64,
    pub(crate) floor_inodes: u64,
    /// Set when free bytes or free inodes fall below their floor. Cleared when both are well above their floors.
    pub(crate) is_low: bool,
    /// The free bytes that a checkpoint, a snapshot or the log waits for; 0 if nothing waits. A wait sets `is_low` too.
    pub(crate) needed_bytes: u64,
}

impl Space {
    /// Disk bytes that overwrites must leave free for deletes and leases: half of `floor_bytes`.
    pub(crate) fn overwrite_floor(self) -> u64 {
        self.floor_bytes / 2
    }

    /// The refusal for a disk that is low on space. Reports bytes or inodes, whichever is lower relative to its floor.
    pub(crate) fn no_room(self) -> NoRoom {
        let Space {
            node,
            free_bytes,
            floor_bytes,
            free_inodes,
            floor_inodes,
            needed_bytes,
            is_low: _,
        } = self;
        let part = |free: u64, of_other: u64| u128::from(free) * u128::from(of_other);
        if needed_bytes > 0 {
            NoRoom::Backlog { node, actual: free_bytes, allowed: needed_bytes }
        } else if part(free_inodes, floor_bytes) < part(free_bytes, floor_inodes) {
            NoRoom::Inodes { node, actual: free_inodes, allowed: floor_inodes }
        } else {
            NoRoom::Disk { node, actual: free_bytes, allowed: floor_bytes }
        }
    }
}

/// Decides whether the quota and the free disk space allow a request; see the module docs.
pub(crate) struct Quota {
    quota_bytes: u64,
    rows_memory_bytes: Option<u64>,
    floor_bytes: u64,
    floor_inodes: u64,
    sums: Arc<Sums>,
    rations: Rations,
    disks: Mutex<Disks>,
    /// A single permit, held while this node's disk is being checked.
    looking: Arc<Semaphore>,
    /// Notified when the admitted growth is large enough to require an early check of the disks.
    look_soon: Notify,
    refused_quota: AtomicU64,
    refused_disk: AtomicU64,
}

#[derive(Default)]
struct Disks {
    own: Option<Space>,
    /// Bytes of state growth admitted since the free disk space was last measured.
    admitted: u64,
    /// Why requests that grow the state are currently refused, if they are. Only set on the leader.
    no_room: Option<NoRoom>,
    reserve: Reserve,
}

#[derive(Debug, Default)]
struct Sums {
    /// Bytes that admitted requests may add to the state, summed over the requests not yet known to be applied.
    in_flight: AtomicU64,
    /// Bytes that have left `in_flight`, in total.
    landed: AtomicU64,
    /// Estimated disk bytes needed, summed over all admitted requests that were applied or abandoned.
    finished: AtomicU64,
}

/// An admitted request. The request counts as in flight until this value is dropped.
#[derive(Debug)]
pub(crate) struct Admitted {
    growth: u64,
    cost: u64,
    sums: Arc<Sums>,
    _ration: Option<Ration>,
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.sums.landed.fetch_add(self.growth, Ordering::AcqRel);
        self.sums.in_flight.fetch_sub(self.growth, Ordering::AcqRel);
        self.sums.finished.fetch_add(self.cost, Ordering::AcqRel);
    }
}

impl Quota {
    pub(crate) fn new(quota_bytes: u64, floor_bytes: u64) -> Quota {
        let files = floor_bytes / StateStore::FILE_BYTES_MIN;
        Quota {
            quota_bytes,
            rows_memory_bytes: None,
            floor_bytes,
            floor_inodes: if floor_bytes == 0 { 0 } else { files + INODES_BESIDE },
            sums: Arc::default(),
            rations: Rations::new(quota_bytes),
            disks: Mutex::default(),
            looking: Arc::new(Semaphore::new(1)),
            look_soon: Notify::new(),
            refused_quota: AtomicU64::new(0),
            refused_disk: AtomicU64::new(0),
        }
    }

    /// Also limits the memory of the rows.
    pub(crate) fn within_memory(self, rows_memory_bytes: Option<u64>) -> Quota {
        Quota { rows_memory_bytes, ..self }
    }

    /// Admits a request, or returns why it is refused. `used` and `reserved` read the latest applied state.
    pub(crate) fn admit(
        &self,
        demand: Demand<'_>,
        used: impl FnOnce() -> Used,
        reserved: impl FnOnce(Purpose, &str) -> Reserved,
    ) -> Result<Admitted, Refused> {
        let (Demand { growth, purpose, .. }, sums) = (demand, Arc::clone(&self.sums));
        let ration = match (self.refusal(growth, used), purpose) {
            (None, _) => None,
            (Some(no_room), None) => return Err(Refused { no_room, spent: None }),
            (Some(no_room), Some(purpose)) => {
                let ration = self.rations.admit(purpose, growth, reserved);
                Some(ration.map_err(|spent| Refused { no_room, spent: Some(spent) })?)
            }
        };
        let reserve = &mut locked(&self.disks).reserve;
        let cost = reserve.admit(demand).map_err(|no_room| Refused { no_room, spent: None })?;
        if reserve.is_look_due() {
            self.look_soon.notify_one();
        }
        sums.in_flight.fetch_add(growth, Ordering::AcqRel);
        Ok(Admitted { growth, cost, sums, _ration: ration })
    }

    /// Why the state may not grow by this many bytes, if it may not.
    fn refusal(&self, growth: u64, used: impl FnOnce() -> Used) -> Option<NoRoom> {
        if growth == 0 {
            return None;
        }
        if let Some(no_room) = locked(&self.disks).admit(growth, &self.look_soon) {
            return Some(no_room);
        }
        // Read `in_flight` before the state's size: a request applied in between is then counted twice, not missed.
        // Only one task admits requests, so no request is added between the two reads.
        let in_flight = self.sums.in_flight.load(Ordering::Acquire);
        let (used, asked) = (used(), growth);
        let (actual, allowed) = (used.bytes.saturating_add(in_flight), self.quota_bytes);
        if actual.saturating_add(asked) > allowed {
            return Some(NoRoom::Quota { actual, asked, allowed });
        }
        let (actual, allowed) = (used.memory_bytes, self.rows_memory_bytes?);
        (actual >= allowed).then_some(NoRoom::Memory { actual, asked, allowed })
    }

    /// The growth of all requests that are no longer in flight. A state that was read after an earlier call has grown
    /// by the difference at most.
    pub(crate) fn landed(&self) -> u64 {
        self.sums.landed.load(Ordering::Acquire)
    }

    /// Counts a refusal that a caller gets.
    pub(crate) fn count(&self, refused: &Refused) {
        let counter = match refused.no_room {
            NoRoom::Quota { .. } | NoRoom::Memory { .. } => &self.refused_quota,
            NoRoom::Disk { .. } | NoRoom::Inodes { .. } | NoRoom::Backlog { .. } => {
                &self.refused_disk
            }
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Records the free space on this node's disk.
    pub(crate) fn note_free(
        &self,
        node: u64,
        free_bytes: u64,
        free_inodes: u64,
        needed_bytes: u64,
    ) -> Space {
        let (floor_bytes, floor_inodes) = (self.floor_bytes, self.floor_inodes);
        let mut disks = locked(&self.disks);
        let was_low = disks.own.is_some_and(|own| own.is_low);
        let is_low = needed_bytes > 0
            || is_low(was_low, free_bytes, floor_bytes)
            || is_low(was_low, free_inodes, floor_inodes);
        let own = Space {
            node,
            free_bytes,
            floor_bytes,
            free_inodes,
            floor_inodes,
            is_low,
            needed_bytes,
        };
        disks.own = Some(own);
        disks.admitted = 0;
        own
    }

    /// Returns the semaphore for checks of this node's disk. A check may hang, so only one may run at a time.
    pub(crate) fn looking(&self) -> &Arc<Semaphore> {
        &self.looking
    }

    /// Waits until so many bytes were admitted that the free disk space must be measured ahead of schedule.
    pub(crate) async fn look_is_due(&self) {
        self.look_soon.notified().await;
    }

    /// Returns the estimated disk bytes of all applied or abandoned requests, to pass to [`Quota::note_voters`].
    pub(crate) fn finished(&self) -> u64 {
        self.sums.finished.load(Ordering::Acquire)
    }

    /// Updates the admission limits. `voters` is a pair: the disks of the voters that answered (including this node),
    /// and the total number of voters. `voters` is `None` if this node is not the leader. `finished` is the value that
    /// `Quota::finished` returned before the disks were measured.
    pub(crate) fn note_voters(&self, voters: Option<(&[Space], usize)>, finished: u64) {
        let mut disks = locked(&self.disks);
        let Some(own) = disks.own else { return };
        disks.no_room = voters.and_then(|(spaces, voters)| judge(own.node, spaces, voters));
        let (spaces, voters) = voters.unwrap_or_default();
        // Disks that fill up together still differ slightly. If overwrites exhausted the fullest disk, its node would
        // stop. So once growth is refused, overwrites need space on all voters, not just on a majority.
        let quorum = voters / 2 + 1;
        let needed = if disks.no_room.is_some() { voters } else { quorum };
        disks.reserve.note(own, spaces, [needed, quorum], finished);
    }

    /// This node's disk space at the last check.
    pub(crate) fn space(&self) -> Option<Space> {
        locked(&self.disks).own
    }

    pub(crate) fn quota_bytes(&self) -> u64 {
        self.quota_bytes
    }

    /// The limit that the state is nearest to: what it uses of that limit, the limit, and an alarm's words for both.
    pub(crate) fn nearest(&self, used: Used) -> (u64, u64, String) {
        let permille = |used: u64, limit: u64| u128::from(used) * 1000 / u128::from(limit.max(1));
        let words = |used, limit| {
            format!(
                "{} of {} bytes ({} %)",
                grouped(used),
                grouped(limit),
                permille(used, limit) / 10
            )
        };
        let (Used { bytes, memory_bytes }, quota) = (used, self.quota_bytes);
        match self.rows_memory_bytes {
            Some(limit) if permille(memory_bytes, limit) > permille(bytes, quota) => {
                let text = format!(
                    "the rows use about {} of memory, which limits them unless --quota-bytes is set",
                    words(memory_bytes, limit)
                );
                (memory_bytes, limit, text)
            }
            Some(_) | None => (bytes, quota, format!("the state uses {}", words(bytes, quota))),
        }
    }

    /// Number of requests refused since startup, as a pair: refused for the quota, and refused for low disk space.
    pub(crate) fn refused(&self) -> (u64, u64) {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        (count(&self.refused_quota), count(&self.refused_disk))
    }
}

impl Disks {
    /// Admits `growth` bytes, or returns why they are refused. Admitted bytes are written to disk several times, in the
    /// log and in the state. So a disk check is due once the admitted bytes reach a small fraction of the free space.
    fn admit(&mut self, growth: u64, look_soon: &Notify) -> Option<NoRoom> {
        if self.no_room.is_some() {
            return self.no_room;
        }
        self.admitted = self.admitted.saturating_add(growth);
        if let Some(own) = self.own
            && own.floor_bytes > 0
        {
            let is_much = |admitted, free: u64, floor: u64| {
                admitted > free.saturating_sub(floor).min(floor) / LOOK_SHARE
            };
            let files = self.admitted / StateStore::FILE_BYTES_MIN;
            if is_much(self.admitted, own.free_bytes, own.floor_bytes)
                || is_much(files, own.free_inodes, own.floor_inodes)
            {
                look_soon.notify_one();
            }
        }
        None
    }
}

/// A disk becomes low when its free space falls below the floor. The disk stays low until its free space exceeds the
/// floor by one eighth.
fn is_low(was_low: bool, free: u64, floor: u64) -> bool {
    free < if was_low { floor.saturating_add(floor / 8) } else { floor }
}

/// Returns a reason to refuse growth if the leader's disk is low, or fewer than a quorum of voters have enough space.
fn judge(own: u64, spaces: &[Space], voters: usize) -> Option<NoRoom> {
    let low: Vec<Space> = spaces.iter().copied().filter(|space| space.is_low).collect();
    if let Some(space) = low.iter().find(|space| space.node == own) {
        return Some(space.no_room());
    }
    let is_quorum_left = voters - low.len() > voters / 2;
    let lowest = low.into_iter().min_by_key(|space| space.free_bytes);
    lowest.filter(|_| !is_quorum_left).map(Space::no_room)
}

/// How full the state is relative to its quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct QuotaLevel {
    /// Set when usage reaches 80 % of the quota, and cleared when usage falls below 75 %.
    pub(crate) is_near: bool,
    /// Set when the quota is used up or refuses a write. Cleared below 95 % usage, if no write was refused since the
    /// last check.
    pub(crate) is_full: bool,
}

impl QuotaLevel {
    pub(crate) fn next(self, used: u64, quota: u64, was_refused: bool) -> QuotaLevel {
        let is_above = |percent| u128::from(used) * 100 >= u128::from(quota) * percent;
        QuotaLevel {
            is_near: is_above(if self.is_near { 75 } else { 80 }),
            is_full: was_refused || is_above(if self.is_full { 95 } else { 100 }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn space(node: u64, is_low: bool) -> Space {
        let (free_inodes, floor_inodes) = (u64::MAX, 100);
        Space {
            node,
            free_bytes: node,
            floor_bytes: 100,
            free_inodes,
            floor_inodes,
            is_low,
            needed_bytes: 0,
        }
    }

    impl Quota {
        fn note_bytes(&self, free_bytes: u64) -> Space {
            self.note_free(1, free_bytes, u64::MAX, 0)
        }

        fn admit_or_count(
            &self,
            demand: Demand<'_>,
            used: impl FnOnce() -> Used,
            reserved: impl FnOnce(Purpose, &str) -> Reserved,
        ) -> Result<Admitted, Refused> {
            self.admit(demand, used, reserved).inspect_err(|refused| self.count(refused))
        }

        fn admit_growth(&self, growth: u64, state_bytes: fn() -> u64) -> Result<Admitted, NoRoom> {
            let demand = Demand { growth, bytes: 0, stores: false, purpose: None };
            let used = || Used { bytes: state_bytes(), memory_bytes: 0 };
            self.admit_or_count(demand, used, |_, _| Reserved::default()).map_err(|it| it.no_room)
        }
    }

    // guarantee: bounded-resources
    #[test]
    fn locks_are_admitted_at_a_full_quota_and_with_two_low_disks() {
        let (floor, purpose) = (256 << 20, Purpose::Locks);
        let lock = Demand { growth: 100, bytes: 100, stores: true, purpose: Some((purpose, "a")) };
        for (free_bytes, state_bytes, refused) in [(floor, 1000, (2, 0)), (200 << 20, 0, (0, 2))] {
            let quota = Quota::new(1000, floor);
            let own = quota.note_bytes(floor);
            let other = |node| Space { node, free_bytes, is_low: free_bytes < floor, ..own };
            quota.note_voters(Some((&[own, other(2), other(3)], 3)), 0);
            let admit = |demand, own| {
                quota.admit_or_count(
                    demand,
                    || Used { bytes: state_bytes, memory_bytes: 0 },
                    |_, _| Reserved { own, all: own },
                )
            };
            assert!(admit(lock, 0).is_ok());
            assert_eq!(quota.refused(), (0, 0));
            let data = admit(Demand { purpose: None, ..lock }, 0).expect_err("it is full");
            let flood = admit(lock, purpose.share_bytes()).expect_err("its share is used");
            let share = "this namespace has 1,048,576 bytes of locks, and its share of their reserve is 1,048,576";
            assert_eq!(flood.to_string(), format!("{share}; {data}"));
            assert_eq!((flood.no_room, quota.refused()), (data.no_room, refused));
        }
    }

    // guarantee: bounded-resources
    #[test]
    fn at_the_quota_and_one_byte_beyond() {
        let quota = Quota::new(1000, 0);
        let first = quota.admit_growth(300, || 600).expect("below it");
        let last = quota.admit_growth(100, || 600).expect("at it");
        let refused = quota.admit_growth(1, || 600).expect_err("one byte beyond");
        assert_eq!(refused, NoRoom::Quota { actual: 1000, asked: 1, allowed: 1000 });
        assert!(refused.to_string().starts_with(
            "the state is 1,000 bytes, and this write adds up to 1; the quota is 1,000."
        ));
        assert!(quota.admit_growth(0, || 5000).is_ok(), "what does not grow goes on");
        drop(last);
        assert!(quota.admit_growth(101, || 600).is_err(), "the first is still on its way");
        assert_eq!(quota.landed(), 100, "a state from before the drop lacks this much");
        drop(first);
        assert!(quota.admit_growth(400, || 600).is_ok());
        assert_eq!(quota.refused(), (2, 0));
    }

    // guarantee: bounded-resources
    #[test]
    fn at_the_limit_of_memory_only_growth_without_a_reserve_is_refused() {
        let quota = Quota::new(1000, 0).within_memory(Some(500));
        let admit = |growth, purpose, memory_bytes| {
            let demand = Demand { growth, bytes: 0, stores: true, purpose };
            let used = || Used { bytes: 100, memory_bytes };
            quota
                .admit_or_count(demand, used, |_, _| Reserved::default())
                .map(drop)
                .map_err(|it| it.no_room)
        };
        assert_eq!(admit(1, None, 499), Ok(()));
        assert_eq!(
            admit(1, None, 500),
            Err(NoRoom::Memory { actual: 500, asked: 1, allowed: 500 })
        );
        assert_eq!(admit(0, None, 5000), Ok(()));
        assert_eq!(admit(1, Some((Purpose::Locks, "a")), 5000), Ok(()));
        assert_eq!(quota.refused(), (1, 0));
        let nearest = |bytes| quota.nearest(Used { bytes, memory_bytes: 400 });
        assert!(matches!((nearest(799), nearest(800)), ((400, 500, _), (800, 1000, _))));
    }

    // guarantee: bounded-resources
    #[test]
    fn a_disk_is_low_below_its_floor_until_well_above_it() {
        let quota = Quota::new(1000, 800);
        for (free, is_low) in
            [(801, false), (800, false), (799, true), (800, true), (899, true), (900, false)]
        {
            assert_eq!(quota.note_bytes(free).is_low, is_low, "{free}");
        }
        assert!(quota.note_bytes(0).is_low);
        assert!(!Quota::new(1000, 0).note_free(1, 0, 0, 0).is_low, "no floor");
    }

    // guarantee: bounded-resources
    #[test]
    fn nothing_grows_while_the_leader_or_half_of_the_voters_are_low() {
        let judged = |low: &[u64], voters: u64| {
            let spaces: Vec<Space> = (1..=voters).map(|n| space(n, low.contains(&n))).collect();
            judge(1, &spaces, spaces.len()).is_some()
        };
        assert!(!judged(&[], 3));
        assert!(judged(&[1], 3), "the leader itself");
        assert!(!judged(&[3], 3), "the other two are a quorum");
        assert!(judged(&[2, 3], 3));
        assert!(judged(&[2], 2), "both are needed");
        assert!(!judged(&[4, 5], 5));
        assert!(judged(&[3, 4, 5], 5));
        let unheard = [space(1, false), space(2, true)];
        assert_eq!(judge(1, &unheard, 3), None, "one that says nothing is not counted as low");
    }

    // guarantee: bounded-resources
    #[test]
    fn growth_is_refused_for_a_disk_until_there_is_room() {
        let quota = Quota::new(1000, 800);
        let own = quota.note_bytes(5);
        quota.note_voters(Some((&[own], 1)), 0);
        let refused = quota.admit_growth(1, || 0).expect_err("its disk is low");
        assert_eq!(refused, NoRoom::Disk { node: 1, actual: 5, allowed: 800 });
        assert!(quota.admit_growth(0, || 0).is_ok(), "what does not grow goes on");
        let own = quota.note_bytes(900);
        quota.note_voters(Some((&[own], 1)), 0);
        assert!(quota.admit_growth(1, || 0).is_ok());
        assert_eq!(quota.refused(), (0, 1));
    }

    // guarantee: bounded-resources
    #[test]
    fn overwrites_spare_a_quorum_and_all_voters_once_growth_is_refused() {
        let floor = 64 << 20;
        let quota = Quota::new(u64::MAX, floor);
        let overwrite = Demand { growth: 0, bytes: 1, stores: true, purpose: None };
        let admit = || quota.admit_or_count(overwrite, Used::default, |_, _| Reserved::default());
        for (own_free, is_admitted) in [(floor, true), (floor - 1, false)] {
            let own = quota.note_bytes(own_free);
            let full = Space { node: 3, free_bytes: 0, is_low: true, ..own };
            quota.note_voters(Some((&[own, Space { node: 2, ..own }, full], 3)), quota.finished());
            assert_eq!(admit().is_ok(), is_admitted);
        }
        assert!(quota.finished() > 0, "the admitted one was dropped");
        assert_eq!(quota.refused(), (0, 1));
    }

    // guarantee: disk-faults-are-contained
    #[test]
    fn a_disk_without_inodes_is_low_whatever_its_bytes() {
        let (floor, free) = (1000 * StateStore::FILE_BYTES_MIN, u64::MAX);
        let quota = Quota::new(free, floor);
        let floor_inodes = 1000 + INODES_BESIDE;
        let look = |inodes| quota.note_free(1, free, inodes, 0);
        assert!(!look(floor_inodes).is_low);
        let own = look(floor_inodes - 1);
        assert!(own.is_low);
        quota.note_voters(Some((&[own], 1)), 0);
        let refused = quota.admit_growth(1, || 0).expect_err("no file can be made");
        let (actual, allowed) = (floor_inodes - 1, floor_inodes);
        assert_eq!(refused, NoRoom::Inodes { node: 1, actual, allowed });
        assert!(
            refused
                .to_string()
                .starts_with("n1 has 1,063 free inodes on its disk, and its floor is 1,064;")
        );
        assert!(quota.admit_growth(0, || 0).is_ok(), "what does not grow goes on");
        assert!(look(floor_inodes + floor_inodes / 8 - 1).is_low);
        assert!(!look(floor_inodes + floor_inodes / 8).is_low);
        let both = quota.note_free(1, floor / 2, floor_inodes - 1, 0);
        assert_eq!(both.no_room(), NoRoom::Disk { node: 1, actual: floor / 2, allowed: floor });
    }

    // guarantee: bounded-resources
    #[test]
    fn a_look_is_due_once_a_part_of_what_is_left_was_admitted() {
        use futures::FutureExt as _;
        let quota = Quota::new(u64::MAX, 1000 * LOOK_SHARE);
        let is_due = || quota.look_is_due().now_or_never().is_some();
        let nearly_full = 1010 * LOOK_SHARE;
        quota.note_bytes(nearly_full);
        assert!(quota.admit_growth(10, || 0).is_ok());
        assert!(!is_due());
        assert!(quota.admit_growth(1, || 0).is_ok());
        assert!(is_due());
        quota.note_bytes(nearly_full);
        assert!(quota.admit_growth(0, || 0).is_ok() && quota.admit_growth(10, || 0).is_ok());
        assert!(!is_due(), "it was looked at meanwhile");
        quota.note_bytes(u64::MAX);
        assert!(quota.admit_growth(1000, || 0).is_ok());
        assert!(!is_due());
        assert!(quota.admit_growth(1, || 0).is_ok());
        assert!(is_due(), "much is left, or was when somebody looked");
    }

    // guarantee: bounded-resources
    #[test]
    fn alarms_of_the_quota_do_not_flap() {
        let mut level = QuotaLevel::default();
        for (used, refused, near, full) in [
            (799, false, false, false),
            (800, false, true, false),
            (750, false, true, false),
            (749, false, false, false),
            (990, true, true, true),
            (950, false, true, true),
            (949, true, true, true),
            (949, false, true, false),
            (999, false, true, false),
            (1000, false, true, true),
        ] {
            level = level.next(used, 1000, refused);
            assert_eq!(level, QuotaLevel { is_near: near, is_full: full }, "{used}");
        }
    }
}
