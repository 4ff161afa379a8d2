//! `holdfast changesource release`.
//!
//! Invariant: without `--force`, the release names the fence of the claim that it has judged. So it never frees the
//! claim of a successor.

use clap::Args;
use holdfast_client::{ChangeSource, Claimant};
use serde_json::json;

use super::claim::{claim_text, find, owned, release_line};
use crate::cluster::Connection;
use crate::output::{Code, Failure, Outcome, Output};

#[derive(Debug, Args)]
pub(crate) struct ReleaseArgs {
    /// The change source
    name: String,
    /// Release only a claim of this master; exit 1 if another one owns the change source
    #[arg(long = "as", value_name = "OWNER")]
    owner: Option<String>,
    /// Release only if the current claim has this fencing token; exit 1 otherwise
    #[arg(long, value_name = "N")]
    fence: Option<u64>,
    /// Release the claim of any master, which may work on until its next renewal
    #[arg(long, conflicts_with_all = ["owner", "fence"])]
    force: bool,
}

pub(super) async fn run(
    connection: &Connection,
    args: &ReleaseArgs,
    output: Output,
) -> Outcome<()> {
    let (sources, name) = (connection.client.change_sources(), &args.name);
    let mut source = find(connection, name).await?;
    if args.force {
        connection.call(sources.unset_master(source.id)).await?;
    } else {
        while let Some(token) = args.judge(&source)?
            && !connection.call(sources.release(source.id, token)).await?
        {
            source = find(connection, name).await?;
        }
    }
    output.answer(
        "released",
        || json!({ "schema": "holdfast.release/v1", "changesource": name, "released": true }),
    );
    Ok(())
}

impl ReleaseArgs {
    /// Returns the fence of the claim to release, or `None` if the change source is free.
    fn judge(&self, source: &ChangeSource) -> Outcome<Option<u64>> {
        let (name, claim) = (&self.name, source.claimant.as_ref());
        if let Some(fence) = self.fence.filter(|fence| claim.is_none_or(|it| it.token != *fence)) {
            return Err(not_owner(&format!("{name} is not held under fence {fence}"), claim).help(
                "nothing was released: the master with that fence has lost the change source",
            ));
        }
        let Some(claim) = claim else { return Ok(None) };
        match &self.owner {
            Some(owner) if *owner != claim.master_name => {
                Err(not_owner(&format!("{owner} does not own {name}"), Some(claim))
                    .help("nothing was released; --force releases the claim of any master"))
            }
            None if self.fence.is_none() && claim.lease.is_some() => Err(owned(name, claim)
                .cause("a claim under a live lease is released only with --as, --fence or --force")
                .help(format!(
                    "if that is the claim you mean: {}",
                    release_line(name, &claim.master_name)
                ))),
            Some(_) | None => Ok(Some(claim.token)),
        }
    }
}

fn not_owner(what: &str, claim: Option<&Claimant>) -> Failure {
    let now = claim.map_or("nobody owns it".to_owned(), |claim| {
        format!("{} owns it ({})", claim.master_name, claim_text(claim))
    });
    Failure::new(Code::NotOwner, format!("{what}: {now}"))
}
