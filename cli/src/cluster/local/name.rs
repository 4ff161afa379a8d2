//! The name of a local cluster.

use std::fmt;
use std::str::FromStr;

use clap::Args;

use crate::words::COMMON;

/// Selects a local cluster.
#[derive(Debug, Clone, Args)]
pub(crate) struct LocalNameArgs {
    /// Name of the local cluster
    #[arg(id = "local_name", long = "name", value_name = "NAME", global = true)]
    #[arg(help_heading = COMMON)]
    #[arg(env = "HOLDFAST_NAME", default_value = "default")]
    pub(crate) name: LocalName,
}

/// The name of a local cluster, also used as a directory name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LocalName(String);

impl LocalName {
    /// Maximum length of a cluster name. It is used as a directory name, so it must stay well below 255 bytes.
    const BYTES_MAX: usize = 64;

    /// The name of the default cluster.
    pub(crate) fn default_name() -> Self {
        Self("default".to_owned())
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether this is the default cluster.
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
    use super::*;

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
