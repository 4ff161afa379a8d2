//! `holdfast changesource claim` and `release`, and how the owner of a change source is shown.
//!
//! Without a command, `claim` exits at once, so no process remains to renew a lease. The claim has a lease only if `--ttl`
//! is given, or if its master has one. A claim without a lease lasts until it is released or moved, or until its master
//! is expired. `holder.rs` has the form with a command.

use std::time::Duration;

use holdfast_client::{ChangeSource, Claimant, Claimed, HeldBy, Instance, OpenedLease};
use holdfast_node::schema::owners::{self, Owner};
use serde_json::{Value, json};

use super::claim_args::ClaimArgs;
use crate::cluster::Connection;
use crate::output::{Code, Failure, Outcome, Output, or_dash, shell};
use crate::words::{human, millis};

pub(super) async fn claim(
    connection: &Connection,
    args: &ClaimArgs,
    output: Output,
) -> Outcome<()> {
    let (name, master) = (args.operands()?.0, args.master.as_str());
    let sources = connection.client.change_sources();
    let id = connection.call(sources.find_id(name)).await?;
    let (claimed, has_lease) = match args.ttl {
        None => {
            let master_id = connection.call(connection.client.masters().find_id(master)).await?;
            let found = connection.call(connection.client.masters().get(master_id)).await?;
            let has_lease = found.is_some_and(|master| master.lease.is_some());
            (connection.call(sources.set_master(id, master_id)).await?, has_lease)
        }
        Some(ttl) => {
            let lease = open_lease(connection, master, ttl).await?;
            (connection.call(sources.claim(lease, id)).await?, true)
        }
    };
    let fence = granted(name, master, claimed)?;
    say_granted(output, "claimed", name, master, fence);
    if !has_lease && !args.quiet {
        output.note(
            "this claim has no lease, so it will not fail over; for one that does: holdfast \
             changesource claim NAME --as MASTER -- COMMAND",
        );
    }
    Ok(())
}

/// Opens a lease that is never renewed, so that its claims expire.
async fn open_lease(connection: &Connection, master: &str, ttl: Duration) -> Outcome<u64> {
    let masters = connection.client.masters();
    let instance = Instance::random();
    match connection.call(masters.open_lease(master, &instance, ttl)).await? {
        OpenedLease::Granted(lease) => Ok(lease.id),
        OpenedLease::HeldBy(held) => Err(name_taken(&held)),
    }
}

/// The error for a master's name that has the lease of another process.
pub(super) fn name_taken(held: &HeldBy) -> Failure {
    let (master, lease, left) = (&held.name, held.lease, human(held.remaining));
    let what = format!("{master} has a live lease of another process (lease {lease}, {left} left)");
    Failure::new(Code::LeaseHeld, what)
        .help(format!(
            "wait for it, or end it: {}",
            shell::command("master expire", &[master], &[])
        ))
        .field("lease", lease)
        .field("lease_remaining_ms", millis(held.remaining))
}

/// Returns the fence if the claim was granted. Otherwise returns an error that names the current owner.
pub(super) fn granted(name: &str, master: &str, claimed: Claimed) -> Outcome<u64> {
    match claimed {
        Claimed::Granted { token } => Ok(token),
        Claimed::AlreadyClaimed(owner) => Err(owned(name, &owner).help(format!(
            "wait for it, or take it: {}",
            shell::command("changesource move", &[name, master], &[])
        ))),
    }
}

/// The error for a change source that has another owner.
pub(super) fn owned(name: &str, owner: &Claimant) -> Failure {
    let what = format!("{name} is owned by {} ({})", owner.master_name, claim_text(owner));
    Failure::new(Code::Claimed, what)
        .field("owner", &owner.master_name)
        .field("fence", owner.token)
        .field("lease_remaining_ms", millis(owner.lease_remaining))
}

pub(super) fn say_granted(output: Output, did: &str, name: &str, master: &str, fence: u64) {
    output.answer(&format!("{did}  fence {fence}"), || granted_json(did, name, master, fence));
}

pub(super) fn granted_json(did: &str, name: &str, master: &str, fence: u64) -> Value {
    json!({
        "schema": "holdfast.claim/v1",
        "did": did,
        "changesource": name,
        "master": master,
        "fence": fence.to_string(),
    })
}

pub(super) async fn release(
    connection: &Connection,
    name: &str,
    fence: Option<u64>,
    output: Output,
) -> Outcome<()> {
    let source = find(connection, name).await?;
    let sources = connection.client.change_sources();
    let is_released = match fence {
        Some(token) => connection.call(sources.release(source.id, token)).await?,
        None => connection.call(sources.unset_master(source.id)).await.map(|()| true)?,
    };
    if !is_released {
        let owner = find(connection, name).await?.claimant;
        let now = owner.map_or("nobody owns it".to_owned(), |owner| {
            format!("{} owns it ({})", owner.master_name, claim_text(&owner))
        });
        let fence = fence.unwrap_or_default();
        return Err(Failure::new(
            Code::NotOwner,
            format!("{name} is not held under fence {fence}: {now}"),
        )
        .help("nothing was released: the master with that fence has lost the change source"));
    }
    output.answer(
        "released",
        || json!({ "schema": "holdfast.release/v1", "changesource": name, "released": true }),
    );
    Ok(())
}

/// Returns the change source with this name, or fails if it does not exist.
pub(crate) async fn find(connection: &Connection, name: &str) -> Outcome<ChangeSource> {
    let sources = connection.call(connection.client.change_sources().list(None, None)).await?;
    sources.into_iter().find(|source| source.name == name).ok_or_else(|| {
        Failure::new(Code::Absent, format!("change source {name} does not exist"))
            .help("list them: holdfast changesource list")
    })
}

/// Describes a claim, as in "fence 12, lease 6.8 s left".
pub(crate) fn claim_text(claimant: &Claimant) -> String {
    match claimant.lease {
        Some(_) => {
            format!("fence {}, lease {} left", claimant.token, human(claimant.lease_remaining))
        }
        None => format!("fence {}, no lease", claimant.token),
    }
}

/// Returns three table cells: the owning master, the fence of its claim, and the time left on its lease.
pub(crate) fn owner_cells(owner: Option<&Claimant>) -> [String; 3] {
    let left = owner.and_then(|owner| owner.lease.map(|_| human(owner.lease_remaining)));
    [or_dash(owner.map(|it| &it.master_name)), or_dash(owner.map(|it| it.token)), or_dash(left)]
}

/// A change source as JSON, for scripts.
pub(crate) fn source_json(source: &ChangeSource) -> Value {
    let owner = source.claimant.as_ref().map(claimant_json);
    owners::source(&source.name, source.id, owner, source.group.as_deref())
}

pub(crate) fn claimant_json(claimant: &Claimant) -> Value {
    let &Claimant { master: master_id, token: fence, lease, .. } = claimant;
    let remaining_ms = millis(claimant.lease_remaining);
    Owner { master: &claimant.master_name, master_id, fence, lease, remaining_ms }.json()
}

#[cfg(test)]
mod tests {
    //! Tests of the exact output that describes who owns a change source.

    use super::*;
    use crate::cluster::testing::claimant;

    #[test]
    fn a_claim_that_comes_too_late_names_the_owner() {
        let failure = granted("git-main", "master-c", Claimed::AlreadyClaimed(claimant(Some(9))))
            .unwrap_err();
        assert_eq!(failure.code.exit().number(), 1);
        assert_eq!(
            anstream::adapter::strip_str(&failure.to_text()).to_string(),
            "error[claimed]: git-main is owned by master-a (fence 12, lease 6.8 s left)\n   help: \
             wait for it, or take it: holdfast changesource move git-main master-c"
        );
        assert_eq!(failure.to_json()["fence"], "12");
        assert_eq!(claim_text(&claimant(None)), "fence 12, no lease");
        let claimed = Claimed::Granted { token: 13 };
        assert_eq!(granted("git-main", "master-c", claimed), Ok(13));
    }

    #[test]
    fn json_of_a_change_source() {
        let mut source = ChangeSource {
            id: 5,
            name: "git-main".to_owned(),
            claimant: Some(claimant(Some(9))),
            group: Some("project".to_owned()),
        };
        assert_eq!(
            source_json(&source).to_string(),
            "{\"changesource\":\"git-main\",\"group\":\"project\",\"id\":\"5\",\"owner\":{\"fence\":\"12\",\"lease\":\"9\",\
             \"lease_remaining_ms\":6800,\"master\":\"master-a\",\"master_id\":\"3\"}}"
        );
        (source.claimant, source.group) = (None, None);
        assert_eq!(source_json(&source)["owner"], Value::Null);
        assert_eq!(source_json(&source)["group"], Value::Null);
    }
}
