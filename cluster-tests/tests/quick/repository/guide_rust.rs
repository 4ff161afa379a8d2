//! The Rust of docs/guides/rust.md compiles: each block is the body of a function here.
//!
//! All but the masters also run. Those would take over the signals of the test process. The server is a program of its
//! own, `src/bin/guide_server.rs`, which the system tier runs.

use std::path::Path;

use holdfast_cluster_tests::{Cluster, HANG, Options, holdfast, wait_for};

/// What the page's `main` returns.
type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// The addresses and files of the page, and the arguments that replace them here.
const REPLACED: [(&str, &str); 5] = [
    (r#"["127.0.0.1:7480", "127.0.0.1:7490"]"#, "endpoints"),
    (r#""holdfast://127.0.0.1:7480,127.0.0.1:7490/jobs""#, "uri"),
    (r#""ci.credential""#, "path"),
    (r#"new("holdfast")"#, "new(holdfast().unwrap())"),
    ("axum::serve(", "Server("),
];

#[test]
fn each_block_of_the_page_is_in_this_file() {
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let source = words(include_str!("guide_rust.rs"))
        + &words(include_str!("../../../src/bin/guide_server.rs"));
    let mut page = include_str!("../../../../docs/guides/rust.md").to_owned();
    for (literal, argument) in REPLACED {
        page = page.replace(literal, argument);
    }
    let blocks = crate::support::docs::blocks(&page, "rust");
    assert!(!blocks.is_empty());
    for code in &blocks {
        assert!(source.contains(&words(code)), "copy this block into {}:\n{code}", file!());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_blocks_run() -> Outcome {
    let cluster = Cluster::start(1, Options::default()).await?;
    let client = connect(cluster.endpoints())?;
    json(client.clone()).await?;
    lifetimes(client.clone()).await?;
    commit(client.clone()).await?;
    consume_a_poll(client.clone()).await?;
    mirror(client.clone()).await?;
    state(client.clone()).await?;
    errors(client.clone()).await?;
    leases(client.clone()).await?;
    locks(client.clone()).await?;
    transactions(client.clone()).await?;
    stores(&format!("holdfast://{}/jobs", cluster.endpoint(0))).await?;
    watches(client.clone()).await?;
    client.close().await?;
    Ok(cluster.finish().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_credential_opens_a_secured_cluster() -> Outcome {
    let cluster = Cluster::start_secured(1).await?;
    let credential = cluster.credential().ok_or("no credential")?;
    state(connect_secured(credential.path())?).await?;
    Ok(cluster.finish().await?)
}

#[tokio::test]
async fn the_fixture_gives_a_test_a_cluster() -> Outcome {
    use holdfast_client::{Client, ClientConfig};

    struct TestCluster(tempfile::TempDir);

    impl TestCluster {
        fn start() -> std::io::Result<(TestCluster, Client)> {
            let cluster = TestCluster(tempfile::tempdir()?);
            let up = cluster.run("up --nodes 1 --direct --base-port 0 -o json")?;
            let up: serde_json::Value = serde_json::from_slice(&up)?;
            let config = ClientConfig::new(up["nodes"][0]["endpoint"].as_str());
            Ok((cluster, Client::connect(config)))
        }

        fn run(&self, line: &str) -> std::io::Result<Vec<u8>> {
            let mut command = std::process::Command::new(holdfast().unwrap());
            command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
            let ended = command.env("HOME", self.0.path()).args(line.split(' ')).output()?;
            match ended.status.success() {
                true => Ok(ended.stdout),
                false => Err(std::io::Error::other(format!("holdfast {line}: {ended:?}"))),
            }
        }
    }

    impl Drop for TestCluster {
        fn drop(&mut self) {
            if let Err(error) = self.run("down --purge") {
                eprintln!("{error}");
            }
        }
    }

    // In each test:
    let (_cluster, client) = TestCluster::start()?;
    assert!(client.masters().list().await?.is_empty());
    Ok(())
}

fn connect(endpoints: Vec<String>) -> Outcome<holdfast_client::Client> {
    use holdfast_client::{Client, ClientConfig};

    let client = Client::connect(ClientConfig::new(endpoints));
    Ok(client)
}

fn connect_secured(path: &Path) -> Outcome<holdfast_client::Client> {
    use holdfast_client::{Client, ClientConfig, Credential};

    let credential = Credential::read(path)?;
    let config = ClientConfig::new(&credential.file().endpoints);
    let client = Client::connect_with(config, Some(credential));
    Ok(client)
}

async fn json(client: holdfast_client::Client) -> Outcome {
    let nightly = client.state().object("nightly", "Scheduler");
    nightly.set("branches", &["main", "next"]).await?;
    let branches: Option<Vec<String>> = nightly.get("branches").await?; // None if it is missing

    // The first caller's value wins, and all callers get it.
    let first: u64 = nightly.atomic_create("first_build", || 17).await?;
    // The function runs again if another program writes in between.
    let builds: u64 = nightly.update("builds", |builds| builds.unwrap_or(0) + 1).await?;
    println!("{builds} builds of {branches:?} since build {first}");
    nightly.delete("branches").await?;
    Ok(())
}

async fn lifetimes(client: holdfast_client::Client) -> Outcome {
    use std::time::Duration;

    let deliveries = client.state().object("deliveries", "Hook");
    let for_a_month = deliveries.with_expire(Duration::from_hours(30 * 24));
    if for_a_month.create("id-1", &true).await?.created {
        println!("a new delivery");
    }
    let seen = deliveries.get_item::<bool>("id-1").await?.ok_or("it has expired")?;
    println!("it expires in {:?}", seen.remaining);
    Ok(())
}

async fn commit(client: holdfast_client::Client) -> Outcome {
    use holdfast_client::Step;

    let (at, jobs) = (("jobs", "cli"), client.state().object("jobs", "cli"));
    jobs.set("todo/7", "resize").await?;
    let job = jobs.get_item::<String>("todo/7").await?.ok_or("no job")?;
    let steps = [
        Step::expect(at, "todo/7", job.mod_revision), // 0 expects that the key is absent
        Step::delete(at, "todo/7"),
        Step::put(at, "done/7", &job.value)?,
    ];
    let outcome = client.state().commit(steps).await?;
    assert!(outcome.committed, "these have changed: {:?}", outcome.failed);
    Ok(())
}

#[expect(dead_code, reason = "it is only compiled")]
async fn master(client: holdfast_client::Client) -> Outcome {
    use holdfast_client::{JsonError, Turn};
    use std::time::Duration;
    use tokio::signal::unix::{SignalKind, signal};

    async fn poll(turn: Turn, name: &str) -> Result<(), JsonError> {
        let repo = turn.state().object("git-main", "Poller"); // its writes are fenced
        while !turn.is_stopping() {
            let polls: u64 = repo.update("polls", |polls| polls.unwrap_or(0) + 1).await?;
            println!("{name} made poll {polls}");
            turn.wait_stopping(Duration::from_secs(5)).await; // a sleep that ends early
        }
        Ok(())
    }

    let name = std::env::args().nth(1).unwrap_or("master-a".into());
    let (mut terminate, ctrl_c) = (signal(SignalKind::terminate())?, tokio::signal::ctrl_c());
    let shutdown = async {
        tokio::select! { _ = terminate.recv() => {}, _ = ctrl_c => {} }
    };
    client.standby("git-main", &name).run(shutdown, |turn| poll(turn, &name)).await?;
    Ok(())
}

async fn consumer(client: holdfast_client::Client) -> Outcome {
    use holdfast_client::{Client, JsonError};

    async fn consume(client: &Client) -> Result<(), JsonError> {
        let repo = client.state().get_object_id("git-main", "Poller").await?;
        let progress = client.state().object("git-main", "Consumer");
        let cursor: Option<String> = progress.get("cursor").await?;
        let mut follower = client.state().follow(repo, cursor.as_deref());
        loop {
            let batch = follower.next().await?;
            for (key, value) in &batch.values {
                match value {
                    Some(json) => println!("{key} is {}", String::from_utf8_lossy(json)),
                    None => println!("{key} was deleted"),
                }
            }
            progress.set("cursor", &batch.cursor).await?;
        }
    }

    consume(&client).await?;
    Ok(())
}

/// Runs the consumer, which never ends by itself, until it has stored a cursor.
async fn consume_a_poll(client: holdfast_client::Client) -> Outcome {
    client.state().object("git-main", "Poller").set("polls", &1).await?;
    let progress = client.state().object("git-main", "Consumer");
    let stored = async || progress.get::<String>("cursor").await.transpose();
    tokio::select! {
        ended = consumer(client.clone()) => return Err(format!("it has ended: {ended:?}").into()),
        cursor = wait_for("a stored cursor", HANG, stored) => assert!(!cursor??.is_empty()),
    }
    Ok(())
}

async fn mirror(client: holdfast_client::Client) -> Outcome {
    let values = client.state().object("flags", "app");
    let flags = values.mirror().await?; // returns when the copy is complete
    flags.wait_for(values.set("new-checkout", &true).await?.revision).await?;
    assert_eq!(flags.get("new-checkout")?, Some(true)); // makes no call

    let mut changes = flags.changes();
    let state = changes.next().await?; // first the present state, then each later one
    assert_eq!(Vec::from_iter(state.keys()), ["new-checkout"]);
    Ok(())
}

async fn state(client: holdfast_client::Client) -> Outcome {
    let state = client.state();
    let id = state.get_object_id("nightly", "Scheduler").await?;
    state.set(id, "last_build", "17").await?;
    let read = state.get(id, "last_build").await?.ok_or("no value")?;
    assert_eq!(read.bytes, b"17");

    // Writes only if the value has not changed since it was read.
    let outcome = state.set_if(id, "last_build", "18", read.mod_revision).await?;
    assert!(outcome.written);

    // The first caller's value wins, and all callers get it.
    let first = state.atomic_create(id, "first_build", || "17").await?;
    assert_eq!(first.value, b"17");
    Ok(())
}

async fn errors(client: holdfast_client::Client) -> Outcome {
    use holdfast_client::Applied;

    match client.state().set(999_999, "last_build", "17").await {
        Ok(outcome) => println!("written: {}", outcome.written),
        Err(error) if error.reason() == Some("UNKNOWN_OBJECT") => println!("no such object"),
        Err(error) if error.applied() == Applied::No => println!("nothing changed: {error}"),
        Err(error) => println!("the write may be applied: {error}"),
    }
    Ok(())
}

async fn leases(client: holdfast_client::Client) -> Outcome {
    use holdfast_client::{Instance, LeaseHolder, Opened};

    let (instance, ttl) = (Instance::random(), std::time::Duration::from_secs(10));
    let lease = match LeaseHolder::open(&client, "master-a", &instance, ttl).await? {
        Opened::Granted(lease) => lease,
        Opened::HeldBy(other) => return Err(format!("{} is already running", other.name).into()),
    };
    let source = client.change_sources().find_id("git-main").await?;
    let poller = client.state().get_object_id("git-main", "Poller").await?;

    let claim = lease.hold_claim(source).await?; // waits until it is free
    tokio::select! {
        loss = claim.lost() => return Err(format!("git-main is lost: {loss:?}").into()),
        // The cluster refuses this write if the claim has ended.
        set = lease.set_fenced(poller, "last_rev", "17", claim.fence()) => assert!(set?.written),
    }
    claim.release().await?;
    lease.close().await?;
    Ok(())
}

async fn locks(client: holdfast_client::Client) -> Outcome {
    let state = client.state();
    let id = state.get_object_id("nightly", "Scheduler").await?;

    let held = client.locks().lock("nightly").hold().await?;
    tokio::select! {
        loss = held.lost() => return Err(format!("the lock is lost: {loss:?}").into()),
        runs = state.add_fenced(id, "runs", 1, held.fence()) => println!("run {}", runs?),
    }
    held.release().await?;
    Ok(())
}

async fn transactions(client: holdfast_client::Client) -> Outcome {
    use holdfast_client::stm::{Interrupt, Key};

    let (alice, bob) = (&Key::new("alice")?, &Key::new("bob")?);
    let variables = client.stm();
    let transfer = variables.transact(|transaction| async move {
        let left = transaction.get::<i64>(alice).await?.unwrap_or(100) - 10;
        let received = transaction.get::<i64>(bob).await?.unwrap_or(0) + 10;
        transaction.put(alice, &left)?;
        transaction.put(bob, &received)?;
        Ok::<_, Interrupt>(left)
    });
    println!("alice has {} left", transfer.await?);
    Ok(())
}

async fn stores(uri: &str) -> Outcome {
    use holdfast_client::persistence::{Object, make_store};

    let store = make_store(uri)?;
    let mut job = Object::new("Job", b"make test".to_vec());
    job.children.push(Object::new("Input", b"src.tar".to_vec()).into());
    let id = store.save(&job).await?;
    let tree = store.load(id).await?;
    assert_eq!(tree.len(), 2);
    assert_eq!(tree.root().body, b"make test");
    Ok(())
}

async fn watches(client: holdfast_client::Client) -> Outcome {
    use holdfast_client::{Event, WatchFilter, WatchOptions};

    let id = client.state().get_object_id("nightly", "Scheduler").await?;
    let filters = vec![WatchFilter::State { object: Some(id), name_prefix: "last_".into() }];
    let mut watch = client.watch(WatchOptions { filters, from_revision: None }).await?;

    client.state().set(id, "last_build", "19").await?;
    let change = watch.next().await?;
    assert!(matches!(change.event, Event::StatePut { value, .. } if value == b"19"));
    Ok(())
}
