//! Alarms: problems that a node reports in its status. An alarm can also make the node refuse writes.
//!
//! Programs decide by an alarm's *kind*, and each kind is raised and cleared by one task. Operators see its *name*,
//! which two kinds may share, and its text.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use holdfast_proto::v1::{AlarmKind, NodeReport};

use crate::runtime::locked;

/// The alarms of this node; cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Alarms {
    raised: Arc<Mutex<BTreeMap<AlarmKind, String>>>,
}

/// An alarm of any node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Alarm {
    /// Its cause.
    pub kind: AlarmKind,
    /// Its name and its text, for people.
    pub line: String,
}

/// The name of each alarm, with its kinds. If several of them are raised, the first is reported.
pub(crate) const NAMES: [(&str, &[AlarmKind]); 6] = [
    ("copy-damaged", &[AlarmKind::CopyDamaged]),
    ("disk-low", LOW_DISK),
    ("disk-slow", SLOW_DISK),
    ("diverged", &[AlarmKind::Diverged]),
    ("quota-full", &[AlarmKind::QuotaFull]),
    ("quota-near", &[AlarmKind::QuotaNear]),
];
/// The kinds of a disk that lacks space, or may lack it.
pub(crate) const LOW_DISK: &[AlarmKind] = &[AlarmKind::DiskLow, AlarmKind::DiskUnreadable];
/// The kinds of a disk that does not keep up.
pub(crate) const SLOW_DISK: &[AlarmKind] = &[AlarmKind::DiskSlow, AlarmKind::DiskSilent];
/// How the text of an alarm begins if the free space is unknown.
pub(crate) const DISK_UNREAD: &str = "cannot read the free disk space";

impl Alarms {
    /// Raises an alarm or updates its text. Logs only when its name is first raised.
    pub(crate) fn raise(&self, kind: AlarmKind, text: String) {
        let (name, kinds) = name_of(kind);
        let was_raised = self.text(kinds).is_some();
        locked(&self.raised).insert(kind, text.clone());
        if !was_raised {
            tracing::error!("alarm {name}: {text}");
        }
    }

    /// Logs only when no other kind keeps the name raised.
    pub(crate) fn clear(&self, kind: AlarmKind) {
        let (name, kinds) = name_of(kind);
        let was_raised = locked(&self.raised).remove(&kind).is_some();
        if was_raised && self.text(kinds).is_none() {
            tracing::info!("alarm {name} cleared");
        }
    }

    /// The text of the first of these kinds that is raised.
    pub(crate) fn text(&self, kinds: &[AlarmKind]) -> Option<String> {
        let raised = locked(&self.raised);
        kinds.iter().find_map(|kind| raised.get(kind)).cloned()
    }

    /// One alarm for each raised name, sorted by name.
    pub(crate) fn all(&self) -> Vec<Alarm> {
        let raised = locked(&self.raised);
        let first = |(name, kinds): &(&str, &[AlarmKind])| {
            let (&kind, text) = kinds.iter().find_map(|kind| raised.get_key_value(kind))?;
            Some(Alarm { kind, line: format!("{name}: {text}") })
        };
        NAMES.iter().filter_map(first).collect()
    }

    /// Why writes are refused; `None` if writes are accepted.
    pub(crate) fn refuses_writes(&self) -> Option<String> {
        self.text(&[AlarmKind::Diverged]).map(|text| format!("writes are refused: {text}"))
    }
}

impl Alarm {
    /// The alarms of a report.
    pub fn of(report: &NodeReport) -> impl Iterator<Item = Alarm> {
        report.alarms.iter().enumerate().map(|(nth, line)| {
            let kind = report.alarm_kinds.get(nth).and_then(|it| AlarmKind::try_from(*it).ok());
            Alarm { kind: kind.unwrap_or_default(), line: line.clone() }
        })
    }
}

fn name_of(kind: AlarmKind) -> (&'static str, &'static [AlarmKind]) {
    let named = NAMES.into_iter().find(|(_, kinds)| kinds.contains(&kind));
    named.expect("each kind that a node raises has a name")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_name_stays_raised_until_both_causes_have_ended() {
        let alarms = Alarms::default();
        let alarm = |kind, line: &str| [Alarm { kind, line: line.to_owned() }];
        alarms.raise(AlarmKind::DiskSilent, "no answer".to_owned());
        alarms.raise(AlarmKind::DiskSlow, "it hangs".to_owned());
        assert_eq!(alarms.all(), alarm(AlarmKind::DiskSlow, "disk-slow: it hangs"));
        alarms.clear(AlarmKind::DiskSlow);
        assert_eq!(alarms.all(), alarm(AlarmKind::DiskSilent, "disk-slow: no answer"));
        alarms.clear(AlarmKind::DiskSilent);
        assert_eq!(alarms.all(), []);
    }

    #[test]
    fn a_kind_of_a_later_release_keeps_its_place() {
        let report = NodeReport {
            alarms: vec!["new: text".to_owned(), "diverged: text".to_owned()],
            alarm_kinds: vec![99, AlarmKind::Diverged.into()],
            ..NodeReport::default()
        };
        let kinds: Vec<_> = Alarm::of(&report).map(|alarm| alarm.kind).collect();
        assert_eq!(kinds, [AlarmKind::Unspecified, AlarmKind::Diverged]);
    }
}
