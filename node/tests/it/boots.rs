//! Tests what a data directory remembers across restarts: the starts of its own node, and those of other nodes.

use std::fs;
use std::path::Path;

use holdfast_node::store::{DataDir, HeardOf};

use super::open_dir;

fn open(path: &Path) -> DataDir {
    open_dir(path).expect("open")
}

#[test]
fn starts_are_counted() {
    let temp = tempfile::tempdir().expect("a directory");
    for start in 1..4 {
        assert_eq!(open(temp.path()).begin_life().expect("begin"), start);
    }
    let text = fs::read_to_string(temp.path().join("LIFE")).expect("read");
    assert!(text.starts_with("holdfast life 1\ncopy no\nfile_born "), "{text}");
}

#[test]
fn what_was_forgotten_stays_so() {
    let temp = tempfile::tempdir().expect("a directory");
    let dir = open(temp.path());
    assert_eq!(dir.forgot(), None);
    dir.begin_life().expect("begin");
    dir.set_forgot("n2 has heard of start 9,\nthis is start 3").expect("write");
    dir.set_forgot("something else").expect("write");
    drop(dir);
    let dir = open(temp.path());
    dir.begin_life().expect("begin");
    assert_eq!(dir.forgot().as_deref(), Some("n2 has heard of start 9, this is start 3"));
}

#[test]
fn the_latest_start_of_each_node_is_remembered() {
    let temp = tempfile::tempdir().expect("a directory");
    let dir = open(temp.path());
    let file = temp.path().join("HEARD");
    let heard = HeardOf { incarnation: u64::MAX, starts: 3, nonce: 5, durable: None };
    assert_eq!(dir.heard(2), None);
    dir.hear(2, heard).expect("write");
    let modified = || fs::metadata(&file).expect("look").modified().expect("a time");
    let before = modified();
    dir.hear(2, heard).expect("nothing to write");
    dir.hear(2, HeardOf { starts: 2, ..heard }).expect("nothing to write");
    assert_eq!((dir.heard(2), modified()), (Some(heard), before));
    dir.hear(3, HeardOf { starts: 1, ..heard }).expect("write");
    dir.hear(2, HeardOf { starts: 4, nonce: 6, ..heard }).expect("write");
    drop(dir);
    let dir = open(temp.path());
    assert_eq!(dir.heard(2), Some(HeardOf { starts: 4, nonce: 6, ..heard }));
    assert_eq!(dir.heard(3), Some(HeardOf { starts: 1, ..heard }));
    assert_eq!(dir.heard(4), None);
}

#[test]
fn damaged_records_are_refused() {
    for name in ["LIFE", "HEARD"] {
        let temp = tempfile::tempdir().expect("a directory");
        let dir = open(temp.path());
        dir.begin_life().expect("begin");
        dir.hear(2, HeardOf { incarnation: 1, starts: 1, nonce: 1, durable: None }).expect("write");
        drop(dir);
        let file = temp.path().join(name);
        let text = fs::read_to_string(&file).expect("read");
        fs::write(&file, text.replace('1', "2")).expect("write");
        let error = open_dir(temp.path()).expect_err("refused");
        assert_eq!(error.code(), "bad-identity", "{error}");
    }
}

#[test]
fn a_deleted_heard_is_noticed_until_the_next_boot() {
    let temp = tempfile::tempdir().expect("a directory");
    assert!(!open(temp.path()).has_lost_heard());
    open(temp.path()).begin_life().expect("begin");
    assert!(!open(temp.path()).has_lost_heard());
    fs::remove_file(temp.path().join("HEARD")).expect("remove");
    assert!(open(temp.path()).has_lost_heard());
    open(temp.path()).begin_life().expect("begin");
    assert!(!open(temp.path()).has_lost_heard());
}
