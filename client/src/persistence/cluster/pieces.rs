//! Splits an upload into messages, called *pieces*, and limits how many pieces are in flight.

use std::collections::VecDeque;
use std::ops::Range;

use super::save::{BYTES_MAX, OBJECTS_MAX, request_bytes};
use crate::persistence::id::Id;
use crate::persistence::record::Record;

/// Maximum chunk size in bytes (512 KiB). Shorter bodies are sent inline with their objects.
const CHUNK_BYTES: usize = 512 << 10;
/// Maximum bytes in flight (4 MiB): about as much as a fast network and disk can handle during one disk sync.
const WINDOW_BYTES: usize = 4 << 20;
/// Maximum number of pieces in flight.
pub(super) const WINDOW_PIECES: usize = 64;

/// The content of one upload message. Objects are identified by their index in the list of records being saved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Piece {
    /// A byte range of the body of the record at index `place`.
    Chunk { place: usize, bytes: Range<usize> },
    /// Whole objects, including their bodies.
    Objects(Vec<usize>),
    /// Large objects whose bodies were already uploaded as chunks. This message has the chunks' hashes, not the bodies.
    Chunked(Vec<usize>),
}

/// The send queue for pieces, which are acknowledged in order.
pub(super) struct Queue<'a> {
    pieces: &'a [Piece],
    /// The number of pieces sent in the upload's earlier phase. Piece numbers continue from there.
    before: usize,
    answered: usize,
    /// Sizes of the pieces in flight.
    in_flight: VecDeque<usize>,
}

impl<'a> Queue<'a> {
    /// Creates a queue. `before` is the number of earlier pieces, and the numbering continues from there.
    pub(super) fn new(pieces: &'a [Piece], before: usize) -> Queue<'a> {
        Queue { pieces, before, answered: 0, in_flight: VecDeque::new() }
    }

    /// The number of acknowledged pieces.
    pub(super) fn answered(&self) -> usize {
        self.answered
    }

    /// Rewinds, so that unacknowledged pieces are sent again.
    pub(super) fn begin_again(&mut self) {
        self.in_flight.clear();
    }

    pub(super) fn is_done(&self) -> bool {
        self.answered == self.pieces.len()
    }

    /// Marks the next piece as in flight, and returns it with its number. `None` if all are sent or the window is full.
    pub(super) fn next(&mut self) -> Option<(usize, &'a Piece)> {
        let place = self.answered + self.in_flight.len();
        let piece = self.pieces.get(place)?;
        let on_the_way: usize = self.in_flight.iter().sum();
        let bytes = piece.bytes();
        let fits = self.in_flight.len() < WINDOW_PIECES && on_the_way + bytes <= WINDOW_BYTES;
        fits.then(|| {
            self.in_flight.push_back(bytes);
            (self.before + place + 1, piece)
        })
    }

    /// Records the node's acknowledgement of piece `number`, and returns the piece. `None` if it is out of order.
    pub(super) fn answer(&mut self, number: u64) -> Option<&'a Piece> {
        let expected = u64::try_from(self.before + self.answered + 1).ok()?;
        if number != expected || self.in_flight.pop_front().is_none() {
            return None;
        }
        self.answered += 1;
        self.pieces.get(self.answered - 1)
    }
}

impl Piece {
    /// The approximate size of the piece's message.
    fn bytes(&self) -> usize {
        match self {
            Piece::Chunk { bytes, .. } => bytes.len(),
            Piece::Objects(_) | Piece::Chunked(_) => BYTES_MAX,
        }
    }
}

pub(super) fn body_bytes(piece: &Piece, records: &[(Id, Record)]) -> usize {
    match piece {
        Piece::Chunk { bytes, .. } => bytes.len(),
        Piece::Objects(places) => places.iter().map(|place| records[*place].1.body.len()).sum(),
        Piece::Chunked(_) => 0,
    }
}

/// Plans the two phases of an upload: first chunks and small objects, then the objects that refer to chunks.
pub(super) fn plan(records: &[(Id, Record)]) -> (Vec<Piece>, Vec<Piece>) {
    /// Size of a chunk's hash in bytes.
    const HASH_BYTES: usize = 32;
    let (mut bodies, mut whole, mut chunked) = (Vec::new(), Batches::default(), Batches::default());
    for (place, (_, record)) in records.iter().enumerate() {
        let body = record.body.len();
        if body <= CHUNK_BYTES {
            whole.add(place, request_bytes(record));
            continue;
        }
        let starts = (0..body).step_by(CHUNK_BYTES);
        let chunk = |start| Piece::Chunk { place, bytes: start..body.min(start + CHUNK_BYTES) };
        bodies.extend(starts.map(chunk));
        let names = body.div_ceil(CHUNK_BYTES) * HASH_BYTES;
        chunked.add(place, request_bytes(record) - body + names);
    }
    bodies.extend(whole.batches.into_iter().map(Piece::Objects));
    (bodies, chunked.batches.into_iter().map(Piece::Chunked).collect())
}

/// Groups objects into messages within the request limits.
#[derive(Default)]
struct Batches {
    batches: Vec<Vec<usize>>,
    /// The size of the last batch.
    bytes: usize,
}

impl Batches {
    fn add(&mut self, place: usize, bytes: usize) {
        let fits =
            |batch: &&mut Vec<usize>| batch.len() < OBJECTS_MAX && self.bytes + bytes <= BYTES_MAX;
        match self.batches.last_mut().filter(fits) {
            Some(batch) => {
                batch.push(place);
                self.bytes += bytes;
            }
            None => {
                self.batches.push(vec![place]);
                self.bytes = bytes;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    //! Tests of how uploads are split into messages, and of the send window.

    use std::collections::BTreeMap;

    use super::*;

    fn record(nth: u64, body: usize) -> (Id, Record) {
        let (class_name, metadata) = ("Task".to_owned(), BTreeMap::new());
        let record = Record { class_name, metadata, body: vec![0; body] };
        (Id::new(Id::LOWEST.get() + nth).unwrap(), record)
    }

    #[test]
    fn messages_keep_their_limits() {
        let small: Vec<_> = (0..2500).map(|nth| record(nth, 10)).collect();
        let (bodies, names) = plan(&small);
        let lengths: Vec<usize> = bodies
            .iter()
            .map(|piece| match piece {
                Piece::Objects(places) => places.len(),
                Piece::Chunk { .. } | Piece::Chunked(_) => panic!("{piece:?}"),
            })
            .collect();
        assert_eq!((lengths, names), (vec![1024, 1024, 452], Vec::new()));

        // The first two objects, each with a 4-byte class name, fill one message exactly.
        let half = (BYTES_MAX / 2) - 4;
        let (bodies, _) = plan(&[record(0, half), record(1, half), record(2, 0)]);
        assert_eq!(bodies, [Piece::Objects(vec![0, 1]), Piece::Objects(vec![2])]);
    }

    // guarantee: atomic-saves
    #[test]
    fn chunks_come_before_the_objects_that_name_them() {
        let records = [record(0, CHUNK_BYTES), record(1, 2 * CHUNK_BYTES + 1), record(2, 1)];
        let (bodies, names) = plan(&records);
        let chunk = |bytes| Piece::Chunk { place: 1, bytes };
        let expected = [
            chunk(0..CHUNK_BYTES),
            chunk(CHUNK_BYTES..2 * CHUNK_BYTES),
            chunk(2 * CHUNK_BYTES..2 * CHUNK_BYTES + 1),
            Piece::Objects(vec![0, 2]),
        ];
        assert_eq!((bodies.as_slice(), names), (&expected[..], vec![Piece::Chunked(vec![1])]));
        let total: usize = bodies.iter().map(|piece| body_bytes(piece, &records)).sum();
        assert_eq!(total, 3 * CHUNK_BYTES + 2);
    }

    #[test]
    fn window_closes_and_opens_with_the_answers() {
        let (pieces, _) = plan(&[record(0, 20 * CHUNK_BYTES)]);
        let mut queue = Queue::new(&pieces, 5);
        let mut sent = || std::iter::from_fn(|| queue.next()).map(|(n, _)| n).collect::<Vec<_>>();
        assert_eq!(sent(), (6..=13).collect::<Vec<_>>(), "4 MiB");
        assert!(queue.answer(7).is_none() && queue.answer(6).is_some());
        assert!(queue.answer(6).is_none());
        assert_eq!(queue.next().map(|(number, _)| number), Some(14));
        assert!(queue.next().is_none());
        // A new stream starts with the first unacknowledged piece.
        queue.begin_again();
        assert!(queue.answer(7).is_none(), "nothing was sent");
        assert_eq!(queue.next().map(|(number, _)| number), Some(7));
    }
}
