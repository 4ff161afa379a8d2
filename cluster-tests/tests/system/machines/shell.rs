//! Runs the manual's commands on simulated machines, which get the addresses and host names that its pages use.

use std::net::Ipv4Addr;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::machines::{Machine, Site};
use holdfast_cluster_tests::{HANG, wait_for};

/// Returns the IP address that the manual uses for machine `number`.
pub(super) const fn address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, number)
}

/// Returns the host name that the manual uses for a machine.
pub(super) fn host(machine: &Machine) -> String {
    format!("ci-{}", machine.number())
}

/// Gives the machines the manual's IP addresses, and makes their host names resolve.
pub(super) fn settle_in(site: &Site) -> anyhow::Result<()> {
    let mut hosts = String::new();
    for machine in site.machines() {
        let number = machine.number();
        site.readdress(number, address(number))?;
        hosts += &format!("{} {}\n", address(number), host(machine));
    }
    on_all(site, &format!("cat >>/etc/hosts <<END\n\n{hosts}END"))
}

pub(super) fn on_all(site: &Site, commands: &str) -> anyhow::Result<()> {
    site.machines().iter().try_for_each(|machine| run(machine, commands))
}

/// Runs shell commands from the docs on a machine. Commands that run a node would block, so they go in the background.
pub(super) fn run(machine: &Machine, commands: &str) -> anyhow::Result<()> {
    let leave = |line: &str| match line.starts_with("holdfast serve ")
        || line.starts_with("holdfast join ")
    {
        true => format!("{line} >>/root/log 2>&1 &\n"),
        false => format!("{line}\n"),
    };
    let quoted = commands.lines().map(leave).collect::<String>().replace('\'', r"'\''");
    // A node with a seed finds its name by the host name, which needs a UTS namespace.
    let script = format!("unshare --uts sh -euc 'hostname {}\n{quoted}'", host(machine));
    let said = machine.shell(&script)?;
    ensure!(said.success, "{machine}: {commands}\n{}", said.text);
    Ok(())
}

/// Repeats the shell command `check` until it prints "One more node can fail".
pub(super) async fn healthy(machine: &Machine, check: &str) -> anyhow::Result<()> {
    says(machine, check, "One more node can fail").await
}

/// Waits until a command prints `text`.
pub(super) async fn says(machine: &Machine, command: &str, text: &str) -> anyhow::Result<()> {
    let mut last = String::new();
    let what = format!("{command} says {text}");
    let ready = wait_for(&what, HANG, || {
        let said = machine.shell(command);
        last = said.as_ref().map_or_else(ToString::to_string, |said| said.text.clone());
        std::future::ready(last.contains(text).then_some(()))
    });
    let ready = ready.await;
    ready.with_context(|| last)
}
