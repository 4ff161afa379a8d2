//! Checks that the commands in docs/operating/nodes.md#clusters-without-a-seed create working clusters.

use std::time::Instant;

use anyhow::{bail, ensure};
use holdfast_cluster_tests::machines::{self, Machine, Site};
use holdfast_cluster_tests::report;

use super::shell::{address, healthy, run, says, settle_in};
use super::three_machines::add_units;

/// The admin's credential file on the first machine.
pub(super) const ADMIN: &str = "/var/lib/holdfast/admin.credential";
const SERVICE: &str = "Join lines under systemd";

// guarantee: secure-by-default, single-use-join
#[test]
fn three_commands_make_a_cluster_and_one_line_adds_a_machine() -> anyhow::Result<()> {
    machines::test(5, async |site| {
        settle_in(site)?;
        let (blocks, first, began) = (blocks("Join lines", "sh")?, site.machine(1), Instant::now());
        let [found, join, check, invite, client] = &blocks[..] else { bail!("{blocks:?}") };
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
            "echo hfj1_… | HOLDFAST_BINARY=/usr/local/bin/holdfast sh cluster join - >log 2>&1 &";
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
        let replace = blocks("Replacing a machine without a seed", "sh")?.concat();
        run_invited(first, &replace, third, &blocks(SERVICE, "sh")?[2])?;
        healthy(first, &check).await
    })
}

#[test]
fn without_tls_a_node_joins_by_the_address_of_a_member() -> anyhow::Result<()> {
    machines::test(2, async |site| {
        settle_in(site)?;
        let (commands, first) = (blocks("Without TLS", "sh")?, site.machine(1));
        let status = "holdfast status --endpoints 10.0.0.1:7480";
        run(first, &commands[0])?;
        says(first, status, "insecure network").await?;
        run(site.machine(2), &commands[1])?;
        says(first, status, "2 of 2 voters").await
    })
}

// guarantee: secure-by-default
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
        run(second, &format!("HOLDFAST_BINARY=/usr/local/bin/holdfast {join} >log 2>&1 &"))?;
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
    add_units(site)?;
    let settings = blocks(SERVICE, "toml")?.concat();
    for machine in site.machines() {
        let settings = adapted(machine, &settings);
        run(machine, &format!("cat >/etc/holdfast/holdfast.toml <<END\n{settings}END"))?;
    }
    run(site.machine(1), &blocks(SERVICE, "sh")?[0])?;
    join_others(site, site.machine(1)).await
}

/// Makes the nodes on all other machines join the node on `first`. Returns the shell command that checks their health.
pub(super) async fn join_others(site: &Site, first: &Machine) -> anyhow::Result<String> {
    let (commands, check) =
        (blocks(SERVICE, "sh")?, format!("holdfast status --credential {ADMIN}"));
    says(first, &check, "Healthy").await?;
    for other in site.machines().iter().filter(|other| other.number() != first.number()) {
        run_invited(first, &commands[1], other, &commands[2])?;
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
    let script = include_str!("../../../../scripts/cluster");
    run(machine, &format!("cat >cluster <<'SCRIPT'\n{script}SCRIPT"))
}

/// Adapts a block of the page, which is for the second machine, to another machine.
fn adapted(machine: &Machine, block: &str) -> String {
    let (shown, own) = (address(2).to_string(), machine.address().to_string());
    block.replace(&shown, "OTHER").replace(&own, &shown).replace("OTHER", &own)
}

/// Returns the page's code blocks that are under `heading` and marked with `language`.
fn blocks(heading: &str, language: &str) -> anyhow::Result<Vec<String>> {
    crate::support::docs::blocks_of("docs/operating/nodes.md", heading, language)
}
