//! Formats the Buildbot plug-in's reports as short text: tables show counts, and long lists are truncated.
//!
//! Names read from the cluster are printed only through a table or [`one_line`], which sanitise them for the terminal.
//! `now` is this machine's wall clock, as the time since 1970. Stored times come from the masters' wall clocks.

use std::time::{Duration, UNIX_EPOCH};

use holdfast_report::machines::Machine;
use holdfast_report::plugin::site::Site;
use holdfast_report::plugin::text::{
    self, OVERDUE_HELP, Overdue, SKIPPED_HELP, WARNINGS_MAX, count,
};
use holdfast_report::plugin::{self, Layout, Role, Skip, Takeover, Warning};
use holdfast_report::words::ago;

use super::{MasterReport, Report, SourceReport};
use crate::output::{Table, one_line, or_dash, remedy};
use crate::words::counted;

pub(crate) use holdfast_report::plugin::text::owns;

/// Maximum number of masters, and of machines, that `status` lists. The largest known Buildbot site has 14.
const MASTERS_MAX: usize = 20;
/// How many change sources `status` lists at most, and how many names one line lists. Few enough to read at a glance.
const SHOWN_MAX: usize = 10;

/// The column headers for the cells that [`master_cells`] returns.
pub(crate) const MASTER_COLUMNS: [&str; 3] = ["LAYOUT", "SCHEDULERS", "LAST TAKE-OVER"];

/// The wall clock, as the time since 1970.
pub(crate) fn now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Returns the lines that `status` prints below the cluster's health. Warnings come last, just above the shell prompt.
pub(crate) fn status_lines(report: &Report, now: Duration) -> Vec<String> {
    let idle = report.masters.iter().filter_map(|m| {
        let reason = m.idle.as_ref()?;
        Some(format!("master {} is idle: {}", one_line(&m.name), one_line(reason)))
    });
    let mut lines: Vec<String> = idle.collect();
    let machines = report.machines.as_deref().unwrap_or_default();
    let owners = warning_lines(plugin::warnings(&report.sites(), &report.sources, machines));
    let mut warnings = [owners, warnings(&report.sources, now)].concat();
    if !report.has_all_polls && report.masters.iter().any(MasterReport::has_status) {
        let unread = "warning: not all polls could be read in time; see holdfast changesource list";
        warnings.push(remedy::here(unread));
    }
    warnings.extend(skipped_warnings(&report.masters));
    for block in [
        machines_block(machines),
        masters_block(&report.masters, now),
        sources_block(&report.sources, now),
        warnings,
    ] {
        if !block.is_empty() {
            lines.push(String::new());
            lines.extend(block);
        }
    }
    lines
}

/// Returns a master's table cells, one for each of [`MASTER_COLUMNS`].
pub(crate) fn master_cells(report: &MasterReport, now: Duration) -> [String; 3] {
    let layout = or_dash(report.layout().map(Layout::name));
    let takeover = or_dash(report.takeover().map(|t| takeover_text(t, now)));
    [layout, or_dash(report.schedulers().map(count)), takeover]
}

/// Returns the lines with the plug-in's details, which `master show` appends to its description of a master.
pub(crate) fn master_lines(report: &MasterReport, now: Duration) -> Vec<String> {
    let lines = [
        ("idle", report.idle.clone()),
        ("layout", report.layout().map(|layout| layout.name().to_owned())),
        ("role", report.role().map(|role| role.name().to_owned())),
        ("workers", report.workers().map(|count| count.to_string())),
        ("schedulers", report.schedulers().map(names_text)),
        ("change sources", report.change_sources().map(names_text)),
        ("last take-over", report.takeover().map(|t| takeover_text(t, now))),
    ];
    let lines = lines.into_iter().filter_map(|(label, text)| Some(format!("{label}: {}", text?)));
    lines.chain(text::waits(report, now)).map(|line| format!("  {}", one_line(&line))).collect()
}

/// Whether a table of these masters needs the column of [`role`].
pub(crate) fn has_roles(masters: &[MasterReport]) -> bool {
    masters.iter().any(|master| master.role().is_some())
}

/// A master's cell in the column `ROLE`.
pub(crate) fn role(report: &MasterReport) -> String {
    or_dash(report.role().map(Role::name))
}

/// Two lines for each warning about the sites: what is wrong, and the advice.
pub(crate) fn site_warnings(sites: &[Site]) -> Vec<String> {
    warning_lines(sites.iter().flat_map(Site::warnings))
}

fn warning_lines(warnings: impl IntoIterator<Item = Warning>) -> Vec<String> {
    let lines = |Warning { what, names, help, .. }| {
        [
            one_line(&format!("warning: {what} {}", names_text(&names))),
            format!("   help: {}", remedy::here(help)),
        ]
    };
    warnings.into_iter().flat_map(lines).collect()
}

/// When the source was last polled: "12 s ago", "never", or "14 min ago (overdue)".
pub(crate) fn last_poll(source: &SourceReport, now: Duration) -> String {
    let finished = or_dash(text::last_poll(source, now));
    if source.overdue_since_unix_ms().is_some() {
        format!("{finished} (overdue)")
    } else {
        finished
    }
}

/// One line for each overdue poll, oldest first, followed by advice. Empty if no poll is overdue.
pub(crate) fn warnings<'a>(
    sources: impl IntoIterator<Item = &'a SourceReport>,
    now: Duration,
) -> Vec<String> {
    let overdue = text::overdue(sources, now);
    let mut lines = Vec::new();
    for Overdue { source, master, running } in overdue.iter().take(WARNINGS_MAX) {
        lines.push(one_line(&format!(
            "warning: {source} gets no new changes: its poll on {master} has run for {running}"
        )));
    }
    if overdue.len() > WARNINGS_MAX {
        lines.push(format!("warning: {} polls are overdue in all", overdue.len()));
    }
    if !overdue.is_empty() {
        lines.push(format!("   help: {}", OVERDUE_HELP.join("\n         ")));
    }
    lines
}

/// One line for each of the newest skipped changes, followed by advice.
fn skipped_warnings(masters: &[MasterReport]) -> Vec<String> {
    let Some(skipped) = plugin::skipped(masters) else { return Vec::new() };
    let mut lines = Vec::new();
    for Skip { scheduler, what } in &skipped.newest {
        lines.push(one_line(&format!("warning: scheduler {scheduler} has skipped {what}")));
    }
    if skipped.has_more() {
        lines.push(format!("warning: {} changes are skipped in all", skipped.count));
    }
    lines.push(format!("   help: {}", SKIPPED_HELP.join("\n         ")));
    lines
}

fn machines_block(machines: &[Machine]) -> Vec<String> {
    let rows = machines.iter().take(MASTERS_MAX).map(|it| {
        [
            it.name.clone(),
            it.state().to_owned(),
            it.masters_alive.to_string(),
            it.sources.to_string(),
        ]
    });
    let table = Table::new(&["MACHINE", "STATE", "LIVE MASTERS", "CHANGE SOURCES"], rows);
    let mut lines = Vec::from_iter((!machines.is_empty()).then(|| table.text()));
    lines.extend(left_out(machines.len(), MASTERS_MAX, "machine", "status -o json"));
    lines
}

/// Returns lines that list the live masters, what they wait for, and the most recent take-over by any master.
fn masters_block(masters: &[MasterReport], now: Duration) -> Vec<String> {
    let alive: Vec<_> = masters.iter().filter(|m| m.has_status() && m.lease.is_some()).collect();
    let has_roles = has_roles(masters);
    let rows = alive.iter().take(MASTERS_MAX).map(|report| {
        let [layout, schedulers, _] = master_cells(report, now);
        [report.name.clone(), layout, schedulers, owns(report)]
            .into_iter()
            .chain(has_roles.then(|| role(report)))
    });
    let mut header = vec!["MASTER", "LAYOUT", "SCHEDULERS", "CHANGE SOURCES"];
    header.extend(has_roles.then_some("ROLE"));
    let table = Table::new(&header, rows);
    let mut lines = Vec::from_iter((!alive.is_empty()).then(|| table.text()));
    lines.extend(left_out(alive.len(), MASTERS_MAX, "master", "master list"));
    for report in alive {
        let waits = text::waits(report, now).into_iter();
        lines.extend(waits.map(|wait| one_line(&format!("{}: {wait}", report.name))));
    }
    let takeovers = masters.iter().filter_map(|m| Some((&m.name, m.takeover()?)));
    lines.extend(takeovers.max_by_key(|(_, t)| t.at_unix_ms).map(|(heir, takeover)| {
        one_line(&format!("last take-over: {heir} took {}", takeover_text(takeover, now)))
    }));
    lines
}

/// Lists change sources by urgency: first overdue ones, then those without a master, then the rest by the age of their
/// last poll.
fn sources_block(sources: &[SourceReport], now: Duration) -> Vec<String> {
    let mut shown: Vec<_> = sources.iter().filter(|s| s.is_shared || s.has_poll()).collect();
    if shown.is_empty() {
        return Vec::new();
    }
    shown.sort_by_key(|s| {
        let is_on_time = s.overdue_since_unix_ms().is_none();
        (is_on_time, s.master.is_some(), !s.has_poll(), s.finished_unix_ms())
    });
    let rows = shown.iter().take(SHOWN_MAX);
    let rows = rows.map(|it| [it.name.clone(), or_dash(it.master.as_ref()), last_poll(it, now)]);
    let mut lines = vec![Table::new(&["CHANGESOURCE", "OWNER", "LAST POLL"], rows).text()];
    lines.extend(left_out(shown.len(), SHOWN_MAX, "change source", "changesource list"));
    lines
}

/// Returns the line below a truncated table that says how many rows were omitted.
fn left_out(all: usize, shown: usize, noun: &str, command: &str) -> Option<String> {
    let more = format!("more {noun}");
    let line = || format!("and {}: holdfast {command}", counted(all - shown, &more));
    (all > shown).then(|| remedy::here(&line()))
}

/// Describes a take-over, as in "claims of master-a, 3 min ago".
fn takeover_text(takeover: &Takeover, now: Duration) -> String {
    format!("{} of {}, {}", takeover.what, takeover.from, ago(takeover.at_unix_ms, now))
}

/// Joins names, as in "a, b". For a long list, shows only the first few names and a count.
pub(crate) fn names_text(names: &[String]) -> String {
    match names.len() {
        0 => "none".to_owned(),
        1..=SHOWN_MAX => names.join(", "),
        _ => format!("{}, … ({} in all; see -o json)", names[..SHOWN_MAX].join(", "), count(names)),
    }
}
