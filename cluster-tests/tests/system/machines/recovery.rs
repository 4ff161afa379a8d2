//! Recovers from a disaster exactly as docs/operating/backups.md says. Then a majority of the old cluster comes back.
// guarantee: safe-restore

use anyhow::{bail, ensure};
use holdfast_cluster_tests::machines::{self, Machine, Site};
use holdfast_cluster_tests::{HANG, scale, wait_for};

use super::shell::{healthy, on_all, run, says};
use super::{all_there, client_of, leader, other_ways, start, three_machines, write};
use crate::support::docs::blocks_of;

const PAGE: &str = "docs/operating/backups.md";
const DESTROY: &str = "kill -9 $(cat /var/lib/systemd/holdfast/pid); systemctl stop holdfast; rm -r /var/lib/holdfast/*";
/// Backs up and recovers as root, and fails if that leaves a root-owned file in the old or the new directory.
const AS_ROOT: &str = "holdfast backup file --data-dir /var/lib/holdfast.old
holdfast recover /var/lib/holdfast.old --again --into /var/lib/new/data
if find /var/lib/holdfast.old /var/lib/new -user root | grep .; then exit 1; fi";

/// How nodes join the cluster.
#[derive(Clone, Copy)]
enum Way {
    Seed,
    JoinLines,
}

#[test]
fn the_page_recovers_from_two_lost_disks_and_restores_after_three() -> anyhow::Result<()> {
    machines::test(3, async |site| recover_and_restore(site, Way::Seed).await)
}

#[test]
fn the_page_also_fits_a_cluster_without_a_seed() -> anyhow::Result<()> {
    machines::test(3, async |site| recover_and_restore(site, Way::JoinLines).await)
}

async fn recover_and_restore(site: &Site, way: Way) -> anyhow::Result<()> {
    let (admin, third) = match way {
        Way::Seed => {
            three_machines::install(site).await?;
            (three_machines::ADMIN, three_machines::node_on(site.machine(3))?)
        }
        Way::JoinLines => {
            other_ways::install(site).await?;
            (other_ways::ADMIN, "n3".to_owned())
        }
    };
    // The shell's environment after the set-up. Without a seed, a recovery first moves the credential file.
    let export = format!("export HOLDFAST_CREDENTIAL={admin}\n");
    let (first, survivor) = (site.machine(1), site.machine(3));
    run(first, &format!("holdfast clients add ci --credential {admin}"))?;
    let (ci, set) = ("--credential ci.credential", "holdfast state set a b");
    let get = format!("holdfast state get a b {ci}");
    run(first, &format!("{set} 1701 {ci}"))?;
    run(first, &blocks_of(PAGE, "Taking backups", "sh")?[0].replace(three_machines::ADMIN, admin))?;
    run(first, &format!("{set} 1702 {ci}"))?;
    // Only the third machine will survive the disaster. Make it the leader, so that it has every write.
    run(first, &format!("holdfast members lead {third} --credential {admin}"))?;

    [1, 2].into_iter().try_for_each(|number| run(site.machine(number), DESTROY))?;
    let blocks = blocks_of(PAGE, "Recovering from a lost majority", "sh")?;
    let [everywhere, compare, recover, start, clean] = &blocks[..] else { bail!("{blocks:?}") };
    on_all(site, everywhere)?;
    says(survivor, &format!("{export}{compare}"), "may be missing").await?;
    run(survivor, &format!("{export}{recover}"))?;
    run(survivor, AS_ROOT)?;
    run(survivor, start)?;
    join_others(site, survivor, way).await?;
    says(first, &get, "1702").await?;
    on_all(site, clean)?;

    on_all(site, DESTROY)?;
    on_all(site, everywhere)?;
    let restore = &blocks_of(PAGE, "Restoring a backup", "sh")?[0];
    run(first, &format!("{export}{restore}rm -r /var/lib/holdfast/*"))?;
    // The service's user can open the restored files, even if root runs the restore.
    let said = first.shell(&restore.replace("runuser -u holdfast -- ", ""))?;
    ensure!(said.success && said.text.contains("are valid again"), "{said:?}");
    run(first, start)?;
    join_others(site, first, way).await?;
    says(first, &get, "1701").await
}

/// Makes the empty nodes join the node on `first`, and waits until the cluster is healthy.
async fn join_others(site: &Site, first: &Machine, way: Way) -> anyhow::Result<()> {
    match way {
        Way::Seed => {
            on_all(site, "systemctl start holdfast")?;
            healthy(first, &format!("holdfast status --credential {}", three_machines::ADMIN)).await
        }
        Way::JoinLines => other_ways::join_others(site, first).await.map(drop),
    }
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
