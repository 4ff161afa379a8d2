//! A value with a lifetime never goes early, so racing creates have one winner in each lifetime. No renewal is skipped.
//!
//! Nobody deletes or changes these values. So a reply with a higher revision shows that the earlier value has expired.
// guarantee: value-lifetimes

use std::time::Duration;

use holdfast_machine::values::{self, Lifetime};
use holdfast_machine::{Command, Reply};

use crate::{Call, History};

/// A reply that tells the revision of a value.
struct Seen<'a> {
    call: &'a Call,
    name: &'a str,
    mod_revision: u64,
    /// The lifetime that the call gave to the value; `None` if it lost.
    granted_ms: Option<u64>,
}

pub(super) fn check(history: &History) -> Vec<String> {
    let (mut broken, mut all) = (Vec::new(), Vec::new());
    for (call, reply, _) in history.replies() {
        let Command::State(values::Command::Expiring {
            name, lifetime: Lifetime::Replace(ms), ..
        }) = &call.command
        else {
            continue;
        };
        let (mod_revision, has_won) = match reply {
            Reply::State(values::Reply::Created { created, mod_revision, .. }) => {
                (*mod_revision, *created)
            }
            Reply::State(values::Reply::Written { written: true, mod_revision, .. }) => {
                (*mod_revision, true)
            }
            other => {
                broken.push(format!("c{} renewed {name}, and was told {other:?}", call.client));
                continue;
            }
        };
        all.push(Seen { call, name, mod_revision, granted_ms: ms.filter(|_| has_won) });
    }
    // The cluster clock is as fast as its leader's, and stamps are whole milliseconds.
    let fastest = if history.clocks_are_good { 1.005 } else { 1.3 };
    for written in &all {
        let Some(ms) = written.granted_ms else { continue };
        let lasts = Duration::from_millis(ms - 2).div_f64(fastest);
        let is_later =
            |it: &&Seen<'_>| it.name == written.name && it.mod_revision > written.mod_revision;
        if let Some(gone) = all.iter().filter(is_later).map(|it| it.call.ended).min()
            && gone < written.call.began + lasts
        {
            broken.push(format!(
                "c{} gave {} of revision {} a lifetime of {ms} ms, and it was gone after {:?}",
                written.call.client,
                written.name,
                written.mod_revision,
                gone.saturating_sub(written.call.began)
            ));
        }
    }
    broken
}
