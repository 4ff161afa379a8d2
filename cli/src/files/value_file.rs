//! Files of handwritten values, one per line:
//!
//! ```text
//! {"object": "demo", "key": "greeting", "json": "hello"}
//! ```
//!
//! Unlike an export, a value file has no ids, counts or checksum, so truncation is not detected. A file's first line
//! shows whether it is an export or a value file.

use std::io::BufRead;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::lines::{Bad, Lines};
use crate::words::ObjectName;

/// One line of a value file: a value, with the object and key under which to store it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Value {
    /// The value's line number.
    pub(crate) line: u64,
    /// The object's name, which the file gives as `name` or `class/name`.
    pub(crate) object: ObjectName,
    /// The key in that object.
    pub(crate) key: String,
    /// The JSON text as it was written.
    pub(crate) json: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line<'a> {
    object: String,
    key: String,
    #[serde(borrow)]
    json: &'a RawValue,
}

/// Whether a file is a value file rather than an export, judging by its first line.
pub(crate) fn is_one(file: impl BufRead) -> bool {
    #[derive(Deserialize)]
    struct Begin {
        schema: Option<IgnoredAny>,
        kind: Option<IgnoredAny>,
    }
    let Ok(Some(first)) = Lines::new(file).next() else { return false };
    let has = |word| first.text.contains(word);
    match serde_json::from_str::<Begin>(&first.text) {
        _ if wrong_shape(&first.text).is_some() => true,
        Ok(begin) => begin.schema.is_none() && begin.kind.is_none(),
        // The line is not valid JSON, but this may be a value file with a typo. Look for that format's field names.
        Err(_) => has("object") && has("key") && !has("\"kind\""),
    }
}

/// Returns the next value, or `None` at the end of the file.
pub(crate) fn next(lines: &mut Lines<impl BufRead>) -> Result<Option<Value>, Bad> {
    let Some(line) = lines.next()? else { return Ok(None) };
    if let Some(what) = wrong_shape(&line.text) {
        return Err(lines.bad(what));
    }
    let Line { object, key, json } =
        serde_json::from_str(&line.text).map_err(|error| line.bad(&error))?;
    let Ok(object) = object.parse();
    Ok(Some(Value { line: line.number, object, key, json: json.get().to_owned() }))
}

/// Names what people write in place of one JSON object on each line.
fn wrong_shape(line: &str) -> Option<&'static str> {
    if ["#", "//", "/*"].iter().any(|mark| line.starts_with(mark)) {
        Some("it is a comment, and JSON has no comments")
    } else if line.starts_with('[') {
        Some("it begins a JSON array; write one object on each line, as jq -c '.[]' does")
    } else if line == "{" {
        Some("its object spans several lines; write one object on each line, as jq -c . does")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    //! Tests with handwritten input.
    use super::*;

    fn all(text: &str) -> Result<Vec<(u64, String, String, String)>, Bad> {
        let mut lines = Lines::new(text.as_bytes());
        let mut all = Vec::new();
        while let Some(Value { line, object, key, json }) = next(&mut lines)? {
            all.push((line, object.to_string(), key, json));
        }
        Ok(all)
    }

    #[test]
    fn values_are_kept_as_they_are_written() {
        let text = "\u{feff}{\"object\": \"demo\", \"key\": \"a\", \"json\": \"hello\"}\r\n\r\n\
                    {\"object\":\"poller/git\",\"key\":\"b\",\"json\": {\"n\": 1.10, \"n\": [ ]}}";
        let row = |line, object: &str, key: &str, json: &str| {
            (line, object.to_owned(), key.to_owned(), json.to_owned())
        };
        assert_eq!(
            all(text),
            Ok(vec![
                row(1, "cli/demo", "a", "\"hello\""),
                row(3, "poller/git", "b", "{\"n\": 1.10, \"n\": [ ]}"),
            ])
        );
        assert!(is_one(text.as_bytes()));
        let without_a_comma = "{\"object\": \"demo\" \"key\": \"a\", \"json\": 1}";
        assert!(is_one(without_a_comma.as_bytes()));
        for other in ["", "x", "{\"schema\":\"holdfast.export/v1\"}", "{\"kind\":\"object\"}"] {
            assert!(!is_one(other.as_bytes()), "{other}");
        }
    }

    #[test]
    fn a_mistake_in_the_first_line_does_not_pass_for_a_damaged_export() {
        for (text, cause) in [
            ("# values\n", "comment"),
            ("// values\n", "comment"),
            ("[{\"object\": \"demo\", \"key\": \"a\", \"json\": 1}]\n", "JSON array"),
            ("[\n", "JSON array"),
            ("{\n  \"object\": \"demo\",\n", "several lines"),
            ("{\"name\": \"demo\", \"key\": \"a\", \"json\": 1}\n", "unknown field `name`"),
            ("{object: demo, key: a, json: 1}\n", "key must be a string"),
        ] {
            assert!(is_one(text.as_bytes()), "{text}");
            let found = all(text).unwrap_err();
            assert!(found.line == 1 && found.what.contains(cause), "{found:?}");
        }
    }

    #[test]
    fn a_bad_line_is_named_with_its_cause() {
        let good = "{\"object\": \"demo\", \"key\": \"a\", \"json\": 1}";
        for (bad, cause) in [
            ("{\"object\": \"demo\", \"key\": \"a\"}\n", "missing field `json`"),
            ("{\"object\": \"demo\", \"key\": \"a\", \"value\": 1}\n", "unknown field `value`"),
            ("{\"object\": \"demo\", \"key\": \"a\", \"json\": hello}\n", "at character"),
            ("{\"object\": \"demo\", \"key", "cut short"),
            ("{\"object\": \"demo\", \"key\": \"a\"}", "missing field `json`"),
        ] {
            let found = all(&format!("{good}\n{bad}")).unwrap_err();
            assert!(found.line == 2 && found.what.contains(cause), "{found:?}");
        }
    }
}
