//! The cluster's feature level, and the members for which a higher one waits.

use super::{Cluster, Member};
use crate::words::listed;

/// How far an upgrade has come.
#[derive(Debug)]
pub struct Upgrade<'a> {
    /// The cluster's feature level.
    pub level: u32,
    /// The highest level that a member supports.
    pub possible: u32,
    /// The members that are not known to support a higher level, while one is possible.
    pub awaited: Vec<&'a Member>,
}

impl Cluster {
    /// `None` if no member tells its levels.
    pub fn upgrade(&self) -> Option<Upgrade<'_>> {
        let reports = || self.nodes.iter().flat_map(|node| &node.report);
        let level = reports().map(|it| it.cluster_level).max().filter(|level| *level > 0)?;
        let possible = reports().map(|it| it.supported_level).fold(level, u32::max);
        let is_ready = |node: &Member| node.report.as_ref().is_some_and(|it| it.upgrade_pending);
        let awaited = self.nodes.iter().filter(|node| level < possible && !is_ready(node));
        Some(Upgrade { level, possible, awaited: awaited.collect() })
    }
}

impl Upgrade<'_> {
    /// For example "feature level 8", or "feature level 7; level 8 waits for n3".
    pub fn text(&self) -> String {
        let Upgrade { level, possible, awaited } = self;
        let names = Vec::from_iter(awaited.iter().map(|node| node.name.clone()));
        match names.is_empty() {
            true if self.is_rising() => format!("feature level {level}, rising to {possible}"),
            true => format!("feature level {level}"),
            false => format!(
                "feature level {level}; level {possible} waits for {}",
                listed(&names, "and")
            ),
        }
    }

    /// Whether all members support a higher level, which the leader has yet to notice.
    pub fn is_rising(&self) -> bool {
        self.level < self.possible && self.awaited.is_empty()
    }

    /// Whether a higher level waits for this member.
    pub fn awaits(&self, node: &Member) -> bool {
        self.awaited.iter().any(|it| it.id == node.id)
    }
}
