//! Recovers from a disaster exactly as docs/operating/backups.md says. Then a majority of the old cluster comes back. // N6

use anyhow::{bail, ensure};
use holdfast_cluster_tests::machines::{self, Site};
use holdfast_cluster_tests::{HANG, scale, wait_for};

use super::three_machines::{ADMIN, install, join_others, run, says};
use super::{all_there, client_of, leader, start, write};
use crate::support::docs::blocks_of;

const PAGE: &str = "docs/operating/backups.md";
const DESTROY: &str = "kill -9 $(cat /var/lib/systemd/holdfast/pid); systemctl stop holdfast; rm -r /var/lib/holdfast/*";
/// The shell's environment after following three-machines.md. A recovery first moves the credential file.
const EXPORT: &str = "export HOLDFAST_CREDENTIAL=/var/lib/holdfast/admin.credential\n";
/// Backs up and recovers as root, and fails if that leaves a root-owned file in the old or the new directory.
const AS_ROOT: &str = "holdfast backup file --data-dir /var/lib/holdfast.old
holdfast recover /var/lib/holdfast.old --again --into /var/lib/new/data
if find /var/lib/holdfast.old /var/lib/new -user root | grep .; then exit 1; fi";

#[test]
fn the_page_recovers_from_two_lost_disks_and_restores_after_three() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        install(site).await?;
        let (first, survivor) = (site.machine(1), site.machine(3));
        run(first, &format!("holdfast clients add ci {ADMIN}"))?;
        let (ci, set) = ("--credential ci.credential", "holdfast state set a b");
        let get = format!("holdfast state get a b {ci}");
        run(first, &format!("{set} 1701 {ci}"))?;
        run(first, &blocks_of(PAGE, "Taking backups", "sh")?[0])?;
        run(first, &format!("{set} 1702 {ci}"))?;
        // Only n3 will survive the disaster. Make it the leader, so that it has every write.
        run(first, &format!("holdfast members lead n3 {ADMIN}"))?;

        [1, 2].into_iter().try_for_each(|number| run(site.machine(number), DESTROY))?;
        let blocks = blocks_of(PAGE, "Recovering from a lost majority", "sh")?;
        let [everywhere, compare, recover, start, clean] = &blocks[..] else { bail!("{blocks:?}") };
        on_all(site, everywhere)?;
        says(survivor, &format!("{EXPORT}{compare}"), "may be missing").await?;
        run(survivor, &format!("{EXPORT}{recover}"))?;
        run(survivor, AS_ROOT)?;
        run(survivor, start)?;
        join_others(site, survivor).await?;
        says(first, &get, "1702").await?;
        on_all(site, clean)?;

        on_all(site, DESTROY)?;
        on_all(site, everywhere)?;
        let restore = &blocks_of(PAGE, "Restoring a backup", "sh")?[0];
        run(first, &format!("{EXPORT}{restore}rm -r /var/lib/holdfast/*"))?;
        // Regression: after root had run the restore, the service's user could not open the restored files.
        let said = first.shell(&restore.replace("runuser -u holdfast -- ", ""))?;
        ensure!(said.success && said.text.contains("are valid again"), "{said:?}");
        run(first, start)?;
        join_others(site, first).await?;
        says(first, &get, "1701").await
    })
}

fn on_all(site: &Site, commands: &str) -> anyhow::Result<()> {
    site.machines().iter().try_for_each(|machine| run(machine, commands))
}

#[test]
fn an_old_majority_stops_when_it_meets_the_recovered_node() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        start(site, |_| Vec::new()).await?;
        let (survivor, _) = leader(site).await?;
        let others = || site.machines().iter().filter(|other| other.number() != survivor.number());
        // Kill one other node. Otherwise the others could acknowledge a write before the survivor has it on disk.
        others().take(1).for_each(|machine| machine.kill());
        let keys = write(&site.client(), "before", scale(50, 10)).await?;
        site.machines().iter().for_each(|machine| machine.kill());
        let (new, old) = (survivor.data_dir(), survivor.data_dir().with_extension("old"));
        std::fs::rename(&new, &old)?;
        let (new, old) = (new.to_string_lossy(), old.to_string_lossy());
        survivor.holdfast(&["recover", &old, "--into", &new])?.ok()?;
        let ended = survivor.holdfast(&["serve", "--data-dir", &old])?;
        ensure!(ended.stderr.contains("was recovered from it"), "{ended:?}");

        // Restart the nodes that were presumed dead. Let them elect a leader before the recovered node is started.
        others().try_for_each(|machine| machine.serve(&[]))?;
        let client = site.client();
        write(&client, "in vain", 1).await?;
        survivor.serve(&[])?;
        for machine in others() {
            let ends = async || machine.check().is_err().then_some(());
            wait_for("the old node ends", HANG, ends).await?;
            ensure!(machine.said()?.contains("error[replaced]"), "{}", machine.said()?);
            machine.kill();
        }
        // A second recovery is refused, because it would replace the recovered cluster and lose that cluster's writes.
        let again = survivor.holdfast(&["recover", &old])?;
        ensure!(again.stderr.contains("already been recovered"), "{again:?}");
        // The old nodes' client switches to the new cluster, although only one of its three endpoints answers.
        let after = write(&client, "after", 1).await?;
        all_there(&client_of(site, &[survivor.number()]), &[keys, after].concat()).await
    })
}
