//! Embeds the git commit for `holdfast version`.
//!
//! Outside a git checkout, the build takes the commit from `HOLDFAST_COMMIT`, and records none if that is unset.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=HOLDFAST_COMMIT");
    // Without this check, a copy of the sources inside another repository would get that repository's commit.
    let is_checkout = Path::new("../.git").exists();
    if std::env::var_os("HOLDFAST_COMMIT").is_some() || !is_checkout {
        return;
    }
    let Some(commit) = git(&["rev-parse", "--short=7", "HEAD"]) else { return };
    println!("cargo::rustc-env=HOLDFAST_COMMIT={commit}");
    // Rebuild when the commit changes: `git commit` updates the reflog or branch, and `git checkout` updates HEAD.
    let branch = git(&["symbolic-ref", "HEAD"]);
    for name in ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref()) {
        let path = git(&["rev-parse", "--git-path", name]);
        // Cargo would rebuild every time if a watched file were missing.
        if let Some(path) = path.filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
}

/// The output of a git command; `None` if git is missing or fails.
fn git(args: &[&str]) -> Option<String> {
    let ended = Command::new("git").args(args).output().ok()?;
    ended.status.success().then(|| String::from_utf8_lossy(&ended.stdout).trim().to_owned())
}
