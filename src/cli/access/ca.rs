//! `queue ca`: prints the certificate of the cluster's CA.

use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;
use tls::ClusterKey;

use crate::{
    cli::{
        base::{Exit, Failure},
        input::key_files::cluster_keys_in,
        output::report::{OutputStyle, cannot_print, print},
        session::SERVICE_SETTINGS,
    },
    config::{Audience, ConfigFile, ProcessEnvironment, RawConfig},
};

const NOTES: &str = "\
Run it on a server, because only servers have the cluster key. The certificate isn't secret.

Example:
  queue ca --cluster-key-file /etc/quorate/cluster.key >ca.pem";

/// Print the certificate of the cluster's CA (PEM), with which other programs verify the servers.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
pub(crate) struct CaArgs {
    #[arg(help = "File with the cluster key [env: QUEUE_CLUSTER_KEY_FILE] \
                  [default: cluster_key_file in --config, or of the service]")]
    #[arg(long, value_name = "FILE")]
    cluster_key_file: Option<PathBuf>,
}

impl CaArgs {
    pub(crate) fn run(
        self,
        config: Option<&Path>,
        environment: &ProcessEnvironment,
        style: OutputStyle,
    ) -> Result<Exit, Failure> {
        let flag =
            self.cluster_key_file.map(|file| ("cluster_key_file", file.display().to_string()));
        let raw = RawConfig::load(Audience::Server, flag.as_slice(), config, environment)?;
        let file = raw.value("cluster_key_file").filter(|file| !file.is_empty());
        let of_service = || {
            ConfigFile::read(Path::new(SERVICE_SETTINGS)).ok()?.values.remove("cluster_key_file")
        };
        let file = file.map(str::to_owned).or_else(of_service).ok_or_else(|| {
            Failure::usage("no cluster key: name its file with --cluster-key-file FILE".to_owned())
        })?;
        let keys = cluster_keys_in(Path::new(&file))?;
        let pem: String = keys.iter().map(ClusterKey::authority_pem).collect();
        let text = if style.is_json() { json!({"pem": pem}).to_string() + "\n" } else { pem };
        print(&text).map_err(|error| cannot_print(&error))?;
        Ok(Exit::OK)
    }
}
