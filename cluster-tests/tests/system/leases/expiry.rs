//! A master that dies, freezes or is partitioned loses its change sources when its lease expires. Another master (the
//! *heir*) gets them soon afterwards. The old master must notice its loss before the heir gets them.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use holdfast_client::{Claimed, Client, Fence, LeaseHolder, Loss};
use holdfast_cluster_tests::{
    Cluster, Event, HANG, LONG_TTL, Options, Percentiles, Proxy, StandIn, StandInOptions, boot_us,
    bound, holder, is_timed, lasting, lease, millis, report, scale, timed, wait_for,
};

/// Maximum time from the expiry of a dead master's lease until other masters own all of its change sources.
const TAKE_OVER_MAX: Duration = millis(350);

// guarantee: expiry-is-final, prompt-takeover
#[tokio::test(flavor = "multi_thread")]
async fn heir_of_a_killed_master_holds_all_after_the_lease() -> anyhow::Result<()> {
    let count = timed(100, 10);
    let ttl = lasting(Duration::from_secs(3));
    let cluster = Cluster::start_three().await?;
    let client = cluster.client();
    let sources = sources(&client, count).await?;
    let mut fences: BTreeMap<i64, u64> = BTreeMap::new();
    let mut took = Vec::new();
    for round in 0..scale(20, 2) {
        let options = StandInOptions { ttl, sources: sources.clone(), ..stand_in(&cluster, round) };
        let mut owner = StandIn::start(&options)?;
        owner.all_granted().await?;
        rise(&mut fences, grants_of(owner.seen()))?;
        let heir = holder(&client, "heir", LONG_TTL).await?;
        let claims = claim_all(&heir, &sources);
        let kill = async {
            owner.next("renewed", HANG, renewed).await?;
            // Kill the owner at a random time before its next renewal. Renewals are a third of the ttl apart.
            tokio::time::sleep(millis(rand::random_range(0..800))).await;
            owner.kill_and_hear().await;
            owner.last_renewal_us().context("it was renewed")
        };
        let (last_renewal_us, grants) = tokio::try_join!(kill, claims)?;
        let at_us = grants.iter().map(|grant| grant.at_us).max().context("no grants")?;
        rise(&mut fences, grants.iter().map(|grant| (grant.source, grant.token)))?;
        took.push(Duration::from_micros(at_us - last_renewal_us));
        let freed = heir.close().await?;
        ensure!(usize::try_from(freed)? == count, "{freed} claims were freed");
    }
    let took = Percentiles::of(took);
    let master = format!("a master, {} s lease, {count} sources", ttl.as_secs());
    report(&format!("kill -9 of {master}: last renewal to all held"), &took);
    let most = ttl + bound(TAKE_OVER_MAX);
    ensure!(took.worst() <= most, "{took}, at most {most:?}");
    ensure!(took.best() >= ttl, "{took}: the lease was cut short");
    cluster.finish().await
}

// guarantee: holder-knows-first, fenced-writes
#[tokio::test(flavor = "multi_thread")]
async fn frozen_owner_wakes_up_to_a_loss() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let client = cluster.client();
    let object = client.state().get_object_id("work", "Test").await?;
    for round in 0..scale(3, 1) {
        let sources = vec![client.change_sources().find_id(&format!("frozen-{round}")).await?];
        let options = StandInOptions {
            sources: sources.clone(),
            write_object: Some(object),
            ..stand_in(&cluster, round)
        };
        let mut owner = StandIn::start(&options)?;
        owner.next("a write", HANG, |event| wrote(event).filter(|w| w.2 == "ok")).await?;
        let old = grants_of(owner.seen()).pop().context("it wrote under a fence")?;
        let heir = holder(&client, &format!("heir-{round}"), LONG_TTL).await?;
        owner.pause()?;
        let paused_us = boot_us();
        let grant = claim_all(&heir, &sources).await?.pop().context("no grant")?;
        ensure!(old.1 < grant.token, "the fence went from {} to {}", old.1, grant.token);
        let fence = Fence { change_source: grant.source, token: grant.token };
        heir.set_fenced(object, "work", "the heir's", fence).await?;
        // Sleep until the master has been frozen for the full time.
        let frozen = Duration::from_secs(scale(10, 5));
        tokio::time::sleep(frozen.saturating_sub(Duration::from_micros(boot_us() - paused_us)))
            .await;
        let resumed_us = boot_us();
        owner.resume()?;
        owner.next("its loss", HANG, lost).await?;
        let stale = owner.next("a stale write", HANG, stale_write).await?;
        ensure!(stale == "STALE_FENCE", "a write under the old fence: {stale}");
        let calls: Vec<(u64, u64, String)> = owner.seen().iter().filter_map(wrote).collect();
        let after: Vec<_> = calls.iter().filter(|call| call.0 >= resumed_us).collect();
        ensure!(!after.is_empty(), "it made no call after it was resumed");
        let all_say_so = after.iter().all(|call| call.2 == "LEASE_LOST");
        ensure!(all_say_so, "calls after it was resumed: {after:?}");
        let value = client.state().get(object, "work").await?.context("no value")?;
        ensure!(value.bytes == b"the heir's", "the stale write changed something: {value:?}");
        heir.close().await?;
    }
    report(
        "SIGSTOP of an owner, SIGCONT",
        format!("first call says lost, old fence refused in apply, {} of {0}", scale(3, 1)),
    );
    cluster.finish().await
}

// guarantee: holder-knows-first, one-owner
#[tokio::test(flavor = "multi_thread")]
async fn owner_cut_off_knows_before_its_heir_has_it() -> anyhow::Result<()> {
    let ttl = lasting(Duration::from_secs(2));
    let cluster = Cluster::start(3, Options { hide_endpoints: true, ..Options::default() }).await?;
    let client = cluster.client();
    let rounds = scale(20, 2);
    let mut leads = Vec::new();
    for round in 0..rounds {
        let sources = vec![client.change_sources().find_id(&format!("cut-{round}")).await?];
        let proxies = cluster.proxies().await?;
        let options = StandInOptions {
            endpoints: proxies.iter().map(Proxy::address).collect(),
            ttl,
            sources: sources.clone(),
            ..stand_in(&cluster, round)
        };
        let mut owner = StandIn::start(&options)?;
        owner.all_granted().await?;
        let heir = holder(&client, &format!("heir-{round}"), LONG_TTL).await?;
        tokio::time::sleep(millis(rand::random_range(0..600))).await;
        for proxy in &proxies {
            // Test both kinds of cut: refused connections, and a silent stall.
            if round % 2 == 0 { proxy.cut().await? } else { proxy.stall() }
        }
        let (lost_us, grants) =
            tokio::try_join!(owner.next("its loss", HANG, lost), claim_all(&heir, &sources))?;
        let grant = grants.first().context("no grant")?;
        // Compute the expiry as the holder does. The reported time of the loss may be late on a loaded machine.
        let counted = u64::try_from((ttl - ttl / 100 - millis(10)).as_micros())?;
        let until_us = owner.last_renewal_us().context("it was renewed")? + counted;
        ensure!(until_us < grant.at_us, "round {round}: it was live at its heir's grant");
        ensure!(
            lost_us < grant.at_us || !is_timed(),
            "round {round}: told {} µs after its heir had the grant",
            lost_us - grant.at_us
        );
        leads.push(Duration::from_micros(grant.at_us.saturating_sub(lost_us)));
        heir.close().await?;
    }
    report(
        "owner cut off from all nodes",
        format!("lost stamped before the heir's grant {rounds} of {rounds}"),
    );
    report("owner cut off: time from lost to the heir's grant", Percentiles::of(leads));
    cluster.finish().await
}

/// Delays a plain renewal call, and checks the cluster's answer when it arrives.
// guarantee: one-lease-per-master
#[tokio::test(flavor = "multi_thread")]
async fn late_renewal_is_refused_and_revives_nothing() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options { hide_endpoints: true, ..Options::default() }).await?;
    let client = cluster.client();
    let source = client.change_sources().find_id("late").await?;
    let proxy = Proxy::start(&cluster.endpoint(cluster.follower().await?)).await?;
    let patient = cluster.client_with(|config| {
        config.endpoints = vec![proxy.address()];
        config.attempt_timeout = HANG;
        config.keepalive_interval = HANG;
        config.keepalive_timeout = HANG;
    });
    let lease = lease(&patient, "late", lasting(Duration::from_secs(1))).await?;
    let claimed = patient.change_sources().claim(lease.id, source).await?;
    let Claimed::Granted { token } = claimed else { bail!("{claimed:?}") };

    proxy.up(holdfast_cluster_tests::Flow::Stall);
    let masters = patient.masters();
    let renewal = tokio::spawn(async move { masters.keep_alive(lease.id).await });
    wait_for("the renewal is held", HANG, || async { (proxy.held_up() > 0).then_some(()) }).await?;
    let heir = holder(&client, "heir", LONG_TTL).await?;
    let grant = claim_all(&heir, &[source]).await?.pop().context("no grant")?;
    ensure!(token < grant.token, "the fence went from {token} to {}", grant.token);
    ensure!(!renewal.is_finished(), "the renewal was not held");
    proxy.pass();

    let refused = renewal.await?.err().context("a lease that had ended was renewed")?;
    ensure!(refused.reason() == Some("LEASE_LOST"), "{refused}");
    nothing_revived(&client, lease.master, source, grant.token).await?;
    let claimed = patient.change_sources().claim(lease.id, source).await;
    let refused = claimed.err().context("a claim under a lease that had ended")?;
    ensure!(refused.reason() == Some("LEASE_LOST"), "{refused}");
    report("renewal delayed beyond its lease", "refused, nothing revived");
    heir.close().await?;
    cluster.finish().await
}

/// Delays a holder's renewal requests, and then their answers.
// guarantee: one-lease-per-master, holder-knows-first
#[tokio::test(flavor = "multi_thread")]
async fn holder_stays_lost_whatever_arrives_late() -> anyhow::Result<()> {
    let ttl = lasting(Duration::from_secs(1));
    let cluster = Cluster::start(3, Options { hide_endpoints: true, ..Options::default() }).await?;
    let client = cluster.client();
    for held_up in [true, false] {
        let name = if held_up { "requests" } else { "answers" };
        let source = client.change_sources().find_id(name).await?;
        let proxies = cluster.proxies().await?;
        let behind = cluster.client_behind(&proxies);
        let owner = holder(&behind, name, ttl).await?;
        let Claimed::Granted { token } = owner.claim(source).await? else { bail!("not free") };
        for proxy in &proxies {
            let stall = holdfast_cluster_tests::Flow::Stall;
            if held_up { proxy.up(stall) } else { proxy.down(stall) }
        }
        let held = || proxies.iter().map(|p| p.held_up() + p.held_down()).sum::<usize>();
        wait_for("something is held", HANG, || async { (held() > 0).then_some(()) }).await?;
        let loss = tokio::time::timeout(HANG, owner.lost()).await?;
        ensure!(loss == Loss::Expired, "{loss:?}");
        let heir = holder(&client, &format!("heir-{name}"), LONG_TTL).await?;
        let grant = claim_all(&heir, &[source]).await?.pop().context("no grant")?;
        ensure!(token < grant.token, "the fence went from {token} to {}", grant.token);
        for proxy in &proxies {
            proxy.pass();
        }
        wait_for("nothing is held", HANG, || async { (held() == 0).then_some(()) }).await?;
        // Use one more write as a barrier. Once it is applied, the renewals that the proxy delayed are applied too.
        cluster.written_everywhere().await?;
        ensure!(!owner.is_live(), "a late {name} revived the holder");
        let claimed = owner.claim(source).await;
        ensure!(claimed.is_err_and(|error| error.reason() == Some("LEASE_LOST")));
        nothing_revived(&client, owner.master(), source, grant.token).await?;
        heir.close().await?;
    }
    cluster.finish().await
}

async fn nothing_revived(
    client: &Client,
    master: i64,
    source: i64,
    token: u64,
) -> anyhow::Result<()> {
    let master = client.masters().get(master).await?.context("the master is gone")?;
    ensure!(master.lease.is_none() && !master.active && master.claims == 0, "{master:?}");
    let source = client.change_sources().get(source).await?.context("the source is gone")?;
    let owner = source.claimant.context("nobody owns the source")?;
    ensure!(owner.token == token, "{owner:?}, granted under {token}");
    Ok(())
}

async fn sources(client: &Client, count: usize) -> anyhow::Result<Vec<i64>> {
    let sources = client.change_sources();
    let mut ids = Vec::new();
    for number in 0..count {
        ids.push(sources.find_id(&format!("source-{number}")).await?);
    }
    Ok(ids)
}

fn stand_in(cluster: &Cluster, round: usize) -> StandInOptions {
    let options = StandInOptions::new(&format!("owner-{round}"), cluster.endpoints());
    StandInOptions { ttl: lasting(options.ttl), ..options }
}

#[derive(Debug, Clone, Copy)]
struct Grant {
    source: i64,
    token: u64,
    at_us: u64,
}

/// Claims the sources repeatedly until the holder owns all of them.
async fn claim_all(holder: &LeaseHolder, sources: &[i64]) -> anyhow::Result<Vec<Grant>> {
    let every = millis(timed(50, 200));
    let mut wanted = sources.to_vec();
    let mut grants = Vec::new();
    // Start after a random delay, so that the claims are not in step with the owner's renewals (every third of a ttl).
    let phase = every.mul_f64(rand::random_range(0.0..1.0));
    let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + phase, every);
    let claim = async |source: i64| {
        let claimed = holder.claim(source).await?;
        Ok::<_, anyhow::Error>((source, claimed, boot_us()))
    };
    let work = async {
        while !wanted.is_empty() {
            ticks.tick().await;
            let claims = wanted.iter().map(|source| claim(*source));
            for (source, claimed, at_us) in futures::future::try_join_all(claims).await? {
                if let Claimed::Granted { token } = claimed {
                    grants.push(Grant { source, token, at_us });
                }
            }
            wanted.retain(|source| grants.iter().all(|grant| grant.source != *source));
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(HANG, work).await.context("the heir gets what it wants")??;
    Ok(grants)
}

/// Checks that each grant has a higher fencing token than the same source's previous grant, recorded in `fences`.
fn rise(
    fences: &mut BTreeMap<i64, u64>,
    grants: impl IntoIterator<Item = (i64, u64)>,
) -> anyhow::Result<()> {
    for (source, token) in grants {
        let before = fences.insert(source, token).unwrap_or(0);
        ensure!(before < token, "the fence of {source} went from {before} to {token}");
    }
    Ok(())
}

fn grants_of(events: &[Event]) -> Vec<(i64, u64)> {
    let grant = |event: &Event| match event {
        Event::Granted { source, token, .. } => Some((*source, *token)),
        _ => None,
    };
    events.iter().filter_map(grant).collect()
}

fn renewed(event: &Event) -> Option<()> {
    matches!(event, Event::Renewed { .. }).then_some(())
}

fn lost(event: &Event) -> Option<u64> {
    match event {
        Event::Lost { at_us, .. } => Some(*at_us),
        _ => None,
    }
}

fn wrote(event: &Event) -> Option<(u64, u64, String)> {
    match event {
        Event::Wrote { began_us, at_us, result } => Some((*began_us, *at_us, result.clone())),
        _ => None,
    }
}

fn stale_write(event: &Event) -> Option<String> {
    match event {
        Event::StaleWrite { result } => Some(result.clone()),
        _ => None,
    }
}
