//! Finds the kinds for a report that has only sentences. No other code reads an alarm or a reason for not being ready.
//!
//! The previous release sends no kinds, drops them from the reports that it passes on, and decides by the beginnings
//! of sentences. So those must stay until the floor rises above it, and then this module goes.

use holdfast_proto::v1::{AlarmKind, NodeReport, NotReadyKind};

/// Adds the kinds that a report lacks.
pub fn add_kinds(report: &mut NodeReport) {
    if report.alarm_kinds.is_empty() {
        let beginnings = [
            ("copy-damaged:", AlarmKind::CopyDamaged),
            ("disk-low: cannot read the free disk space", AlarmKind::DiskUnreadable),
            ("disk-low:", AlarmKind::DiskLow),
            ("disk-slow: cannot read the free disk space", AlarmKind::DiskSilent),
            ("disk-slow:", AlarmKind::DiskSlow),
            ("diverged:", AlarmKind::Diverged),
            ("quota-full:", AlarmKind::QuotaFull),
            ("quota-near:", AlarmKind::QuotaNear),
        ];
        let kind = |line: &String| {
            let found = beginnings.iter().find(|(beginning, _)| line.starts_with(*beginning));
            i32::from(found.map_or(AlarmKind::Unspecified, |(_, kind)| *kind))
        };
        report.alarm_kinds = report.alarms.iter().map(kind).collect();
    }
    if report.not_ready_kind == i32::from(NotReadyKind::Unspecified) {
        let kind = match report.not_ready.as_str() {
            "" => NotReadyKind::Unspecified,
            why if why.starts_with("writes have stopped: ") => NotReadyKind::Overdue,
            why if why.starts_with("moved: ") => NotReadyKind::Moved,
            _ => NotReadyKind::Other,
        };
        report.set_not_ready_kind(kind);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::liveness::readiness::NotReady;
    use crate::monitoring::alarm::{Alarms, DISK_UNREAD, NAMES};

    #[test]
    fn alarms_keep_the_wording_that_the_previous_release_reads() {
        for &kind in NAMES.iter().flat_map(|(_, kinds)| *kinds) {
            let is_unread = matches!(kind, AlarmKind::DiskUnreadable | AlarmKind::DiskSilent);
            let alarms = Alarms::default();
            alarms.raise(kind, if is_unread { DISK_UNREAD } else { "any text" }.to_owned());
            let lines = alarms.all().into_iter().map(|alarm| alarm.line).collect();
            let mut report = NodeReport { alarms: lines, ..NodeReport::default() };
            add_kinds(&mut report);
            assert_eq!(report.alarm_kinds, [i32::from(kind)]);
        }
    }

    #[test]
    fn reasons_for_not_being_ready_keep_the_wording_that_the_previous_release_reads() {
        let moved = NotReady::Moved("waiting for n3".to_owned());
        for why in [NotReady::Overdue { seconds: 10 }, moved, NotReady::NoLeader { term: 7 }] {
            let mut report = NodeReport { not_ready: why.to_string(), ..NodeReport::default() };
            add_kinds(&mut report);
            assert_eq!(report.not_ready_kind(), why.kind());
        }
    }

    #[test]
    fn a_kind_counts_whatever_its_sentence_says() {
        let sent = NodeReport {
            alarms: vec!["disk-low: cannot read the free disk space".to_owned()],
            alarm_kinds: vec![AlarmKind::DiskLow.into()],
            not_ready: "moved: reworded".to_owned(),
            not_ready_kind: NotReadyKind::Other.into(),
            ..NodeReport::default()
        };
        let mut report = sent.clone();
        add_kinds(&mut report);
        assert_eq!(report, sent);
    }
}
