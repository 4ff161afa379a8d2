//! A simulated node tells the cluster where it is: in the place of `serve::announce`, and of the join
//! call in `grpc::cluster`.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;

use super::addresses::{client_endpoint, peer_endpoint};
use super::connection::{Failure, carry};
use super::machines::Away;
use crate::raft::types::Member;
use crate::request::leadership::Leader;
use crate::request::node::Node;
use crate::runtime::{self, Host};
use crate::tasks::announce;
use crate::tasks::members::{Joiner, Refused};
use crate::tasks::rejoin::Unfit;

/// How long one endpoint may take to answer, as in `serve::identity`.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// Runs until the cluster refuses this node, which was given the addresses of some others.
pub(super) async fn run(node: &Node, address: &str, others: &[String]) -> Away {
    let (client, peer) = (client_endpoint(address), peer_endpoint(address));
    loop {
        let news = match announce::news(node, &client, &peer).await {
            Ok(news) => news,
            Err(Unfit::Removed | Unfit::Replaced(_)) => return Away::Removed,
            Err(Unfit::Copy(endpoint)) => return Away::Copy(endpoint),
            Err(Unfit::Forgot(lost)) => {
                node.has_forgotten(lost.clone());
                return Away::Forgot(lost);
            }
        };
        let mut told: Vec<String> = others.iter().map(|other| client_endpoint(other)).collect();
        told.extend(news.others);
        told.push(client.clone());
        let own = node.peers.own();
        let member = Member {
            peer_endpoint: peer.clone(),
            client_endpoint: client.clone(),
            incarnation: own.incarnation,
            promote: !news.learner_only,
            ..Member::default()
        };
        let joiner = Joiner { node_id: Some(own.node_id), member, secret: None };
        if let Err(refused) = tell(&told, &joiner).await {
            return refused;
        }
    }
}

/// Tells one after the other, until one takes it in or refuses it for good.
async fn tell(told: &[String], joiner: &Joiner) -> Result<(), Away> {
    for endpoint in told {
        match ask(endpoint, joiner.clone(), false).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(refused @ Refused::Copy { .. })) => return Err(Away::Copy(refused.to_string())),
            Ok(Err(refused)) if is_final(&refused) => {
                return Err(Away::Refused(refused.to_string()));
            }
            Ok(Err(_)) | Err(_) => {}
        }
    }
    Ok(())
}

/// Whether asking again cannot help; see `grpc::status` and `serve::identity`.
fn is_final(refused: &Refused) -> bool {
    match refused {
        Refused::OtherIncarnation { .. }
        | Refused::Copy { .. }
        | Refused::IdUsedBefore(_)
        | Refused::BadEndpoint(_)
        | Refused::EndpointTaken { .. }
        | Refused::OtherThere { .. }
        | Refused::NotInvited
        | Refused::Name(_)
        | Refused::Away(_)
        | Refused::OldRelease(_) => true,
        Refused::NotLeader(_)
        | Refused::Unknown(_)
        | Refused::QuorumAtRisk { .. }
        | Refused::InProgress
        | Refused::NotThere(_)
        | Refused::Failed(_) => false,
    }
}

async fn ask(
    endpoint: &str,
    joiner: Joiner,
    is_forwarded: bool,
) -> Result<Result<u64, Refused>, Failure> {
    let host = Host::current().expect("a node asks");
    let world = host.world();
    let asked = carry(&world, host.node(), endpoint, None, "join", async move |gate| {
        let node = gate.node().ok_or_else(|| Failure::Lost("this node is starting".to_owned()))?;
        Ok(take_in(Arc::clone(node), joiner, is_forwarded).await)
    });
    let no_answer = || Err(Failure::Lost("no answer in time".to_owned()));
    runtime::until(runtime::now() + ANSWER_MAX, asked).await.unwrap_or_else(no_answer)
}

/// Takes a node in, here or at the leader.
fn take_in(
    node: Arc<Node>,
    joiner: Joiner,
    is_forwarded: bool,
) -> BoxFuture<'static, Result<u64, Refused>> {
    let taken_in = async move {
        let leader = match node.lead.borrow().leader {
            Leader::Other(id) if !is_forwarded => node.peers.roster().member(id),
            Leader::Other(_) | Leader::Me(_) | Leader::None => None,
        };
        let Some(leader) = leader else {
            return node.join(joiner, runtime::now() + ANSWER_MAX).await;
        };
        let asked = ask(&leader.client_endpoint, joiner, true).await;
        asked.unwrap_or_else(|failure| Err(Refused::Failed(failure.to_string())))
    };
    taken_in.boxed()
}
