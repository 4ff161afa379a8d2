//! docs/three-machines.md says what is so: its commands and its unit file make a cluster, on machines with
//! the addresses of the page.

use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::machines::{self, Machine, Site};
use holdfast_cluster_tests::wait_for;

use super::SETTLE_MAX;

/// Where the machines of the page are.
const fn address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, number)
}

#[test]
fn its_commands_make_a_cluster() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        settle_in(site)?;
        let blocks = blocks("Set-up", "sh")?;
        let [found, join, check] = &blocks[..] else { unreachable!("{blocks:?}") };
        run(site.machine(1), found)?;
        for (number, line) in (2..).zip(join.lines()) {
            run(site.machine(number), line)?;
        }
        healthy(site.machine(3), check).await
    })
}

#[test]
fn its_unit_file_makes_a_cluster_and_a_machine_is_replaced() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        let check = install(site).await?;

        let replace = blocks("Replacing a machine", "sh")?.concat();
        let (remove, join) = replace.split_once('\n').context("two commands")?;
        let third = site.machine(3);
        run(third, "systemctl stop holdfast; rm -r /var/lib/holdfast")?;
        run(site.machine(1), remove)?;
        run(third, join)?;
        healthy(site.machine(1), &check).await
    })
}

#[test]
fn the_script_of_the_checkout_joins_from_another_machine() -> anyhow::Result<()> {
    machines::test(2, async |site| {
        settle_in(site)?;
        let found = &blocks("Set-up", "sh")?[0];
        run(site.machine(1), found)?;
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/cluster");
        let script = std::fs::read_to_string(script)?;
        let second = site.machine(2);
        run(second, &format!("cat >/usr/local/bin/cluster <<'SCRIPT'\n{script}SCRIPT"))?;
        let (first, own) = (site.machine(1).endpoint(), second.endpoint());
        let join = format!("sh /usr/local/bin/cluster join {first} --client-addr {own}");
        run(second, &format!("HOLDFAST_BIN=/usr/local/bin/holdfast {join} >/root/log 2>&1 &"))?;
        says(second, "holdfast status --endpoints 10.0.0.2:7480", "2 of 2 voters").await
    })
}

/// Sets the cluster up as a service; returns the command that checks it.
pub(super) async fn install(site: &Site) -> anyhow::Result<String> {
    settle_in(site)?;
    let unit = blocks("As a service", "ini")?.concat();
    let blocks_before = blocks("As a service", "sh")?;
    let [everywhere, first] = &blocks_before[..] else { unreachable!("{blocks_before:?}") };
    for machine in site.machines() {
        run(machine, everywhere)?;
        if machine.number() == 1 {
            run(machine, first)?;
        }
        let unit = unit_of(machine, &unit);
        run(machine, &format!("cat >/etc/systemd/system/holdfast.service <<'END'\n{unit}END"))?;
        run(machine, "systemctl enable --now holdfast")?;
    }
    let check = blocks("Set-up", "sh")?.pop().context("the check is the last")?;
    healthy(site.machine(1), &check).await?;
    Ok(check)
}

/// Gives the machines the addresses of the page.
fn settle_in(site: &Site) -> anyhow::Result<()> {
    site.machines().iter().try_for_each(|machine| {
        let number = machine.number();
        site.readdress(number, address(number))
    })
}

/// Runs commands of the page; nodes in the foreground are left running.
pub(super) fn run(machine: &Machine, commands: &str) -> anyhow::Result<()> {
    let leave = |line: &str| match line.starts_with("holdfast serve ") {
        true => format!("{line} >>/root/log 2>&1 &\n"),
        false => format!("{line}\n"),
    };
    let said = machine.shell(&commands.lines().map(leave).collect::<String>())?;
    ensure!(said.success, "{machine}: {commands}\n{}", said.text);
    Ok(())
}

/// Waits until the check of the page says that one more node can fail.
pub(super) async fn healthy(machine: &Machine, check: &str) -> anyhow::Result<()> {
    says(machine, check, "One more node can fail").await
}

/// Waits until a command prints this.
pub(super) async fn says(machine: &Machine, command: &str, text: &str) -> anyhow::Result<()> {
    let mut last = String::new();
    let what = format!("{command} says {text}");
    let ready = wait_for(&what, SETTLE_MAX, || {
        let said = machine.shell(command);
        last = said.as_ref().map_or_else(ToString::to_string, |said| said.text.clone());
        std::future::ready(last.contains(text).then_some(()))
    });
    let ready = ready.await;
    ready.with_context(|| last)
}

/// The unit file of the second machine, which the page shows, as that of another one.
fn unit_of(machine: &Machine, unit: &str) -> String {
    let (shown, own) = (address(2).to_string(), machine.address().to_string());
    unit.replace(&shown, "OTHER").replace(&own, &shown).replace("OTHER", &own)
}

/// The blocks of the page in a language, under a heading.
fn blocks(heading: &str, language: &str) -> anyhow::Result<Vec<String>> {
    blocks_of("three-machines.md", heading, language)
}

/// The same of any page.
pub(super) fn blocks_of(page: &str, heading: &str, language: &str) -> anyhow::Result<Vec<String>> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(page);
    let page = std::fs::read_to_string(page)?;
    let (_, section) = page.split_once(&format!("\n## {heading}\n")).context("the heading")?;
    let section = section.split("\n## ").next().unwrap_or_default();
    let mark = format!("```{language}\n");
    let blocks = section.split(&mark).skip(1);
    let blocks: Vec<String> =
        blocks.filter_map(|block| block.split("```").next()).map(str::to_owned).collect();
    ensure!(!blocks.is_empty(), "no block of {language} under {heading}");
    Ok(blocks)
}
