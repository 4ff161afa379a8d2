//! The cluster's limits on lifetimes, and on the rows of an import. They are checked first, so that no command stops
//! halfway for them.

use std::time::Duration;

use holdfast_client::{Reason, Row};

use super::value::VALUE_BYTES_MAX;
use crate::files::value_file;
use crate::output::{Code, Failure, Outcome};
use crate::words::parse_duration;

const NAME_BYTES_MAX: usize = 1024;
const IMPORT_ID_MAX: i64 = 1 << 53;
pub(super) const LIFETIME_MIN: Duration = Duration::from_secs(1);
/// Ten years with their leap days.
const LIFETIME_MAX: Duration = Duration::from_hours(3_653 * 24);

/// What `--expire` does to the lifetime of a value that is overwritten.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expire {
    After(Duration),
    Keep,
}

/// Parses the `--expire` of a set or a put.
pub(super) fn parse_expire(text: &str) -> Result<Expire, String> {
    if text == "keep" { Ok(Expire::Keep) } else { parse_lifetime(text).map(Expire::After) }
}

/// Parses the `--expire` of a write that leaves an existing value's lifetime alone.
pub(super) fn parse_lifetime(text: &str) -> Result<Duration, String> {
    if text == "keep" {
        return Err("this write always keeps a lifetime; leave the flag out".to_owned());
    }
    let lifetime = parse_duration(text)?;
    let is_allowed = (LIFETIME_MIN..=LIFETIME_MAX).contains(&lifetime);
    is_allowed.then_some(lifetime).ok_or_else(|| "a lifetime is 1s to 3653d (ten years)".to_owned())
}

/// A line of a file to import.
#[derive(Clone, Copy)]
pub(super) struct Line<'a> {
    pub(super) file: &'a str,
    pub(super) number: u64,
}

impl Line<'_> {
    /// Checks a row that is imported with its id.
    pub(super) fn check_row(self, row: &Row) -> Outcome<()> {
        let (Row::Master { id, .. }
        | Row::ChangeSource { id, .. }
        | Row::Object { id, .. }
        | Row::Value { object: id, .. }
        | Row::ExpiringValue { object: id, .. }) = row;
        if !(1..=IMPORT_ID_MAX).contains(id) {
            let reason = if *id > 0 { Reason::OutOfBounds } else { Reason::BadId };
            return Err(
                self.refuse(reason, &format!("the id is {id}; ids are 1 to {IMPORT_ID_MAX}"))
            );
        }
        self.check_texts(row)
    }

    /// Checks the names, the value and the remaining time of a row.
    pub(super) fn check_texts(self, row: &Row) -> Outcome<()> {
        match row {
            Row::Master { name, .. } => self.check_name("name", name),
            Row::ChangeSource { name, group, .. } => {
                self.check_name("name", name)?;
                group.iter().try_for_each(|group| self.check_name("group", group))
            }
            Row::Object { name, class_name, .. } => self.check_object(name, class_name),
            Row::ExpiringValue { remaining, .. } if *remaining > LIFETIME_MAX => {
                Err(self.refuse(Reason::OutOfBounds, "the remaining time is above ten years"))
            }
            Row::Value { name, bytes, .. } | Row::ExpiringValue { name, bytes, .. } => {
                self.check_item(name, bytes.len())
            }
        }
    }

    pub(super) fn check_value(self, value: &value_file::Value) -> Outcome<()> {
        self.check_object(&value.object.name, &value.object.class)?;
        self.check_item(&value.key, value.json.len())
    }

    fn check_object(self, name: &str, class: &str) -> Outcome<()> {
        self.check_name("object's name", name)?;
        self.check_name("object's class", class)
    }

    fn check_item(self, key: &str, bytes: usize) -> Outcome<()> {
        self.check_name("key", key)?;
        if bytes as u64 <= VALUE_BYTES_MAX {
            return Ok(());
        }
        let why = format!("the value is {bytes} bytes; the limit is {VALUE_BYTES_MAX}");
        Err(self.refuse(Reason::ValueTooLarge, &why))
    }

    fn check_name(self, what: &str, name: &str) -> Outcome<()> {
        match name.len() {
            0 => Err(self.refuse(Reason::NameEmpty, &format!("the {what} is empty"))),
            1..=NAME_BYTES_MAX => Ok(()),
            bytes => {
                let why = format!("the {what} is {bytes} bytes; the limit is {NAME_BYTES_MAX}");
                Err(self.refuse(Reason::NameTooLong, &why))
            }
        }
    }

    /// The error that the cluster would give.
    fn refuse(self, reason: Reason, why: &str) -> Failure {
        Failure::new(Code::BadRequest, format!("line {} of {}: {why}", self.number, self.file))
            .help("nothing was imported; correct it, and repeat")
            .field("reason", reason)
            .field("line", self.number)
    }
}
