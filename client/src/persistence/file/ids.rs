//! Id allocation for an object directory.
//!
//! The file `next-id` holds the first id that has not been issued. A process reserves a block of ids under the
//! directory's lock, and syncs the file before it uses the block. If the file is lost, or an older copy of the
//! directory is restored, the wall clock prevents duplicate ids. A block never starts below a floor that is computed
//! from the clock. This floor rises much faster than ids are issued, so after a restore it is above the ids that were
//! issued since the copy was made.

use std::ops::Range;
use std::time::{SystemTime, UNIX_EPOCH};

use super::dir::Locked;
use crate::persistence::error::Error;
use crate::persistence::id::Id;

const FILE: &str = "next-id";
const MAGIC: &str = "holdfast-ids 1";
/// How much the lower bound for new ids rises per second of wall-clock time. This is faster than a directory can issue
/// ids, but slow enough for ids to last until the year 2112.
const IDS_PER_SECOND: u64 = 2_000_000;

/// Reserves `count` ids that were never issued before and will never be issued again.
pub(super) fn lease(dir: &Locked<'_>, count: u64) -> Result<Range<u64>, Error> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    lease_at(dir, count, now)
}

fn lease_at(dir: &Locked<'_>, count: u64, unix_seconds: u64) -> Result<Range<u64>, Error> {
    let line = unix_seconds.saturating_mul(IDS_PER_SECOND).saturating_add(Id::LOWEST.get());
    let first = next(dir)?.max(line);
    let end = first.saturating_add(count);
    if end > Id::HIGHEST.get() + 1 {
        let reason =
            format!("{count} ids from {first} on would exceed the highest id, {}", Id::HIGHEST);
        return Err(damaged(dir, reason));
    }
    let body = format!("{MAGIC}\nnext {end}\n");
    let checksum = crc32fast::hash(body.as_bytes());
    dir.replace_file(FILE, format!("{body}crc32 {checksum:08x}\n").as_bytes())?;
    Ok(first..end)
}

/// Returns a lower bound for new ids: no id from this number upward has been issued.
pub(super) fn next(dir: &Locked<'_>) -> Result<u64, Error> {
    match dir.file(FILE)? {
        Some(bytes) => parse(&bytes).ok_or_else(|| {
            let reason = "it does not say which id is next; without it ids go on above those of all \
                          objects that are there, and above all that the clock allows for";
            damaged(dir, reason.to_owned())
        }),
        None => Ok(dir.ids()?.last().map_or(Id::LOWEST.get(), |last| last.get() + 1)),
    }
}

fn parse(bytes: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(bytes).ok()?;
    let (body, checksum) = text.strip_suffix('\n')?.split_once("crc32 ")?;
    let is_sound = format!("{:08x}", crc32fast::hash(body.as_bytes())) == checksum;
    let next = body.strip_prefix(MAGIC)?.strip_circumfix("\nnext ", '\n')?;
    next.parse().ok().filter(|_| is_sound)
}

fn damaged(dir: &Locked<'_>, reason: String) -> Error {
    Error::Damaged { what: dir.path_of(FILE).display().to_string(), reason }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::super::dir::Dir;
    use super::*;

    type TestResult = Result<(), Box<dyn std::error::Error>>;

    fn dir(temp: &tempfile::TempDir) -> Dir {
        Dir { path: temp.path().to_owned() }
    }

    // guarantee: unique-object-ids
    #[test]
    fn blocks_follow_each_other_and_the_clock() -> TestResult {
        let temp = tempfile::tempdir()?;
        let dir = dir(&temp);
        let locked = dir.write()?;
        let lowest = Id::LOWEST.get();
        assert_eq!(lease_at(&locked, 64, 0)?, lowest..lowest + 64);
        assert_eq!(lease_at(&locked, 1, 0)?, lowest + 64..lowest + 65);
        let later = lowest + 10 * IDS_PER_SECOND;
        assert_eq!(lease_at(&locked, 5, 10)?, later..later + 5);
        // No id is issued twice, even after the clock is set back.
        assert_eq!(lease_at(&locked, 5, 3)?, later + 5..later + 10);
        assert_eq!(next(&locked)?, later + 10);
        Ok(())
    }

    // The directory was restored from an older copy.
    // guarantee: unique-object-ids
    #[test]
    fn restored_directory_gives_no_id_out_again() -> TestResult {
        let temp = tempfile::tempdir()?;
        let dir = dir(&temp);
        let locked = dir.write()?;
        lease_at(&locked, 64, 1_000)?;
        let copy = std::fs::read(temp.path().join(FILE))?;
        let since = lease_at(&locked, 1_000_000, 1_001)?;
        std::fs::write(temp.path().join(FILE), copy)?;
        assert!(lease_at(&locked, 1, 1_002)?.start >= since.end);
        Ok(())
    }

    // guarantee: unique-object-ids
    #[test]
    fn damage_is_told_and_loss_is_made_good() -> TestResult {
        let temp = tempfile::tempdir()?;
        let dir = dir(&temp);
        let locked = dir.write()?;
        let lowest = Id::LOWEST.get();
        lease_at(&locked, 64, 0)?;
        let path = temp.path().join(FILE);
        let sound = std::fs::read(&path)?;
        for at in 0..sound.len() {
            let mut bytes = sound.clone();
            bytes[at] ^= 1;
            std::fs::write(&path, bytes)?;
            let refused = lease_at(&locked, 1, 0);
            assert_matches!(refused, Err(Error::Damaged { .. }), "byte {at}: {refused:?}");
        }
        std::fs::remove_file(&path)?;
        std::fs::write(temp.path().join((lowest + 99).to_string()), "an object")?;
        assert_eq!(lease_at(&locked, 1, 0)?.start, lowest + 100);
        Ok(())
    }

    #[test]
    fn ids_end() -> TestResult {
        let temp = tempfile::tempdir()?;
        let dir = dir(&temp);
        let locked = dir.write()?;
        assert_matches!(lease_at(&locked, 1, u64::MAX), Err(Error::Damaged { .. }));
        Ok(())
    }
}
