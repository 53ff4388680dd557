//! Finds the data directory of a node that was given no name.
//!
//! A new node without a name is named after its host. But the host's name is no identity: a recreated container
//! has another one, with the same volume. So a directory that already has a name keeps it.

use std::path::{Path, PathBuf};

use super::{ConfigError, ConfigErrors, Origin, ProcessEnvironment, RawConfig, Sourced, parse};

/// Where to search for the data directory of a node without a `node_id`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DataDirSearch {
    /// The directory in `data_dir`.
    Directory(PathBuf),
    /// One of the directories in this folder, each named after its node.
    Folder {
        /// `quorate` in the user's data folder.
        folder: PathBuf,
        /// The name of a new node.
        fresh: String,
    },
}

impl DataDirSearch {
    /// Returns where to look; `None` if the node has a `node_id`, or there is no place to look.
    pub fn new(raw: &RawConfig, environment: &ProcessEnvironment) -> Option<Self> {
        if raw.values.contains_key("node_id") {
            return None;
        }
        if let Some(given) = raw.values.get("data_dir") {
            return Some(Self::Directory(PathBuf::from(&given.value)));
        }
        let folder = nodes_folder(environment)?;
        Some(Self::Folder { folder, fresh: fresh_name(environment) })
    }

    /// Returns the error for a folder with the directories of several nodes when none was chosen.
    pub fn several(folder: &Path, names: &[String]) -> ConfigErrors {
        let reason = format!(
            "is required: {} has the directories of {}; choose one with --node-id",
            folder.display(),
            names.join(", ")
        );
        ConfigErrors(vec![ConfigError { key: "node_id".into(), reason, origin: None }])
    }
}

impl RawConfig {
    /// Sets the node's name to that in its directory.
    #[must_use]
    pub fn named_by(&self, directory: &Path, node_id: String) -> Self {
        let mut named = self.clone();
        let origin = Origin::Directory(directory.to_owned());
        named.values.insert("node_id", Sourced { value: node_id, origin });
        named
    }
}

/// Returns the folder for the data directories of nodes without a `data_dir`.
pub(super) fn nodes_folder(environment: &ProcessEnvironment) -> Option<PathBuf> {
    environment.data_folder().map(|folder| folder.join("quorate"))
}

/// Returns the name of a new node without a `node_id`: the host's name if valid, else `n1`.
pub(super) fn fresh_name(environment: &ProcessEnvironment) -> String {
    let host_name = environment.host_name.as_deref();
    host_name.and_then(|name| parse::node_id(name).ok()).unwrap_or_else(|| "n1".into())
}

#[cfg(test)]
mod tests {
    use super::{super::*, *};

    fn environment() -> ProcessEnvironment {
        let variables = [("XDG_DATA_HOME".to_owned(), "/x".to_owned())].into();
        ProcessEnvironment { variables, host_name: Some("box".into()) }
    }

    fn raw(flags: &[(&'static str, &str)]) -> RawConfig {
        let flags: Vec<FlagSetting> =
            flags.iter().map(|(key, value)| (*key, (*value).into())).collect();
        RawConfig::layered(Audience::Server, &flags, ConfigFile::default(), &environment())
    }

    #[test]
    fn only_a_node_without_a_name_is_looked_for() {
        let of = |flags: &[_]| DataDirSearch::new(&raw(flags), &environment());
        assert_eq!(of(&[("node_id", "a")]), None);
        assert_eq!(of(&[("data_dir", "/d")]), Some(DataDirSearch::Directory("/d".into())));
        let folder = DataDirSearch::Folder { folder: "/x/quorate".into(), fresh: "box".into() };
        assert_eq!(of(&[]), Some(folder));
    }

    #[test]
    fn a_name_that_the_directory_gave_is_shown_with_it() {
        let named = raw(&[]).named_by(Path::new("/x/quorate/old"), "old".into());
        let config = Config::resolve(&named, &environment()).unwrap();
        assert_eq!((config.node_id.as_str(), config.data_dir), ("old", "/x/quorate/old".into()));
        assert_eq!(config.derived.named_by.to_string(), "directory /x/quorate/old");
        let fresh = Config::resolve(&raw(&[]), &environment()).unwrap();
        assert_eq!(fresh.node_id, "box");
        assert_eq!(fresh.derived.named_by.to_string(), "default: the host's name");
    }
}
