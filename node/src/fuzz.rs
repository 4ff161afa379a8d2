//! The private encoders and decoders that the fuzz targets call. This module is no part of the API.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;

use axum::body::Body;
use axum::extract::Request;
use bytes::Bytes;
use futures::{executor, stream};
use holdfast_machine::State;
use holdfast_proto::peer::SnapshotEnd;
use holdfast_proto::peer::snapshot_frame::Frame;
use openraft::EntryPayload;

use crate::grpc::predecode;
use crate::raft::codec;
use crate::raft::network::snapshot::{RowDecoder, send_rows};
use crate::raft::storage::machine::snapshot_meta;
use crate::raft::types::{Batch, Entry, LogId, Member, Membership, SnapshotMeta};
pub use crate::store::pages::{read_pages, write_changes};
use crate::store::{DataDir, LogStore, StoreError, backup};

/// An encoded membership, and a log entry of each kind.
pub fn raft_samples() -> (Bytes, [Bytes; 3]) {
    let member = Member { key: "key".to_owned(), removed: [2].into(), ..Member::default() };
    let members = Membership::new(vec![[1].into()], BTreeMap::from([(1, member)]));
    let members = members.expect("the voter is a member");
    let (encoded, log_id) = (codec::encode(&members), LogId::new_term_index(1, 1));
    let batch = EntryPayload::Normal(Batch("batch".into()));
    let payloads = [EntryPayload::Membership(members), EntryPayload::Blank, batch];
    (encoded, payloads.map(|payload| codec::encode_record(&Entry { log_id, payload })))
}

/// Decodes an entry that the log has returned.
pub fn read_log_entry(index: u64, entry: &Bytes) -> io::Result<()> {
    codec::decode_record(index, entry).map(drop)
}

/// Reads what is left of a damaged log, and says whether that is everything from `from` on.
pub fn salvage_log(dir: &DataDir, from: u64) -> Result<bool, StoreError> {
    LogStore::remains(dir, from, |_, _| ()).map(|remains| remains.is_complete())
}

/// The beginning of a backup, and then each of its records. Every body is a placeholder.
pub fn write_backup(state: &State) -> io::Result<Vec<Vec<u8>>> {
    let (head, mut pieces) = (backup::Head::of(&"0".repeat(32), state, 0), Vec::new());
    backup::write(&head, state, |hash| Ok(hash[..].into()), &mut |piece, _| {
        pieces.push(piece);
        Ok(())
    })?;
    Ok(pieces)
}

/// The metadata of a snapshot, and its stream of rows.
pub fn write_snapshot(state: &State) -> io::Result<(Bytes, Vec<u8>)> {
    let rows = RefCell::new(Vec::new());
    send_rows(state, |frame| {
        let Frame::Rows(bytes) = frame else { unreachable!("it sends only rows") };
        rows.borrow_mut().extend_from_slice(&bytes);
        Ok(())
    })?;
    Ok((codec::encode(&snapshot_meta(state)?), rows.into_inner()))
}

/// Decodes a snapshot as its receiver does, but stores nothing.
pub fn read_snapshot(meta: &[u8], frames: &[&[u8]], end: &SnapshotEnd) -> io::Result<State> {
    codec::decode::<SnapshotMeta>("snapshot metadata", meta)?;
    let mut rows = RowDecoder::default();
    frames.iter().try_for_each(|frame| rows.add(frame))?;
    let state = State::from_rows(rows.finish(end)?).map_err(io::Error::other)?;
    snapshot_meta(&state).map(|_| state)
}

/// Returns the body of a call as tonic gets it, or the refusal. Both ports check a body in the same way.
pub fn predecode(path: &str, frames: &[&[u8]]) -> io::Result<Bytes> {
    let frames: Vec<io::Result<_>> = frames.iter().map(|frame| Ok(frame.to_vec())).collect();
    let request = Request::post(path).body(Body::from_stream(stream::iter(frames)));
    let body = predecode::peer_call(request.map_err(io::Error::other)?).into_body();
    executor::block_on(axum::body::to_bytes(body, usize::MAX)).map_err(io::Error::other)
}
