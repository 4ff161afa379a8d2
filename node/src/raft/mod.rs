//! The Raft layer, and the only module that implements openraft's storage and network.
//!
//! openraft is the algorithm: it holds the term, the vote and each follower's match index, and decides elections and
//! commits. This module gives it a log, a state machine and a network, and stands between it and that network.
//! Each of openraft's messages leaves through [`replication::outbox`], and arrives through [`replication::inbox`].
//! A node knows its peers in two ways: [`roster`] says who they are, and [`tracker`] how they answer.
//! Paths below are relative to this folder, or begin with another layer of the crate.
//!
//! # An append
//!
//! - `request/propose.rs` packs waiting writes into one entry. openraft appends it to `storage/log.rs`, and hands it
//!   to each follower's `Outbox` without waiting for the leader's own sync.
//! - `replication/entries.rs` sends it at once, unless the connection is busy or 32 appends are unanswered. Entries then
//!   wait in the log, and leave as a batch. `replication/appends.rs` remembers when each append left, and times the
//!   stream out.
//!   `network/consensus.rs` carries it to a peer whose identity the connection has checked.
//! - On the follower, `grpc/peer/service.rs` passes it to `Inbox::append`. That refuses an append that has a gap, and
//!   waits briefly for disk space. If the leader contradicts a committed entry, the node stops
//!   (`replication/committed.rs`). openraft then checks the term and the previous entry, and answers after the sync.
//! - `Appends::answer` pairs the answer with its append, and notes it in `tracker/progress.rs`.
//!   openraft commits the entry once a quorum has it, and `storage/machine.rs` applies it.
//! - Followers learn of the commit with the next entry, or from an empty append (`tracker/notices.rs`).
//!
//! Heartbeats are empty appends on another connection (`replication/heartbeats.rs`), so no transfer delays them.
//! A follower that needs purged entries gets a snapshot (`network/snapshot.rs`).
//!
//! # An election
//!
//! A follower that hears no leader for an election timeout first asks for pre-votes, which change no term
//! (Raft dissertation, section 9.6). It does not wait that long if it finds that the leader's process has exited
//! (`grpc/peer/failover.rs`). A successor that the leader has chosen skips the pre-vote (`Inbox::transfer_leader`).
//! A pre-vote can fail at either end:
//!
//! - **The candidate holds it back**, in `Outbox::pre_vote`. It does so while a chosen successor may still succeed or a
//!   distant answer may be on its way, and it discards a granted pre-vote if a rival stands first
//!   (`tracker/pre_vote.rs`). It also waits while the last election may still succeed (`liveness/patience.rs`), and for
//!   a while on a link that loses large packets (`tracker/links.rs`). To openraft, the voter is unreachable, so it
//!   tries again later.
//! - **The voter refuses it**, in `Inbox::pre_vote`. There openraft refuses a candidate whose term or log is behind, and
//!   any candidate while the voter still counts on a leader. The inbox also refuses while the last election may still
//!   succeed. It lifts one of openraft's refusals: a leader that the voter knows only from its disk is no reason to
//!   refuse. The call gets no further than `roster/callers.rs` if the candidate has lost data, or the voter may have.
//!
//! With a quorum of pre-votes, openraft raises the term, saves its vote in `storage/log.rs`, and asks for votes through
//! `Outbox::vote`. `Inbox::vote` lifts the same refusal, and also lifts it for a chosen successor. The winner takes
//! requests once it has applied the first entry of its term (`request/leadership.rs`).
//!
//! # A read
//!
//! Linearizable reads use ReadIndex (section 6.4), and never a lease.
//!
//! - `request/read.rs` gathers the waiting reads into one round. A follower asks the leader for the round's index.
//! - **The read is confirmed in `replication/confirm.rs`**, without openraft. The leader notes its commit index, and
//!   then asks just enough voters for their term (`replication/lines.rs`). A follower that asks for the index has
//!   already named its own term, so among three voters nobody else is asked.
//! - A voter answers from `storage/log.rs`, which knows a new term before the node acts in it. `tracker/answers.rs`
//!   counts only answers that name the leader's term, to questions that are newer than the read.
//! - The node that has the reads waits until it has applied that index (`storage/applied.rs`), and answers from its
//!   own state.
//!
//! # What we add to openraft
//!
//! | Raft or openraft assumes | but | so we add |
//! |---|---|---|
//! | an address leads to one node, which remembers its votes and entries | addresses are reused, and disks are wiped, restored or copied | identities, and a durable record of each peer's starts (`roster`) |
//! | no leader contradicts a committed entry | one can, after a loss of data that no peer has noticed | a check that stops the follower and keeps its data (`replication/committed.rs`) |
//! | fixed timeouts suit every link and disk | a far node or a slow sync would restart the same work without end | timeouts that follow round trips and syncs (`tracker/links.rs`, `liveness/patience.rs`) |
//! | a leader whose heartbeats pass can commit | a link may lose only large packets, and a disk may hang | a record of whether entries advance (`tracker/progress.rs`); a leader without a quorum pauses its heartbeats to the followers that could win an election (`liveness/quorum.rs`) |
//! | a follower keeps up with one append for each entry | a slow disk takes only a few dozen with each sync | a limit on the appends in flight (`replication/entries.rs`) |
//! | the core always knows the leader | it blocks while it saves a vote | the last leader that was heard (`tracker/leader_contact.rs`) |
//!
//! The first two rows and the confirmation of reads protect safety. The other rows only delay or drop messages.
//! We also change messages in two ways: we end openraft's lease on a leader early, and `replication/heartbeats.rs` gives
//! it late answers as new ones. Both would break openraft's own reads, which is why `replication/confirm.rs` confirms ours.
//! "Corrections to openraft" in `docs/internals/design.md` has the smaller differences.
//!
//! # Layers
//!
//! Each module imports only those below it in this list, by the same test as the crate's layers.
//!
//! 1. `replication`: Raft's messages between a leader and its followers, on any transport
//! 2. `network`: the connections to other nodes, and the calls on them
//! 3. `roster`: the members' identities, keys and addresses, and the detection of lost data
//! 4. `storage`: openraft's log and state machine, and the applied state
//! 5. `tracker`, `history`, `convert`: how the peers answer; recent changes, for watches; Raft's messages as protobuf
//! 6. `codec`, `peer`: the encoding of stored records; this node's identity, and the errors of calls
//! 7. `types`: the types that openraft is instantiated with

pub(crate) mod codec;
pub(crate) mod convert;
pub(crate) mod history;
pub(crate) mod network;
pub(crate) mod peer;
pub(crate) mod replication;
pub(crate) mod roster;
pub(crate) mod storage;
pub(crate) mod tracker;
pub(crate) mod types;

pub(crate) use storage::Raft;
