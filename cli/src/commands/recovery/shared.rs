//! Shared by `backup`, `restore` and `recover`: a command-line flag, and helpers to run blocking work and print
//! results.

use clap::Args;
use holdfast_node::ServeError;
use holdfast_node::backup::Head;
use holdfast_node::recovery::{Clock, Founded, Losses};
use serde_json::{Value, json};

use crate::output::{Outcome, Output, Progress, shell};

/// The flag that `restore` and `recover` share.
#[derive(Debug, Args)]
pub(crate) struct ClockArgs {
    /// Accept data dated in the future; use if this machine's clock is right and the old cluster's clock was ahead
    #[arg(long)]
    trust_clock: bool,
}

impl ClockArgs {
    pub(crate) fn chosen(&self) -> Clock {
        if self.trust_clock { Clock::Trusted } else { Clock::Checked }
    }
}

/// Runs blocking work while showing a progress indicator.
pub(super) async fn blocking<T: Send + 'static>(
    output: Output,
    doing: &str,
    work: impl FnOnce() -> Result<T, ServeError> + Send + 'static,
) -> Outcome<T> {
    let _progress = Progress::start(output, doing);
    Ok(tokio::task::spawn_blocking(work).await??)
}

pub(super) fn next_steps(founded: &Founded) -> String {
    let flags = match founded.is_seeded {
        true => "--seed SEED --join NAMES    (or its service or container, as before)",
        false => "--client-addr IP:7480",
    };
    let others = match founded.is_secured {
        true if founded.is_seeded => {
            "start them as before; they join without holdfast init".to_owned()
        }
        true => format!(
            "holdfast members invite --credential {}",
            shell::path(&founded.data_dir.join("admin.credential"))
        ),
        false => "holdfast serve --join IP:7480 --client-addr THEIR-IP:7480".to_owned(),
    };
    let trust = match founded.is_secured {
        true => {
            "It has the credentials of that revision: any that were removed or rotated later are valid again. \
             Check holdfast clients list."
        }
        false => {
            "It is not secured. Run holdfast trust secure on loopback, or use --insecure-network beyond it."
        }
    };
    let owner = match founded.user {
        0 => format!(
            "Its files belong to root. If the node runs as another user, first run chown -R USER: {}\n",
            shell::path(&founded.data_dir)
        ),
        user if user != rustix::process::geteuid().as_raw() => {
            format!("Its files belong to user {user}. Start the node as that user.\n")
        }
        _ => String::new(),
    };
    let withheld = founded.withheld.lines().join("\n");
    format!(
        "The new cluster is {}, with n1 as its only node. All sessions and leases have ended.\n\
         Claims without a lease are data: they keep the owners and tokens of that revision. \
         Check holdfast changesource list.\n\
         Restart each daemon that was started under holdfast lock, unless the lock was released by that revision; \
         its writes are refused.\n\
         {withheld}\n{trust}\n{owner}\n  \
         Start   holdfast serve --data-dir {} {flags}\n  \
         Others  {others}    (with empty directories)",
        founded.cluster_id,
        shell::path(&founded.data_dir)
    )
}

pub(super) fn founded_json(founded: &Founded) -> Value {
    json!({
        "cluster_id": founded.cluster_id,
        "revision": founded.revision.to_string(),
        "data_dir": founded.data_dir.to_string_lossy(),
        "credentials": founded.credentials,
        "withheld": {
            "locks": founded.withheld.locks,
            "masters": founded.withheld.masters,
            "longest_ms": founded.withheld.longest_ms,
        },
    })
}

/// Returns lines that list the log entries and objects that could not be recovered; empty if nothing was lost.
pub(super) fn losses_lines(losses: &Losses) -> Vec<String> {
    let entries = losses.entries.iter().map(|entries| format!("  {entries}"));
    let mut lines: Vec<String> =
        entries.chain(losses.objects.iter().map(|object| format!("  {object}"))).collect();
    if !lines.is_empty() {
        lines.insert(0, "Damaged, and left out:".to_owned());
        lines.push(String::new());
    }
    lines
}

pub(super) fn losses_json(losses: &Losses) -> Value {
    let entries = losses.entries.as_ref().map(|entries| {
        let (first, last) = (entries.first.to_string(), entries.last.map(|last| last.to_string()));
        json!({ "first": first, "last": last, "cause": entries.cause })
    });
    let objects = losses.objects.iter().map(|object| {
        let id = object.id.to_string();
        json!({ "namespace": object.namespace, "id": id, "class": object.class_name })
    });
    json!({ "entries": entries, "objects": objects.collect::<Value>() })
}

pub(super) fn head_json(schema: &str, head: &Head) -> Value {
    json!({
        "schema": schema,
        "cluster_id": head.cluster_id,
        "revision": head.revision.to_string(),
        "unix_ms": head.unix_ms.to_string(),
        "state_bytes": head.state_bytes.to_string(),
        "digest": head.digest.map(|byte| format!("{byte:02x}")).concat(),
    })
}
