//! Names as the command line spells them: nodes, objects, fences, keys of variables, local clusters.

use std::convert::Infallible;
use std::fmt;
use std::str::FromStr;

use holdfast_client::stm::{Key, KeyError, Part};
pub(crate) use holdfast_node::words::node_name;

/// A node: `n2`, `2`, or whoever leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeRef {
    /// The leader at the time of the call.
    Leader,
    /// The node of that id.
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

/// An object: `class/name`, or `name` in the class `cli`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ObjectName {
    /// The class; `cli` if it was left out.
    pub(crate) class: String,
    /// The name; may hold further slashes.
    pub(crate) name: String,
}

impl FromStr for ObjectName {
    type Err = Infallible;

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

/// A claim of a change source or a lock: its name and the fence that was granted with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FenceRef {
    /// May hold colons.
    pub(crate) name: String,
    /// The fencing token.
    pub(crate) token: u64,
}

impl FromStr for FenceRef {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let wanted = || "write a fence as git-main:12".to_owned();
        let (name, token) = text.rsplit_once(':').ok_or_else(wanted)?;
        let token = token.parse().map_err(|_| wanted())?;
        Ok(Self { name: name.to_owned(), token })
    }
}

/// The key of a variable: a Python literal, or else the text that it is.
///
/// A word that looks like a number is one only if it is spelt as that number is printed. `7` and `1.5` are
/// numbers; `007`, `1.10` and `12e4567` are refused, because they may be names that would collide with others.
/// The same holds inside a tuple.
pub(crate) fn parse_key(word: &str) -> Result<Key, String> {
    let key = word.parse().map_err(|error: KeyError| error.to_string())?;
    check_numbers(word).map(|()| key)
}

/// The key that a text begins with, and what is behind it.
pub(crate) fn split_key(text: &str) -> Result<(Key, &str), String> {
    let (key, rest) = Key::split_from(text).map_err(|error| error.to_string())?;
    check_numbers(&text[..text.len() - rest.len()])?;
    Ok((key, rest))
}

/// Checks a key that has been read: the word itself, or each part of a tuple that is not in quotes.
fn check_numbers(key: &str) -> Result<(), String> {
    if !key.starts_with('(') {
        return check_number(key, |text| format!(" (\"{text}\" in a shell)"));
    }
    let (mut unquoted, mut quote, mut characters) = (String::new(), None, key.chars());
    while let Some(c) = characters.next() {
        match (quote, c) {
            (None, '\'' | '"') => quote = Some(c),
            (None, _) => unquoted.push(c),
            (Some(_), '\\') => _ = characters.next(),
            (Some(open), _) => quote = quote.filter(|_| c != open),
        }
    }
    unquoted
        .split(['(', ',', ')'])
        .try_for_each(|word| check_number(word.trim(), |_| String::new()))
}

fn check_number(word: &str, hint: fn(&Part) -> String) -> Result<(), String> {
    let Ok(part @ (Part::Int(_) | Part::Float(_))) = word.trim().parse::<Part>() else {
        return Ok(());
    };
    let number = part.to_string();
    if number == word {
        return Ok(());
    }
    let text = Part::from(word);
    Err(format!(
        "{word:?} may be a text or a number: write {text} for the text{}, {number} for the number",
        hint(&text)
    ))
}

/// The name of a local cluster; a directory is called by it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LocalName(String);

impl LocalName {
    /// Longest name, in bytes; a directory name must stay well below 255.
    const BYTES_MAX: usize = 64;

    /// The name of the cluster that is meant when none is named.
    pub(crate) fn default_name() -> Self {
        Self("default".to_owned())
    }

    /// The name as text.
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether this is the cluster that is meant when none is named.
    pub(crate) fn is_default(&self) -> bool {
        self.0 == "default"
    }
}

impl FromStr for LocalName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        if text.is_empty() || text.len() > Self::BYTES_MAX {
            return Err(format!("{} bytes, 1 to {} are allowed", text.len(), Self::BYTES_MAX));
        }
        if text.starts_with('.') || !text.chars().all(plain) {
            return Err("use letters, digits, dashes, underscores and inner dots".to_owned());
        }
        Ok(Self(text.to_owned()))
    }
}

impl fmt::Display for LocalName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    //! How names are spelt, and what is refused.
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

    #[test]
    fn fences() {
        let fence = "git:main:12".parse::<FenceRef>().unwrap();
        assert_eq!((fence.name.as_str(), fence.token), ("git:main", 12));
        assert!("git-main".parse::<FenceRef>().is_err());
        assert!("git-main:x".parse::<FenceRef>().is_err());
    }

    /// Different names that look like numbers were the same key.
    #[test]
    fn keys_are_numbers_only_as_numbers_are_printed() {
        for word in ["7", "-7", "1.5", "7.0", "1e999", "True", "None", "balance", "'007'", "7a"] {
            assert_eq!(parse_key(word), Ok(word.parse().unwrap()), "{word}");
        }
        for word in ["192.168.0.1", "2026-11-26", "1__0", "inf", "0b1", "true", " x", ""] {
            assert_eq!(parse_key(word), Ok(Key::new(word).unwrap()), "{word}");
        }
        for (word, number) in [
            ("007", "7"),
            ("1.10", "1.1"),
            ("12e4567", "1e999"),
            ("-12e4567", "-1e999"),
            ("1_000", "1000"),
            ("+1", "1"),
            ("0x10", "16"),
            ("1e5", "100000.0"),
            (".5", "0.5"),
            ("5.", "5.0"),
            ("-0", "0"),
            (" 7", "7"),
            ("7 ", "7"),
            ("123456789012345678.0", "1.2345678901234568e17"),
        ] {
            let why = parse_key(word).unwrap_err();
            assert!(why.contains(&format!("write '{word}' for the text")), "{why}");
            assert!(why.ends_with(&format!("{number} for the number")), "{why}");
        }
        assert_eq!(split_key("7 1"), Ok((Key::new(7).unwrap(), " 1")));
        assert_eq!(split_key("('007', 1) 1"), Ok((Key::new(("007", 1)).unwrap(), " 1")));
        assert!(split_key("007 1").is_err());
    }

    /// `('v', 1.10)` was the key `('v', 1.1)`.
    #[test]
    fn numbers_in_tuples_are_checked_too() {
        for word in ["('v', 1.1)", "( 7 ,-2.5,)", "('1.10', b\"007\")", r"('\', 1.10, ', None)"] {
            assert_eq!(parse_key(word), Ok(word.parse().unwrap()), "{word}");
        }
        for word in ["('v', 1.10)", "(1.10,)", r#"('\\', ("'", 1.10))"#] {
            let why = parse_key(word).unwrap_err();
            assert!(why.ends_with("write '1.10' for the text, 1.1 for the number"), "{why}");
            assert_eq!(split_key(&format!("{word} 1")), Err(why));
        }
        assert!(split_key("('v', 1) 1.10").is_ok());
    }

    #[test]
    fn local_names_cannot_leave_their_directory() {
        assert!("a.b-c_1".parse::<LocalName>().is_ok());
        for wrong in ["", ".", "..", "a/b", ".hidden", "a b"] {
            assert!(wrong.parse::<LocalName>().is_err(), "{wrong}");
        }
        assert!("x".repeat(64).parse::<LocalName>().is_ok());
        assert!("x".repeat(65).parse::<LocalName>().is_err());
    }
}
