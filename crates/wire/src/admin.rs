//! Requests and responses of `/admin/`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{ApiError, fields::Fields, schema::DurationMs};

/// The response to `POST /admin/shutdown`. The server sends it before it stops.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ShutdownResponse {
    /// `shutting_down`.
    pub status: String,
    /// This server's name.
    pub node_id: String,
}

/// The response to `POST /admin/snapshot`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotResponse {
    /// `written`.
    pub status: String,
    /// This server's name.
    pub node_id: String,
    /// The last log index in the snapshot.
    pub log_index: u64,
}

/// The response to `POST /admin/compact`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CompactResponse {
    /// `compacted`.
    pub status: String,
    /// This server's name.
    pub node_id: String,
}

/// The response to `POST /admin/backup/confirm`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ConfirmBackupResponse {
    /// `confirmed`.
    pub status: String,
    /// This server's name.
    pub node_id: String,
    /// The voters that didn't respond when the backup asked them for damaged payloads. They may have good copies.
    pub unreachable: Vec<String>,
}

/// The response to `GET` and `POST /admin/config`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ConfigResponse {
    /// All settings of the server, with their current values.
    pub settings: Vec<Setting>,
}

/// The response to `POST /admin/reload`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReloadResponse {
    /// The settings that the server uses as they are now: files that it read again, and values that have changed.
    pub applied: Vec<String>,
    /// The settings whose new value needs a restart of the server.
    pub restart: Vec<String>,
}

/// One setting of a server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Setting {
    /// The setting's name in a configuration file.
    pub key: String,
    /// The setting's value, as a command-line flag would have it.
    pub value: String,
    /// Where the value comes from: `flag`, the name of a variable, a file and its key, `default` or
    /// `admin/config`.
    pub origin: String,
    /// Whether `POST /admin/config` can change it.
    pub changeable: bool,
}

/// `POST /admin/config`: the settings to change, all or none. The changes last until the server restarts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ConfigChange {
    /// How long requests wait while there is no leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("maximum" = 60_000))]
    pub hold_ms: Option<u64>,
    /// Whether this server prevents the cluster from switching to a later version of the log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hold_upgrade: Option<bool>,
    /// What the server logs: a level, or `target=level` pairs.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = &"debug")]
    pub log: Option<String>,
}

impl ConfigChange {
    /// Reads a body as values by key, written as in command-line flags. Skips `null`. The server's configuration
    /// checks the keys and values later.
    pub fn parse(body: &[u8]) -> Result<BTreeMap<String, String>, ApiError> {
        let fields = Fields::from_body(body)?;
        let given = fields.rest().filter(|(_, json)| *json != "null");
        given.map(|(key, json)| setting(key, json)).collect()
    }
}

fn setting(key: &str, json: &str) -> Result<(String, String), ApiError> {
    let invalid = || ApiError::invalid(key, "must be a string, a number, true or false");
    if json.starts_with(['[', '{']) {
        return Err(invalid());
    }
    let value = match serde_json::from_str(json).map_err(|_| invalid())? {
        Value::String(text) => text,
        scalar => scalar.to_string(),
    };
    Ok((key.to_owned(), value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_is_no_setting_is_refused_by_name() {
        let given = ConfigChange::parse(br#"{"log":"debug","hold_ms":10,"hold_upgrade":null}"#);
        let expected = [("hold_ms", "10"), ("log", "debug")];
        assert_eq!(given.unwrap(), expected.map(|(key, value)| (key.into(), value.into())).into());
        // The last two are JSON, but no value of this program's.
        for value in ["[1]", "{}", "1e999", r#""\ud83d""#] {
            let error =
                ConfigChange::parse(format!(r#"{{"log":{value}}}"#).as_bytes()).unwrap_err();
            assert_eq!(error.error, "`log` must be a string, a number, true or false.", "{value}");
        }
    }
}
