//! Checks that the commands in docs/start/three-machines.md create a working cluster, and that those in
//! docs/operating/nodes.md change its members.
// guarantee: one-cluster-per-seed

use anyhow::{Context as _, bail, ensure};
use holdfast_cluster_tests::machines::{self, Machine, Site};

use super::shell::{healthy, host, on_all, run, says, settle_in};
use crate::support::docs::{blocks_of, read};

const PAGE: &str = "docs/start/three-machines.md";
const NODES: &str = "docs/operating/nodes.md";
/// The admin's credential file on each machine.
pub(super) const ADMIN: &str = "/etc/holdfast/admin.credential";

#[test]
fn a_seed_makes_a_cluster_and_machines_are_replaced_and_added() -> anyhow::Result<()> {
    machines::test(4, async |site| {
        install(site).await?;
        let (first, third) = (site.machine(1), site.machine(3));
        let start = blocks_of(PAGE, "Setup", "sh")?.remove(1);
        run(first, &as_admin(PAGE, "Clients")?)?;
        let status = "holdfast status --credential ci.credential";

        let replace = as_admin(NODES, "Replacing a machine")?.replace("n3", &node_on(third)?);
        run(third, "systemctl stop holdfast; rm -r /var/lib/holdfast/*")?;
        says(first, &replace, "now joins as ci-3:7480").await?;
        run(third, &start)?;
        healthy(first, status).await?;

        run(first, &as_admin(NODES, "Adding a machine")?)?;
        run(site.machine(4), &start.replace(']', r#", "ci-4:7480"]"#))?;
        says(first, status, "4 of 4 voters").await
    })
}

#[test]
fn commands_on_a_server_find_its_settings_and_its_credential() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        install(site).await?;
        let server = site.machine(2);
        for command in ["holdfast status", "holdfast status --endpoints ci-1:7480"] {
            healthy(server, command).await?;
        }
        for (command, answer) in [
            ("holdfast config show --origin", "# file, /etc/holdfast/holdfast.toml"),
            ("holdfast config show", r#"data_dir = "/var/lib/holdfast""#),
            ("holdfast config show --data-dir /d", "#seed is not set"),
            ("touch -d yesterday /var/lib/holdfast/admin.credential; holdfast status", "Healthy"),
            ("! runuser -u nobody -- holdfast status", ADMIN),
        ] {
            says(server, command, answer).await?;
        }
        on_all(site, "systemctl stop holdfast")?;
        says(server, "! holdfast status", "journalctl -u holdfast").await?;
        run(
            server,
            "holdfast up -n 1; holdfast members; holdfast members --endpoints 127.0.0.1:7480",
        )
    })
}

#[test]
fn three_commands_make_a_cluster_without_systemd() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        settle_in(site)?;
        let block = blocks_of(PAGE, "Without systemd", "console")?.concat();
        let commands: Vec<_> = block.lines().filter_map(|line| line.split_once("$ ")).collect();
        let [("ci-1", seed), ("each", serve), ("ci-1", init)] = commands[..] else {
            bail!("{block}")
        };
        share_seed(site, seed)?;
        on_all(site, serve)?;
        run(site.machine(1), init)?;
        healthy(site.machine(1), "holdfast status --credential trust/admin.credential").await
    })
}

/// Follows the page's setup on the first three machines. Further machines get only the unit and the seed.
pub(super) async fn install(site: &Site) -> anyhow::Result<()> {
    add_units(site)?;
    let blocks = blocks_of(PAGE, "Setup", "sh")?;
    let [seed, start, init] = &blocks[..] else { bail!("{blocks:?}") };
    share_seed(site, seed)?;
    (1..=3).try_for_each(|number| run(site.machine(number), start))?;
    run(site.machine(1), init)?;
    healthy(site.machine(1), &format!("holdfast status --credential {ADMIN}")).await
}

/// Gives each machine its address, the user and the unit file.
pub(super) fn add_units(site: &Site) -> anyhow::Result<()> {
    settle_in(site)?;
    let unit = read("packaging/debian/holdfast.service")?;
    on_all(site, &format!("cat >holdfast.service <<'END'\n{unit}END"))?;
    on_all(site, &blocks_of(PAGE, "As a service", "sh")?.concat())
}

/// Returns the id of a machine's node, such as `n2`. With a seed, ids depend on the order of joining.
pub(super) fn node_on(machine: &Machine) -> anyhow::Result<String> {
    let members = machine.shell(&format!("holdfast members --credential {ADMIN}"))?.text;
    let row = members.lines().find(|row| row.contains(&host(machine)));
    let id = row.and_then(|row| row.split_whitespace().next());
    id.map(str::to_owned).with_context(|| format!("{machine} is not in {members}"))
}

/// Runs the command that makes the seed on the first machine, and copies its directory to all machines.
fn share_seed(site: &Site, command: &str) -> anyhow::Result<()> {
    run(site.machine(1), command)?;
    let packed = site.machine(1).shell("tar -cz trust | base64")?;
    ensure!(packed.success, "{packed:?}");
    on_all(site, &format!("base64 -d <<END | tar -xz\n{}END", packed.text))
}

/// Returns the commands under a heading, with the variable that the setup has exported.
fn as_admin(page: &str, heading: &str) -> anyhow::Result<String> {
    Ok(format!("export HOLDFAST_CREDENTIAL={ADMIN}\n{}", blocks_of(page, heading, "sh")?.concat()))
}
