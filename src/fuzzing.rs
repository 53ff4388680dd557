//! The fuzz target of this crate. `fuzz/README.md` says how to run it.

use std::path::Path;

use membership::Keyring;
use quorate::http::FileTokens;

use crate::config::{Audience, Config, ConfigFile, ProcessEnvironment, RawConfig, text_of};

/// Reads `bytes` as each file that an operator writes: the configuration (YAML and TOML), access tokens and keys. A server
/// that gets its settings as flags must have the same settings.
pub fn settings(bytes: &[u8]) {
    let Ok(text) = &text_of(bytes) else { return };
    _ = FileTokens::parse(text);
    if let Ok(keyring) = Keyring::parse(text) {
        let lines = keyring.keys().iter().map(|key| {
            let digits = key.iter().map(|byte| format!("{byte:02X}"));
            digits.collect::<String>() + "\n"
        });
        assert!(Keyring::parse(&lines.collect::<String>()).is_ok_and(|again| again == keyring));
    }
    let home = ("HOME".to_owned(), "/home/of-nobody".to_owned());
    let environment = ProcessEnvironment { variables: [home].into(), host_name: None };
    for name in ["cluster.yaml", "cluster.toml"] {
        let Ok(file) = ConfigFile::parse(Path::new(name), text) else { continue };
        let with_flags = |flags: &[_]| {
            let raw = RawConfig::layered(Audience::Server, flags, file.clone(), &environment);
            Config::resolve(&raw, &environment)
        };
        let Ok(config) = with_flags(&[]) else { continue };
        let explained = &config.derived.explained;
        let flags: Vec<_> = explained
            .iter()
            .map(|explained_setting| (explained_setting.key, explained_setting.value.clone()))
            .collect();
        let again = with_flags(&flags).expect("the settings were accepted from the file");
        let again = again
            .derived
            .explained
            .iter()
            .map(|explained_setting| (explained_setting.key, explained_setting.value.clone()));
        assert_eq!(again.collect::<Vec<_>>(), flags);
    }
}

#[cfg(test)]
#[path = "../fuzz/replay.rs"]
mod replay;

#[cfg(test)]
mod tests {
    use super::{replay::replay, *};

    #[test]
    fn the_corpus_finds_nothing() {
        replay("settings", settings);
    }
}
