//! Reads the state from a backup file, and explains why a file cannot be used.

use std::fs::File;
use std::io;
use std::path::Path;

use holdfast_machine::State;

use crate::serve::ServeError;
use crate::store::backup::{Head, Reader, damaged};

pub(super) fn read_state(head: &Head, reader: &mut Reader<File>) -> io::Result<State> {
    let mut rows = Vec::new();
    reader.rows(|key, value| rows.push((key.into(), value.into())))?;
    let state = State::from_rows(rows).map_err(|fault| {
        let is_newer = matches!(fault, holdfast_machine::Fault::UnknownLevel { .. });
        if is_newer { io::Error::new(io::ErrorKind::Unsupported, fault) } else { damaged(fault) }
    })?;
    if Head::of(&head.cluster_id, &state, head.unix_ms) != *head {
        return Err(damaged("its state has another digest than its head"));
    }
    Ok(state)
}

pub(super) fn unreadable(file: &Path, error: &io::Error) -> ServeError {
    let (code, help) = if error.kind() == io::ErrorKind::InvalidData {
        ("bad-backup", "use another copy of this backup, or an older backup")
    } else if error.kind() == io::ErrorKind::Unsupported {
        ("newer-format", "use the release that wrote it, or a newer one")
    } else {
        ("local-files", "name a file that holdfast backup wrote, and that this user may read")
    };
    ServeError::new(
        code,
        format!("cannot use the backup {}", file.display()),
        error.to_string(),
        help,
    )
}
