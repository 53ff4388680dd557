//! The settings that can change while a server runs.

use super::{
    Audience, ConfigError, ExplainedSetting, Origin,
    settings::{setting, settings},
};

/// The settings that can change while a node runs; the others need a restart.
pub const CHANGEABLE: [&str; 3] = ["hold_ms", "hold_upgrade", "log"];

/// A valid change of settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SettingsChange {
    /// The new [`super::Config::hold_ms`].
    pub hold_ms: Option<u64>,
    /// The new [`super::Config::hold_upgrade`].
    pub hold_upgrade: Option<bool>,
    /// The new [`super::Config::log`].
    pub log: Option<String>,
}

impl SettingsChange {
    /// Checks values by key, in the format of flags.
    ///
    /// # Errors
    /// The first error. Then nothing may be changed.
    pub fn resolve<'a>(
        values: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, ConfigError> {
        let mut change = Self::default();
        for (key, value) in values {
            let error = |reason| ConfigError { key: key.to_owned(), reason, origin: None };
            let setting = setting(key).filter(|_| CHANGEABLE.contains(&key));
            let setting = setting.ok_or_else(|| error(refusal_reason(key)))?;
            let value = setting.check(value).map_err(error)?;
            match key {
                "hold_ms" => change.hold_ms = value.parse().ok(),
                "hold_upgrade" => change.hold_upgrade = value.parse().ok(),
                _ => change.log = Some(value),
            }
        }
        Ok(change)
    }

    /// Updates the list of settings that users see.
    pub fn enter(&self, explained: &mut [ExplainedSetting]) {
        let hold_ms = self.hold_ms.map(|hold_ms| hold_ms.to_string());
        let hold_upgrade = self.hold_upgrade.map(|is_held| is_held.to_string());
        let values = [("hold_ms", &hold_ms), ("hold_upgrade", &hold_upgrade), ("log", &self.log)];
        for (key, value) in values {
            let line = explained.iter_mut().find(|line| line.key == key);
            if let (Some(line), Some(value)) = (line, value) {
                line.value.clone_from(value);
                line.origin = Origin::Request;
            }
        }
    }
}

fn refusal_reason(key: &str) -> String {
    if settings(Audience::Server).iter().any(|setting| setting.key == key) {
        "can't change while the node runs: restart it with the new value".into()
    } else {
        "isn't a server setting".into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_can_change_is_checked_as_a_flag_is() {
        let values = [("hold_ms", "2s"), ("hold_upgrade", "false"), ("log", "WARNING")];
        let expected = SettingsChange {
            hold_ms: Some(2000),
            hold_upgrade: Some(false),
            log: Some("warn".into()),
        };
        assert_eq!(SettingsChange::resolve(values).unwrap(), expected);
        assert_eq!(SettingsChange::resolve([("hold_ms", "1h")]).unwrap_err().key, "hold_ms");
        assert!(SettingsChange::resolve([("log", "loud")]).unwrap_err().reason.contains("`loud`"));
    }

    #[test]
    fn every_other_setting_needs_a_restart_and_the_rest_is_none() {
        for (side, reason) in
            [(Audience::Server, "restart it"), (Audience::Client, "isn't a server setting")]
        {
            for setting in
                settings(side).iter().filter(|setting| !CHANGEABLE.contains(&setting.key))
            {
                let error = SettingsChange::resolve([(setting.key, "1")]).unwrap_err();
                assert!(error.reason.contains(reason), "{error}");
            }
        }
        assert!(
            SettingsChange::resolve([("holdms", "1")])
                .unwrap_err()
                .reason
                .contains("isn't a server setting")
        );
    }

    #[test]
    fn a_change_shows_where_it_came_from() {
        let line =
            |key, value: &str| ExplainedSetting { key, value: value.into(), origin: Origin::Flag };
        let mut explained = [line("hold_ms", "5000"), line("log", "info")];
        SettingsChange { hold_ms: Some(7), ..SettingsChange::default() }.enter(&mut explained);
        assert_eq!((explained[0].value.as_str(), &explained[0].origin), ("7", &Origin::Request));
        assert_eq!(explained[1], line("log", "info"));
    }
}
