//! The environment of the process. Read once, in `main`; everything else is a function of it.

use std::{collections::BTreeMap, path::PathBuf};

/// The environment variables and the host's name.
#[derive(Debug, Clone, Default)]
pub struct ProcessEnvironment {
    /// The environment variables that are valid text.
    pub variables: BTreeMap<String, String>,
    /// The host's name, if it has one.
    pub host_name: Option<String>,
}

impl ProcessEnvironment {
    /// Reads the environment of this process.
    pub fn current() -> Self {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
            .collect();
        let host_name = rustix::system::uname().nodename().to_str().ok().map(str::to_owned);
        Self { variables, host_name }
    }

    /// Returns a variable's value, unless it is empty.
    pub fn variable(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Returns the folder for a user's data: `$XDG_DATA_HOME`, else `~/.local/share`.
    pub fn data_folder(&self) -> Option<PathBuf> {
        self.user_folder("XDG_DATA_HOME", ".local/share")
    }

    /// Returns the folder for a user's settings: `$XDG_CONFIG_HOME`, else `~/.config`.
    pub fn config_folder(&self) -> Option<PathBuf> {
        self.user_folder("XDG_CONFIG_HOME", ".config")
    }

    /// Returns the folder for temporary files: `$TMPDIR`, else `/tmp`.
    pub fn temporary_folder(&self) -> PathBuf {
        self.variable("TMPDIR").unwrap_or("/tmp").into()
    }

    fn user_folder(&self, variable: &str, below_home: &str) -> Option<PathBuf> {
        let home = || self.variable("HOME").map(|home| PathBuf::from(home).join(below_home));
        self.variable(variable).map(PathBuf::from).or_else(home)
    }
}
