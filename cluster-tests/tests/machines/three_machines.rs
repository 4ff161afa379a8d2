//! Checks that the commands and the unit file in docs/start/three-machines.md create a working cluster. The simulated
//! machines get the IP addresses that the page uses.

use std::net::Ipv4Addr;
use std::time::Instant;

use anyhow::{Context as _, bail, ensure};
use holdfast_cluster_tests::machines::{self, Machine, Site};
use holdfast_cluster_tests::{HANG, report, wait_for};

/// Returns the IP address that docs/start/three-machines.md uses for machine `number`.
const fn address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, number)
}

/// The flag that passes the admin's credential file, at the path used in docs/start/three-machines.md.
pub(super) const ADMIN: &str = "--credential /var/lib/holdfast/admin.credential";

// A1 A2
#[test]
fn three_commands_make_a_cluster_and_one_line_adds_a_machine() -> anyhow::Result<()> {
    machines::test(5, async |site| {
        settle_in(site)?;
        let (blocks, first, began) = (blocks("Set-up", "sh")?, site.machine(1), Instant::now());
        let [found, join, check, invite, client] = &blocks[..] else { bail!("{blocks:?}") };
        let readme = include_str!("../../../README.md");
        ensure!(
            [found, join].iter().all(|command| readme.contains(command.trim())),
            "the README differs"
        );
        run(first, found)?;
        says(first, "cat log", "members invite").await?;
        for (number, line) in (2..).zip(lines(first, "cat log")?) {
            run(site.machine(number), &join.replace("hfj1_…", &line))?;
        }
        healthy(first, check).await?;
        report(
            "three secured machines: first command to healthy",
            format!("{:.1?}", began.elapsed()),
        );

        copy_script(site.machine(5))?;
        let by_script =
            "echo hfj1_… | HOLDFAST_BIN=/usr/local/bin/holdfast sh cluster join - >log 2>&1 &";
        for (number, join) in [(4, join.as_str()), (5, by_script)] {
            let began = Instant::now();
            run_invited(first, invite, site.machine(number), join)?;
            says(first, check, &format!("{number} of {number} voters")).await?;
            report(
                &format!("secured machine {number}: invitation to voter"),
                format!("{:.1?}", began.elapsed()),
            );
        }
        run(first, client)?;
        says(first, "holdfast status --endpoints 10.0.0.5:7480", "refuses plain text").await
    })
}

#[test]
fn its_unit_file_makes_a_cluster_and_a_machine_is_replaced() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        let check = install(site).await?;
        let (first, third) = (site.machine(1), site.machine(3));
        run(third, "systemctl stop holdfast; rm -r /var/lib/holdfast/*")?;
        let replace = blocks("Replacing a machine", "sh")?.concat();
        run_invited(first, &replace, third, &blocks("As a service", "sh")?[3])?;
        healthy(first, &check).await
    })
}

// A1
#[test]
fn a_loopback_cluster_stays_there_until_it_is_told_otherwise() -> anyhow::Result<()> {
    machines::test(2, async |site| {
        settle_in(site)?;
        let (first, second) = (site.machine(1), site.machine(2));
        run(first, "holdfast form --data-dir n1\nholdfast serve --data-dir n1\necho $! >pid")?;
        says(first, "holdfast status -o json", r#""security": "loopback""#).await?;
        let exposed = "holdfast serve --client-addr 10.0.0.1:7480";
        for (dir, peer) in [("a", "10.0.0.1:7481"), ("b", "127.0.0.1:7491")] {
            let join = format!("--data-dir {dir} --peer-addr {peer} --join 127.0.0.1:7480");
            says(first, &format!("timeout 20 {exposed} {join}"), "error[loopback-only]").await?;
        }
        let members = first.shell("holdfast members")?.text;
        ensure!(members.contains("n1") && !members.contains("n2"), "{members}");
        run(first, "holdfast backup file\nkill $(cat pid)")?;
        // Clusters that are restored or recovered from a loopback cluster also stay on loopback.
        run(first, "holdfast restore file --data-dir restored")?;
        run(first, "flock n1/LOCK cp -a n1 old\nholdfast recover old --into recovered")?;
        for dir in ["n1", "restored", "recovered"] {
            let start = format!("timeout 20 {exposed} --data-dir {dir}");
            says(first, &start, "error[loopback-only]").await?;
        }

        run(first, &format!("{exposed} --data-dir n1 --insecure-network"))?;
        copy_script(second)?;
        let join = "sh cluster join 10.0.0.1:7480 --client-addr 10.0.0.2:7480";
        run(second, &format!("HOLDFAST_BIN=/usr/local/bin/holdfast {join} >log 2>&1 &"))?;
        let status = "holdfast status --endpoints 10.0.0.2:7480";
        says(second, status, "2 of 2 voters").await?;
        says(second, status, "insecure network").await?;
        run(second, "holdfast trust secure --endpoints 10.0.0.2:7480")?;
        says(second, status, "refuses plain text").await?;
        says(second, "holdfast status --credential admin.credential", "2 of 2 voters").await
    })
}

/// Installs each node as a systemd service, as the docs describe. Returns the shell command that checks cluster health.
pub(super) async fn install(site: &Site) -> anyhow::Result<String> {
    settle_in(site)?;
    let (unit, commands) = (blocks("As a service", "ini")?.concat(), blocks("As a service", "sh")?);
    for machine in site.machines() {
        run(machine, &commands[0])?;
        let unit = unit_of(machine, &unit);
        run(machine, &format!("cat >/etc/systemd/system/holdfast.service <<'END'\n{unit}END"))?;
    }
    run(site.machine(1), &commands[1])?;
    join_others(site, site.machine(1)).await
}

/// Makes the nodes on all other machines join the node on `first`. Returns the shell command that checks their health.
pub(super) async fn join_others(site: &Site, first: &Machine) -> anyhow::Result<String> {
    let (commands, check) = (blocks("As a service", "sh")?, format!("holdfast status {ADMIN}"));
    says(first, &check, "Healthy").await?;
    for other in site.machines().iter().filter(|other| other.number() != first.number()) {
        run_invited(first, &commands[2], other, &commands[3])?;
    }
    healthy(first, &check).await?;
    Ok(check)
}

/// Runs `join` on the new machine, with the join line that `invite` prints on the admin's machine.
fn run_invited(admin: &Machine, invite: &str, new: &Machine, join: &str) -> anyhow::Result<()> {
    run(new, &join.replace("hfj1_…", &lines(admin, invite)?[0]))
}

/// The join lines that a command prints.
fn lines(machine: &Machine, command: &str) -> anyhow::Result<Vec<String>> {
    let said = machine.shell(command)?.text;
    ensure!(said.contains("hfj1_"), "{command}: {said}");
    Ok(said
        .split_whitespace()
        .filter(|word| word.starts_with("hfj1_"))
        .map(str::to_owned)
        .collect())
}

/// Puts `scripts/cluster` into the home directory of a machine.
fn copy_script(machine: &Machine) -> anyhow::Result<()> {
    let script = include_str!("../../../scripts/cluster");
    run(machine, &format!("cat >cluster <<'SCRIPT'\n{script}SCRIPT"))
}

/// Changes the machines' IP addresses to those used in docs/start/three-machines.md.
fn settle_in(site: &Site) -> anyhow::Result<()> {
    site.machines().iter().try_for_each(|machine| {
        let number = machine.number();
        site.readdress(number, address(number))
    })
}

/// Runs shell commands from the docs on a machine. Commands that run a node would block, so they go in the background.
pub(super) fn run(machine: &Machine, commands: &str) -> anyhow::Result<()> {
    let leave = |line: &str| match line.starts_with("holdfast serve ")
        || line.starts_with("holdfast join ")
    {
        true => format!("{line} >>/root/log 2>&1 &\n"),
        false => format!("{line}\n"),
    };
    let said = machine.shell(&commands.lines().map(leave).collect::<String>())?;
    ensure!(said.success, "{machine}: {commands}\n{}", said.text);
    Ok(())
}

/// Repeats the shell command `check` until it prints "One more node can fail".
async fn healthy(machine: &Machine, check: &str) -> anyhow::Result<()> {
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

/// Adapts the page's unit file, which is for the second machine, to another machine.
fn unit_of(machine: &Machine, unit: &str) -> String {
    let (shown, own) = (address(2).to_string(), machine.address().to_string());
    unit.replace(&shown, "OTHER").replace(&own, &shown).replace("OTHER", &own)
}

/// Returns the page's code blocks that are under `heading` and marked with `language`.
fn blocks(heading: &str, language: &str) -> anyhow::Result<Vec<String>> {
    crate::support::docs::blocks_of("docs/start/three-machines.md", heading, language)
}
