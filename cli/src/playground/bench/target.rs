//! The benchmark's target: a running cluster, or a temporary one.

use std::path::PathBuf;

use tempfile::TempDir;

use super::args::{BenchArgs, Workload};
use crate::cluster::local::{LocalCluster, LocalName, Places};
use crate::cluster::{Probe, connect, endpoints, status};
use crate::output::{Code, Failure, Outcome, Output};
use crate::playground::local::up::{UpArgs, up};

/// The files of a temporary cluster, stored next to those of other local clusters. The system's temp directory is not
/// used because it may be in memory, where syncs cost nothing and the results would be unrealistic.
#[derive(Debug)]
pub(super) struct Scratch {
    pub(super) places: Places,
    /// Deletes the files when dropped.
    _dir: TempDir,
}

impl Scratch {
    pub(super) fn make() -> Outcome<Scratch> {
        let beside = Places::of(&LocalName::default_name())?.data_dir;
        let parent: PathBuf = beside.parent().map(PathBuf::from).unwrap_or(beside);
        let make = || {
            std::fs::create_dir_all(&parent)?;
            tempfile::Builder::new().prefix(".bench-").tempdir_in(&parent)
        };
        let dir = make().map_err(|error| Failure::file("make a directory in", &parent, &error))?;
        Ok(Scratch { places: Places::under(dir.path()), _dir: dir })
    }
}

/// The running cluster that the benchmark measures.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) endpoints: Vec<String>,
    /// How many nodes vote.
    pub(super) nodes: usize,
    /// Whether the cluster is temporary, so that its data needs no cleanup.
    pub(super) is_scratch: bool,
    /// The cluster's files, if it is a local cluster managed by this command.
    pub(super) places: Option<Places>,
}

impl Target {
    /// Creates a temporary cluster, or finds the running one.
    pub(super) async fn open(
        args: &BenchArgs,
        scratch: Option<&Scratch>,
        output: Output,
    ) -> Outcome<Target> {
        if let Some(Scratch { places, .. }) = scratch {
            up(places, &UpArgs::temporary(args.nodes, None), output).await?;
            return Ok(Target {
                endpoints: LocalCluster::require(places)?.endpoints(),
                nodes: args.nodes.into(),
                is_scratch: true,
                places: Some(places.clone()),
            });
        }
        let places = endpoints::local(&args.cluster)?.map(|(places, _)| places);
        if places.is_none() && args.workload == Workload::Failover {
            return Err(Failure::new(
                Code::Usage,
                "bench failover kills leaders of local clusters",
            )
            .help("holdfast bench failover --local, or start one first: holdfast up"));
        }
        let endpoints = endpoints::resolve(&args.cluster)?;
        let probe = Probe::new(&endpoints);
        let assessment = status::look(&probe).await;
        connect::check_access(&probe, &assessment)?;
        if let Some(failure) = assessment.failure() {
            return Err(failure);
        }
        let nodes = assessment.voters().count();
        Ok(Target { endpoints, nodes, is_scratch: false, places })
    }

    /// Returns the pids of the nodes and of their proxy. `None` if the cluster is not local or any pid is unknown.
    pub(super) fn processes(&self) -> Option<Vec<u32>> {
        let cluster = LocalCluster::load(self.places.as_ref()?).ok()??;
        let nodes = cluster.nodes.iter().map(|node| node.pid());
        let network = cluster.network.as_ref().filter(|_| cluster.network_runs());
        let network = network.map(|process| Some(process.pid));
        let pids = nodes.chain(network).map(|pid| u32::try_from(pid?).ok());
        pids.collect()
    }
}
