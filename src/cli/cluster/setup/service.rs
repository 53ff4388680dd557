//! The package's service, and what it says about itself after its start.

use std::{
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use quorate_client::{Client, ClientError, Options};
use wire::{AccessToken, ApiError, Check, MemberState, PeerMember};

use super::{
    cluster::{ClusterHosts, DIAL_TIMEOUT, PeerPortProbeResult},
    files::SERVICE,
};
use crate::cli::{
    base::{Exit, Failure},
    session::{Credentials, client},
};

/// How long to wait for the cluster when all servers respond.
const FOUNDED: Duration = Duration::from_secs(15);
/// How long to wait when some servers don't respond yet.
const STARTED: Duration = Duration::from_secs(2);

/// Whether systemd runs here and has the package's unit.
pub(super) fn has_service() -> bool {
    let folders = ["/usr/lib", "/lib", "/etc"];
    let has_unit = |folder: &&str| {
        Path::new(folder).join("systemd/system").join(format!("{SERVICE}.service")).exists()
    };
    Path::new("/run/systemd/system").is_dir() && folders.iter().any(has_unit)
}

/// Starts the service now and at each boot.
pub(super) fn start_service() -> Result<(), Failure> {
    for verb in ["enable", "restart"] {
        let ended = Command::new("systemctl").args(["--quiet", verb, SERVICE]).output();
        let failed = match ended {
            Ok(output) if output.status.success() => continue,
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Err(error) => format!("systemctl: {error}"),
        };
        let log =
            Command::new("journalctl").args(["-u", SERVICE, "-n", "20", "-o", "cat"]).output();
        let log = log.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
        let log = log.unwrap_or_default();
        let errors: Vec<&str> = log.lines().filter(|line| line.starts_with("error: ")).collect();
        let reason = errors.last().map_or(failed, |line| line.replacen("error: ", "", 1));
        let message = format!(
            "the settings are written, but the service doesn't start: {reason}\n`journalctl -u {SERVICE}` has its log"
        );
        return Err(Failure::new(Exit::FAILED, "service", message));
    }
    Ok(())
}

/// How the service is after its start.
pub(super) struct ServiceStatus {
    pub(super) is_ready: bool,
    /// What it says about itself.
    pub(super) detail: String,
    /// How many servers respond over TCP and not over gossip.
    pub(super) silent: usize,
}

impl ServiceStatus {
    /// Waits until the server at the URL `address` is ready and sees the others, or until the time is up.
    pub(super) async fn wait(
        address: String,
        cluster: Option<&ClusterHosts>,
        others: &[(String, PeerPortProbeResult)],
        token: Option<AccessToken>,
    ) -> Result<Self, Failure> {
        let running =
            others.iter().filter(|(_, response)| *response == PeerPortProbeResult::Yes).count();
        let is_cut_off =
            others.iter().any(|(_, response)| matches!(response, PeerPortProbeResult::No(_)));
        let can_found = cluster.is_none() || running == others.len();
        let until = Instant::now() + if can_found { FOUNDED } else { STARTED };
        let credentials = Credentials { access_token: token, ..Credentials::default() };
        let client = client(&[address], DIAL_TIMEOUT, Options::DEFAULT_PATIENCE, &credentials)?;
        loop {
            let (is_ready, detail) = match client.ready().await {
                Ok(ready) => {
                    let first = ready.value.checks.into_iter().next();
                    (true, first.map_or_else(String::new, |check| check.detail))
                }
                // What a server knows before it can reach the others only misleads.
                Err(ClientError::Api(_)) if is_cut_off => {
                    (false, "waits until it can reach the other servers".to_owned())
                }
                Err(ClientError::Api(error)) => (false, first_failed(&error)),
                Err(error) => (false, error.to_string()),
            };
            let silent = running.saturating_sub(reachable_peers(&client).await);
            if is_ready && silent == 0 || Instant::now() > until {
                return Ok(Self { is_ready, detail, silent });
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

/// The first check that fails. Later ones follow from it.
fn first_failed(error: &ApiError) -> String {
    let checks = error.details.get("checks").cloned().unwrap_or_default();
    let checks: Vec<Check> = serde_json::from_value(checks).unwrap_or_default();
    let failed = checks.into_iter().find(|check| !check.ok);
    failed.map_or_else(|| error.error.clone(), |check| check.detail)
}

/// How many other servers this one sees by gossip.
async fn reachable_peers(client: &Client) -> usize {
    let members = client.peers().await.map(|response| response.value.peers).unwrap_or_default();
    let is_reachable = |member: &&PeerMember| {
        member.peer_addr.is_some() && !member.is_self && member.state == MemberState::Alive
    };
    members.iter().filter(is_reachable).count()
}
