//! Every route accepts the credentials that may use it, and no others.
// guarantee: roles-on-every-call, credentials-own-their-sessions

use anyhow::{Context as _, ensure};
use holdfast_client::Credential;
use holdfast_cluster_tests::Cluster;

use super::{Caller, routes, run};

/// What a caller may do in the namespace `jobs`. Each level includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
enum May {
    Nothing,
    SeeCluster,
    Read,
    Write,
}

/// Pairs of a required access level and a request. Given that access, the requests succeed if they are sent in this
/// order. `FENCE` is a placeholder for the last fence.
const REQUESTS: [(May, &str); 23] = [
    (May::SeeCluster, "GET /v1/openapi.json"),
    (May::SeeCluster, "GET /v1/status"),
    (May::SeeCluster, "GET /v1/members"),
    (May::SeeCluster, "GET /v1/namespaces"),
    (May::Read, "GET /v1/masters?"),
    (May::Read, "GET /v1/changesources?"),
    (May::Read, "GET /v1/locks?"),
    (May::Read, "GET /v1/lock?name=secret"),
    (May::Read, "GET /v1/holder?lock=secret&label=secret"),
    (May::Read, "GET /v1/state/objects?"),
    (May::Read, "GET /v1/state/follow?object=o"),
    (May::Read, "GET /v1/state/keys?object=o"),
    (May::Read, "GET /v1/state?object=o&key=k"),
    (May::Write, "DELETE /v1/state?object=o&key=k"),
    (May::Write, "PUT /v1/state?object=o&key=k"),
    (May::Write, "DELETE /v1/state/keys?object=o&prefix=other"),
    (May::Write, "POST /v1/state/commit?"),
    (May::Write, "POST /v1/lock?name=own&ttl=1h"),
    (May::Write, "POST /v1/lock/renew?name=own&fence=FENCE"),
    (May::Write, "DELETE /v1/lock?name=own&fence=FENCE"),
    (May::Write, "POST /v1/claim?changesource=git&master=a&turn=0123456789abcdef&ttl=1h"),
    (
        May::Write,
        "POST /v1/claim/renew?changesource=git&master=a&turn=0123456789abcdef&fence=FENCE",
    ),
    (May::Write, "DELETE /v1/claim?changesource=git&master=a&turn=0123456789abcdef"),
];

#[tokio::test(flavor = "multi_thread")]
async fn each_role_uses_only_its_routes() -> anyhow::Result<()> {
    let route = |line: &str| {
        let (method, path) = line.split('?').next()?.split_once(' ')?;
        Some((method.to_owned(), path.to_owned()))
    };
    assert_eq!(routes()?, REQUESTS.iter().filter_map(|(_, line)| route(line)).collect());
    let cluster = Cluster::start_secured(1).await?;
    let admin = Caller::of(&cluster, 0);
    admin.ask("PUT /v1/state?object=o&key=k&namespace=jobs", &[], "\"hidden\"")?;
    let held =
        admin.ask("POST /v1/lock?name=secret&label=secret&ttl=1h&namespace=jobs", &[], "")?;
    let fence = held.header("holdfast-fence").context("a fence")?;
    let (writer, removed) = (add(&cluster, "writer --namespace jobs")?, add(&cluster, "removed")?);
    cluster.succeed(&["clients", "remove", "removed"])?;
    let callers = [
        ("no token", May::Nothing, Caller { token: None, ..admin.clone() }),
        ("plain text", May::Nothing, Caller { ca: None, ..admin.clone() }),
        ("removed", May::Nothing, removed),
        ("monitor", May::SeeCluster, add(&cluster, "monitor --role monitor")?),
        ("neighbour", May::SeeCluster, add(&cluster, "neighbour --namespace job,default")?),
        ("reader", May::Read, add(&cluster, "reader --namespace jobs --read-only")?),
        ("writer", May::Write, writer.clone()),
        ("admin", May::Write, admin.clone()),
    ];
    for (name, may, caller) in callers {
        let before = admin.revision()?;
        try_all(&caller, may, fence.to_owned()).context(name)?;
        let status = caller.ask("GET /v1/status?namespace=jobs", &[], "")?.json()?;
        assert_eq!(status["buildbot"].is_object(), may >= May::Read, "{name}");
        ensure!(may == May::Write || admin.revision()? == before, "{name} has changed something");
    }
    // A lock may be renewed or released only by an admin or by the credential that took it. These requests name no
    // namespace, so they use the namespace of the credential.
    for line in ["POST /v1/lock/renew", "DELETE /v1/lock"] {
        writer.ask(&format!("{line}?name=secret&fence={fence}"), &[], "")?.refusal(403)?;
    }
    assert_eq!(writer.ask("GET /v1/holder?lock=secret&label=secret", &[], "")?.status, 200);
    cluster.finish().await
}

fn try_all(caller: &Caller, may: May, mut fence: String) -> anyhow::Result<()> {
    for (needs, line) in REQUESTS {
        let mut line = line.replace("FENCE", &fence);
        if line.contains('?') {
            line += if line.ends_with('?') { "namespace=jobs" } else { "&namespace=jobs" };
        }
        let is_stream = line.contains("/follow?");
        if is_stream && may >= needs {
            line = line.replace("GET", "HEAD");
        }
        let body = if line.starts_with("PUT") {
            "\"hidden\""
        } else if line.contains("/commit?") {
            r#"{"steps": []}"#
        } else {
            ""
        };
        let answer = caller.ask(&line, &[], body)?;
        if may >= needs {
            ensure!(matches!(answer.status, 200 | 201), "{line}: {answer:?}");
            answer.is_protected()?;
            fence = answer.header("holdfast-fence").map_or(fence, str::to_owned);
            continue;
        }
        let status = if may == May::Nothing { 401 } else { 403 };
        answer.refusal(status).with_context(|| line.clone())?;
        ensure!(!answer.body.contains("hidden") && answer.header("etag").is_none(), "{answer:?}");
        // HEAD, OPTIONS, local reads and reads that wait for a change need the same permission as a plain GET.
        if let Some(target) = line.strip_prefix("GET ") {
            let mut others = vec![format!("HEAD {target}")];
            if target.starts_with("/v1/holder") {
                others.push(format!("OPTIONS {target}"));
            } else if needs == May::Read && !is_stream {
                others.extend(["after=0", "local=true"].map(|more| format!("{line}&{more}")));
            }
            for line in others {
                assert_eq!(caller.ask(&line, &[], "")?.status, status, "{line}");
            }
        }
    }
    Ok(())
}

/// Adds a credential, and returns a caller that uses it. `words` are the name and flags for `clients add`.
pub(crate) fn add(cluster: &Cluster, words: &str) -> anyhow::Result<Caller> {
    run(cluster, &format!("rm -f new; holdfast clients add {words} --file new"))?;
    let token = Credential::read(cluster.dir().join("new"))?.file().token.clone();
    Ok(Caller { token: Some(token.into()), ..Caller::of(cluster, 0) })
}
