//! The configuration of the commands that call a server.

use std::{path::PathBuf, time::Duration};

use clap::ValueEnum;
use quorate_client::address;
use wire::AccessToken;

use super::{
    ConfigError, ConfigErrors, Origin, ProcessEnvironment, RawConfig, parse, settings::setting,
};

/// An output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// A table for people.
    Table,
    /// The HTTP response, unchanged.
    Json,
    /// One JSON object per line, for lists.
    Jsonl,
    /// Only the essentials, for scripts.
    Plain,
}

/// When to use colors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Color {
    /// On a terminal, unless `NO_COLOR` is set.
    #[value(help = "On a terminal, unless NO_COLOR is set")]
    Auto,
    /// Always.
    Always,
    /// Never.
    Never,
}

/// The client's configuration, checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientConfig {
    /// The servers' base URLs, at least one, in the order in which they are tried.
    pub addresses: Vec<String>,
    /// Whether the user set them.
    pub is_addressed: bool,
    /// The output format; `None`: depends on stdout.
    pub format: Option<Format>,
    /// When to use colors.
    pub color: Color,
    /// Time limit of a call, not counting the time it waits for a job.
    pub timeout: Duration,
    /// The access token in `QUEUE_ACCESS_TOKEN`. There is no flag for it, because other users can read a process's flags.
    pub access_token: Option<AccessToken>,
    /// The file with the access token, if the servers require one.
    pub access_token_file: Option<PathBuf>,
    /// The file with the cluster key, from which the operator's token follows.
    pub cluster_key_file: Option<PathBuf>,
    /// The file with the CAs of the servers' certificates, or `system`. It comes before the CA that the token names.
    pub ca_file: Option<String>,
}

impl ClientConfig {
    /// Checks all values.
    ///
    /// # Errors
    /// All errors.
    pub fn resolve(
        raw: &RawConfig,
        environment: &ProcessEnvironment,
    ) -> Result<Self, ConfigErrors> {
        let mut errors = vec![];
        let addresses = take(raw, &mut errors, "addr", addresses);
        let format = take(raw, &mut errors, "output", |text| Format::from_str(text, true));
        let color = take(raw, &mut errors, "color", |text| Color::from_str(text, true));
        let timeout = take(raw, &mut errors, "timeout", timeout);
        let access_token_file = take(raw, &mut errors, "access_token_file", parse::text);
        let ca_file = take(raw, &mut errors, "ca_file", parse::text);
        // A secret that was made from a file ends with a line break.
        let given = environment.variable("QUEUE_ACCESS_TOKEN").map(str::trim);
        let access_token = match given.filter(|text| !text.is_empty()).map(AccessToken::parse) {
            Some(Ok(token)) => Some(token),
            Some(Err(error)) => {
                let (key, reason) = ("QUEUE_ACCESS_TOKEN".into(), error.to_string());
                errors.push(ConfigError { key, reason, origin: None });
                None
            }
            None => None,
        };
        // A flag comes before a variable, as for all settings.
        let has_flag =
            raw.values.get("access_token_file").is_some_and(|given| given.origin == Origin::Flag);
        if !errors.is_empty() {
            return Err(ConfigErrors(errors));
        }
        let no_color = environment.variable("NO_COLOR").map(|_| Color::Never);
        Ok(Self {
            is_addressed: addresses.is_some(),
            addresses: addresses.unwrap_or_else(|| vec!["http://127.0.0.1:8770".into()]),
            format,
            color: color.filter(|color| *color != Color::Auto).or(no_color).unwrap_or(Color::Auto),
            timeout: timeout.unwrap_or(Duration::from_secs(10)),
            access_token: access_token.filter(|_| !has_flag),
            access_token_file: access_token_file.map(PathBuf::from),
            cluster_key_file: cluster_key_file(raw, environment),
            ca_file: ca_file.filter(|file| !file.is_empty()),
        })
    }
}

/// The servers' setting, which clients only use to act as the operator.
fn cluster_key_file(raw: &RawConfig, environment: &ProcessEnvironment) -> Option<PathBuf> {
    let variable = environment.variable("QUEUE_CLUSTER_KEY_FILE");
    let file = variable.or_else(|| raw.file.values.get("cluster_key_file").map(String::as_str));
    file.map(str::trim).filter(|file| !file.is_empty()).map(PathBuf::from)
}

fn take<T>(
    raw: &RawConfig,
    errors: &mut Vec<ConfigError>,
    key: &str,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Option<T> {
    let given = raw.values.get(key)?;
    let checked =
        setting(key).map_or(Ok(given.value.clone()), |setting| setting.check(&given.value));
    let parsed = checked.and_then(|text| parse(&text));
    parsed
        .map_err(|reason| {
            errors.push(ConfigError {
                key: key.into(),
                reason,
                origin: Some(given.origin.clone()),
            });
        })
        .ok()
}

fn timeout(text: &str) -> Result<Duration, String> {
    let range = Duration::from_millis(1)..=Duration::from_hours(24);
    let value = parse::duration(text)?;
    if range.contains(&value) {
        Ok(value)
    } else {
        Err(format!("`{text}` is out of range: 1ms to 24h"))
    }
}

fn addresses(text: &str) -> Result<Vec<String>, String> {
    let count = parse::list(text).count();
    let parse = |(n, text): (u32, _)| {
        address::base_url(text)
            .map_err(|error| if count > 1 { format!("item {n}: {error}") } else { error })
    };
    let addresses = (1..).zip(parse::list(text)).map(parse).collect::<Result<Vec<_>, _>>()?;
    if addresses.is_empty() { Err("must name at least one server".into()) } else { Ok(addresses) }
}

#[cfg(test)]
mod tests {
    use super::{super::*, *};

    fn resolve(
        flags: &[FlagSetting],
        variables: &[(&str, &str)],
    ) -> Result<ClientConfig, ConfigErrors> {
        let variables = variables.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect();
        let environment = ProcessEnvironment { variables, host_name: None };
        let raw = RawConfig::layered(Audience::Client, flags, ConfigFile::default(), &environment);
        ClientConfig::resolve(&raw, &environment)
    }

    #[test]
    fn addresses_are_a_list_and_a_bare_host_is_http() {
        let config =
            resolve(&[("addr", "n1:1, http://n2:2/, https://proxy/queue/".into())], &[]).unwrap();
        assert_eq!(config.addresses, ["http://n1:1", "http://n2:2", "https://proxy/queue"]);
        for (given, expected) in [
            ("", "must name at least one server"),
            ("https://a:1/queue?x", "has an invalid path"),
            ("a:1/queue", "is not `host:port`"),
            ("ftp://a", "is not `http"),
            ("n1", "is not `host:port`"),
            ("http://a b:1", "is not `host:port`"),
        ] {
            let error = resolve(&[("addr", given.into())], &[]).unwrap_err().to_string();
            assert!(error.starts_with("addr: ") && error.contains(expected), "{error}");
        }
    }

    #[test]
    fn no_color_counts_until_a_colour_is_asked_for() {
        let of = |flags: &[FlagSetting], variables: &[_]| resolve(flags, variables).unwrap().color;
        assert_eq!(of(&[], &[]), Color::Auto);
        assert_eq!(of(&[], &[("NO_COLOR", "1")]), Color::Never);
        assert_eq!(of(&[("color", "always".into())], &[("NO_COLOR", "1")]), Color::Always);
        assert_eq!(of(&[("color", "auto".into())], &[("NO_COLOR", "1")]), Color::Never);
    }

    #[test]
    fn a_timeout_needs_a_unit_and_its_origin_is_named() {
        let error = resolve(&[], &[("QUEUE_TIMEOUT", "30")]).unwrap_err().to_string();
        assert_eq!(error, "timeout: `30` has no unit: write `30s` or `30ms` (from QUEUE_TIMEOUT)");
        assert_eq!(
            resolve(&[("timeout", "250ms".into())], &[]).unwrap().timeout,
            Duration::from_millis(250)
        );
    }
}
