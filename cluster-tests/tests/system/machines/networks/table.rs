//! The cells, and what each one may cost.

use std::fmt;
use std::time::Duration;

use super::acts::Act::{self, *};
use super::faults::Fault::{self, *};
use super::faults::Location::{self, *};

#[derive(Clone, Copy, Debug)]
pub(super) struct Cell {
    pub(super) fault: Fault,
    pub(super) location: Location,
    pub(super) act: Act,
    /// The size of the act's large write.
    pub(super) kilobytes: usize,
    pub(super) is_secured: bool,
}

fn cell(fault: Fault, location: Location, act: Act, kilobytes: usize) -> Cell {
    Cell { fault, location, act, kilobytes, is_secured: false }
}

/// The cells that CI runs.
pub(super) fn main_cells() -> Vec<Cell> {
    vec![
        cell(SlowLookups, Everywhere, KillLeader, 4),
        cell(FailingLookups, Follower, MoveLead, 4),
        cell(NoNewConnections, Follower, MoveLead, 4),
        cell(NoNewConnections, Follower, KillLeader, 4),
        cell(NoNewConnections, Everywhere, StallDisks, 4),
        cell(Mtu(1280), Leader, Write, 4).secured(),
        cell(SlowLink, Everywhere, Write, 8000),
        cell(FarAndLossy, Everywhere, Write, 1000),
        cell(Mtu(1400), Everywhere, Write, 4),
    ]
}

pub(super) fn all_cells() -> Vec<Cell> {
    let mut cells = vec![
        cell(SlowProxy, Everywhere, Write, 2000),
        cell(CrowdedProxy, Everywhere, Write, 2000),
        cell(LargeLoss, Leader, Write, 1000),
        cell(VerySlowLink, Leader, Write, 1000),
        cell(NoNewConnections, Everywhere, StallDisks, 1000),
        cell(SlowSyncs(15), Everywhere, Write, 4),
        cell(SlowSyncs(4), Everywhere, Write, 4),
        cell(HeavyLoss, Everywhere, Write, 4),
        cell(Mtu(1400), Everywhere, Write, 4),
        cell(SlowLink, Everywhere, Overload, 500),
        cell(SlowLookups, Everywhere, Restart, 1000),
        cell(SlowLookups, Everywhere, Join, 1000),
        cell(SlowLink, Everywhere, Write, 8000),
    ];
    for location in [Everywhere, Leader, Follower] {
        for fault in [Mtu(1280), Mtu(1400), Resets, LostState, SlowLink, DeepQueue, FarAndLossy] {
            cells.push(cell(fault, location, Write, 1000));
        }
        for fault in [SlowLookups, FailingLookups, NoNewConnections] {
            cells.extend([MoveLead, KillLeader].map(|act| cell(fault, location, act, 1000)));
        }
    }
    for (fault, kilobytes) in [(SlowLink, 8000), (DeepQueue, 1000), (FarAndLossy, 1000)] {
        cells.push(cell(fault, Everywhere, Forward, kilobytes));
        cells.push(cell(fault, Follower, Snapshot, 2 * kilobytes));
        cells.push(cell(fault, Client, Write, kilobytes));
    }
    cells
}

impl Cell {
    pub(super) fn secured(self) -> Cell {
        Cell { is_secured: true, ..self }
    }

    /// How long small writes may pause: 15 s, plus the time that the bytes need.
    pub(super) fn pause_max(&self) -> Duration {
        let kilobytes = match (self.location, self.act) {
            (Follower | Client, _) => 0,
            (_, Overload) => self.kilobytes * super::acts::OVERLOAD_WRITERS,
            _ => self.kilobytes,
        };
        Duration::from_secs(15) + self.fault.time_for(kilobytes)
    }

    /// Whether two nodes are left that can send each other the large write.
    pub(super) fn has_sound_majority(&self) -> bool {
        !matches!((self.fault, self.location), (Mtu(_) | Resets, Everywhere))
    }

    /// Whether one transfer may stop all writes for more than ten seconds.
    pub(super) fn has_slow_transfer(&self) -> bool {
        matches!(self.fault, VerySlowLink | SlowProxy | LargeLoss)
    }

    /// How many new terms may begin in a minute, if that is limited.
    pub(super) fn terms_max(&self) -> Option<u64> {
        match (self.fault, self.location, self.act) {
            (_, _, MoveLead | KillLeader | Restart) => None,
            (_, Follower | Client, _) => Some(0),
            // Each leader gives way after ten seconds.
            (Resets, Everywhere, _) => Some(6),
            (Mtu(_) | Resets | LargeLoss, _, _) => Some(3),
            // These hold up heartbeats for longer than an election timeout.
            (LostState | DeepQueue | CrowdedProxy, _, _) => None,
            _ => Some(0),
        }
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Cell { fault, location, act, kilobytes, .. } = self;
        let fault = format!("{fault:?}").replace(['(', ')'], "");
        let security = if self.is_secured { "secured" } else { "plain" };
        write!(f, "{fault}/{location:?}/{act:?}/{kilobytes}kB/{security}")
    }
}
