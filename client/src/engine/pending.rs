//! A write that has a number and, until it is decided, can be sent again under it.
//!
//! Invariants:
//! - The number is kept until the write is decided or the value is dropped, whichever future was dropped
//!   meanwhile; so the cluster keeps the outcome for as long.
//! - Sent again, all its copies are marked: whatever became of the first ones, it is carried out once.
//! - If another cluster replaces the one that its session belongs to, and it was certainly not applied there,
//!   it begins anew in the new cluster; unless it carries numbers of the old one.

use std::sync::Arc;

use super::call::{self, Run};
use super::client::Client;
use super::progress::Kind;
use super::rpc::Write;
use super::session::{Seq, Session};
use crate::ground::{Applied, Deadline, Error};

/// See the module.
#[derive(Debug)]
pub(crate) struct Pending<W> {
    client: Client,
    request: W,
    session: Arc<Session>,
    /// Whether it carries numbers that belong to the cluster of its session.
    has_numbers: bool,
    /// None once it is decided.
    seq: Option<Seq>,
    /// Whether copies of an earlier run may have left.
    may_have_left: bool,
}

/// What came of sending a write.
#[derive(Debug)]
pub(crate) enum Sent<R> {
    /// It was answered, or was definitely not applied and never will be.
    Decided(Result<R, Error>),
    /// It may have been applied, or may still be; it can be sent again.
    Open(Error),
    /// It may have been applied. Its session is gone, so that it will not be any more, and sending it again
    /// tells nothing.
    Forgotten(Error),
}

impl<W: Write> Pending<W> {
    /// Gives the write a number; sends nothing but what opens a session.
    ///
    /// # Errors
    /// [`Error::NotApplied`] if there is no session by the deadline, or too many writes are undecided.
    pub(crate) async fn begin(
        client: &Client,
        request: W,
        deadline: Deadline,
    ) -> Result<Pending<W>, Error> {
        let session = client.session(deadline).await?;
        let has_numbers = client.pool().cluster_of(&request)?.is_some();
        let seq = session.allot(deadline.at_most(session.call_timeout_max())).await?;
        let client = client.clone();
        Ok(Pending { client, request, session, has_numbers, seq: Some(seq), may_have_left: false })
    }

    /// Sends it until it is answered or the deadline passes; may be called again until it is decided.
    pub(crate) async fn send(&mut self, nth: Run, deadline: Deadline) -> Sent<W::Response> {
        loop {
            match self.send_in_session(nth, deadline).await {
                // The new cluster may have told another call the same numbers since, which mean something else.
                Sent::Decided(Err(error)) if error.is_of_other_cluster() && !self.has_numbers => {
                    match Pending::begin(&self.client, self.request.clone(), deadline).await {
                        Ok(anew) => *self = anew,
                        Err(error) => return Sent::Decided(Err(error)),
                    }
                }
                sent @ (Sent::Decided(_) | Sent::Open(_) | Sent::Forgotten(_)) => return sent,
            }
        }
    }

    async fn send_in_session(&mut self, nth: Run, deadline: Deadline) -> Sent<W::Response> {
        let seq = self.seq.as_ref().expect("a decided write is not sent again");
        let nth = match nth {
            _ if self.may_have_left => Run::Further,
            Run::Further => Run::Only,
            Run::First | Run::Only => nth,
        };
        // Should this future be dropped.
        self.may_have_left = true;
        let stamp = |attempt: &mut W, resent| attempt.set_context(seq.context(resent));
        let deadline = deadline.at_most(self.session.call_timeout_max());
        let pool = self.client.pool();
        let cluster = self.session.cluster.clone();
        match call::run_again(&pool, Kind::Write, nth, cluster, deadline, &self.request, stamp)
            .await
        {
            Ok(response) => {
                self.decide(true);
                Sent::Decided(Ok(response))
            }
            Err(error) if error.applied() == Applied::No => {
                self.decide(false);
                Sent::Decided(Err(self.in_session(error)))
            }
            Err(error) if error.tells_of_lost_session() || self.is_cluster_replaced() => {
                Sent::Forgotten(error)
            }
            Err(error) => Sent::Open(error),
        }
    }

    /// Whether the client has changed over to another cluster, where nobody knows of the write.
    pub(crate) fn is_cluster_replaced(&self) -> bool {
        self.client.pool().other_cluster(self.session.cluster.as_ref()).is_some()
    }

    /// Sends it until `budget`, and if it may have left by then goes on until `deadline`; may be called again
    /// until it is decided. A write that stays open holds up no others: they go on in a new session.
    pub(crate) async fn send_within(
        &mut self,
        budget: Deadline,
        deadline: Deadline,
    ) -> Sent<W::Response> {
        let LeaveIfOpen { pending } = &mut LeaveIfOpen { pending: self };
        if !pending.may_have_left {
            match pending.send(Run::First, budget).await {
                Sent::Open(_) => {}
                sent @ (Sent::Decided(_) | Sent::Forgotten(_)) => return sent,
            }
        }
        pending.send(Run::Further, deadline).await
    }

    fn decide(&mut self, was_carried_out: bool) {
        if let Some(seq) = self.seq.take() {
            seq.decide(was_carried_out);
        }
    }

    fn in_session(&self, error: Error) -> Error {
        if !error.is_session_gone() {
            return error;
        }
        self.session.mark_gone();
        Error::SessionExpired { session: self.session.id, header: error.into_header() }
    }
}

/// Also when its future is dropped: the number of an open write would hold up the 256th one after it.
struct LeaveIfOpen<'a, W> {
    pending: &'a mut Pending<W>,
}

impl<W> Drop for LeaveIfOpen<'_, W> {
    fn drop(&mut self) {
        if self.pending.seq.is_some() {
            self.pending.client.leave_session(&self.pending.session);
        }
    }
}
