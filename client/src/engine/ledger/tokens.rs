//! The tokens that one lease has handed to its program, and those that it is giving back.
//!
//! Invariants:
//! - Only the program releases a token that it has. A bare token stays its own until it releases that token by number.
//! - A token is not handed out while it is being released, nor from an answer that may be older than its end.
//! - A clean-up never overtakes a release, whose caller would otherwise be told that it had lost the claim.
//! - Handles are lost before the release of their token is sent, and a lost handle stays lost.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};

use tokio::sync::{Notify, watch};

use super::Resource;
use crate::base::locked;
use crate::engine::open_grants::Alarm;

/// How many ended tokens are remembered: four times the writes that a session has in flight. If more end during one
/// request, the request is repeated.
const ENDED_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Tokens {
    // A std lock, never held across an await.
    book: Mutex<Book>,
    /// Notified whenever a release ends.
    released: Notify,
}

/// How the program gets a token.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Recipient {
    /// As a bare number, whose copies cannot be counted.
    Caller,
    /// In a handle, which ends with [`Tokens::drop_handle`].
    Handle,
}

/// Turns true when the token that was handed out is lost.
pub(crate) type Receipt = watch::Receiver<bool>;

/// A release in progress. Until it is dropped, its token is not handed out.
#[derive(Debug)]
pub(crate) struct Releasing {
    tokens: Arc<Tokens>,
    resource: Resource,
    pub(crate) token: u64,
}

#[derive(Debug, Default)]
struct Book {
    given: BTreeMap<u64, Given>,
    /// An index of `given`. A resource has one token at a time.
    by_resource: BTreeMap<Resource, u64>,
    /// The number of releases in progress for each token.
    releasing: BTreeMap<u64, usize>,
    /// The tokens that ended last, or may have; the latest comes first.
    ended: VecDeque<u64>,
    /// The number of tokens ever added to `ended`.
    ended_count: u64,
    /// Rung when a token is lost.
    alarm: Alarm,
}

#[derive(Debug, Default)]
struct Given {
    /// What the program asked for: one resource, or some members of a group.
    resources: BTreeSet<Resource>,
    is_bare: bool,
    handles: usize,
    is_lost: watch::Sender<bool>,
}

impl Tokens {
    pub(crate) fn new(alarm: Alarm) -> Tokens {
        Tokens { book: Mutex::new(Book { alarm, ..Book::default() }), released: Notify::new() }
    }

    /// Marks the start of a request, for [`Tokens::hand_out`].
    pub(crate) fn mark(&self) -> u64 {
        locked(&self.book).ended_count
    }

    /// Records that the program gets a token from the request that began at `mark`. On `None` the token may have ended:
    /// wait for [`Tokens::released`], and ask again.
    pub(super) fn hand_out(
        &self,
        resource: &Resource,
        token: u64,
        mark: u64,
        recipient: Recipient,
    ) -> Option<Receipt> {
        let mut book = locked(&self.book);
        let known = book.by_resource.get(resource).copied().unwrap_or(token);
        if known > token || book.may_have_ended(token, mark) {
            return None;
        }
        if known < token {
            book.lose(resource, known);
        }
        book.by_resource.insert(resource.clone(), token);
        let given = book.given.entry(token).or_default();
        given.resources.insert(resource.clone());
        match recipient {
            Recipient::Caller => given.is_bare = true,
            Recipient::Handle => given.handles += 1,
        }
        Some(given.is_lost.subscribe())
    }

    /// Waits until no release of this token is in progress.
    pub(crate) async fn released(&self, token: u64) {
        loop {
            let released = self.released.notified();
            if !locked(&self.book).releasing.contains_key(&token) {
                return;
            }
            released.await;
        }
    }

    pub(crate) fn has(&self, token: u64) -> bool {
        locked(&self.book).given.contains_key(&token)
    }

    /// Each token that has a handle, with one of its change sources.
    pub(crate) fn with_handles(&self) -> Vec<(i64, u64)> {
        let book = locked(&self.book);
        let handled = book.given.iter().filter(|(_, given)| given.handles > 0);
        let claims = handled.filter_map(|(token, given)| match given.resources.first()? {
            Resource::Source(source) => Some((*source, *token)),
            Resource::Lock(_) => None,
        });
        claims.collect()
    }

    /// Records the cluster's word that `token` does not hold `resource`.
    pub(crate) fn lose(&self, resource: &Resource, token: u64) {
        let mut book = locked(&self.book);
        if book.is_for(resource, token) {
            book.lose(resource, token);
        }
    }

    /// Begins a release that the program asked for by number.
    pub(crate) fn begin_release(self: &Arc<Self>, resource: &Resource, token: u64) -> Releasing {
        let mut book = locked(&self.book);
        // With another resource, only the answer tells a member of the group from a mistake.
        if book.is_for(resource, token)
            && let Some(given) = book.given.get_mut(&token)
        {
            given.handles = 0;
            std::mem::take(&mut given.is_lost).send_replace(true);
        }
        self.releasing(&mut book, resource, token)
    }

    /// Begins a clean-up's release, unless the program has the token or is already releasing it.
    pub(crate) fn give_back(
        self: &Arc<Self>,
        resource: &Resource,
        token: u64,
    ) -> Option<Releasing> {
        let mut book = locked(&self.book);
        let is_used = book.given.get(&token).is_some_and(Given::is_used);
        let is_leftover = !is_used && !book.releasing.contains_key(&token);
        is_leftover.then(|| self.releasing(&mut book, resource, token))
    }

    /// Ends a handle, and begins a release if that was the program's last use of the token.
    pub(crate) fn drop_handle(
        self: &Arc<Self>,
        resource: &Resource,
        token: u64,
        receipt: &Receipt,
    ) -> Option<Releasing> {
        // One lock for both steps, so that only one of several threads sees the token unused.
        let mut book = locked(&self.book);
        // Lost handles are no longer counted.
        let given = book.given.get_mut(&token).filter(|_| !*receipt.borrow())?;
        given.handles -= 1;
        (!given.is_used()).then(|| self.releasing(&mut book, resource, token))
    }

    fn releasing(self: &Arc<Self>, book: &mut Book, resource: &Resource, token: u64) -> Releasing {
        *book.releasing.entry(token).or_default() += 1;
        Releasing { tokens: self.clone(), resource: resource.clone(), token }
    }
}

impl Releasing {
    /// Records the cluster's answer.
    pub(crate) fn answered(&self, was_held: bool) {
        let mut book = locked(&self.tokens.book);
        if was_held || book.is_for(&self.resource, self.token) {
            book.forget(self.token);
        }
    }
}

impl Drop for Releasing {
    fn drop(&mut self) {
        let mut book = locked(&self.tokens.book);
        if let Some(count @ 2..) = book.releasing.remove(&self.token) {
            book.releasing.insert(self.token, count - 1);
        }
        // Without an answer, the token may live on. A later request finds out: no abandoned write can follow it.
        book.note_end(self.token);
        drop(book);
        self.tokens.released.notify_waiters();
    }
}

impl Given {
    fn is_used(&self) -> bool {
        self.is_bare || self.handles > 0
    }
}

impl Book {
    fn is_for(&self, resource: &Resource, token: u64) -> bool {
        self.by_resource.get(resource) == Some(&token)
    }

    fn may_have_ended(&self, token: u64, mark: u64) -> bool {
        let since = usize::try_from(self.ended_count - mark).unwrap_or(usize::MAX);
        self.releasing.contains_key(&token)
            || since > self.ended.len()
            || self.ended.iter().take(since).any(|ended| *ended == token)
    }

    fn lose(&mut self, resource: &Resource, token: u64) {
        if let Resource::Source(source) = resource
            && self.given.get(&token).is_some_and(|given| given.handles > 0)
        {
            tracing::warn!("change source {source} is lost: claim {token} was moved or released");
        }
        if let Some(given) = self.given.get(&token) {
            self.alarm.raise(&given.is_lost);
        }
        self.forget(token);
        self.note_end(token);
    }

    fn forget(&mut self, token: u64) {
        let Some(given) = self.given.remove(&token) else { return };
        given.is_lost.send_replace(true);
        for resource in &given.resources {
            self.by_resource.remove(resource);
        }
    }

    fn note_end(&mut self, token: u64) {
        self.ended.truncate(ENDED_MAX - 1);
        self.ended.push_front(token);
        self.ended_count += 1;
    }
}

#[cfg(test)]
mod tests {
    //! Tests of the orders of events that a cluster produces only by chance.

    use super::*;

    const SOURCE: &Resource = &Resource::Source(1);

    fn handle(tokens: &Tokens, token: u64, mark: u64) -> Option<Receipt> {
        tokens.hand_out(SOURCE, token, mark, Recipient::Handle)
    }

    // guarantee: clean-cancellation
    #[test]
    fn answer_that_crossed_a_release_is_not_handed_out() {
        let tokens = Arc::<Tokens>::default();
        let before = tokens.mark();
        let (one, other) = (tokens.give_back(SOURCE, 7), tokens.begin_release(SOURCE, 7));
        drop(one);
        assert!(handle(&tokens, 7, tokens.mark()).is_none());
        drop(other);
        assert!(handle(&tokens, 7, before).is_none());
        assert!(handle(&tokens, 8, before).is_some());
    }

    // guarantee: lost-claims-are-reported
    #[test]
    fn newer_token_ends_the_older_one() {
        let tokens = Arc::<Tokens>::default();
        let older = handle(&tokens, 7, 0).unwrap();
        let newer = handle(&tokens, 9, 0).unwrap();
        assert!(*older.borrow());
        assert!(handle(&tokens, 8, 0).is_none());
        tokens.lose(SOURCE, 7);
        assert!(!*newer.borrow());
    }

    #[test]
    fn lost_handle_does_not_count_when_its_token_is_handed_out_again() {
        let tokens = Arc::<Tokens>::default();
        let lost = handle(&tokens, 7, 0).unwrap();
        drop(tokens.begin_release(SOURCE, 7));
        let live = handle(&tokens, 7, tokens.mark()).unwrap();
        assert!(*lost.borrow() && !*live.borrow());
        assert!(tokens.drop_handle(SOURCE, 7, &lost).is_none());
        tokens.drop_handle(SOURCE, 7, &live).unwrap().answered(true);
        let book = locked(&tokens.book);
        assert!(book.given.is_empty() && book.by_resource.is_empty() && book.releasing.is_empty());
    }

    #[test]
    fn token_with_the_wrong_source_ends_nothing() {
        let tokens = Arc::<Tokens>::default();
        let receipt = handle(&tokens, 7, 0).unwrap();
        tokens.lose(&Resource::Source(2), 7);
        tokens.begin_release(&Resource::Source(2), 7).answered(false);
        assert!(!*receipt.borrow());
    }

    #[test]
    fn request_that_outlasts_the_remembered_ends_is_repeated() {
        let tokens = Arc::<Tokens>::default();
        (100..).take(ENDED_MAX).for_each(|token| drop(tokens.give_back(SOURCE, token)));
        assert!(handle(&tokens, 7, 0).is_some());
        drop(tokens.give_back(SOURCE, 99));
        assert!(handle(&tokens, 7, 0).is_none());
    }
}
