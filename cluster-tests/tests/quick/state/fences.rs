//! On each surface, every write passes under each kind of fence, and changes nothing under a stale one.
// guarantee: fenced-writes

use std::assert_matches;

use anyhow::{Context as _, bail, ensure};
use holdfast_client::persistence::{ClusterStore, Object, Store as _};
use holdfast_client::stm::{Codec, Content, Interrupt, Key, Plan};
use holdfast_client::{AnyFence, Client, ExclusiveOptions, HeldLock, LockFence, LockOptions, Row};
use holdfast_cluster_tests::{Cluster, HANG, LONG_TTL};

use crate::quick::http_api::{Caller, routes};

// Before each write, the value `old` and the variable `old` are 1, and `new` does not exist.
pub(crate) const COMMANDS: &[&str] = &[
    "state set o old 2",
    "state set o new 2 --if-revision 0",
    "state create o new 2",
    "state create o new --exclusive --raw --exec pwd",
    "state add o old",
    "state append o old 2",
    "state del o old",
    "state del o --prefix ol",
    "state txn del_o_old",
    "stm put old 2",
    "stm del old",
    "stm del old --if-version 1",
    "stm txn del_old",
];
// `transcripts/node/inherited.txt` has `drop` and `import`.
const COMMANDS_EXEMPT: &str = "get list dump watch follow export help drop import";
pub(crate) const REQUESTS: &[&str] = &[
    "PUT /v1/state old",
    "PUT /v1/state new If-None-Match: *",
    "DELETE /v1/state old",
    "DELETE /v1/state/keys ol",
    "POST /v1/state/commit old",
];
const PATHS_EXEMPT: &[&str] = &["/v1/lock", "/v1/lock/renew", "/v1/claim", "/v1/claim/renew"];
const STATE: &str = "set set_if create atomic_create create_exclusive update add append delete \
    delete_if delete_prefix commit import set_fenced create_fenced add_fenced append_fenced delete_fenced";
const STORE: &str = "usevar using set set_values prepare delete transact transact_with";
const METHODS_EXEMPT: &str = "get_object_id find_object_id get get_local get_many list list_page \
    list_prefix list_prefix_page list_objects list_objects_page follow export with_expire with_fence \
    with_expire_kept with_claim with_budget \
    with_writes read read_local dump snapshot keys versions object";

/// A grant of the change source or the lock `a:b`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grant {
    pub(crate) is_claim: bool,
    pub(crate) is_live: bool,
    token: u64,
}

pub(crate) struct Site<'a> {
    cluster: &'a Cluster,
    client: Client,
    object: i64,
    pub(crate) grants: Vec<Grant>,
    _lock: HeldLock,
}

#[tokio::test(flavor = "multi_thread")]
async fn commands() -> anyhow::Result<()> {
    let cluster = Cluster::shared().await?;
    for noun in ["state", "stm"] {
        let help = cluster.ok(&format!("{noun} --help"))?;
        let lines = help.split_once("Commands:\n").context("no commands")?.1.lines();
        let verbs = lines.map_while(|line| line.strip_prefix("  ")?.split(' ').next());
        for verb in verbs.filter(|verb| !verb.is_empty() && !has(COMMANDS_EXEMPT, verb)) {
            let name = format!("{noun} {verb} ");
            ensure!(COMMANDS.iter().any(|it| it.starts_with(&name)), "list or exempt {name}");
        }
    }
    let site = Site::new(&cluster).await?;
    site.check(COMMANDS, async |line, grant| site.command(0, line, grant)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stale_creator_runs_nothing_but_gets_a_present_value() -> anyhow::Result<()> {
    let cluster = Cluster::shared().await?;
    let site = Site::new(&cluster).await?;
    for grant in &site.grants {
        site.reset().await?;
        let flag = if grant.is_claim { "--fence" } else { "--lock" };
        let (command, code) = if grant.is_live { ("echo 2", 0) } else { ("false", 5) };
        let fence = format!("a:b:{}", grant.token);
        let create = |key| {
            let verb = "state create --exclusive --ttl 60s --wait 0s o".split(' ');
            cluster.command(&Vec::from_iter(verb.chain([key, "--exec", command, flag, &fence])))
        };
        let (new, old) = (create("new")?, create("old")?);
        ensure!(new.code == Some(code) && old.stdout.starts_with("exists"), "{new:?} {old:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn blanks_around_a_fence_count_only_as_part_of_a_name() -> anyhow::Result<()> {
    let cluster = Cluster::shared().await?;
    let options = LockOptions { ttl: LONG_TTL, ..Default::default() };
    for (name, written) in [("a", "\u{feff} a"), (" a", " a")] {
        let client = cluster.client();
        cluster.succeed(&["changesource", "claim", name, "--as", "one"])?;
        let (sources, lock) = (client.change_sources(), client.locks().hold(name, &options).await?);
        let id = sources.parse_fence(&format!("{written}:1\r\n")).await?.change_source;
        let claim = sources.get(id).await?.and_then(|it| it.claimant).context("no claim")?;
        assert_eq!(id, sources.find_id(name).await?);
        for (flag, token) in [("--fence", claim.token), ("--lock", lock.grant().token)] {
            cluster.succeed(&["state", "add", "o", "n", flag, &format!("{written}:{token} \r")])?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn http() -> anyhow::Result<()> {
    for (method, path) in routes()? {
        let is_listed = REQUESTS.iter().any(|it| it.starts_with(&format!("{method} {path} ")));
        let is_exempt = method == "GET" || PATHS_EXEMPT.contains(&&*path);
        ensure!(is_listed || is_exempt, "list or exempt {method} {path}");
    }
    let cluster = Cluster::shared().await?;
    let site = Site::new(&cluster).await?;
    for (query, status) in [("", 400), ("&lock=a&fence=1", 400), ("&fence=1", 409)] {
        let line = format!("PUT /v1/state?object=o&key=k&timeout=1m&changesource=unknown{query}");
        Caller::of(&cluster, 0).ask(&line, &[], "1")?.refusal(status)?;
    }
    site.check(REQUESTS, async |line, grant| site.request(0, line, grant)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn rust() -> anyhow::Result<()> {
    let folders = [
        ("api", "State", STATE),
        ("api/state", "State", STATE),
        ("lease", "State", STATE),
        ("stm", "Store", STORE),
    ];
    for (folder, name, listed) in folders {
        for method in methods(folder, name)? {
            ensure!(
                has(listed, &method) || has(METHODS_EXEMPT, &method),
                "list or exempt {method}"
            );
        }
    }
    let cluster = Cluster::shared().await?;
    let site = Site::new(&cluster).await?;
    let [values, variables] = [STATE, STORE].map(|all| Vec::from_iter(all.split(' ')));
    site.check(&values, async |method, grant| site.value(method, grant).await).await?;
    site.check(&variables, async |method, grant| site.variable(method, grant).await).await?;

    assert_eq!(":1".parse::<LockFence>().err().context("it passed")?.reason(), Some("BAD_REQUEST"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_fence_of_a_rust_client_counts_until_it_is_unfenced() -> anyhow::Result<()> {
    let cluster = Cluster::shared().await?;
    let site = Site::new(&cluster).await?;
    let [.., stale, live] = site.grants[..] else { bail!("no grants") };
    let [stale, live] = [stale, live].map(|it| LockFence { lock: "a:b".into(), token: it.token });
    for [first, second] in [[&stale, &live], [&live, &stale]] {
        let state = site.client.state().with_fence(first.clone());
        let refused = state.delete_fenced(site.object, "old", second.clone()).await.err();
        assert_eq!(refused.context("it passed")?.reason(), Some("LOCK_LOST"));
    }

    let (plain, fenced) = (ClusterStore::of_client(&site.client), site.client.with_fence(stale));
    let id = plain.save(&Object::new("file", b"successor".to_vec())).await?;
    let store = ClusterStore::of_client(&fenced);
    // The large object is an upload.
    for bytes in [1, 2 << 20] {
        let refused = store.replace(id, &Object::new("file", vec![0; bytes])).await.err();
        ensure!(refused.context("it passed")?.to_string().contains("no longer holds lock"));
    }
    ensure!(store.remove(id).await.is_err() && plain.load_alone(id).await?.body == b"successor");
    let refused = fenced.removal().force_remove_object(site.object).await.err();
    assert_eq!(refused.context("it passed")?.reason(), Some("LOCK_LOST"));
    Ok(fenced.unfenced().with_fence(live).removal().force_remove_object(site.object).await?)
}

fn has(words: &str, word: &str) -> bool {
    words.split(' ').any(|it| it == word)
}

/// The public methods of a type in one folder of the client.
fn methods(folder: &str, name: &str) -> anyhow::Result<Vec<String>> {
    let mut methods = Vec::new();
    for file in std::fs::read_dir(std::path::Path::new("../client/src").join(folder))? {
        let Some(path) = Some(file?.path()).filter(|path| path.is_file()) else { continue };
        for block in std::fs::read_to_string(path)?.split(&format!("\nimpl {name} {{")).skip(1) {
            methods.extend(block.lines().take_while(|line| *line != "}").filter_map(|line| {
                let signature = line.strip_prefix("    pub ")?.split_once("fn ")?.1;
                signature.split(['(', '<']).next().map(str::to_owned)
            }));
        }
    }
    ensure!(!methods.is_empty(), "{folder} has no methods of {name}");
    Ok(methods)
}

impl Site<'_> {
    pub(crate) async fn new(cluster: &Cluster) -> anyhow::Result<Site<'_>> {
        let (client, options) =
            (cluster.client(), LockOptions { ttl: LONG_TTL, ..Default::default() });
        let object = client.state().get_object_id("o", "cli").await?;
        let claim = || -> anyhow::Result<u64> {
            let claimed = cluster.json("changesource claim a:b --as one")?;
            Ok(claimed["fence"].as_str().context("no fence")?.parse()?)
        };
        let stale_claim = claim()?;
        cluster.ok("changesource release a:b")?;
        let stale_lock = cluster.ok("lock a:b -- printenv HOLDFAST_LOCK_FENCE")?;
        let lock = client.locks().hold("a:b", &options).await?;
        let grants = vec![
            Grant { is_claim: true, is_live: false, token: stale_claim },
            Grant { is_claim: true, is_live: true, token: claim()? },
            Grant {
                is_claim: false,
                is_live: false,
                token: stale_lock.trim().parse::<LockFence>()?.token,
            },
            Grant { is_claim: false, is_live: true, token: lock.grant().token },
        ];
        Ok(Site { cluster, client, object, grants, _lock: lock })
    }

    pub(crate) async fn check(
        &self,
        writes: &[&str],
        write: impl AsyncFn(&str, Grant) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        for name in writes {
            for grant in &self.grants {
                let before = self.reset().await?;
                let done = write(name, *grant).await.map_err(|error| format!("{error:#}"));
                let is_stale = |text: &String| text.contains(&format!("token {} ", grant.token));
                let is_right =
                    if grant.is_live { done.is_ok() } else { done.as_ref().is_err_and(is_stale) };
                let has_changed = self.contents().await? != before;
                ensure!(is_right && has_changed == grant.is_live, "{name}, {grant:?}: {done:?}");
            }
        }
        Ok(())
    }

    /// Restores the first contents, and returns them.
    pub(crate) async fn reset(&self) -> anyhow::Result<String> {
        let (state, store) = (self.client.state(), self.client.stm().with_budget(HANG));
        state.set(self.object, "old", "1").await?;
        state.delete(self.object, "new").await?;
        let (key, one) = ("old".parse::<Key>()?, Content::new(Codec::Json, *b"1"));
        store.prepare(Plan::new().delete(key.clone())).commit().await?;
        store.prepare(Plan::new().put(key, one)).commit().await?;
        self.contents().await
    }

    pub(crate) async fn contents(&self) -> anyhow::Result<String> {
        let values = self.client.state().list(self.object).await?;
        Ok(format!("{values:?} {:?}", self.client.stm().dump().await?.variables))
    }

    pub(crate) fn command(&self, node: usize, line: &str, grant: Grant) -> anyhow::Result<()> {
        let flag = if grant.is_claim { "fence" } else { "lock" };
        let line = format!(
            "{line} --{flag} a:b:{} --endpoints {}",
            grant.token,
            self.cluster.endpoint(node)
        );
        let words = Vec::from_iter(line.split(' ').map(|word| word.replace('_', " ")));
        let ended = self.cluster.command(&Vec::from_iter(words.iter().map(String::as_str)))?;
        assert_matches!(ended.code, Some(0 | 2 | 5), "{line}: {ended:?}");
        ended.ok().map(drop)
    }

    pub(crate) fn request(&self, node: usize, line: &str, grant: Grant) -> anyhow::Result<()> {
        let words = Vec::from_iter(line.splitn(4, ' '));
        let [method, path, key, headers @ ..] = &words[..] else { bail!("{line}") };
        let kind = if grant.is_claim { "changesource" } else { "lock" };
        let (token, namespace) = (grant.token, self.client.namespace());
        let query = format!("namespace={namespace}&{kind}=a:b&fence={token}&timeout=1m");
        let value =
            format!("&object=o&{}={key}", if path.ends_with("keys") { "prefix" } else { "key" });
        let commit = format!(r#"{{"steps": [{{"op": "del", "object": "o", "key": "{key}"}}]}}"#);
        let (value, body) = match *method {
            "POST" => ("", &*commit),
            "PUT" => (&*value, "2"),
            _ => (&*value, ""),
        };
        let line = format!("{method} {path}?{query}{value}");
        let answer = Caller::of(self.cluster, node).ask(&line, headers, body)?;
        ensure!(answer.status < 300, "{answer:?}");
        Ok(())
    }

    async fn value(&self, method: &str, grant: Grant) -> anyhow::Result<()> {
        let text = format!("a:b:{}", grant.token);
        let fence: AnyFence = match grant.is_claim {
            true => self.client.change_sources().parse_fence(&text).await?.into(),
            false => text.parse::<LockFence>()?.into(),
        };
        let (plain, id) = (self.client.state(), self.object);
        let view = plain.with_fence(fence.clone());
        match method {
            "set" => _ = view.set(id, "old", "2").await?,
            "set_if" => _ = view.set_if(id, "new", "2", 0).await?,
            "create" => _ = view.create(id, "new", "2").await?,
            "atomic_create" => _ = view.atomic_create(id, "new", || "2").await?,
            "create_exclusive" => {
                let create = |_| async { std::io::Result::Ok("2") };
                view.create_exclusive(id, "new", ExclusiveOptions::default(), create).await?;
            }
            "update" => _ = view.update(id, "old", |_| "2").await?,
            "add" => _ = view.add(id, "old", 1).await?,
            "append" => _ = view.append(id, "old", "2").await?,
            "delete" => _ = view.delete(id, "old").await?,
            "delete_if" => {
                let old = plain.get(id, "old").await?.context("no value")?;
                view.delete_if(id, "old", old.mod_revision).await?;
            }
            "delete_prefix" => _ = view.delete_prefix(id, "ol").await?,
            "commit" => {
                _ = view.commit([holdfast_client::Step::delete(("o", "cli"), "old")]).await?
            }
            "import" => {
                view.import(vec![Row::Value { object: id, name: "new".into(), bytes: "2".into() }])
                    .await?;
            }
            "set_fenced" => _ = plain.set_fenced(id, "old", "2", fence).await?,
            "create_fenced" => _ = plain.create_fenced(id, "new", "2", fence).await?,
            "add_fenced" => _ = plain.add_fenced(id, "old", 1, fence).await?,
            "append_fenced" => _ = plain.append_fenced(id, "old", "2", fence).await?,
            "delete_fenced" => _ = plain.delete_fenced(id, "old", fence).await?,
            _ => bail!("no case"),
        }
        Ok(())
    }

    async fn variable(&self, method: &str, grant: Grant) -> anyhow::Result<()> {
        let (plain, text) = (self.client.stm().with_budget(HANG), format!("a:b:{}", grant.token));
        let view = match grant.is_claim {
            true => plain.with_claim(self.client.change_sources().parse_fence(&text).await?),
            false => plain.with_fence(text.parse()?),
        };
        let key = &"old".parse::<Key>()?;
        let delete = |it: holdfast_client::stm::Transaction| async move {
            it.delete(key);
            Ok::<_, Interrupt>(())
        };
        // The commit of an unchanged copy raises its version.
        match method {
            "usevar" => _ = view.usevar(key).await?.commit().await?,
            "using" => _ = view.using([key.clone()]).await?.commit().await?,
            "set" => _ = view.set(&mut plain.usevar(key).await?).await?,
            "set_values" => _ = view.set_values(&mut plain.using([key.clone()]).await?).await?,
            "prepare" => _ = view.prepare(Plan::new().delete(key.clone())).commit().await?,
            "delete" => _ = view.delete(key).await?,
            "transact" => view.transact(delete).await?,
            "transact_with" => view.transact_with(Default::default(), delete).await?,
            _ => bail!("no case"),
        }
        Ok(())
    }
}
