//! The settings that `queue` and every client read from the environment.

use std::{
    env,
    fs::File,
    io::Read as _,
    path::{self, Path},
    time::Duration,
};

use crate::{Client, Options, Trust, address::base_url, wire::AccessToken};

/// The default address: a server on this machine.
const ADDRESS: &str = "http://127.0.0.1:8770";

/// The most bytes read from a token's file. A token has at most 256 characters.
const TOKEN_FILE_BYTES_MAX: u64 = 4096;

/// An error in the environment, as a sentence that names the variable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{variable}: {reason}")]
pub struct InvalidEnvironment {
    /// The variable.
    pub variable: &'static str,
    /// The reason why its value is invalid.
    pub reason: String,
}

impl Options {
    /// The servers in `QUEUE_ADDR`, comma-separated (default: `http://127.0.0.1:8770`), the access token in
    /// `QUEUE_ACCESS_TOKEN`, else from the file in `QUEUE_ACCESS_TOKEN_FILE`, and 30 s for each call. Clients read that
    /// file again when a call is refused or broken off.
    ///
    /// # Errors
    /// If an address or the token can't be read.
    pub fn from_env() -> Result<Self, InvalidEnvironment> {
        let [addresses, token, file] =
            ["QUEUE_ADDR", "QUEUE_ACCESS_TOKEN", "QUEUE_ACCESS_TOKEN_FILE"]
                .map(|name| env::var(name).ok());
        Self::new(addresses.as_deref(), token, file)
    }

    fn new(
        addresses: Option<&str>,
        token: Option<String>,
        token_file: Option<String>,
    ) -> Result<Self, InvalidEnvironment> {
        let problem = |variable, reason| InvalidEnvironment { variable, reason };
        let of_addresses = |reason| problem("QUEUE_ADDR", reason);
        let named = addresses.unwrap_or_default().split(',').map(str::trim);
        let named: Vec<&str> = named.filter(|address| !address.is_empty()).collect();
        let named = if named.is_empty() { vec![ADDRESS] } else { named };
        let parse = |address: &str| {
            let url = base_url(address).map_err(of_addresses)?;
            url.parse().map_err(|error| of_addresses(format!("`{url}`: {error}")))
        };
        let read = |file: String| {
            token_in(file.trim()).map_err(|reason| problem("QUEUE_ACCESS_TOKEN_FILE", reason))
        };
        let given = token.filter(|token| !token.trim().is_empty()).map(|token| {
            AccessToken::parse(token.trim())
                .map_err(|error| problem("QUEUE_ACCESS_TOKEN", error.to_string()))
        });
        let in_file = || token_file.filter(|file| !file.trim().is_empty()).map(read);
        Ok(Self {
            addresses: named.into_iter().map(parse).collect::<Result<_, _>>()?,
            timeout: Duration::from_secs(30),
            patience: Self::DEFAULT_PATIENCE,
            access_token: given.or_else(in_file).transpose()?,
        })
    }
}

/// The token in a file, which is its source from then on. The error names the file, unless the name may be a token.
fn token_in(name: &str) -> Result<AccessToken, String> {
    let read = |file: &Path| {
        let mut text = String::new();
        let read = File::open(file)
            .and_then(|file| file.take(TOKEN_FILE_BYTES_MAX).read_to_string(&mut text));
        read.map_err(|error| error.to_string())?;
        AccessToken::parse(text.trim_start_matches('\u{feff}').trim())
            .map_err(|error| error.to_string())
    };
    let file = path::absolute(name).unwrap_or_else(|_| name.into());
    match read(&file) {
        // A pipe has its token only once.
        Ok(token) if !file.is_file() => Ok(token),
        Ok(token) => Ok(token.with_source(crate::nonblocking_source(move || read(&file).ok()))),
        Err(_) if AccessToken::may_be(name) && !file.exists() => {
            Err("names no file, and looks like a token: put a token itself into QUEUE_ACCESS_TOKEN"
                .to_owned())
        }
        Err(reason) => Err(format!("{name}: {reason}")),
    }
}

impl Trust {
    /// The CAs in the file that `QUEUE_CA_FILE` names, or those of the operating system if it is `system`
    /// ([`Trust::read`]). Otherwise the default.
    ///
    /// # Errors
    /// If the file can't be read, or has no certificate.
    pub fn from_env() -> Result<Self, InvalidEnvironment> {
        let variable = "QUEUE_CA_FILE";
        let file = env::var(variable).ok().filter(|file| !file.is_empty());
        let trust = file.map_or(Ok(Self::default()), |file| Self::read(&file));
        trust.map_err(|reason| InvalidEnvironment { variable, reason })
    }
}

impl Client {
    /// Creates a client for the servers in the environment ([`Options::from_env`], [`Trust::from_env`]).
    ///
    /// # Errors
    /// If an address, the access token or the file with CAs can't be read.
    pub fn from_env() -> Result<Self, InvalidEnvironment> {
        Ok(Self::trusting(Options::from_env()?, Trust::from_env()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_listed_as_for_the_command_line() {
        let options = Options::new(Some("n1:1, http://n2:2/,"), None, None).unwrap();
        assert_eq!(options.addresses, ["http://n1:1/", "http://n2:2/"]);
        for unset in [None, Some("")] {
            let options = Options::new(unset, Some(String::new()), Some(String::new())).unwrap();
            assert_eq!(options.addresses, ["http://127.0.0.1:8770/"]);
        }
    }

    #[test]
    fn a_token_is_trimmed_and_never_shown() {
        let token = AccessToken::generate();
        let given = Some(format!(" {}\r\n", token.as_str()));
        assert_eq!(
            Options::new(None, given.clone(), None).unwrap().access_token,
            Some(token.clone())
        );
        let as_file = Options::new(None, None, given).unwrap_err().to_string();
        for problem in [as_file, Trust::read(token.as_str()).unwrap_err()] {
            assert!(
                problem.contains("looks like a token") && !problem.contains(token.secret()),
                "{problem}"
            );
        }
    }

    #[test]
    fn a_tokens_file_is_its_source() {
        let file = env::temp_dir().join(format!("quorate-{}.token", crate::fresh_request_id()));
        let [old, new] = [(); 2].map(|()| AccessToken::generate());
        std::fs::write(&file, old.as_str()).unwrap();
        let options = Options::new(None, None, Some(file.display().to_string())).unwrap();
        std::fs::write(&file, format!("{}\n", new.as_str())).unwrap();
        let read = options.access_token.as_ref().and_then(AccessToken::read_again);
        std::fs::remove_file(&file).unwrap();
        assert_eq!((options.access_token, read), (Some(old), Some(new)));
    }

    #[test]
    fn an_error_names_its_variable() {
        let report_of = |addresses, file: Option<&str>| {
            Options::new(addresses, None, file.map(str::to_owned)).unwrap_err().to_string()
        };
        assert_eq!(report_of(Some("n1"), None), "QUEUE_ADDR: `n1` is not `host:port`");
        let problem = report_of(None, Some("/nowhere/token"));
        assert!(problem.starts_with("QUEUE_ACCESS_TOKEN_FILE: /nowhere/token: "), "{problem}");
        let problem = Options::new(None, Some("short".to_owned()), None).unwrap_err().to_string();
        assert!(problem.starts_with("QUEUE_ACCESS_TOKEN: an access token must have"), "{problem}");
    }
}
