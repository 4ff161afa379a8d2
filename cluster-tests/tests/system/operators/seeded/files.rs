//! Reads the Dockerfile, the compose file and the Kubernetes files as a container engine would.

use anyhow::{Context as _, ensure};
use serde_norway::Value;

const DOCKERFILE: &str = include_str!("../../../../../docs/deploy/Dockerfile");
const COMPOSE: &str = include_str!("../../../../../docs/deploy/compose.yaml");
const KUBERNETES: [&str; 3] = [
    include_str!("../../../../../docs/deploy/kubernetes.yaml"),
    include_str!("../../../../../docs/deploy/kubernetes-backup.yaml"),
    include_str!("../../../../../docs/deploy/kubernetes-restore.yaml"),
];
const PAGE: &str = include_str!("../../../../../docs/start/containers.md");
/// The Kubernetes namespace to which the file is applied.
const NAMESPACE: &str = "ci";

/// The settings of one node's container, as read from the deployment files.
#[derive(Clone, Debug)]
pub(super) struct Container {
    /// The container's name in the engine's DNS.
    pub(super) name: String,
    pub(super) host_name: String,
    pub(super) command: Vec<String>,
    pub(super) variables: Vec<(String, String)>,
    /// The container's user, as `UID:GID`.
    pub(super) user: String,
    pub(super) groups: String,
    /// The HTTP paths of the container's liveness and readiness probes.
    pub(super) liveness: String,
    pub(super) readiness: String,
    /// Shell commands that create the container's new volumes below `$root`, from the files in `trust`.
    pub(super) mounts: String,
}

/// The services of the compose file.
pub(super) fn compose() -> anyhow::Result<Vec<Container>> {
    let mut file: Value = serde_norway::from_str(COMPOSE)?;
    file.apply_merge()?;
    let start = block("Starting with Compose")?;
    let chmod = start.lines().find(|line| line.starts_with("chmod ")).unwrap_or_default();
    let services = file["services"].as_mapping().context("no services")?;
    let containers = services.iter().map(|(name, service)| {
        let mut container = image(service, "command")?;
        container.name = text(name)?;
        container.host_name = text(&service["hostname"])?;
        let (volume, tmpfs) = (text(&service["volumes"][0])?, text(&service["tmpfs"][0])?);
        let (_, data) = volume.split_once(':').context("a volume without a path")?;
        let (tmp, mode) = tmpfs.split_once(":mode=").context("a tmpfs without a mode")?;
        let secret = text(&service["secrets"][0])?;
        let source = text(&file["secrets"][&secret]["file"])?;
        // A new volume takes its owner and mode from the image. A secret takes its owner and mode from the host.
        let install = DOCKERFILE.lines().find_map(|line| line.trim().strip_prefix("&& install "));
        let install = install.and_then(|line| line.strip_suffix(data)).context("the volume")?;
        container.mounts = format!(
            "install {install} $root{data}
             install -d -m {mode} $root{tmp}
             {chmod}
             mkdir -p $root/run/secrets && cp -p {source} $root/run/secrets/{secret}"
        );
        Ok(container)
    });
    containers.collect()
}

/// The pods of the StatefulSet.
pub(super) fn kubernetes() -> anyhow::Result<Vec<Container>> {
    let (service, set) = (object("Service")?, object("StatefulSet")?);
    let (pod, domain) = (&set["spec"]["template"], text(&set["spec"]["serviceName"])?);
    // Only this policy lets all pods start and get DNS names before any pod is ready.
    ensure!(set["spec"]["podManagementPolicy"] == "Parallel");
    ensure!(service["metadata"]["name"] == domain && service["spec"]["clusterIP"] == "None");
    ensure!(service["spec"]["publishNotReadyAddresses"] == true);
    ensure!(service["spec"]["selector"] == pod["metadata"]["labels"]);

    let (mut container, node) = (of_pod(pod)?, &pod["spec"]["containers"][0]);
    container.liveness = text(&node["livenessProbe"]["httpGet"]["path"])?;
    container.readiness = text(&node["readinessProbe"]["httpGet"]["path"])?;
    let name = text(&set["metadata"]["name"])?;
    let pods = (0..number(&set["spec"]["replicas"])?).map(|ordinal| Container {
        name: format!("{name}-{ordinal}.{domain}.{NAMESPACE}.svc"),
        host_name: format!("{name}-{ordinal}"),
        ..container.clone()
    });
    Ok(pods.collect())
}

/// The pod of the CronJob.
pub(super) fn backup_pod() -> anyhow::Result<Container> {
    of_pod(&object("CronJob")?["spec"]["jobTemplate"]["spec"]["template"])
}

/// The pod for a restore.
pub(super) fn restore_pod() -> anyhow::Result<Container> {
    of_pod(&object("Pod")?)
}

fn of_pod(pod: &Value) -> anyhow::Result<Container> {
    let (node, security) = (&pod["spec"]["containers"][0], &pod["spec"]["securityContext"]);
    let mut container = image(node, "args")?;
    for variable in node["env"].as_sequence().into_iter().flatten() {
        let value = match variable["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.namespace" {
            true => NAMESPACE.to_owned(),
            false => expand(&text(&variable["value"])?, &container.variables),
        };
        container.variables.push((text(&variable["name"])?, value));
    }
    for word in &mut container.command {
        *word = expand(word, &container.variables);
    }
    let (user, group) = (number(&security["runAsUser"])?, number(&security["runAsGroup"])?);
    container.user = format!("{user}:{group}");
    container.groups = number(&security["fsGroup"])?.to_string();
    for mount in node["volumeMounts"].as_sequence().context("no mounts")? {
        container.mounts += &volume(pod, mount, &container.groups)?;
    }
    Ok(Container { name: "pod".to_owned(), host_name: "pod".to_owned(), ..container })
}

/// The first block of commands under a heading of docs/start/containers.md.
pub(super) fn block(heading: &str) -> anyhow::Result<&'static str> {
    let (_, section) = PAGE.split_once(&format!("## {heading}\n")).context("the heading")?;
    let (_, block) = section.split_once("```sh\n").context("no commands")?;
    Ok(block.split_once("```").context("no end of the block")?.0)
}

/// Builds a container from the Dockerfile's defaults, plus the command arguments in the YAML field `container[key]`.
fn image(container: &Value, key: &str) -> anyhow::Result<Container> {
    let instruction = |name: &str| {
        let found = DOCKERFILE.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        found.with_context(|| format!("the Dockerfile has no {name}"))
    };
    let tag = concat!("holdfast:", env!("CARGO_PKG_VERSION"));
    ensure!(container["image"] == tag && block("The image")?.contains(tag), "not the image {tag}");
    let mut command: Vec<String> = serde_json::from_str(instruction("ENTRYPOINT")?)?;
    command.extend(
        serde_norway::from_value::<Option<Vec<String>>>(container[key].clone())?
            .unwrap_or_default(),
    );
    let variables = instruction("ENV")?.split(' ').filter_map(|pair| pair.split_once('='));
    let (_, probe) = instruction("HEALTHCHECK")?.split_once(":7480").context("no probe")?;
    Ok(Container {
        name: String::new(),
        host_name: String::new(),
        command,
        variables: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        user: instruction("USER")?.to_owned(),
        groups: String::new(),
        liveness: probe.trim_end_matches(['"', ']']).to_owned(),
        readiness: "/readyz".to_owned(),
        mounts: String::new(),
    })
}

/// Returns commands that create a volume as the kubelet does, owned by root and the group `fsGroup`.
fn volume(pod: &Value, mount: &Value, group: &str) -> anyhow::Result<String> {
    let path = format!("$root{}", text(&mount["mountPath"])?);
    let volumes = pod["spec"]["volumes"].as_sequence().context("no volumes")?;
    let volume = volumes.iter().find(|volume| volume["name"] == mount["name"]);
    let template = &object("StatefulSet")?["spec"]["volumeClaimTemplates"][0]["metadata"];
    if volume
        .map_or(template["name"] == mount["name"], |it| it["persistentVolumeClaim"].is_mapping())
    {
        return Ok(format!("install -d -g {group} -m 2775 {path} {path}/lost+found\n"));
    }
    let volume = volume.with_context(|| format!("no volume for {path}"))?;
    if volume["emptyDir"].is_mapping() {
        return Ok(format!("install -d -g {group} -m 2777 {path}\n"));
    }
    let create = format!("secret generic {} --from-file=", text(&volume["secret"]["secretName"])?);
    let (_, source) = PAGE.split_once(&create).context("the secret")?;
    let source = source.lines().next().unwrap_or_default();
    let key = source.rsplit('/').next().unwrap_or_default();
    let mode = number(&volume["secret"]["defaultMode"])?;
    Ok(format!(
        "install -D -g {group} -m {mode:o} {source} {path}/..data/{key}
         ln -s ..data/{key} {path}/{key}\n"
    ))
}

fn object(kind: &str) -> anyhow::Result<Value> {
    let objects: Result<Vec<Value>, _> = KUBERNETES
        .iter()
        .flat_map(|file| file.split("\n---\n"))
        .map(serde_norway::from_str)
        .collect();
    objects?.into_iter().find(|object| object["kind"] == kind).with_context(|| format!("no {kind}"))
}

/// Replaces each `$(NAME)` in `text` with the value of that variable, as Kubernetes does.
fn expand(text: &str, variables: &[(String, String)]) -> String {
    let replace =
        |text: String, (name, value): &(String, String)| text.replace(&format!("$({name})"), value);
    variables.iter().fold(text.to_owned(), replace)
}

fn text(value: &Value) -> anyhow::Result<String> {
    value.as_str().map(str::to_owned).with_context(|| format!("{value:?} is not text"))
}

fn number(value: &Value) -> anyhow::Result<u64> {
    value.as_u64().with_context(|| format!("{value:?} is not a number"))
}
