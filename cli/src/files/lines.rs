//! The lines of a text file, as editors and other systems leave them.
//!
//! Forgiven is what changes no meaning: CRLF or CR, blanks around a line, blank lines, a byte-order mark, no newline at
//! the end. Everything else is named with its line.

use std::io::BufRead;

use holdfast_proto::text::decode;

/// Longest line, in bytes: the largest value, with each byte spelt as `\u0000`, and its names.
const LINE_BYTES_MAX: usize = 8 << 20;

/// What may stand around a line of JSON (RFC 8259, section 2).
const BLANKS: [char; 4] = [' ', '\t', '\r', '\n'];

/// What is wrong with a file, and at which line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Bad {
    /// From 1 on.
    pub(crate) line: u64,
    /// For people.
    pub(crate) what: String,
}

/// Reads a file, line by line.
#[derive(Debug)]
pub(crate) struct Lines<R> {
    input: R,
    /// The last line that was read.
    line: u64,
    /// Whether that line ended with CR, so that an LF behind it ends no further line.
    is_behind_cr: bool,
}

/// A line that says something.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Line {
    /// From 1 on.
    pub(crate) number: u64,
    /// Without blanks around it.
    pub(crate) text: String,
    /// Whether a newline follows; if not, the file may have been cut here.
    is_ended: bool,
}

impl<R: BufRead> Lines<R> {
    /// Begins at the first line.
    pub(crate) fn new(input: R) -> Lines<R> {
        Lines { input, line: 0, is_behind_cr: false }
    }

    /// The next line that says something; none at the end of the file.
    pub(crate) fn next(&mut self) -> Result<Option<Line>, Bad> {
        loop {
            self.line += 1;
            let bytes = self.read_line()?;
            if bytes.is_empty() {
                return Ok(None);
            }
            let is_ended = bytes.last().is_some_and(is_end);
            let text = decode(&bytes).map_err(|why| self.bad(why))?.trim_matches(BLANKS);
            if !text.is_empty() {
                return Ok(Some(Line { number: self.line, text: text.to_owned(), is_ended }));
            }
        }
    }

    /// Something that is wrong where the reader is.
    pub(crate) fn bad(&self, what: impl Into<String>) -> Bad {
        Bad { line: self.line, what: what.into() }
    }

    /// A line with its end. It never waits for the byte behind that.
    fn read_line(&mut self) -> Result<Vec<u8>, Bad> {
        let mut bytes = Vec::new();
        while !bytes.last().is_some_and(is_end) {
            let buffer = match self.input.fill_buf() {
                Ok([]) => break,
                Ok(buffer) => buffer,
                Err(error) => return Err(self.bad(format!("it cannot be read: {error}"))),
            };
            let start = usize::from(std::mem::take(&mut self.is_behind_cr) && buffer[0] == b'\n');
            let end =
                buffer[start..].iter().position(is_end).map_or(buffer.len(), |at| start + at + 1);
            bytes.extend_from_slice(&buffer[start..end]);
            self.input.consume(end);
            if bytes.len() > LINE_BYTES_MAX {
                return Err(self.bad(format!("it is longer than {LINE_BYTES_MAX} bytes")));
            }
        }
        self.is_behind_cr = bytes.ends_with(b"\r");
        Ok(bytes)
    }
}

fn is_end(byte: &u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

impl Line {
    /// What is wrong with a line that is not the JSON that it should be.
    pub(crate) fn bad(&self, error: &serde_json::Error) -> Bad {
        let what = match self.is_ended || !error.is_eof() {
            true => {
                // The parser has seen one line only, and calls it the first.
                error.to_string().replace(" at line 1 column ", ", at character ")
            }
            false => "it ends in the middle: the file was cut short".to_owned(),
        };
        Bad { line: self.number, what }
    }
}

#[cfg(test)]
mod tests {
    //! What is forgiven, and what is named.
    use super::*;

    fn all(bytes: &[u8]) -> Result<Vec<(u64, String)>, Bad> {
        let mut lines = Lines::new(bytes);
        let mut all = Vec::new();
        while let Some(line) = lines.next()? {
            all.push((line.number, line.text));
        }
        Ok(all)
    }

    #[test]
    fn what_editors_do_to_lines_is_forgiven() {
        let expected = Ok(vec![(1, "a b".to_owned()), (4, "é".to_owned())]);
        assert_eq!(all("a b\n\n\né\n".as_bytes()), expected);
        assert_eq!(all("\u{feff}a b\r\n\r\n \t\r\n  é ".as_bytes()), expected);
        assert_eq!(all("a b\r\r\n\né\r".as_bytes()), expected);
        assert_eq!(all(b""), Ok(vec![]));
    }

    #[test]
    fn a_line_has_a_limit() {
        assert!(all(&vec![b'x'; LINE_BYTES_MAX]).is_ok());
        assert!(all(&vec![b'x'; LINE_BYTES_MAX + 1]).unwrap_err().what.contains("longer"));
    }

    #[test]
    fn other_encodings_are_named_with_their_line() {
        let bad = all(b"a\n\xe9\n").unwrap_err();
        assert_eq!((bad.line, bad.what.as_str()), (2, "byte 1 (0xe9) is not UTF-8"));
        for utf16 in [&b"\xff\xfe{\0}\0\n\0"[..], b"{\0}\0\n\0", b"\0{\0}\0\n"] {
            let bad = all(utf16).unwrap_err();
            assert!(bad.line == 1 && bad.what.contains("UTF-16"), "{bad:?}");
        }
    }
}
