//! Tells the cluster this node's address while the node runs; `tasks::announce` decides when.

use std::time::Duration;

use super::ServeError;
use super::identity::Established;
use super::join::{Asked, Asking};
use super::sockets::Endpoints;
use crate::request::node::Node;
use crate::runtime;
use crate::tasks::announce;
use crate::tasks::rejoin::Unfit;

/// How long a newly joined node waits for its first entries before it reports that none have arrived.
const UNCALLED_MAX: Duration = Duration::from_secs(5);

/// Announces this node's address whenever needed. Returns only if the cluster permanently refuses this node.
pub(super) async fn run(node: &Node, identity: &Established, endpoints: &Endpoints) -> ServeError {
    let asking =
        Asking { dialer: node.peers.dialer(), ticket: None, roster: Some(node.peers.roster()) };
    let mut warn_at = Some(runtime::now() + UNCALLED_MAX);
    loop {
        let news = match announce::news(node, &endpoints.client, &endpoints.peer).await {
            Ok(news) => news,
            Err(unfit) => {
                if let Unfit::Forgot(lost) = &unfit {
                    node.stop_for_lost_data(lost.clone());
                }
                return ServeError::unfit(&unfit);
            }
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
        let mut request = endpoints.join_request(identity.own.node_id, identity.own.incarnation);
        request.learner_only = news.learner_only;
        let mut told = identity.others.clone();
        told.extend(news.others);
        // Include this node's own endpoint, in case this node is the leader.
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
