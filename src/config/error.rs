//! The origin of a value, and configuration errors in one line each.

use std::{fmt, path::PathBuf};

/// Where a value was set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// On the command line.
    Flag,
    /// In this environment variable.
    Variable(String),
    /// In this file, at this path of keys.
    File {
        /// The file, as the user named it.
        file: PathBuf,
        /// For people: `hold_ms`, `nodes.n1.port`.
        at: String,
    },
    /// In the data directory, which belongs to the node of this name.
    Directory(PathBuf),
    /// Not set: the name of the host is used.
    HostName,
    /// In a request to the running server.
    Request,
    /// Not set: the default is used.
    Default,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag => f.write_str("flag"),
            Self::Variable(name) => f.write_str(name),
            Self::File { file, at } => write!(f, "{}: {at}", file.display()),
            Self::Directory(directory) => write!(f, "directory {}", directory.display()),
            Self::HostName => f.write_str("default: the host's name"),
            Self::Request => f.write_str("admin/config"),
            Self::Default => f.write_str("default"),
        }
    }
}

/// A value and its origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sourced<T> {
    /// The value.
    pub value: T,
    /// Its origin.
    pub origin: Origin,
}

/// An error in a configuration, in one line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigError {
    /// The key, in the spelling of the file.
    pub key: String,
    /// The error, as a sentence fragment after the key.
    pub reason: String,
    /// The origin of the value; `None` if a value is missing.
    pub origin: Option<Origin>,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.key, self.reason)?;
        match &self.origin {
            Some(Origin::Flag) => write!(f, " (from --{})", self.key.replace('_', "-")),
            Some(origin) => write!(f, " (from {origin})"),
            None => Ok(()),
        }
    }
}

/// All errors in a configuration, at least one. Nothing has been written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigErrors(pub Vec<ConfigError>);

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, error) in self.0.iter().enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            error.fmt(f)?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigErrors {}

impl ConfigErrors {
    /// Creates a list with one error without an origin.
    pub(super) fn one(key: impl Into<String>, reason: impl Into<String>) -> Self {
        Self(vec![ConfigError { key: key.into(), reason: reason.into(), origin: None }])
    }
}
