//! The flags of `queue worker --post`.

use std::{fs::File, io::Read as _, time::Duration};

use clap::Args;
use hyper::header::{HeaderName, HeaderValue};

use crate::{
    cli::{base::Failure, server::descriptors},
    config::{self, secret_file, text_of},
    worker::{Endpoint, PostOptions, Proxy, SECRET_PREFIX, Secrets, Signer, Url},
};

/// The size limit of a file of secrets. Their signatures must fit into one header.
const FILE_BYTES_MAX: u64 = 4 << 10;
/// The headers that --post-header can't replace.
const OWN_HEADERS: [&str; 6] = [
    "content-length",
    "transfer-encoding",
    "upgrade",
    "webhook-id",
    "webhook-timestamp",
    "webhook-signature",
];
/// The value of a header is masked in errors if it comes from a file, or if its name has one of these words.
const SECRET_WORDS: [&str; 5] = ["auth", "cookie", "key", "secret", "token"];

/// Where to post jobs. The values are checked here and not by clap, whose errors would show them.
#[derive(Debug, Args)]
pub(super) struct PostArgs {
    /// Post each job to this URL (a webhook), instead of running a command.
    #[arg(id = "post", long = "post", value_name = "URL", conflicts_with = "command")]
    url: Option<String>,
    /// Sign requests as Standard Webhooks with each secret in this file, one per line. Required unless the URL is on
    /// this machine.
    #[arg(
        long = "post-secret-file",
        value_name = "FILE",
        requires = "post",
        conflicts_with = "command"
    )]
    secret_file: Option<String>,
    /// Fail the attempt if the URL doesn't respond within this time.
    #[arg(id = "post_timeout", long = "post-timeout", value_name = "DURATION", default_value = "30s",
          value_parser = config::duration, requires = "post", conflicts_with = "command")]
    timeout: Duration,
    /// Add a header to each request; may be repeated. `NAME: @FILE` reads a secret value from a file.
    #[arg(
        long = "post-header",
        value_name = "NAME: VALUE",
        requires = "post",
        conflicts_with = "command"
    )]
    headers: Vec<String>,
    /// Treat these statuses as a possible outage, which uses no attempts; `none` turns the circuit breaker off.
    #[arg(
        long = "post-breaker",
        value_name = "STATUS,…",
        default_value = "3xx,401,403,404,405,429,502,503,504",
        requires = "post",
        conflicts_with = "command"
    )]
    breaker: String,
    /// Send requests through this HTTP proxy, `http://[USER:PASSWORD@]HOST:PORT`. `@FILE` reads the URL from a file.
    #[arg(long = "post-proxy", value_name = "URL", requires = "post", conflicts_with = "command")]
    proxy: Option<String>,
    /// Post the ids and results of each job's dependencies, too.
    #[arg(long, requires = "post", conflicts_with = "command")]
    dependencies: bool,
}

impl PostArgs {
    /// The endpoint that the flags name, if any. Adds its secrets to `secrets`.
    pub(super) fn endpoint(&self, secrets: &Secrets) -> Result<Option<Endpoint>, Failure> {
        let Some(url) = &self.url else { return Ok(None) };
        let invalid = |problem: &str| Failure::usage(format!("--post {problem}"));
        let url = Url::parse(url).map_err(invalid)?;
        if self.timeout.is_zero() {
            return Err(Failure::usage("--post-timeout must be longer than 0, such as `30s`"));
        }
        let signer = self.secret_file.as_deref().map(signer).transpose();
        let signer =
            signer.map_err(|problem| Failure::usage(format!("--post-secret-file: {problem}")))?;
        secrets.add(url.secrets());
        match &signer {
            Some(signer) => secrets.add(signer.secrets()),
            None if url.is_loopback() => {}
            None => {
                return Err(invalid(&format!(
                    "requires --post-secret-file, because {url} isn't a loopback address, so others could post jobs to it"
                )));
            }
        }
        // Each slot has a connection, and no command inherits the limit.
        descriptors::raise_limit();
        let headers =
            self.headers.iter().map(|given| header(given, secrets)).collect::<Result<_, _>>();
        let proxy = self.proxy.as_deref().map(proxy).transpose()?;
        let options = PostOptions {
            signer,
            timeout: self.timeout,
            headers: headers
                .map_err(|problem| Failure::usage(format!("--post-header: {problem}")))?,
            breaker_statuses: statuses(&self.breaker)?,
            has_dependencies: self.dependencies,
            proxy,
        };
        Endpoint::new(url, options).map(Some).map_err(invalid)
    }
}

/// Reads `URL` or `@FILE`. An error doesn't show the URL.
fn proxy(given: &str) -> Result<Proxy, Failure> {
    let of_file = given.strip_prefix('@').map(read_secret).transpose();
    let of_file = of_file.map_err(|problem| Failure::usage(format!("--post-proxy: {problem}")))?;
    Proxy::parse(of_file.as_deref().map_or(given, str::trim))
        .map_err(|problem| Failure::usage(format!("--post-proxy {problem}")))
}

/// Reads a list such as `3xx,401`.
fn statuses(list: &str) -> Result<Vec<u16>, Failure> {
    let mut statuses = Vec::new();
    for word in list.to_ascii_lowercase().split(',').map(str::trim).filter(|_| list != "none") {
        match (word.strip_suffix("xx").map(str::parse::<u16>), word.parse()) {
            // These two are the receiver's way to refuse a job.
            (Some(Ok(class @ 3..=5)), _) => statuses.extend(
                (class * 100..(class + 1) * 100).filter(|status| ![410, 422].contains(status)),
            ),
            (_, Ok(status @ 300..=599)) => statuses.push(status),
            _ => {
                return Err(Failure::usage(format!(
                    "--post-breaker takes `none` alone, or statuses from 300 to 599 as in `401,5xx`, not `{word}`"
                )));
            }
        }
    }
    Ok(statuses)
}

/// Reads `NAME: VALUE` or `NAME: @FILE`. An error doesn't show the value.
fn header(given: &str, secrets: &Secrets) -> Result<(HeaderName, HeaderValue), String> {
    let parts = given
        .split_once(':')
        .and_then(|(name, value)| Some((HeaderName::try_from(name.trim()).ok()?, value.trim())));
    let (name, value) = parts.ok_or("write 'NAME: VALUE' or 'NAME: @FILE'")?;
    if OWN_HEADERS.contains(&name.as_str()) {
        return Err(format!("{name} can't be replaced, because the worker controls it"));
    }
    let of_file = value.strip_prefix('@').map(read_secret).transpose()?;
    let text = of_file.as_deref().map_or(value, str::trim);
    let value = HeaderValue::from_str(text).ok().filter(|value| !value.is_empty());
    let mut value =
        value.ok_or_else(|| format!("the value of {name} must be one line, and not empty"))?;
    if of_file.is_some() || SECRET_WORDS.iter().any(|word| name.as_str().contains(word)) {
        // An error may repeat the token of `Bearer TOKEN` alone.
        let words = text
            .split(' ')
            .chain(text.split([' ', '=', ';', ',', '"']))
            .filter(|word| word.len() >= 8);
        secrets.add([text].into_iter().chain(words).map(str::to_owned).collect());
        value.set_sensitive(true);
    }
    Ok((name, value))
}

fn signer(file: &str) -> Result<Signer, String> {
    Signer::parse(&read_secret(file)?).map_err(|problem| format!("{file} {problem}"))
}

fn read_secret(file: &str) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read =
        File::open(file).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    match read {
        Err(_) if file.contains(SECRET_PREFIX) || secret_file(file).is_err() => Err(
            "names no file that can be read, and looks like a secret, which isn't shown here: save it in a file, and name that \
             file"
                .to_owned(),
        ),
        Err(error) => Err(format!("cannot read {file}: {error}")),
        Ok(length) if length as u64 > FILE_BYTES_MAX => Err(format!("{file} is larger than 4 KiB")),
        Ok(_) => text_of(&bytes).map_err(|problem| format!("{file} {problem}")),
    }
}
