//! *Attaches* a lease to a node: the holder keeps a stream open, so that the node notices if the holder dies. This
//! applies to leases that have a grace period.
//!
//! When the connection breaks, the node shortens the lease to its grace period. The holder must stop relying on the
//! lease before that period ends, so it sends several heartbeats per grace period. The node's answer proves that the
//! node had seen no break when the heartbeat was sent. The holder may then rely on the lease for one grace period minus
//! a margin, counted from just before it sent that heartbeat. This time limit is called the *countdown*.
//!
//! A node can shorten the lease only if it knows the number of the latest renewal, which each heartbeat reports. After
//! a connection breaks, the holder therefore renews the lease before attaching it again. No node has been told the new
//! number, so no node can shorten the lease. The countdown stops until the holder reports that number to another node.
//!
//! While the lease is detached, no node would notice the holder's death. The holder therefore renews only for the grace
//! period, as often as needed. Once another node has answered, the holder renews for the full TTL again.
//!
//! Invariants:
//! - A lease gets its full TTL in only two cases: before it is first attached, and while its node answers heartbeats.
//!   As an exception, a renewal that was in flight when the connection broke may still give the full TTL.
//! - The holder reports each renewal's number to only one node, and never again after the stream to that node ends.
//! - The countdown starts before a renewal is reported to a node. Only two things give the holder more time: an answer
//!   on the same stream, or a newer renewal that has not been reported to any node.
//! - A node that shuts down tells the holder and does not shorten the lease. The countdown then stops too.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::v1 as proto;
use holdfast_proto::v1::Reason;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::expiry::counted;
use super::renewal::{Held, Span, pause};
use crate::base::BootTime;
use crate::engine::{Answer, Endpoint, meant_for, stub};

/// Number of heartbeats per grace period. At this rate, answers can stall for 1.5 heartbeat intervals without making
/// the holder switch nodes. If the holder does switch, it has more than half of the grace period left to do so.
const MESSAGES_PER_GRACE: u32 = 8;
/// The holder switches to another node after waiting `grace / SILENCE_SHARE` for an answer.
const SILENCE_SHARE: u32 = 4;
/// Maximum number of messages queued for the connection.
const AHEAD_MAX: usize = 16;

/// Keeps the lease attached to a node until the lease is lost.
pub(super) async fn keep(held: Arc<Held>) {
    let mut attachment =
        Attachment { renewed: held.renewed.subscribe(), told: None, last: None, held };
    let held = attachment.held.clone();
    tokio::select! {
        _ = held.expiry.lost() => {}
        () = attachment.run() => {}
    }
}

struct Attachment {
    held: Arc<Held>,
    renewed: watch::Receiver<u64>,
    /// The number of the last renewal that a heartbeat has reported to any node.
    told: Option<u64>,
    /// The address of the node that the lease was last attached to. Other endpoints are tried first.
    last: Option<Arc<str>>,
}

/// A stream to a node, with the send times of its unanswered messages.
struct Link {
    messages: mpsc::Sender<proto::AttachLeaseRequest>,
    unanswered: VecDeque<BootTime>,
}

/// How a stream ended.
enum Ended {
    /// Nothing was sent to the node.
    Unused,
    /// The node is shutting down and will not shorten the lease.
    Stopping,
    /// The stream broke. The node may have noticed this and shortened the lease.
    Broken,
}

impl Attachment {
    async fn run(&mut self) {
        loop {
            for endpoint in self.in_order() {
                match self.attach(&endpoint).await {
                    Ended::Unused => continue,
                    Ended::Stopping => self.held.expiry.detach(BootTime::now()),
                    Ended::Broken => {}
                }
                self.last = Some(endpoint.address().clone());
                self.renew_untold().await;
                break;
            }
            tokio::time::sleep(pause(self.held.grace)).await;
        }
    }

    /// Returns all endpoints: healthy ones first, then recently failed ones, then the one last used.
    fn in_order(&self) -> Vec<Arc<Endpoint>> {
        let mut endpoints = self.held.client.pool().in_order();
        endpoints.sort_by_key(|endpoint| {
            (self.last.as_ref() == Some(endpoint.address()), endpoint.is_avoided())
        });
        endpoints
    }

    /// Limits further renewals to the grace period. Then waits for a renewal whose number no heartbeat has reported.
    async fn renew_untold(&mut self) {
        self.held.span.send_replace(Span::Grace);
        let told = self.told;
        // The channel cannot close, because `held` owns the sender.
        if self.renewed.wait_for(|renewed| told < Some(*renewed)).await.is_ok() {
            self.held.expiry.detach(BootTime::now());
        }
    }

    /// Attaches the lease to one node until the stream fails.
    async fn attach(&mut self, endpoint: &Arc<Endpoint>) -> Ended {
        let silence = self.held.grace / SILENCE_SHARE;
        let Some(Ok(connection)) = within(silence, endpoint.connection()).await else {
            endpoint.mark_bad();
            return Ended::Unused;
        };
        let (messages, stream) = mpsc::channel(AHEAD_MAX);
        let mut link = Link { messages, unanswered: VecDeque::new() };
        if !self.tell(&mut link) {
            return Ended::Broken;
        }
        let mut masters = stub!(masters_client::MastersClient, connection.channel.clone());
        let stream = meant_for(self.held.cluster.as_ref(), ReceiverStream::new(stream));
        let opened = within(silence, masters.attach_lease(stream)).await;
        let status = match opened {
            Some(Ok(answers)) => self.stay(&mut link, answers.into_inner()).await,
            Some(Err(status)) => Some(status),
            None => None,
        };
        let Some(status) = status else {
            endpoint.mark_bad();
            return Ended::Broken;
        };
        tracing::debug!(lease = self.held.lease.id, %status, "no longer attached");
        let answer = endpoint.failed(&connection, &status);
        let is_foreign = matches!(&answer, Answer::Elsewhere { reason, .. } if reason == Reason::OtherCluster.as_str_name());
        match self.held.client.pool().hear(endpoint, answer) {
            // The answer came from another cluster, so our own cluster may still shorten the lease.
            Answer::Elsewhere { .. } if is_foreign => Ended::Broken,
            Answer::Elsewhere { .. } => Ended::Stopping,
            Answer::Refused(_) | Answer::Unknown { .. } | Answer::NotSent { .. } => Ended::Broken,
        }
    }

    /// Sends a heartbeat with the number of the latest renewal. Returns false if the stream is full or closed.
    fn tell(&mut self, link: &mut Link) -> bool {
        let renewal = *self.renewed.borrow_and_update();
        let Held { client, lease, grace, expiry, .. } = &*self.held;
        let sent = BootTime::now();
        expiry.attach(sent + counted(*grace));
        self.told = Some(renewal);
        link.unanswered.push_back(sent);
        let message = proto::AttachLeaseRequest {
            namespace: client.namespace().to_owned(),
            lease_id: lease.id,
            renewal,
            silence_ms: u32::try_from(grace.as_millis()).unwrap_or(u32::MAX),
        };
        link.messages.try_send(message).is_ok()
    }

    /// Sends heartbeats until the stream ends or the node is silent for too long. Returns the error status, if any.
    async fn stay(
        &mut self,
        link: &mut Link,
        mut answers: Streaming<proto::AttachLeaseResponse>,
    ) -> Option<tonic::Status> {
        let grace = self.held.grace;
        let mut beat = tokio::time::interval(grace / MESSAGES_PER_GRACE);
        beat.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                answer = answers.message() => match answer {
                    Ok(Some(_)) => {
                        let sent = link.unanswered.pop_front()?;
                        self.held.expiry.prove(BootTime::now(), sent + counted(grace));
                        self.held.span.send_if_modified(|span| {
                            std::mem::replace(span, Span::Full) != Span::Full
                        });
                        continue;
                    }
                    Ok(None) => return None,
                    Err(status) => return Some(status),
                },
                renewed = self.renewed.changed() => if renewed.is_err() { return None },
                _ = beat.tick() => {}
            }
            let oldest = link.unanswered.front();
            let is_silent =
                oldest.is_some_and(|sent| BootTime::now().since(*sent) > grace / SILENCE_SHARE);
            if is_silent || !self.tell(link) {
                return None;
            }
        }
    }
}

async fn within<F: Future>(span: Duration, future: F) -> Option<F::Output> {
    tokio::time::timeout(span, future).await.ok()
}
