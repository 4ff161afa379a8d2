//! The fields of `/proc/PID/stat` (proc_pid_stat(5)).

use std::fmt::Display;
use std::str::FromStr;

/// The fields of `/proc/PID/stat`, starting with the third field.
pub(crate) struct Stat {
    /// The name of the process.
    pub(crate) name: String,
    /// The fields that follow it.
    fields: String,
}

impl Stat {
    /// Reads the `stat` file of process `pid`. Returns `None` if the process has exited.
    pub(crate) fn read(pid: impl Display) -> Option<Stat> {
        Stat::parse(&std::fs::read(format!("/proc/{pid}/stat")).ok()?)
    }

    /// Parses a `stat` line. Its second field is the process name in parentheses. That name may itself contain
    /// parentheses, so the third field starts after the last closing parenthesis of the line.
    pub(crate) fn parse(line: &[u8]) -> Option<Stat> {
        let name_end = line.iter().rposition(|byte| *byte == b')')?;
        let name = line[..name_end].splitn(2, |byte| *byte == b'(').nth(1)?;
        let fields = str::from_utf8(&line[name_end + 1..]).ok()?.to_owned();
        Some(Stat { name: String::from_utf8_lossy(name).into_owned(), fields })
    }

    /// Returns a field by its number in proc_pid_stat(5). The number must be at least 3.
    pub(crate) fn field<T: FromStr>(&self, number: usize) -> Option<T> {
        self.fields.split_ascii_whitespace().nth(number - 3)?.parse().ok()
    }
}
