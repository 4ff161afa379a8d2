//! Runs the program itself. Because this test exists, `cargo test` builds the program before it runs any test.

#![cfg(test)]

use std::process::Command;

use serde_json::Value;

fn output(args: &[&str]) -> String {
    let mut program = Command::new(env!("CARGO_BIN_EXE_holdfast"));
    let ended = program.env_clear().args(args).output().unwrap();
    assert!(ended.status.success(), "{ended:?}");
    String::from_utf8(ended.stdout).unwrap()
}

#[test]
fn the_version_names_the_commit_if_the_build_knows_it() {
    let json: Value = serde_json::from_str(&output(&["version", "-o", "json"])).unwrap();
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(json["version"], version);
    let expected = if json["commit"].is_null() {
        format!("holdfast {version}\n")
    } else {
        let commit = json["commit"].as_str().filter(|commit| !commit.is_empty()).unwrap();
        format!("holdfast {version} (commit {commit})\n")
    };
    assert_eq!(output(&["version"]), expected);
}
