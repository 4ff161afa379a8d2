//! A batch of `follow` as one line of JSON.
//!
//! JSON takes up to six bytes for each byte of a value, and a node encodes a batch for each consumer. So the line is
//! written in pieces, and costs a small buffer, however large the batch is.

use core::fmt::NumBuffer;
use std::iter::once;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serializer as _;
use serde_json::ser::Formatter;

use super::STATE_FOLLOW;

/// The most bytes of a value in one piece. A multiple of three, so that base64 pads only the last piece.
const PIECE_BYTES: usize = 2046;

/// A key with its value, or with `None` if it was deleted.
pub type Item<'a> = (&'a str, Option<&'a [u8]>);

/// The values that one revision has written.
pub struct Batch<'a> {
    /// The revision; 0 while the object does not exist.
    pub revision: u64,
    /// `None` while the object does not exist.
    pub cursor: Option<&'a str>,
    /// Whether history was lost before this batch.
    pub after_gap: bool,
    /// Whether the consumer has all present values after this batch.
    pub caught_up: bool,
    /// The keys, in any order.
    pub items: Vec<Item<'a>>,
}

/// A part of a batch's line. It takes at most about 12 KiB.
pub struct Piece<'a>(Part<'a>);

enum Part<'a> {
    /// All before the first item.
    Head(&'a Batch<'a>),
    /// All of an item before its value. `open` is the syntax after the key.
    Key {
        is_first: bool,
        key: &'a str,
        open: &'static str,
    },
    Syntax(&'static str),
    /// The inside of a string.
    Text(&'a str),
    Base64(&'a [u8]),
    /// All after the last item, with the revision.
    Tail(u64),
}

/// Writes a string without its quotes.
struct Inside;

impl Batch<'_> {
    /// The whole line.
    pub fn line(mut self) -> String {
        let mut line = Vec::new();
        self.pieces().for_each(|piece| piece.write_to(&mut line));
        String::from_utf8(line).expect("JSON is UTF-8")
    }

    /// The pieces of the line. Members are sorted by name, as in all our JSON, and items by key.
    pub fn pieces(&mut self) -> impl Iterator<Item = Piece<'_>> + Send {
        self.items.sort_unstable_by_key(|(key, _)| *key);
        let items = self.items.iter().enumerate().flat_map(|(nth, it)| item(nth, *it));
        once(Part::Head(self)).chain(items).chain(once(Part::Tail(self.revision))).map(Piece)
    }

    fn write_head(&self, line: &mut Vec<u8>) {
        let flag = |is_set| if is_set { "true" } else { "false" };
        let (gap, caught_up) = (flag(self.after_gap), flag(self.caught_up));
        append(line, [r#"{"after_gap":"#, gap, r#","caught_up":"#, caught_up, r#","cursor":"#]);
        serde_json::to_writer(&mut *line, &self.cursor).expect("a vector takes all bytes");
        append(line, [r#","items":["#]);
    }
}

/// The parts of one item. Its value is spelt as by [`bytes`](super::bytes).
fn item(nth: usize, (key, value): Item<'_>) -> impl Iterator<Item = Part<'_>> {
    let (open, mut text, mut binary, close) =
        match value.map(|it| str::from_utf8(it).map_err(|_| it)) {
            None => (r#"","value":null"#, "", &[][..], "}"),
            Some(Ok(text)) => (r#"","value":""#, text, &[][..], r#""}"#),
            Some(Err(binary)) => (r#"","value":{"base64":""#, "", binary, r#""}}"#),
        };
    let value = std::iter::from_fn(move || {
        if text.is_empty() {
            let piece = binary.split_off(..binary.len().min(PIECE_BYTES))?;
            return (!piece.is_empty()).then_some(Part::Base64(piece));
        }
        let piece;
        (piece, text) = text.split_at(text.floor_char_boundary(PIECE_BYTES));
        Some(Part::Text(piece))
    });
    once(Part::Key { is_first: nth == 0, key, open }).chain(value).chain(once(Part::Syntax(close)))
}

impl Piece<'_> {
    /// Appends the piece to a line.
    pub fn write_to(&self, line: &mut Vec<u8>) {
        match self.0 {
            Part::Head(batch) => batch.write_head(line),
            Part::Key { is_first, key, open } => {
                append(line, [if is_first { r#"{"key":""# } else { r#",{"key":""# }]);
                escape(line, key);
                append(line, [open]);
            }
            Part::Syntax(text) => append(line, [text]),
            Part::Text(text) => escape(line, text),
            Part::Base64(bytes) => {
                let at = line.len();
                line.resize(at + bytes.len().div_ceil(3) * 4, 0);
                STANDARD.encode_slice(bytes, &mut line[at..]).expect("the line has room");
            }
            Part::Tail(revision) => {
                let mut digits = NumBuffer::new();
                let revision = revision.format_into(&mut digits);
                append(
                    line,
                    [r#"],"revision":""#, revision, r#"","schema":""#, STATE_FOLLOW, r#""}"#],
                );
            }
        }
    }
}

fn append<const N: usize>(line: &mut Vec<u8>, texts: [&str; N]) {
    for text in texts {
        line.extend_from_slice(text.as_bytes());
    }
}

/// Appends the inside of a string.
fn escape(line: &mut Vec<u8>, text: &str) {
    let written = serde_json::Serializer::with_formatter(line, Inside).serialize_str(text);
    written.expect("a vector takes all bytes");
}

impl Formatter for Inside {
    fn begin_string<W: ?Sized + std::io::Write>(&mut self, _: &mut W) -> std::io::Result<()> {
        Ok(())
    }

    fn end_string<W: ?Sized + std::io::Write>(&mut self, _: &mut W) -> std::io::Result<()> {
        Ok(())
    }

    /// JSON allows three more line breaks in a string, at which readers such as Python's `splitlines` end a line.
    fn write_string_fragment<W: ?Sized + std::io::Write>(
        &mut self,
        line: &mut W,
        fragment: &str,
    ) -> std::io::Result<()> {
        let mut rest = fragment;
        while !fragment.is_ascii()
            && let Some((at, found)) = rest.char_indices().find(|(_, it)| is_line_break(*it))
        {
            write!(line, "{}\\u{:04x}", &rest[..at], u32::from(found))?;
            rest = &rest[at + found.len_utf8()..];
        }
        line.write_all(rest.as_bytes())
    }
}

fn is_line_break(character: char) -> bool {
    matches!(character, '\u{85}' | '\u{2028}' | '\u{2029}')
}

#[cfg(test)]
mod tests {
    // guarantee: follow
    use serde_json::{Value, json};

    use super::*;
    use crate::schema::bytes;

    #[test]
    fn small_pieces_make_the_json_of_the_whole() {
        let text = "\0é\u{2028}\"".repeat(PIECE_BYTES);
        let (zeros, binary) = (vec![0; 3 * PIECE_BYTES], vec![0xff; 2 * PIECE_BYTES + 1]);
        let items = vec![
            ("a\n", Some(text.as_bytes())),
            ("b", Some(&binary[..])),
            ("c", None),
            ("d", Some(&[][..])),
            ("e", Some(&zeros[..])),
        ];
        let expected = items.iter().map(|(key, it)| json!({ "key": key, "value": it.map(bytes) }));
        let expected = json!({
            "after_gap": false, "caught_up": true, "cursor": "c", "items": Vec::from_iter(expected),
            "revision": "7", "schema": STATE_FOLLOW,
        });
        let items = items.into_iter().rev().collect();
        let mut batch =
            Batch { revision: 7, cursor: Some("c"), after_gap: false, caught_up: true, items };
        let mut line = Vec::new();
        for piece in batch.pieces() {
            let before = line.len();
            piece.write_to(&mut line);
            assert!(line.len() - before <= 12 << 10);
        }
        assert_eq!(serde_json::from_slice::<Value>(&line).expect("it is JSON"), expected);
        assert!(!String::from_utf8_lossy(&line).contains(is_line_break));
    }
}
