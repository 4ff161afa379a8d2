//! The names of nodes and objects on the command line.

use std::fmt;
use std::str::FromStr;

use super::node_name;

/// A command-line argument that selects a node: by id (`n2` or `2`), or as the current leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeRef {
    /// The leader at the time of the call.
    Leader,
    /// The node with this id.
    Id(u64),
}

impl FromStr for NodeRef {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "leader" {
            return Ok(Self::Leader);
        }
        match text.strip_prefix('n').unwrap_or(text).parse() {
            Ok(id) if id > 0 => Ok(Self::Id(id)),
            _ => Err("write a node as n2, or leader".to_owned()),
        }
    }
}

impl fmt::Display for NodeRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader => f.write_str("leader"),
            Self::Id(id) => f.write_str(&node_name(*id)),
        }
    }
}

/// A command-line argument that names an object, written `class/name`. A bare `name` means `cli/name`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ObjectName {
    /// The object's class. Defaults to `cli` if the argument has no `class/` prefix.
    pub(crate) class: String,
    /// The object's name, which may contain further slashes.
    pub(crate) name: String,
}

impl FromStr for ObjectName {
    type Err = !;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (class, name) = text.split_once('/').unwrap_or(("cli", text));
        Ok(Self { class: class.to_owned(), name: name.to_owned() })
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.class, self.name)
    }
}

#[cfg(test)]
mod tests {
    //! Tests of valid and invalid names.
    use super::*;

    #[test]
    fn nodes() {
        assert_eq!("leader".parse(), Ok(NodeRef::Leader));
        assert_eq!("n2".parse(), Ok(NodeRef::Id(2)));
        assert_eq!("2".parse(), Ok(NodeRef::Id(2)));
        for wrong in ["", "n", "n0", "nn2", "-1", "follower"] {
            assert!(wrong.parse::<NodeRef>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn objects_have_the_class_cli_if_it_is_left_out() {
        let spelt = |text: &str| text.parse::<ObjectName>().unwrap().to_string();
        assert_eq!(spelt("demo"), "cli/demo");
        assert_eq!(spelt("poller/git-main"), "poller/git-main");
        assert_eq!(spelt("poller/a/b"), "poller/a/b");
    }
}
