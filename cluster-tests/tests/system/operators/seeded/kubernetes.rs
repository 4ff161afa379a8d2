//! The Services, the CronJob and the pod for a restore work with the StatefulSet, on IPv6.

use anyhow::ensure;
use holdfast_cluster_tests::machines;

use super::engine::Engine;
use super::files::{Container, backup_pod, block, kubernetes, restore_pod};

/// The number of the container beside the three nodes.
const POD: usize = 3;
const CURL: &str = r#"
(umask 077 && admin clients add web --format curl --file - >web.curl)
sed -n 's/^#ca //p' web.curl >web.ca.pem
cmp web.ca.pem metrics.ca.pem
for name in holdfast.ci.svc holdfast-ready holdfast-ready.ci.svc.cluster.local; do
  curl -fsS -K web.curl --noproxy '*' --connect-to '::[::1]:' "https://$name:7480/v1/state?object=demo&key=greeting"
done"#;

#[test]
fn curl_uses_the_services_and_a_pod_recovers_and_restores() -> anyhow::Result<()> {
    machines::test(4, async |site| {
        let mut engine = Engine::new(site, kubernetes()?)?;
        engine.is_ipv6 = true;
        engine.start_all().await?;
        engine.succeed(0, "admin init && admin state create demo greeting 7").await?;
        engine.succeed(0, block("Prometheus and curl")?).await?;
        assert_eq!(engine.succeed(0, CURL).await?.replace('\n', ""), "777");

        engine.succeed(0, &without_kubectl("Daily backups on Kubernetes")?).await?;
        let job = backup_pod()?;
        let backup = format!("inside {} && mv {POD}/root/backups .", job.command.join(" "));
        run_in(&mut engine, job, &backup).await?;

        for (heading, source) in
            [("Recovering on Kubernetes", "survivor"), ("Restoring on Kubernetes", "backups")]
        {
            engine.machine(2).stop().await?;
            engine.succeed(2, "mv 2/root/data survivor").await?;
            engine.all().try_for_each(|node| engine.wipe(node))?;
            let steps = format!(
                "rm -r {POD}/root/source; mv {source} {POD}/root/source\n{}rm -r 0/root/data; mv {POD}/root/data 0/root",
                without_kubectl(heading)?
            );
            let advice = run_in(&mut engine, restore_pod()?, &steps).await?;
            ensure!(advice.contains("--seed") && !advice.contains("invite"), "{advice}");
            ensure!(advice.ends_with("--replicas 3\n"), "{advice}");
            engine.start_all().await?;
            engine.one_cluster().await?;
            assert_eq!(engine.succeed(2, "admin state get demo greeting").await?, "7\n");
        }
        Ok(())
    })
}

/// Runs commands while `pod` exists, and returns their output.
async fn run_in(engine: &mut Engine<'_>, pod: Container, commands: &str) -> anyhow::Result<String> {
    engine.containers.push(pod);
    engine.wipe(POD)?;
    engine.publish(engine.all())?;
    let output = engine.succeed(POD, commands).await;
    engine.containers.pop();
    output
}

/// The manual's commands under a heading. The test does the work of `kubectl`.
fn without_kubectl(heading: &str) -> anyhow::Result<String> {
    Ok(format!("kubectl() {{ echo $*; }}\n{}", block(heading)?))
}
