//! Collects the value of each setting from flags, environment and file, with its origin.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use super::{
    Audience, ConfigErrors, ConfigFile, Origin, ProcessEnvironment, Sourced,
    settings::{SettingDefinition, settings},
};

/// A given flag: the setting's key and the value.
pub type FlagSetting = (&'static str, String);

/// The given values, not checked yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RawConfig {
    pub(super) values: BTreeMap<&'static str, Sourced<String>>,
    pub(super) file: ConfigFile,
}

/// A line of `--print-config`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExplainedSetting {
    /// The setting.
    pub key: &'static str,
    /// Its final value.
    pub value: String,
    /// Its origin.
    pub origin: Origin,
}

impl RawConfig {
    /// Reads the configuration file, if any, and merges all sources. The file is `config`, else that of
    /// `QUEUE_CONFIG`, else, for a client, `queue/config.toml` in the user's configuration folder if it exists.
    ///
    /// # Errors
    /// All errors in the file's structure.
    pub fn load(
        side: Audience,
        flags: &[FlagSetting],
        config: Option<&Path>,
        environment: &ProcessEnvironment,
    ) -> Result<Self, ConfigErrors> {
        let named = config.map(PathBuf::from);
        let named = named.or_else(|| environment.variable("QUEUE_CONFIG").map(PathBuf::from));
        let path = named.or_else(|| match side {
            Audience::Server => None,
            Audience::Client => Some(environment.config_folder()?.join("queue/config.toml"))
                .filter(|path| path.exists()),
        });
        let file = path.map(|path| ConfigFile::read(&path)).transpose()?.unwrap_or_default();
        Ok(Self::layered(side, flags, file, environment))
    }

    /// Returns the value of a setting as it was given, unchecked.
    pub fn value(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(|given| given.value.as_str())
    }

    /// Merges the sources: flags override the environment, which overrides the file.
    pub fn layered(
        side: Audience,
        flags: &[FlagSetting],
        file: ConfigFile,
        environment: &ProcessEnvironment,
    ) -> Self {
        let mut values = BTreeMap::new();
        for setting in settings(side) {
            let given = flags
                .iter()
                .find(|(key, _)| *key == setting.key)
                .map(|(_, value)| Sourced { value: value.clone(), origin: Origin::Flag })
                .or_else(|| from_environment(setting, environment))
                .or_else(|| from_file(setting, &file));
            values.extend(given.map(|given| (setting.key, trimmed(given))));
        }
        Self { values, file }
    }
}

/// Removes the line break that a value from a secret's file or a script can end with.
fn trimmed(given: Sourced<String>) -> Sourced<String> {
    Sourced { value: given.value.trim().to_owned(), ..given }
}

fn from_environment(
    setting: &SettingDefinition,
    environment: &ProcessEnvironment,
) -> Option<Sourced<String>> {
    setting.variables().find_map(|name| {
        let value =
            environment.variable(&name).filter(|value| !value.trim().is_empty())?.to_owned();
        Some(Sourced { value, origin: Origin::Variable(name) })
    })
}

fn from_file(setting: &SettingDefinition, file: &ConfigFile) -> Option<Sourced<String>> {
    let value = file.values.get(setting.key)?.clone();
    let origin = Origin::File { file: file.path.clone(), at: setting.key.into() };
    Some(Sourced { value, origin })
}
