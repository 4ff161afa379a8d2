//! The load of callers, as nodes count it.

use holdfast_proto::v1::CallerLoad;

/// A call costs a node about as much as moving this many bytes.
const CALL_BYTES: u64 = 4 << 10;

/// One figure for calls and bytes, by which callers are ranked.
pub fn work(load: &CallerLoad) -> u64 {
    (load.reads + load.writes) * CALL_BYTES + load.received_bytes + load.sent_bytes
}
