//! Tests the data directory: only one process uses it at a time, copies are detected, and no database is silently
//! recreated.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;
use std::time::UNIX_EPOCH;

use holdfast_node::store::{FileId, Identity, LogStore, StateStore, sync};

use super::open_dir as open;

fn identity() -> Identity {
    Identity {
        format: 0,
        cluster_id: Some(*b"0123456789abcdef"),
        node_id: 3,
        incarnation: 77,
        dir_id: FileId::default(),
    }
}

/// A directory below the target directory. A container's `/tmp` may have neither birth times nor stable inodes.
fn temp_dir() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory")
}

/// Copies the named files from `from` to `to`, creating the directory `to` if it is missing.
fn copy_files(from: &Path, to: &Path, names: &[&str]) {
    fs::create_dir_all(to).expect("create");
    for name in names {
        fs::copy(from.join(name), to.join(name)).expect("copy");
    }
}

#[test]
fn a_new_directory_is_made_with_all_above_it() {
    let temp = temp_dir();
    let path = temp.path().join("a/b/node");
    let dir = open(&path).expect("open");
    assert_eq!(dir.identity(), None);
    assert!(dir.path().is_absolute());
    assert!(dir.free_bytes().expect("free") > 0);
    dir.check_original(false).expect("nothing to compare yet");
}

// guarantee: cluster-identity
#[test]
fn an_identity_comes_back_and_pending_joins_too() {
    let temp = temp_dir();
    let pending = Identity { cluster_id: None, ..identity() };
    for written in [pending, identity()] {
        let dir = open(temp.path()).expect("open");
        dir.write_identity(written).expect("write");
        drop(dir);
        let dir = open(temp.path()).expect("open");
        let found = dir.identity().expect("an identity");
        assert_eq!(found.format, 1);
        assert!(found.dir_id.inode > 0);
        assert_eq!(found, Identity { format: 1, dir_id: found.dir_id, ..written });
        dir.check_original(false).expect("the same place");
    }
}

// guarantee: cluster-identity
#[test]
fn a_copy_is_refused_unless_the_operator_says_that_it_was_moved() {
    let temp = temp_dir();
    let (original, copy) = (temp.path().join("original"), temp.path().join("copy"));
    open(&original).expect("open").write_identity(identity()).expect("write");
    copy_files(&original, &copy, &["IDENTITY", "CURRENT", "LOCK"]);
    let dir = open(&copy).expect("open");
    let error = dir.check_original(false).expect_err("refused");
    assert_eq!(error.code(), "copied-directory");
    assert!(error.to_string().contains("node 3"), "{error}");
    assert!(error.help().contains("--moved"), "{}", error.help());
    dir.check_original(true).expect("moved");
    dir.check_original(false).expect("from now on it is here");
    drop(dir);
    open(&copy).expect("open").check_original(false).expect("after a restart too");

    // A renamed directory must not be mistaken for a copy.
    fs::rename(&copy, temp.path().join("renamed")).expect("rename");
    open(&temp.path().join("renamed"))
        .expect("open")
        .check_original(false)
        .expect("the same place");
}

// A file system may reuse the inode of a removed directory for the next one.
// guarantee: cluster-identity
#[test]
fn a_copy_in_the_place_of_its_removed_original_is_refused() {
    let temp = temp_dir();
    let (path, aside) = (temp.path().join("node"), temp.path().join("aside"));
    let files = ["IDENTITY", "CURRENT"];
    open(&path).expect("open").write_identity(identity()).expect("write");
    copy_files(&path, &aside, &files);
    for _ in 0..20 {
        fs::remove_dir_all(&path).expect("remove");
        copy_files(&aside, &path, &files);
        let error = open(&path).expect("open").check_original(false).expect_err("refused");
        assert_eq!(error.code(), "copied-directory");
    }
}

/// IDENTITY as release 0.1.0 wrote it.
const RELEASED: &str = "holdfast identity 1\nborn 1797613775251137518\n\
    cluster 01a28a2169a570e78d408de3d86a07a6\ndevice 65024\nincarnation 823081186941303039\n\
    inode 10012090\nnode 1\ncrc 0ff5e848\n";

// Device numbers can change, because they are assigned in detection order or at each mount.
// guarantee: cluster-identity
#[test]
fn a_released_directory_opens_also_under_another_device_number() {
    let temp = temp_dir();
    drop(open(temp.path()).expect("open"));
    let file = temp.path().join("IDENTITY");
    fs::write(&file, RELEASED).expect("write");
    let dir = open(temp.path()).expect("open");
    let released = dir.identity().expect("an identity");
    assert_eq!((released.node_id, released.incarnation), (1, 823_081_186_941_303_039));
    assert_eq!(released.dir_id.device, 65024);
    assert_eq!(dir.check_original(false).expect_err("another place").code(), "copied-directory");
    drop(dir);

    let metadata = fs::metadata(temp.path()).expect("look");
    let born = metadata.created().expect("a birth time").duration_since(UNIX_EPOCH).expect("late");
    let here = RELEASED
        .replace("10012090", &metadata.ino().to_string())
        .replace("1797613775251137518", &born.as_nanos().to_string());
    let rebooted = here.replace("device 65024", &format!("device {}", metadata.dev() + 1));
    fs::write(&file, with_checksum(&rebooted)).expect("write");
    let dir = open(temp.path()).expect("open");
    dir.check_original(false).expect("the same directory");
    // IDENTITY must still record the device number, because the previous release cannot parse it otherwise.
    let written = fs::read_to_string(&file).expect("read");
    let here = here.replace("device 65024", &format!("device {}", metadata.dev()));
    for line in here.lines().filter(|line| !line.starts_with("crc")) {
        assert!(written.lines().any(|found| found == line), "{line} is not in {written}");
    }
}

// A backup is restored into the same directory, by a tool that creates new files.
// guarantee: cluster-identity
#[test]
fn files_that_were_put_back_in_place_are_refused() {
    let temp = temp_dir();
    let (path, backup) = (temp.path().join("node"), temp.path().join("backup"));
    let dir = open(&path).expect("open");
    dir.write_identity(identity()).expect("write");
    dir.begin_life().expect("begin");
    drop(dir);
    copy_files(&path, &backup, &["IDENTITY", "CURRENT", "LIFE", "LOCK"]);
    open(&path).expect("open").check_original(false).expect("nothing was put back yet");

    fs::remove_file(path.join("IDENTITY")).expect("remove");
    copy_files(&backup, &path, &["IDENTITY"]);
    let dir = open(&path).expect("open");
    let error = dir.check_original(false).expect_err("refused");
    assert_eq!(error.code(), "copied-directory");
    assert!(error.to_string().contains("IDENTITY is not the file"), "{error}");
    assert!(error.help().contains("--moved"), "{}", error.help());
    dir.check_original(true).expect("moved");
    drop(dir);
    open(&path).expect("open").check_original(false).expect("from now on it is here");

    // Overwriting IDENTITY keeps its inode and birth time. LIFE reveals the restore, because each start recreates it.
    copy_files(&backup, &path, &["LIFE"]);
    for _ in 0..2 {
        let dir = open(&path).expect("open");
        let error = dir.check_original(false).expect_err("refused");
        assert!(error.to_string().contains("LIFE is not the file"), "{error}");
        dir.begin_life().expect("a start changes nothing about that");
    }
    open(&path).expect("open").check_original(true).expect("moved");
    open(&path).expect("open").check_original(false).expect("from now on it is here");
}

#[test]
fn a_node_without_identity_is_not_begun_anew() {
    let temp = temp_dir();
    let dir = open(temp.path()).expect("open");
    dir.write_identity(identity()).expect("write");
    drop(LogStore::open(&dir).expect("open the log"));
    drop(dir);
    fs::remove_file(temp.path().join("IDENTITY")).expect("remove");
    let dir = open(temp.path()).expect("open");
    for error in [dir.check_original(true), dir.write_identity(identity())] {
        let error = error.expect_err("refused");
        assert_eq!(error.code(), "bad-identity");
        assert!(error.to_string().contains("lost its IDENTITY"), "{error}");
        assert!(error.help().contains("join a new one"), "{}", error.help());
    }
    drop(dir);
    // The result is the same if CURRENT says that there is no log, or if CURRENT is missing.
    drop(open(&temp.path().join("new")).expect("open"));
    fs::copy(temp.path().join("new/CURRENT"), temp.path().join("CURRENT")).expect("copy");
    let error = open(temp.path()).expect("open").check_original(false).expect_err("refused");
    assert_eq!(error.code(), "bad-identity");
    fs::remove_file(temp.path().join("CURRENT")).expect("remove");
    assert_eq!(open(temp.path()).expect_err("refused").code(), "bad-identity");
    assert!(temp.path().join("raft-log/synced").exists(), "nothing was removed");
}

#[test]
fn a_founder_stays_one_until_its_cluster_has_begun() {
    let temp = temp_dir();
    let dir = open(temp.path()).expect("open");
    assert!(!dir.founds());
    dir.write_founder(identity()).expect("write");
    drop(dir);
    let dir = open(temp.path()).expect("open");
    assert!(dir.founds());
    dir.set_founded().expect("write");
    assert!(!dir.founds());
    drop(dir);
    assert!(!open(temp.path()).expect("open").founds());
}

#[test]
fn a_second_user_is_refused_and_told_who_has_it() {
    let temp = temp_dir();
    let dir = open(temp.path()).expect("open");
    let error = open(temp.path()).expect_err("refused");
    assert_eq!(error.code(), "data-dir-in-use");
    assert!(error.to_string().contains(&format!("process {}", std::process::id())), "{error}");
    let other = dir.clone();
    drop(dir);
    open(temp.path()).expect_err("a clone still holds it");
    drop(other);
    open(temp.path()).expect("free again");
}

#[test]
fn a_dead_process_leaves_no_lock() {
    let temp = temp_dir();
    open(temp.path()).expect("open");
    let mut dead = Command::new("true").spawn().expect("spawn");
    let pid = dead.id();
    dead.wait().expect("wait");
    fs::write(temp.path().join("LOCK"), format!("{pid}\n")).expect("write");
    open(temp.path()).expect("only flock counts, not the text");
}

#[test]
fn a_damaged_identity_is_refused() {
    let temp = temp_dir();
    open(temp.path()).expect("open").write_identity(identity()).expect("write");
    let file = temp.path().join("IDENTITY");
    let good = fs::read_to_string(&file).expect("read");
    let newer = with_checksum(&good.replace("identity 1", "identity 9"));
    let cases = [
        (good.replace("node 3", "node 4"), "bad-identity", "checksum"),
        (good[..20].to_owned(), "bad-identity", "crc"),
        (String::new(), "bad-identity", "does not begin"),
        (with_checksum(&good.replace("incarnation", "incantation")), "bad-identity", "missing"),
        (newer, "newer-format", "format 9"),
    ];
    for (text, code, cause) in cases {
        fs::write(&file, &text).expect("write");
        let error = open(temp.path()).expect_err("refused");
        assert_eq!(error.code(), code, "{text}");
        assert!(error.to_string().contains(cause), "{error}");
        assert!(!error.help().is_empty() && !error.cause().is_empty());
    }
    fs::write(&file, good).expect("write");
    fs::remove_file(temp.path().join("CURRENT")).expect("remove");
    assert_eq!(open(temp.path()).expect_err("refused").code(), "bad-identity");
}

fn with_checksum(text: &str) -> String {
    let body = text.split_once("crc ").expect("a checksum").0;
    format!("{body}crc {:08x}\n", crc32fast::hash(body.as_bytes()))
}

#[test]
fn a_directory_that_is_not_ours_is_left_alone() {
    let temp = temp_dir();
    fs::create_dir(temp.path().join("log")).expect("create");
    fs::write(temp.path().join("log/precious"), b"not ours").expect("write");
    let error = open(temp.path()).expect_err("refused");
    assert_eq!(error.code(), "foreign-directory");
    assert!(temp.path().join("log/precious").exists());
    let file = temp.path().join("log/precious");
    assert_eq!(open(&file).expect_err("a file").code(), "data-dir-unwritable");
}

#[test]
fn what_a_first_start_did_not_finish_is_done_again() {
    let temp = temp_dir();
    open(temp.path()).expect("open").write_identity(identity()).expect("write");
    for name in ["log", "raft-log", "state-1", ".sync-proof-7"] {
        fs::create_dir(temp.path().join(name)).expect("create");
        fs::write(temp.path().join(name).join("conf"), b"half of a file").expect("write");
    }
    fs::write(temp.path().join("IDENTITY.new"), b"half").expect("write");
    let dir = open(temp.path()).expect("open");
    LogStore::open(&dir).expect("open the log");
    StateStore::open(&dir).expect("open the state");
    assert!(!temp.path().join(".sync-proof-7").exists());
    assert!(!temp.path().join("IDENTITY.new").exists());
}

#[test]
fn a_log_that_was_used_and_is_gone_is_not_begun_anew() {
    let temp = temp_dir();
    drop(LogStore::open(&open(temp.path()).expect("open")).expect("open the log"));
    fs::remove_dir_all(temp.path().join("raft-log")).expect("remove");
    let error = LogStore::open(&open(temp.path()).expect("open")).err().expect("refused");
    assert_eq!(error.code(), "store-missing");
    assert!(!temp.path().join("raft-log").exists());
}

// This test binary links the library in the same way as the shipped binary.
// guarantee: durable-writes
#[test]
fn a_binary_that_links_the_library_syncs_for_real() {
    let temp = temp_dir();
    let before = sync::count();
    sync::prove(temp.path()).expect("proved");
    assert!(sync::count() > before);
    assert_eq!(sync::failed(), None);
}
