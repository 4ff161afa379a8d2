//! Commands connect by name while each lookup takes 5 s, and no lookup delays their exit.

use std::process::Command;

use anyhow::ensure;
use futures::future::try_join_all;
use holdfast_cluster_tests::machines::{self, CLIENT_PORT, NameServers};
use holdfast_cluster_tests::{Ended, HANG, PATIENCE, holdfast, is_timed, isolated, skip};

#[test]
fn commands_connect_by_name_and_exit_without_waiting() -> anyhow::Result<()> {
    if Command::new("nft").arg("--version").output().is_err() {
        return skip("faults of the network need nft (nftables)");
    }
    machines::test(1, async |site| {
        let (names, machine) = (NameServers::start(site).await?, site.machine(1));
        crate::system::machines::start(site, |_| vec!["--allow-host=n1.test".to_owned()]).await?;
        names.slow_down(1)?;
        let run = async |resolver: &str, line: &str| {
            let launcher = names.launcher();
            let mut command = isolated(&launcher[0]);
            command.args(&launcher[1..]).arg(holdfast()?).args(line.split(' '));
            command.env("HOLDFAST_ENDPOINTS", format!("n1.test:{CLIENT_PORT}"));
            command.env("LOCALDOMAIN", "a.test b.test c.test");
            command.env("RES_OPTIONS", resolver).envs((!is_timed()).then_some(PATIENCE));
            machine.run(async move { Ended::of(&mut command, HANG) }).await
        };
        let lines = ["status", "state set a key 1", "lock a -- true"];
        for ended in try_join_all(lines.map(|line| run("timeout:5", line))).await? {
            ended.ok()?;
        }

        // Now a lookup tries each search domain first, which takes minutes.
        let said = run("timeout:30 ndots:2", "state get a key --timeout 1s").await?.stderr;
        ensure!(said.contains("no node answered"), "{said}");
        Ok(())
    })
}
