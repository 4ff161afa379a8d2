//! Telling the cluster where this node is, for as long as it runs; `whereabouts` says when.

use std::time::Duration;

use holdfast_proto::v1;

use super::identity::Established;
use super::join::{Asked, Asking};
use super::{Endpoints, ServeError};
use crate::request::node::Node;
use crate::runtime;
use crate::tasks::announce;
use crate::tasks::rejoin::Unfit;

/// How long a node that has only joined waits for its first entries before it says so.
const UNCALLED_MAX: Duration = Duration::from_secs(5);

/// Runs until the cluster refuses this node for good.
pub(super) async fn run(node: &Node, identity: &Established, endpoints: &Endpoints) -> ServeError {
    let asking =
        Asking { dialer: node.peers.dialer(), ticket: None, roster: Some(node.peers.roster()) };
    let mut warn_at = Some(runtime::now() + UNCALLED_MAX);
    loop {
        let news = match announce::news(node, &endpoints.client, &endpoints.peer).await {
            Ok(news) => news,
            Err(unfit) => return refused(node, unfit),
        };
        if warn_at.take_if(|at| *at <= runtime::now()).is_some()
            && node.peers.roster().members().is_empty()
        {
            tracing::warn!(
                "no leader has reached this node at {}; start it with the --client-addr that it joined with, \
                 or name a member with --join",
                endpoints.peer
            );
        }
        let request = v1::JoinRequest {
            node_id: identity.own.node_id,
            incarnation: identity.own.incarnation,
            client_endpoint: endpoints.client.clone(),
            peer_endpoint: endpoints.peer.clone(),
            learner_only: news.learner_only,
        };
        let mut told = identity.others.clone();
        told.extend(news.others);
        // A node that leads takes its own word.
        told.push(endpoints.client.clone());
        match asking.ask(&told, &request).await {
            Ok(_) if !news.is_recorded => {
                tracing::info!("the cluster has recorded the new address {}", endpoints.peer);
            }
            Err(Asked::Refused(error)) => return error,
            Ok(_) | Err(Asked::NoAnswer(_)) => {}
        }
    }
}

fn refused(node: &Node, unfit: Unfit) -> ServeError {
    match unfit {
        Unfit::Replaced(by) => ServeError::replaced(&by),
        Unfit::Removed => ServeError::removed(),
        Unfit::Copy(original) => ServeError::copy(&original),
        Unfit::Forgot(lost) => {
            node.has_forgotten(lost.clone());
            ServeError::outdated(&lost)
        }
    }
}
