//! The command: its flags and questions, the order of its steps, and its report.

use std::{
    fs,
    io::{self, IsTerminal as _},
    os::unix::fs::MetadataExt as _,
    path::{self, Path, PathBuf},
    slice,
    time::Duration,
};

use bytes::Bytes;
use clap::Args;
use rustix::process::geteuid;
use serde_json::json;

use super::{
    cluster::{ClusterHosts, ClusterKeyText, FOLDER, PEER_PORT, PeerPortProbeResult},
    files::{SERVICE, Settings, cannot_write, check, group, read_old, write},
    service::{ServiceStatus, has_service, start_service},
};
use crate::{
    cli::{
        base::{Exit, Failure, files::create_folder},
        output::report::{CommandOutput, Table, print_stderr},
        session::{Session, operator_token_for},
    },
    config::ProcessEnvironment,
};

const NOTES: &str = "\
Run the same command on every server. The first server in the list creates the cluster key, and the
others prompt for it. Keys that are piped in are used instead, also on the first server. Then this
command starts the service, and reports which of the other servers respond.

Examples:
  sudo queue setup                                 asks for the addresses
  sudo queue setup 10.0.0.1 10.0.0.2 10.0.0.3      a cluster of three servers
  sudo queue setup --alone                         one server, for programs on this machine
  ssh 10.0.0.1 sudo cat /etc/quorate/cluster.key | sudo queue setup 10.0.0.1 10.0.0.2 10.0.0.3";

/// Where the service has its data.
const DATA: &str = "/var/lib/quorate/node";
/// The home of the service's user.
const SERVICE_HOME: &str = "/var/lib/quorate";
/// How long to wait for the look-up of this server's name.
const DNS_TIMEOUT: Duration = Duration::from_secs(30);

/// Set up this server: write its settings and the cluster's key, and start it.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
pub(crate) struct SetupArgs {
    /// The addresses or host names of all servers of the cluster, this server included.
    #[arg(value_name = "SERVER", conflicts_with = "alone")]
    servers: Vec<String>,
    /// Set up a single server, for programs on this machine only.
    #[arg(long)]
    alone: bool,
    /// Use this address from the list as this server's own, if it can't be detected (NAT).
    #[arg(long, value_name = "SERVER")]
    own_address: Option<String>,
    /// The server's name [default: the host name].
    #[arg(long, value_name = "NAME")]
    node_id: Option<String>,
    /// Write the settings and the key to this folder, and start nothing [default: /etc/quorate].
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Replace the addresses in existing settings without asking. Other settings stay; the old file is kept as config.toml.old.
    #[arg(long)]
    force: bool,
}

impl SetupArgs {
    pub(crate) async fn run(
        mut self,
        session: &Session,
        environment: &ProcessEnvironment,
    ) -> Result<Exit, Failure> {
        if self.dir.is_none() && !geteuid().is_root() {
            return Err(Failure::usage(format!(
                "only root can write to {FOLDER}: run `sudo queue setup …`"
            )));
        }
        let folder = self.dir.clone().unwrap_or_else(|| FOLDER.into());
        // The server may be started in another directory.
        let folder = path::absolute(&folder).unwrap_or(folder);
        if !self.alone && self.servers.is_empty() {
            self.servers = prompt_for_servers()?;
        }
        let cluster = match self.servers.as_slice() {
            [] => None,
            servers => Some(ClusterHosts::new(servers, self.own_address.as_deref())?),
        };
        let data = if self.dir.is_none() { DATA.into() } else { folder.join("data") };
        let mut of_server = environment.clone();
        if self.dir.is_none() {
            of_server.variables = [("HOME".to_owned(), SERVICE_HOME.to_owned())].into();
        }
        let (node_id, old) = (self.node_id.as_deref(), read_old(&folder, &of_server)?);
        let settings = Settings { folder: &folder, data: &data, node_id, old };
        let text = settings.text(cluster.as_ref());
        check(&settings.file(), &text, cluster.is_some(), environment)?;
        // Asks everything before it writes anything.
        let is_written = fs::read_to_string(settings.file()).is_ok_and(|old| old == text);
        if !is_written && settings.file().exists() && !self.force {
            confirm(&settings.file())?;
        }
        let others = cluster.as_ref().map(ClusterHosts::dial_others).unwrap_or_default();
        let key = cluster.as_ref().map(|cluster| cluster.key(&settings.key(), &others));
        let key = key.transpose()?;

        let group = geteuid().is_root().then(|| group(SERVICE)).flatten();
        create_folder(&folder).map_err(|error| cannot_write(&folder, &error))?;
        let private = if group.is_some() { 0o640 } else { 0o600 };
        // A key file in another folder may be managed by another program.
        let is_foreign = !settings.key().starts_with(&folder) && settings.key().exists();
        if let Some(ClusterKeyText { text, .. }) = key.as_ref().filter(|_| !is_foreign) {
            write(&settings.key(), text, private, group)?;
        }
        if !is_written {
            let was_private =
                fs::metadata(settings.file()).is_ok_and(|metadata| metadata.mode() & 0o004 == 0);
            let (mode, group) = if was_private { (private, group) } else { (0o644, None) };
            let old = settings.file().with_extension("toml.old");
            match fs::rename(settings.file(), &old) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(cannot_write(&old, &error));
                }
                _ => write(&settings.file(), &text, mode, group)?,
            }
        }
        let service = if self.dir.is_none() && has_service() {
            start_service()?;
            let address = settings.url(cluster.is_none());
            let token =
                operator_token_for(&settings.key(), slice::from_ref(&address), DNS_TIMEOUT).ok();
            let token = token.filter(|_| !settings.are_unencrypted());
            Some(ServiceStatus::wait(address, cluster.as_ref(), &others, token).await?)
        } else {
            None
        };
        let done =
            SetupSummary { settings: &settings, cluster: cluster.as_ref(), others, key, service };
        session.end(&done.report(), Exit::OK)
    }
}

/// Prompts for the servers, if the session is interactive.
fn prompt_for_servers() -> Result<Vec<String>, Failure> {
    if !io::stdin().is_terminal() {
        return Err(Failure::usage(
            "name all servers (`queue setup 10.0.0.1 10.0.0.2 10.0.0.3`), or add --alone for a single server",
        ));
    }
    let question = "Addresses of all servers, this one included, separated by spaces.\n\
                    For a single server that only this machine uses, press Enter: ";
    let response = prompt(question)?;
    Ok(response.split([' ', ',']).filter(|word| !word.is_empty()).map(str::to_owned).collect())
}

fn prompt(question: &str) -> Result<String, Failure> {
    print_stderr(question);
    let mut line = String::new();
    let read = io::stdin().read_line(&mut line);
    read.map_err(|error| Failure::new(Exit::FAILED, "input", format!("stdin: {error}")))?;
    Ok(line.trim().to_owned())
}

/// Lets a person decide whether the settings are replaced.
fn confirm(file: &Path) -> Result<(), Failure> {
    let file = file.display();
    let question =
        format!("{file} has other settings. Replace its addresses, and keep a copy? [y/N] ");
    if io::stdin().is_terminal() && prompt(&question)?.to_lowercase().starts_with('y') {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "{file} has other settings, and nothing was changed. To replace its addresses, and keep a copy, add --force"
    )))
}

/// What was done, and what is left to do.
struct SetupSummary<'a> {
    settings: &'a Settings<'a>,
    cluster: Option<&'a ClusterHosts>,
    others: Vec<(String, PeerPortProbeResult)>,
    key: Option<ClusterKeyText>,
    service: Option<ServiceStatus>,
}

impl SetupSummary<'_> {
    fn report(&self) -> CommandOutput {
        let file = self.settings.file().display().to_string();
        let mut rows = vec![("settings".to_owned(), file.clone())];
        let is_new = self.key.as_ref().is_some_and(|key| key.is_new);
        if self.key.is_some() {
            let new = if is_new { " (new)" } else { "" };
            rows.push(("key".into(), format!("{}{new}", self.settings.key().display())));
        }
        rows.extend(
            self.others.iter().map(|(server, response)| (server.clone(), response.describe())),
        );
        match &self.service {
            Some(service) => {
                let state = if service.is_ready { "ready" } else { "started" };
                rows.push(("service".into(), format!("{state}: {}", service.detail)));
                if service.silent > 0 {
                    let error = format!(
                        "{} of the other servers can't be heard over UDP {PEER_PORT}. Open that port. If it is open, compare \
                         {} on the servers, delete the wrong one, and run this command there again",
                        service.silent,
                        self.settings.key().display()
                    );
                    rows.push(("gossip".into(), error));
                }
            }
            None => rows.push(("start it".into(), format!("queue serve --config {file}"))),
        }
        if let Some(cluster) = self.cluster.filter(|_| is_new) {
            let next = format!(
                "run `sudo queue setup {}` on the other servers. They ask for the key: `sudo cat {}` shows it",
                cluster.servers.join(" "),
                self.settings.key().display()
            );
            rows.push(("next".into(), next));
        }
        let others: Vec<_> = self
            .others
            .iter()
            .map(|(server, response)| json!({"server": server, "runs": *response == PeerPortProbeResult::Yes, "detail": response.describe()}))
            .collect();
        let service = self.service.as_ref();
        let json = json!({
            "settings": file,
            "own_address": self.cluster.map(ClusterHosts::own),
            "others": others,
            "ready": service.is_some_and(|service| service.is_ready),
            "detail": service.map(|service| &service.detail),
        });
        CommandOutput {
            json: Bytes::from(json.to_string()),
            items: None,
            plain: rows.iter().map(|(name, text)| format!("{name} {text}")).collect(),
            table: Table {
                header: vec![],
                rows: rows.iter().map(|(name, text)| vec![name.into(), text.into()]).collect(),
            },
        }
    }
}
