//! Why a master lost its change sources, and since when nobody has worked for them.
//!
//! A *step* is the changes of one revision. The step that frees a source, and the request that caused it, tell all:
//!
//! | the step | its request | cause | counted from |
//! |---|---|---|---|
//! | ends the lease | closes it | handover | that step |
//! | ends the lease | closes it, and reports failed work | failover | the reported time |
//! | ends the lease | none or another: an expiry, `master expire`, a restart | failover | the last renewal, or the restart |
//! | leaves the lease | begins a move, unsets the owner, or releases after a move's deadline | forced move | the last renewal |
//! | leaves the lease | any other release | handover | that step |
//!
//! A master without a lease shows no signs of work, so its claims are handed over unless it restarts.

use holdfast_machine::changesources::Fence;
use holdfast_machine::{
    Applied, Change, Command, Entry, Fault, State, changesources, masters, moves,
};
use holdfast_proto::peer::FailOver;

/// Why change sources went to another master. If nodes disagree, the first of these is the best informed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    ForcedMove,
    Failover,
    Handover,
}

/// Which master lost some change sources, why, and when it last worked.
pub(super) struct Loss {
    pub(super) master: String,
    pub(super) cause: Cause,
    pub(super) since_unix_ms: u64,
    /// When the sources were freed.
    pub(super) at_unix_ms: u64,
}

impl Cause {
    pub(crate) fn of(moved: &FailOver) -> Cause {
        match (moved.planned, moved.forced) {
            (true, _) => Cause::Handover,
            (false, true) => Cause::ForcedMove,
            (false, false) => Cause::Failover,
        }
    }
}

impl Loss {
    /// `master` is the old owner as `step` has left it, and `state` is the state after the whole entry.
    pub(super) fn of(
        master: &masters::Event,
        step: &[Change],
        entry: &Entry,
        applied: &Applied,
        state: &State,
    ) -> Result<Loss, Fault> {
        use masters::Command::{CloseLease, OpenLease, RevokeLease};
        let now_ms = entry.wall_ms;
        let renewed_ms = masters::get(state, &master.namespace, master.id)?
            .map_or(now_ms, |it| it.last_active_ms);
        let (cause, since_unix_ms) = match command_at(step[0].revision, entry, applied) {
            Some(Command::Masters(CloseLease { .. } | RevokeLease { idle_ms: None, .. })) => {
                (Cause::Handover, now_ms)
            }
            Some(Command::Masters(RevokeLease { idle_ms: Some(idle_ms), .. })) => {
                (Cause::Failover, now_ms.saturating_sub(*idle_ms))
            }
            _ if step.iter().any(masters::ends_lease) => (Cause::Failover, renewed_ms),
            Some(Command::Masters(OpenLease { .. })) => (Cause::Failover, now_ms),
            Some(command) if master.lease.is_some() && is_forced(command, state)? => {
                (Cause::ForcedMove, renewed_ms)
            }
            Some(_) | None => (Cause::Handover, now_ms),
        };
        Ok(Loss { master: master.name.clone(), cause, since_unix_ms, at_unix_ms: now_ms })
    }
}

/// The first command that succeeded at `revision`. Later ones changed nothing, and so did this one if an expiry has made
/// that revision.
fn command_at<'a>(revision: u64, entry: &'a Entry, applied: &Applied) -> Option<&'a Command> {
    let nth =
        applied.responses.iter().position(|it| it.revision == revision && it.outcome.is_ok())?;
    Some(&entry.requests[nth].command)
}

/// Whether a command that freed a claim under a live lease came from somebody other than the owner. An owner releases
/// by its token, and before the deadline of a move.
fn is_forced(command: &Command, state: &State) -> Result<bool, Fault> {
    let Command::ChangeSources(changesources::Command::Release { namespace, changesource, token }) =
        command
    else {
        return Ok(true);
    };
    moves::is_overdue(state, namespace, Fence { changesource: *changesource, token: *token })
}
