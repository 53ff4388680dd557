//! Shared by all client commands: the client and the output format.

use std::{
    io::IsTerminal as _,
    path::{Path, PathBuf},
    time::Duration,
};

use super::{
    Exit, Failure,
    decoded::read_short,
    report::{Look, Report},
    server::cluster_keys_in,
};
use crate::{
    client::{Answer, Client, ClientError, Options, Trust},
    config::{ClientConfig, Color, ConfigFile, Format, ProcessEnvironment},
    wire::AccessToken,
};

/// The most bytes read from a token's file. A token has at most 256 characters.
const TOKEN_FILE_BYTES_MAX: usize = 4096;
/// The settings of the service that the package installs.
const SERVICE_SETTINGS: &str = "/etc/quorate/config.toml";

/// One run of a client command.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) client: Client,
    /// A client for each address, if there are several.
    each: Vec<Client>,
    pub(super) look: Look,
    /// The name of the operating system's user, for the history of changed jobs.
    pub(super) user: Option<String>,
    /// The access token that the user gave. Never the operator's, which follows from the cluster key.
    pub(super) own_token: Option<AccessToken>,
}

impl Session {
    pub(super) fn new(
        config: &ClientConfig,
        environment: &ProcessEnvironment,
        look: Look,
    ) -> Result<Self, Failure> {
        let access = Credentials::of(config)?;
        let of = |addresses| client(addresses, config.timeout, Options::DEFAULT_PATIENCE, &access);
        let each = match config.addresses.len() {
            0 | 1 => vec![],
            _ => config.addresses.chunks(1).map(of).collect::<Result<_, _>>()?,
        };
        let user = environment.variable("USER").or_else(|| environment.variable("LOGNAME"));
        let user = user.map(str::to_owned);
        let is_given = config.access_token.is_some() || config.access_token_file.is_some();
        let own_token = access.access_token.clone().filter(|_| is_given);
        Ok(Self { client: of(&config.addresses)?, each, look, user, own_token })
    }

    /// Returns the first answer of a server that knows the leader; if none does, the first answer. A node
    /// outside the cluster answers too, but knows nothing about the others.
    pub(super) async fn ask_one_that_knows<T>(
        &self,
        ask: impl AsyncFn(&Client) -> Result<Answer<T>, ClientError>,
        knows: impl Fn(&T) -> bool,
    ) -> Result<Answer<T>, ClientError> {
        let first = ask(&self.client).await?;
        if knows(&first.value) {
            return Ok(first);
        }
        for client in &self.each {
            match ask(client).await {
                Ok(answer) if knows(&answer.value) => return Ok(answer),
                Ok(_) | Err(_) => {}
            }
        }
        Ok(first)
    }

    /// Prints the report and returns `exit`.
    pub(super) fn end(&self, report: &Report, exit: Exit) -> Result<Exit, Failure> {
        match report.print(self.look) {
            Ok(()) => Ok(exit),
            Err(error) => Err(cannot_print(&error)),
        }
    }
}

/// The token to show to servers, and the servers to trust. By default no token, as for servers that this process
/// starts.
#[derive(Debug, Clone, Default)]
pub(super) struct Credentials {
    pub(super) access_token: Option<AccessToken>,
    pub(super) trust: Trust,
}

impl Credentials {
    /// Reads the files that the configuration names.
    pub(super) fn of(config: &ClientConfig) -> Result<Self, Failure> {
        let trust = config.ca_file.as_deref().map_or(Ok(Trust::default()), Trust::read);
        let trust = trust.map_err(|reason| Failure::usage(format!("ca_file: {reason}")))?;
        Ok(Self { access_token: access_token(config)?, trust })
    }
}

/// Creates a client for these base URLs.
pub(super) fn client(
    addresses: &[String],
    timeout: Duration,
    patience: Duration,
    credentials: &Credentials,
) -> Result<Client, Failure> {
    let parse = |url: &String| {
        url.parse().map_err(|fault| Failure::usage(format!("addr: `{url}` is not a URL: {fault}")))
    };
    let addresses = addresses.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
    let Credentials { access_token, trust } = credentials.clone();
    Ok(Client::trusting(Options { addresses, timeout, patience, access_token }, trust))
}

/// Reads the configured access token. Without one, the cluster key gives the operator's token to whoever can read it.
fn access_token(config: &ClientConfig) -> Result<Option<AccessToken>, Failure> {
    if config.access_token.is_some() {
        return Ok(config.access_token.clone());
    }
    let Some(file) = &config.access_token_file else {
        return match &config.cluster_key_file {
            Some(file) => operator_token(file).map(Some),
            None => Ok(key_of_service(config).and_then(|file| operator_token(&file).ok())),
        };
    };
    let text = std::fs::File::open(file).and_then(|file| read_short(file, TOKEN_FILE_BYTES_MAX));
    let text = text.map_err(|error| error.to_string());
    let token =
        text.and_then(|text| AccessToken::parse(text.trim()).map_err(|fault| fault.to_string()));
    let failed =
        |reason| Failure::usage(format!("access_token_file: {}: {reason}", file.display()));
    token.map(Some).map_err(failed)
}

/// Returns the operator's token of the first cluster key in a file.
pub(super) fn operator_token(key: &Path) -> Result<AccessToken, Failure> {
    let keys = cluster_keys_in(key)?;
    let token = keys.first().expect("a keyring has a key").operator_token();
    Ok(AccessToken::parse(token).expect("the derived token is valid"))
}

/// The cluster key of the service on this machine, if the default address is used.
fn key_of_service(config: &ClientConfig) -> Option<PathBuf> {
    let settings =
        ConfigFile::read(Path::new(SERVICE_SETTINGS)).ok().filter(|_| !config.is_addressed);
    settings?.values.get("cluster_key_file").map(PathBuf::from)
}

/// Returns the environment variables that let a started command call the same servers.
pub(super) fn for_commands(config: &ClientConfig) -> Vec<(&'static str, String)> {
    let absolute = |file: &Path| {
        std::path::absolute(file).unwrap_or_else(|_| file.into()).display().to_string()
    };
    let token_file = config.access_token_file.as_deref();
    let token_file = token_file.map(|file| ("QUEUE_ACCESS_TOKEN_FILE", absolute(file)));
    let ca_file = config.ca_file.as_deref().map(|file| match file {
        "system" => ("QUEUE_CA_FILE", file.to_owned()),
        file => ("QUEUE_CA_FILE", absolute(Path::new(file))),
    });
    let key_file = config.cluster_key_file.clone().or_else(|| key_of_service(config));
    let key_file = key_file.map(|file| ("QUEUE_CLUSTER_KEY_FILE", file.display().to_string()));
    let address = ("QUEUE_ADDR", config.addresses.join(","));
    [address].into_iter().chain(token_file).chain(ca_file).chain(key_file).collect()
}

pub(super) fn cannot_print(error: &std::io::Error) -> Failure {
    Failure::new(Exit::FAILED, "output", format!("cannot write to stdout: {error}"))
}

/// Returns the output format, from the configuration and the type of stdout.
pub(super) fn look(config: &ClientConfig, environment: &ProcessEnvironment) -> Look {
    let is_terminal = std::io::stdout().is_terminal();
    let by_default = if is_terminal { Format::Table } else { Format::Plain };
    Look {
        format: config.format.unwrap_or(by_default),
        is_colored: match config.color {
            Color::Always => true,
            Color::Never => false,
            Color::Auto => is_terminal && environment.variable("TERM") != Some("dumb"),
        },
        is_terminal,
    }
}
