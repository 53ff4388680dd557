//! Shared by all client commands: the client and the output format.

use std::{
    io::IsTerminal as _,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use quorate_client::{
    Answer, Client, ClientError, Dialer, Options, Trust, nonblocking_source, resolve_names,
};
use tokio::{task::JoinSet, time::timeout};
use wire::AccessToken;

use crate::{
    cli::{
        base::{Exit, Failure},
        input::{
            decoded::read_short,
            key_files::{cluster_keys_in, keyring},
        },
        output::report::{CommandOutput, OutputStyle, cannot_print, print_stderr},
    },
    config::{ClientConfig, Color, ConfigFile, Format, ProcessEnvironment},
    worker::Secrets,
};

/// The most bytes read from a token's file. A token has at most 256 characters.
const TOKEN_FILE_BYTES_MAX: usize = 4096;
/// How long a server may take to show that it belongs to the cluster of this machine's service.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// The settings of the service that the package installs.
pub(super) const SERVICE_SETTINGS: &str = "/etc/quorate/config.toml";

/// One run of a client command.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) client: Client,
    /// A client for each address, if there are several.
    pub(super) each: Vec<Client>,
    /// The servers' base URLs.
    pub(super) addresses: Vec<String>,
    pub(super) style: OutputStyle,
    /// The name of the operating system's user, for the history of changed jobs.
    pub(super) user: Option<String>,
    /// The access token that the user gave. Never the operator's, which follows from the cluster key.
    pub(super) own_token: Option<AccessToken>,
    pub(super) credentials: Credentials,
}

impl Session {
    pub(super) fn new(
        config: &ClientConfig,
        environment: &ProcessEnvironment,
        style: OutputStyle,
    ) -> Result<Self, Failure> {
        let access = Credentials::from_config(config)?;
        let of = |addresses| client(addresses, config.timeout, Options::DEFAULT_PATIENCE, &access);
        let each = match config.addresses.len() {
            0 | 1 => vec![],
            _ => config.addresses.chunks(1).map(of).collect::<Result<_, _>>()?,
        };
        let user = environment.variable("USER").or_else(|| environment.variable("LOGNAME"));
        let user = user.map(str::to_owned);
        let own_token = access.access_token.clone().filter(|_| access.key_file.is_none());
        let client =
            of(&config.addresses)?.on_warning(|text| print_stderr(&format!("warning: {text}\n")));
        let addresses = config.addresses.clone();
        Ok(Self { client, each, addresses, style, user, own_token, credentials: access })
    }

    /// The secrets that a started command can find through its environment.
    pub(super) fn secrets(&self, environment: &ProcessEnvironment) -> Secrets {
        let Credentials { access_token, key_file, .. } = &self.credentials;
        let named = ["QUEUE_CLUSTER_KEY_FILE", "QUEUE_GOSSIP_KEY_FILE"]
            .map(|name| environment.variable(name));
        let files = named.into_iter().flatten().map(Path::new).chain(key_file.as_deref());
        let keys = files.filter(|file| file.is_file()).filter_map(|file| keyring("key", file).ok());
        let token = access_token.iter().map(|token| token.secret().to_owned());
        Secrets::new(
            keys.flat_map(|keys| keys.lines()).chain(token).collect(),
            self.own_token.clone(),
        )
        .with_environment(&environment.variables)
    }

    /// Returns the first response of a server that knows the leader; if none does, the first response. A node
    /// outside the cluster responds too, but knows nothing about the others.
    pub(super) async fn query_server_with_leader<T>(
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
                Ok(response) if knows(&response.value) => return Ok(response),
                Ok(_) | Err(_) => {}
            }
        }
        Ok(first)
    }

    /// Prints the report and returns `exit`.
    pub(super) fn end(&self, report: &CommandOutput, exit: Exit) -> Result<Exit, Failure> {
        match report.print(self.style) {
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
    /// The file with the cluster key, if the token is the operator's.
    pub(super) key_file: Option<PathBuf>,
}

impl Credentials {
    /// Addresses for a message, with the scheme in use: a token with a pin always uses TLS. Output for programs keeps the
    /// addresses as they were given.
    pub(super) fn with_scheme(&self, addresses: &str) -> String {
        if self.access_token.as_ref().is_some_and(|token| token.pin().is_some()) {
            addresses.replace("http://", "https://")
        } else {
            addresses.to_owned()
        }
    }

    /// Reads the files that the configuration names. Without a token, the cluster key gives the operator's token to whoever can
    /// read it.
    pub(super) fn from_config(config: &ClientConfig) -> Result<Self, Failure> {
        let trust = config.ca_file.as_deref().map_or(Ok(Trust::default()), Trust::read);
        let trust = trust.map_err(|reason| Failure::usage(format!("ca_file: {reason}")))?;
        let (token, key_file) = match config {
            ClientConfig { access_token: Some(token), .. } => (token.clone(), None),
            ClientConfig { access_token_file: Some(file), .. } => (following(file)?, None),
            ClientConfig { cluster_key_file: Some(file), .. } => {
                (operator_token_for(file, &config.addresses, config.timeout)?, Some(file.clone()))
            }
            _ => return Ok(Self::from_service(config).unwrap_or(Self { trust, ..Self::default() })),
        };
        Ok(Self { access_token: Some(token), trust, key_file })
    }

    /// The operator's token of the service on this machine. Nobody asked for it, so it only goes to servers that its pin vouches
    /// for, whatever `ca_file` says. Other addresses are called without it.
    fn from_service(config: &ClientConfig) -> Option<Self> {
        let settings = ConfigFile::read(Path::new(SERVICE_SETTINGS)).ok()?;
        let key_file = PathBuf::from(settings.values.get("cluster_key_file")?);
        let (addresses, timeout) = (&config.addresses, config.timeout);
        let token = operator_token_for(&key_file, addresses, timeout).ok()?;
        (!config.is_addressed || leads_to_cluster(addresses, &token, timeout)).then_some(Self {
            access_token: Some(token),
            trust: Trust::Token,
            key_file: Some(key_file),
        })
    }
}

/// Whether one of the addresses leads to a server of this token's cluster. Only begins TLS, and sends no token.
fn leads_to_cluster(addresses: &[String], token: &AccessToken, dns_timeout: Duration) -> bool {
    let options = Options {
        addresses: addresses.iter().filter_map(|address| address.parse().ok()).collect(),
        timeout: HANDSHAKE_TIMEOUT,
        patience: Duration::ZERO,
        access_token: Some(token.clone()),
    };
    let any = async {
        let dialer = Dialer::new(&options, &Trust::Token);
        let dial = |address| {
            let dialer = dialer.clone();
            async move { dialer.dial(&address).await.is_ok() }
        };
        let mut dials: JoinSet<bool> = options.addresses.iter().cloned().map(dial).collect();
        while let Some(dialled) = dials.join_next().await {
            if matches!(dialled, Ok(true)) {
                return true;
            }
        }
        false
    };
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
        runtime.block_on(resolve_names(&options.addresses, dns_timeout)).ok()?;
        runtime.block_on(async { timeout(HANDSHAKE_TIMEOUT, any).await }).ok()
    };
    // A thread of its own, because the caller may be in a runtime.
    thread::scope(|scope| matches!(scope.spawn(run).join(), Ok(Some(true))))
}

/// Creates a client for these base URLs.
pub(super) fn client(
    addresses: &[String],
    timeout: Duration,
    patience: Duration,
    credentials: &Credentials,
) -> Result<Client, Failure> {
    let parse = |url: &String| {
        url.parse()
            .map_err(|problem| Failure::usage(format!("addr: `{url}` is not a URL: {problem}")))
    };
    let addresses = addresses.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
    let Credentials { access_token, trust, .. } = credentials.clone();
    Ok(Client::trusting(Options { addresses, timeout, patience, access_token }, trust))
}

/// Reads a token from a file. Clients read the file again when the token is refused, unless it is a pipe.
fn following(file: &Path) -> Result<AccessToken, Failure> {
    let (token, file) = (token_in(file)?, file.to_owned());
    if !file.is_file() {
        return Ok(token);
    }
    Ok(token.with_source(nonblocking_source(move || token_in(&file).ok())))
}

fn token_in(file: &Path) -> Result<AccessToken, Failure> {
    let text = std::fs::File::open(file).and_then(|file| read_short(file, TOKEN_FILE_BYTES_MAX));
    let text = text.map_err(|error| error.to_string());
    let token = text
        .and_then(|text| AccessToken::parse(text.trim()).map_err(|problem| problem.to_string()));
    token.map_err(|reason| {
        let name = file.display().to_string();
        Failure::usage(if AccessToken::may_be(&name) && !file.exists() {
            "access_token_file: names no file, and looks like a token: put a token itself into QUEUE_ACCESS_TOKEN".to_owned()
        } else {
            format!("access_token_file: {name}: {reason}")
        })
    })
}

/// Returns the operator's token of the first key in a file that the servers accept. During a rotation, they may lack some of its keys.
/// Like [`following`], it follows changes of the file.
pub(super) fn operator_token_for(
    file: &Path,
    addresses: &[String],
    dns_timeout: Duration,
) -> Result<AccessToken, Failure> {
    let (tokens, file) = (operator_tokens(file)?, file.to_owned());
    let is_accepted =
        |token: &AccessToken| tokens.len() == 1 || leads_to_cluster(addresses, token, dns_timeout);
    let position = tokens.iter().position(is_accepted).unwrap_or(0);
    let token = tokens[position].clone();
    if !file.is_file() {
        return Ok(token);
    }
    Ok(token.with_source(nonblocking_source(move || {
        let now = operator_tokens(&file).ok()?;
        now.get(if now == tokens { position } else { 0 }).cloned()
    })))
}

/// Returns the operator's token of each cluster key in a file. There is at least one.
fn operator_tokens(file: &Path) -> Result<Vec<AccessToken>, Failure> {
    let keys = cluster_keys_in(file)?;
    let tokens = keys.iter().map(|key| AccessToken::parse(key.operator_token()));
    Ok(tokens.map(|token| token.expect("the derived token is valid")).collect())
}

/// Returns the environment variables that let a started command call the same servers.
pub(super) fn for_commands(
    config: &ClientConfig,
    credentials: &Credentials,
) -> Vec<(&'static str, String)> {
    let absolute = |file: &Path| {
        std::path::absolute(file).unwrap_or_else(|_| file.into()).display().to_string()
    };
    let token_file = config.access_token_file.as_deref();
    let token_file = token_file.map(|file| ("QUEUE_ACCESS_TOKEN_FILE", absolute(file)));
    let ca_file = config.ca_file.as_deref().map(|file| match file {
        "system" => ("QUEUE_CA_FILE", file.to_owned()),
        file => ("QUEUE_CA_FILE", absolute(Path::new(file))),
    });
    // The service's key needs the pin, so a command doesn't get `ca_file` with it.
    let is_of_service = credentials.key_file.is_some() && config.cluster_key_file.is_none();
    let ca_file =
        if is_of_service { ca_file.map(|(name, _)| (name, String::new())) } else { ca_file };
    let key_file = config.cluster_key_file.as_deref().or(credentials.key_file.as_deref());
    let key_file = key_file.map(|file| ("QUEUE_CLUSTER_KEY_FILE", absolute(file)));
    // A token in this variable would come before the file that a flag has named.
    let is_overridden = token_file.is_some() && config.access_token.is_none();
    let no_token = is_overridden.then(|| ("QUEUE_ACCESS_TOKEN", String::new()));
    let address = ("QUEUE_ADDR", config.addresses.join(","));
    [address].into_iter().chain(token_file).chain(ca_file).chain(key_file).chain(no_token).collect()
}

/// Returns the output format, from the configuration and the type of stdout.
pub(super) fn style(config: &ClientConfig, environment: &ProcessEnvironment) -> OutputStyle {
    let is_terminal = std::io::stdout().is_terminal();
    let by_default = if is_terminal { Format::Table } else { Format::Plain };
    OutputStyle {
        format: config.format.unwrap_or(by_default),
        is_colored: match config.color {
            Color::Always => true,
            Color::Never => false,
            Color::Auto => is_terminal && environment.variable("TERM") != Some("dumb"),
        },
        is_terminal,
    }
}
