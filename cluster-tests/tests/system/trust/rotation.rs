//! A credential can be rotated while programs use it. If a credential has only one namespace, callers need not name
//! that namespace.
// guarantee: roles-on-every-call

use std::path::Path;

use anyhow::{Context as _, ensure};
use holdfast_client::persistence::{Object, make_store};
use holdfast_client::{Credential, LockOptions};
use holdfast_cluster_tests::{Cluster, Ended};

use super::{add, audited, client, is_private, text};

/// Runs a read command with this credential file.
fn read(cluster: &Cluster, file: &Path) -> anyhow::Result<Ended> {
    cluster.command(&["state", "list", "--credential", text(file)])
}

/// Waits until every node has applied all acknowledged writes, and checks that the credential file is refused.
async fn is_void(cluster: &Cluster, file: &Path) -> anyhow::Result<()> {
    cluster.same_state().await?;
    read(cluster, file)?.refused(5, "unauthenticated", "token")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_fails_no_call_and_ends_no_lease() -> anyhow::Result<()> {
    let cluster = Cluster::start_secured(3).await?;
    let ci = add(&cluster, "ci", &["--namespace", "jobs"])?;
    let (running, new, old) = (client(&ci), cluster.dir().join("new"), cluster.dir().join("old"));
    let held = running.locks().hold("job", &LockOptions::default()).await?;
    let (state, (stop, mut stopped)) = (running.state(), tokio::sync::oneshot::channel());
    let object = state.get_object_id("a", "A").await?;
    let writer = tokio::spawn(async move {
        while stopped.try_recv().is_err() {
            // The large write is sent as a separate call, and the small one on the shared stream.
            for bytes in [1, 70_000] {
                state.set(object, "key", vec![b'1'; bytes]).await?;
            }
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        anyhow::Ok(())
    });
    // Rotate twice, to retire both the credential's original token and a token that came from a rotation.
    for _ in 0..2 {
        cluster.succeed(&["clients", "rotate", "ci", "--file", text(&new)])?;
        is_private(&new)?;
        std::fs::copy(ci.path(), &old)?;
        std::fs::rename(&new, ci.path())?;
        for file in [&old, ci.path()] {
            ensure!(read(&cluster, file)?.stdout.contains("A/a"), "{} is refused", file.display());
        }
        let listed = cluster.client().trust().list().await?;
        ensure!(listed.credentials.len() == 2 && listed.rotating == ["ci"], "{listed:?}");
        for _ in 0..2 {
            cluster.succeed(&["clients", "rotate", "ci", "--finish"])?;
        }
        cluster.written_everywhere().await?;
        read(&cluster, &old)?.refused(5, "unauthenticated", "rotated")?;
    }
    stop.send(()).ok();
    writer.await?.context("a call of the running program")?;
    held.release().await.context("the lock of the first token")?;
    audited(&cluster, "calls FinishRotation for \"ci\"").await?;
    ensure!(cluster.client().trust().list().await?.rotating.is_empty());

    // A new credential with the same name does not make the old tokens valid again.
    cluster.succeed(&["clients", "remove", "ci"])?;
    cluster.succeed(&["clients", "add", "ci", "--file", text(&new)])?;
    is_void(&cluster, ci.path()).await?;

    // A leaked credential can be rotated while a member is down, and stays void when the member is back.
    let away = cluster.follower().await?;
    cluster.kill(away);
    std::fs::remove_file(&old)?;
    cluster.ok("clients rotate ci --file @/old")?;
    cluster.ok("clients rotate ci --finish")?;
    cluster.start_node(away)?;
    cluster.settled().await?;
    let at_away = format!("state list --credential @/new --endpoints {}", cluster.endpoint(away));
    cluster.refused(&at_away, 5, "unauthenticated", "rotated")?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_admin_is_rotated_and_renewed() -> anyhow::Result<()> {
    let cluster = Cluster::start_secured(1).await?;
    let (first, new) = (cluster.data_dir(0).join("admin.credential"), cluster.dir().join("new"));
    cluster.refused("clients rotate nobody --finish", 1, "absent", "no credential")?;
    let reserved = "clients add token-00000000000000ab-1 --file @/new";
    cluster.refused(reserved, 2, "bad-request", "reserved")?;
    cluster.succeed(&["clients", "rotate", "admin", "--file", text(&new)])?;
    let finish = ["clients", "rotate", "admin", "--finish"];
    cluster.command(&finish)?.refused(2, "bad-request", "its own token")?;
    cluster.use_credential(&new)?;
    cluster.succeed(&finish)?;
    is_void(&cluster, &first).await?;
    cluster.refused("clients remove admin", 5, "refused", "last admin")?;

    // `trust renew` invalidates every old token, even if a client combines the old token with the new CA.
    add(&cluster, "ci", &["--namespace", "jobs"])?;
    let dir = cluster.dir().join("renewed");
    cluster.succeed(&["trust", "renew", text(&dir)])?;
    ensure!(std::fs::read_dir(&dir)?.count() == 2, "there is a file for each token");
    cluster.use_credential(&dir.join("admin.credential"))?;
    ensure!(read(&cluster, &dir.join("ci.credential"))?.code == Some(0), "its namespace is lost");
    for path in [first, new] {
        let mut stolen = Credential::read(&path)?.file().clone();
        stolen.ca.clone_from(&cluster.credential().context("secured")?.file().ca);
        stolen.write(&path)?;
        is_void(&cluster, &path).await?;
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_namespace_of_a_credential_need_not_be_named() -> anyhow::Result<()> {
    let cluster = Cluster::start_secured(1).await?;
    let (one, two) = (
        add(&cluster, "one", &["--namespace", "jobs"])?,
        add(&cluster, "two", &["--namespace", "a,b"])?,
    );
    let file = "--credential @/one.credential";
    cluster.ok(&format!("state set a b 7 {file}"))?;
    ensure!(cluster.ok("state get a b --namespace jobs")? == "7\n");
    ensure!(cluster.ok(&format!("lock {file} job -- printenv HOLDFAST_NAMESPACE"))? == "jobs\n");
    let named = format!("state list --namespace default {file}");
    cluster.refused(&named, 5, "forbidden", "\"default\"")?;
    read(&cluster, two.path())?.refused(5, "forbidden", "\"default\"")?;

    let rust = client(&one);
    ensure!(rust.namespace() == "jobs" && rust.state().find_object_id("a", "cli").await?.is_some());
    ensure!(rust.with_namespace("default").state().list_objects().await.is_err());
    for (path, is_saved) in [("", true), ("default", false)] {
        let store = make_store(&format!("holdfast+tls:///{path}?credential={}", text(one.path())))?;
        ensure!(store.save(&Object::new("Part", vec![1])).await.is_ok() == is_saved, "/{path}");
    }
    cluster.finish().await
}
