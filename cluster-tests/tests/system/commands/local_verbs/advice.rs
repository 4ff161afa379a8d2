//! Runs the commands that errors advise.

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::Ended;
use serde_json::Value;

use super::{Site, text};

/// The `--timeout` of a verb that should succeed.
pub(super) const PATIENT: &str = "50s";
/// The `--timeout` of a verb that a fault may hold up.
pub(super) const HASTY: &str = "2s";

impl Site {
    /// Runs a verb. If it fails, follows the advice and repeats the verb, which must then succeed or find its work done.
    pub(super) fn insist(&mut self, line: &str, timeout: Option<&str>) -> anyhow::Result<Ended> {
        let within = |timeout: Option<&str>| match timeout {
            Some(timeout) => format!("{line} --timeout {timeout}"),
            None => line.to_owned(),
        };
        let ended = self.run(&within(timeout))?;
        if is_done(&ended) {
            return Ok(ended);
        }
        self.follow(&ended)?;
        let again = self.run(&within(timeout.and(Some(PATIENT))))?;
        ensure!(is_done(&again), "the advice has not helped: {again:?}");
        Ok(again)
    }

    /// Runs the commands that an error advises. Each must succeed, if need be after its own advice.
    pub(super) fn follow(&mut self, failed: &Ended) -> anyhow::Result<()> {
        let advice = advice(failed).with_context(|| format!("no advice: {failed:?}"))?;
        for command in advice.split(" && holdfast ") {
            let waits = command.starts_with("up") || command.starts_with("local join");
            self.insist(command, waits.then_some(PATIENT))?;
        }
        Ok(())
    }
}

fn is_done(ended: &Ended) -> bool {
    ended.code == Some(0) || (ended.stderr.contains("already-up") && advice(ended).is_none())
}

/// The first command in an error's help that is meant as a remedy, without the program's name.
fn advice(failed: &Ended) -> Option<String> {
    let help = match serde_json::from_str::<Value>(&failed.stderr) {
        Ok(error) => text(&error["help"]).to_owned(),
        Err(_) => failed.stderr.split_once(" help: ")?.1.to_owned(),
    };
    let mut commands = help.lines().filter_map(|line| {
        line.strip_prefix("holdfast ").or_else(|| Some(line.split_once(": holdfast ")?.1))
    });
    let is_remedy = |it: &&str| !it.starts_with("ps") && !it.contains("--name other");
    commands.find(is_remedy).map(str::to_owned)
}
