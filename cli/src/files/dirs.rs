//! Expands `~` in the paths of data directories.
//!
//! A shell expands `~` only at the start of a word. Paths from configuration files, unit files and `--data-dir=~/x`
//! therefore still contain `~`, although the user means the home directory. Older releases created a directory
//! literally named `~`. Such a directory stays in use if it holds a node's data.

use std::fs;
use std::path::{Path, PathBuf};

use super::input;
use crate::output::{Code, Failure, Outcome};
use crate::system::environment;

/// The file that marks a node's data directory.
const IDENTITY: &str = "IDENTITY";

/// Returns the absolute path of a data directory, with a leading `~` expanded.
pub(crate) fn data_dir(dir: &Path) -> Outcome<PathBuf> {
    refuse_dash(dir)?;
    data_dir_of(dir, environment::absolute_path("HOME"))
}

/// Refuses `-` as a directory name. A user who passes `-` expects standard output. Creating a directory named `-` would
/// leave secrets on disk without the user's knowledge.
pub(crate) fn refuse_dash(dir: &Path) -> Outcome<()> {
    match input::is_dash(dir) && !dir.is_dir() {
        true => {
            Err(Failure::new(Code::Usage, "- means stdin or stdout, but a directory is needed")
                .help("name a directory; one that is called - is written ./-"))
        }
        false => Ok(()),
    }
}

fn data_dir_of(dir: &Path, home: Option<PathBuf>) -> Outcome<PathBuf> {
    let literal = std::path::absolute(dir).map_err(|error| Failure::file("use", dir, &error))?;
    let Ok(below) = dir.strip_prefix("~") else { return Ok(literal) };
    if holds_nodes(&literal) {
        return Ok(literal);
    }
    home.map(|home| home.join(below)).ok_or_else(|| {
        let what = format!("{} is below a home directory that is not known", dir.display());
        Failure::new(Code::BadConfig, what)
            .cause("HOME does not hold an absolute path")
            .help("write the whole path")
    })
}

/// Whether a directory is a node's data directory, or contains the data directories of a local cluster.
fn holds_nodes(dir: &Path) -> bool {
    let is_node = |dir: &Path| dir.join(IDENTITY).exists();
    is_node(dir)
        || fs::read_dir(dir).is_ok_and(|inside| inside.flatten().any(|dir| is_node(&dir.path())))
}

#[cfg(test)]
mod tests {
    //! Tests of `~` expansion.
    use super::*;

    #[test]
    fn a_tilde_is_the_home_directory_unless_data_lies_in_the_folder_of_that_name() {
        let home = || Some(PathBuf::from("/home/me"));
        let dir = |dir: &str| data_dir_of(Path::new(dir), home()).unwrap();
        assert_eq!(dir("~/holdfast"), PathBuf::from("/home/me/holdfast"));
        assert_eq!(dir("/srv/~/x"), PathBuf::from("/srv/~/x"));
        assert!(dir("~other/x").ends_with("~other/x") && dir("x").ends_with("x"));
        let failure = data_dir_of(Path::new("~/x"), None).unwrap_err();
        assert_eq!(failure.code, Code::BadConfig);

        let old = tempfile::tempdir().unwrap();
        assert!(!holds_nodes(old.path()));
        fs::create_dir(old.path().join("n1")).unwrap();
        fs::write(old.path().join("n1").join(IDENTITY), "").unwrap();
        assert!(holds_nodes(old.path()) && holds_nodes(&old.path().join("n1")));
    }
}
