//! Escapes log events, because they can contain names chosen by clients. In text and JSON logs alike, an event is one
//! line without control characters.

use std::fmt;
use std::io::{self, Write};

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

use crate::output::escape;

/// Formats and escapes an event's message and fields for the text log.
pub(super) struct Fields;

impl<'writer> FormatFields<'writer> for Fields {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'writer>,
        fields: R,
    ) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape::one_line(&text))
    }
}

/// Escapes and forwards JSON lines. Each `write` carries one line.
pub(super) struct Json<W>(pub(super) W);

impl<W: Write> Write for Json<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.write_all(escape::json(&String::from_utf8_lossy(line)).as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {

    use std::fs::{self, File};

    use super::*;

    #[test]
    fn a_name_cannot_forge_a_line() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let (path, name) = (dir.path().join("log"), "a\nINFO b\u{202e}");
        let log = || tracing::info!(%name, "claimed {name}");
        let text = tracing_subscriber::fmt().fmt_fields(Fields).with_writer(File::create(&path)?);
        tracing::subscriber::with_default(text.finish(), log);
        let line = fs::read_to_string(&path)?;
        assert!(line.ends_with("claimed a\\nINFO b\\u{202e} name=a\\nINFO b\\u{202e}\n"), "{line}");

        let writer = std::sync::Mutex::new(Json(File::create(&path)?));
        tracing::subscriber::with_default(
            tracing_subscriber::fmt().json().with_writer(writer).finish(),
            log,
        );
        let line = fs::read_to_string(&path)?;
        assert!(line.contains(r#""claimed a\nINFO b\u202e""#), "{line}");
        Ok(())
    }
}
