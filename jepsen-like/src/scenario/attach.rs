//! The options of `run` for a cluster that already runs.

use std::{
    fs,
    net::{SocketAddr, ToSocketAddrs as _},
    path::PathBuf,
};

use clap::Args;

use crate::exit::RunError;

#[derive(Debug, Clone, Args)]
pub(crate) struct ExternalClusterArgs {
    /// Test this running cluster: the URLs of its nodes, such as `http://h1:8770`, comma-separated
    #[arg(
        long,
        value_name = "URL",
        value_delimiter = ',',
        value_parser = base_url,
        conflicts_with_all = ["faults", "nodes", "queue_bin", "test_build", "netns", "serve_flag", "dir", "keep"]
    )]
    pub(crate) addr: Vec<BaseUrl>,
    /// File whose first line is the access token
    #[arg(long, value_name = "FILE", requires = "addr")]
    token_file: Option<PathBuf>,
    /// Shell command that causes a fault; repeatable, then the commands take turns
    #[arg(long, value_name = "COMMAND", requires = "addr")]
    pub(crate) fault_cmd: Vec<String>,
    /// Shell command that undoes the fault; one for all, or one for each in the same order
    #[arg(long, value_name = "COMMAND", requires = "fault_cmd")]
    pub(crate) heal_cmd: Vec<String>,
}

/// The address of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BaseUrl {
    /// As it was given, without `http://`.
    pub(crate) name: String,
    pub(crate) address: SocketAddr,
}

impl ExternalClusterArgs {
    pub(super) fn token(&self) -> Result<Option<String>, RunError> {
        let Some(file) = &self.token_file else { return Ok(None) };
        let text =
            fs::read_to_string(file).map_err(RunError::harness(file.display().to_string()))?;
        let token = text.lines().next().unwrap_or_default().trim().to_owned();
        let is_sound = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
        if is_sound {
            Ok(Some(token))
        } else {
            Err(RunError::Unable(format!(
                "{} has no valid token in its first line",
                file.display()
            )))
        }
    }
}

fn base_url(text: &str) -> Result<BaseUrl, String> {
    if text.starts_with("https://") {
        return Err("the harness doesn't support TLS: use http://".to_owned());
    }
    let name = text.strip_prefix("http://").unwrap_or(text).trim_end_matches('/');
    let mut addresses = name
        .to_socket_addrs()
        .map_err(|error| format!("can't resolve `{name}` as HOST:PORT: {error}"))?;
    let address = addresses.next().ok_or_else(|| format!("`{name}` has no address"))?;
    Ok(BaseUrl { name: name.to_owned(), address })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_named_by_its_base_url() {
        let url = base_url("http://127.0.0.1:8770/").unwrap();
        assert_eq!((url.name.as_str(), url.address.port()), ("127.0.0.1:8770", 8770));
        assert_eq!(base_url("127.0.0.1:8770"), Ok(url));
        assert!(base_url("https://127.0.0.1:8770").unwrap_err().contains("TLS"));
        assert!(base_url("http://127.0.0.1").is_err());
        assert!(base_url("http://127.0.0.1:8770/path").is_err());
    }
}
