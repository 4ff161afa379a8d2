//! The faults that the user has given a local cluster: cuts, delays, paused nodes and stopped nodes.
//!
//! The nodes see only the effects, and would blame a firewall or a slow disk. So errors name the faults, and the commands
//! that undo them. A fault is *injected* if `holdfast up` does not undo it.

use holdfast_network::Rules;

use super::network;
use super::network::text::condition;
use crate::cluster::local::{Links, LocalCluster, Places, ProcessState};
use crate::cluster::{ClusterArgs, endpoints};
use crate::output::{Code, Failure, Output};

/// The errors that a fault can cause.
const OUTAGES: [Code; 5] =
    [Code::Degraded, Code::NoQuorum, Code::NotReady, Code::OutcomeUnknown, Code::Unreachable];

/// The faults of a cluster at one time.
#[derive(Debug, Default)]
pub(crate) struct Faults {
    /// The proxy's rules. `None` if there is no proxy, or it does not answer.
    pub(crate) rules: Option<Rules>,
    /// One line for each fault.
    causes: Vec<String>,
    /// The commands that undo the faults, in order.
    commands: Vec<String>,
    is_injected: bool,
}

impl Faults {
    /// Finds all faults. A cluster that is missing or wholly stopped has none, because other errors say that.
    pub(super) async fn of(places: &Places) -> Faults {
        let Ok(Some(cluster)) = LocalCluster::load(places) else { return Faults::default() };
        let mut faults =
            Faults { rules: network::rules(places, &cluster).await, ..Faults::default() };
        if cluster.is_stopped() {
            return faults;
        }
        let in_state = |state: ProcessState| {
            let nodes = cluster.nodes.iter().filter(move |node| node.state() == state);
            nodes.map(move |node| format!("{} is {}", node.name(), state.name()))
        };
        let cut = faults.rules.as_ref().and_then(condition);
        let cut = cut.map(|it| format!("the local network is not whole: {it}"));
        faults.add(places, "local heal", cut);
        faults.add(places, "local resume", in_state(ProcessState::Paused));
        faults.is_injected = !faults.causes.is_empty();
        let lacks_proxy = cluster.links == Links::Network && !cluster.network_runs();
        let proxy = lacks_proxy.then(|| "the local network is stopped".to_owned());
        faults.add(places, "up", in_state(ProcessState::Stopped).chain(proxy));
        faults
    }

    /// Finds all faults if one of them is injected, and otherwise none.
    pub(super) async fn injected(places: &Places) -> Faults {
        match Faults::of(places).await {
            faults if faults.is_injected => faults,
            Faults { rules, .. } => Faults { rules, ..Faults::default() },
        }
    }

    /// Like [`Faults::injected`], for a command that may be for any cluster.
    pub(crate) async fn injected_in(args: &ClusterArgs) -> Faults {
        match endpoints::local(args) {
            Ok(Some((places, _))) => Faults::injected(&places).await,
            Ok(None) | Err(_) => Faults::default(),
        }
    }

    /// Says what is wrong, and how to undo it. `None` without faults.
    pub(crate) fn sentence(&self) -> Option<String> {
        self.remedy().map(|remedy| format!("{}; {remedy}", self.causes.join("; ")))
    }

    /// If the faults can have caused an error, adds them to it, and puts their remedy in place of its first advice.
    pub(crate) fn explain(&self, failure: Failure) -> Failure {
        match self.remedy().filter(|_| OUTAGES.contains(&failure.code)) {
            Some(remedy) => self.causes.iter().fold(failure, Failure::and_cause).help(remedy),
            None => failure,
        }
    }

    /// Adds the faults and their remedy to an error whose own advice still holds.
    pub(super) fn mention(&self, failure: Failure) -> Failure {
        self.sentence().into_iter().fold(failure, Failure::and_help)
    }

    /// Names the faults before a wait that they may prolong.
    pub(super) fn announce(&self, output: Output) {
        self.sentence().inspect(|sentence| output.note(sentence));
    }

    fn remedy(&self) -> Option<String> {
        (!self.commands.is_empty()).then(|| format!("undo that: {}", self.commands.join(" && ")))
    }

    fn add(&mut self, places: &Places, verb: &str, causes: impl IntoIterator<Item = String>) {
        let known = self.causes.len();
        self.causes.extend(causes);
        if self.causes.len() > known {
            self.commands.push(format!("holdfast {verb}{}", places.name_flag()));
        }
    }
}
