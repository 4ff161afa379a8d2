//! `holdfast form`: writes a new one-node cluster into an empty directory, without starting it.

use std::path::{Path, PathBuf};

use clap::Args;
use holdfast_node::Formed;
use serde_json::json;

use crate::output::{Exit, Outcome, Output, shell};
use crate::serve::{ServeArgs, config_file, owner, settle};
use crate::words::node_name;

#[derive(Debug, Default, Args)]
pub(crate) struct FormArgs {
    /// Configuration file (TOML) that the node will start with
    #[arg(long, env = "HOLDFAST_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Empty data directory for the node; created if it does not exist
    #[arg(long, env = "HOLDFAST_DATA_DIR", value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Id of the node [default: 1]
    #[arg(long, env = "HOLDFAST_NODE_ID", value_name = "N")]
    pub(crate) node_id: Option<u64>,
}

/// Runs `holdfast form`.
pub(crate) fn run(args: &FormArgs, output: Output) -> Outcome<Exit> {
    let file = config_file::of(args.config.as_deref())?;
    let serve = ServeArgs {
        data_dir: args.data_dir.clone(),
        node_id: args.node_id,
        ..ServeArgs::default()
    };
    let config = settle(&serve, file)?;
    if let Err(warning) = owner::adopt(&config.data_dir) {
        output.note(&format!("warning: {warning}"));
    }
    let formed = holdfast_node::form(&config.data_dir, config.node_id)?;
    output.answer_lines(text(&formed, args.config.as_deref()).lines(), || {
        json!({
            "schema": "holdfast.form/v1",
            "cluster_id": formed.cluster_id,
            "node": node_name(formed.node_id),
            "data_dir": formed.data_dir,
        })
    });
    Ok(Exit::Done)
}

fn text(formed: &Formed, config: Option<&Path>) -> String {
    let mut serve = format!("holdfast serve --data-dir {}", shell::path(&formed.data_dir));
    if let Some(config) = config {
        serve += &format!(" --config {}", shell::path(config));
    }
    format!(
        "Formed cluster {} with {} as its first node.\n\n  \
         Start   {serve}\n  \
         Or      {serve} --client-addr IP:7480    (for other machines)\n  \
         Then    holdfast members invite --credential {}",
        formed.cluster_id,
        node_name(formed.node_id),
        shell::path(&formed.data_dir.join("admin.credential")),
    )
}

#[cfg(test)]
mod tests {
    //! Tests that the printed commands can be typed as shown.
    use super::*;

    #[test]
    fn the_next_command_can_be_copied() {
        let data_dir = "/srv/my node's data".into();
        let formed = Formed { cluster_id: "0197-c".to_owned(), node_id: 1, data_dir };
        let text = text(&formed, Some(Path::new("/etc/holdfast.toml")));
        assert_eq!(
            text.lines().take(3).collect::<Vec<_>>(),
            [
                "Formed cluster 0197-c with n1 as its first node.",
                "",
                r"  Start   holdfast serve --data-dir '/srv/my node'\''s data' --config /etc/holdfast.toml",
            ]
        );
    }
}
