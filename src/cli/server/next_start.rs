//! Notices when the settings or their files have changed so that the server's next start would fail.

use std::{fs, io, path::PathBuf, sync::Arc, time::Duration};

use quorate::{
    http::Tls,
    node::{Handle, Problem, ProblemCode, Severity},
};
use state::WallMs;
use tokio::{task::spawn_blocking, time::sleep};

use super::{certificate, control::ServerControl, credentials, gossip_keys::KeySource, key_file};
use crate::{
    cli::{
        base::{Failure, files::is_stream},
        input::key_files::unusable,
    },
    config::{Config, ExplainedSetting},
};

/// How often to read the files.
const READ_EVERY: Duration = Duration::from_secs(2);

/// The settings, and the contents of their files. They are only checked when they have changed, because keys are slow to parse.
type ConfigSnapshot = (Vec<ExplainedSetting>, Vec<Result<Vec<u8>, io::ErrorKind>>);

/// Checks the settings and files of a running server.
pub(super) struct NextStartCheck {
    control: Arc<ServerControl>,
    /// The settings of this start.
    config: Config,
    /// The last reading that was checked, whether the cluster was closed then, and the pins of the loaded keys.
    checked: Option<(ConfigSnapshot, bool, Option<Vec<String>>)>,
    error: Option<(ProblemCode, Failure)>,
}

impl NextStartCheck {
    pub(super) fn new(control: &Arc<ServerControl>, config: &Config) -> Self {
        Self { control: Arc::clone(control), config: config.clone(), checked: None, error: None }
    }

    /// Reports each error, and its fix, as the server's problem, until the future is dropped.
    pub(super) async fn watch(mut self, handle: Handle) {
        loop {
            sleep(READ_EVERY).await;
            let (before, is_closed) = (self.error.clone(), handle.is_closed());
            let looking = spawn_blocking(move || self.recheck(is_closed));
            let Ok(looked) = looking.await else { return };
            self = looked;
            if self.error != before {
                let (me, now) = (&self.config.node_id, WallMs(handle.wall_ms()));
                let problem = self.error.as_ref().map(|(code, error)| problem(me, *code, error));
                if let Some(other) = &problem {
                    tracing::warn!("{}", other.text);
                }
                self.control.set_problem(problem.map(|problem| problem.dated(Some(now), None)));
            }
        }
    }

    fn recheck(mut self, is_closed: bool) -> Self {
        match self.control.reread_file().unwrap_or_else(|| Ok(self.config.clone())) {
            Err(error) => {
                (self.checked, self.error) = (None, Some((ProblemCode::SettingsUnusable, error)));
            }
            // A pipe can be read only once.
            Ok(next) if files(&next).any(|file| is_stream(file)) => {
                (self.checked, self.error) = (None, None);
            }
            Ok(next) => {
                let contents =
                    files(&next).map(|file| fs::read(file).map_err(|error| error.kind()));
                let snapshot = (next.derived.explained.clone(), contents.collect());
                let reading = Some((snapshot, is_closed, self.control.tls().map(Tls::pins)));
                if self.checked != reading {
                    (self.checked, self.error) = (reading, self.check(&next, is_closed).err());
                }
            }
        }
        self
    }

    /// Reads the files as a start does.
    fn check(&self, next: &Config, is_closed: bool) -> Result<(), (ProblemCode, Failure)> {
        let of_settings = |error| (ProblemCode::SettingsUnusable, error);
        let keys = credentials::cluster_keys(next).map_err(of_settings)?;
        match (&next.cluster_key_file, self.control.tls()) {
            (None, _) if is_closed => return Err(of_settings(credentials::lacks_key(next))),
            (Some(file), Some(tls)) => {
                if let Some(reason) = key_file::switch_obstacle(&tls.pins(), &keys) {
                    return Err(of_settings(unusable("cluster_key_file", file, reason)));
                }
            }
            _ => {}
        }
        let certificates =
            credentials::certificates(&next.node_id, next, &keys).map_err(of_settings)?;
        KeySource::new(next, keys).and_then(|_| credentials::access(next)).map_err(of_settings)?;
        certificate::check(next, certificates.as_ref().map(|(_, tls)| tls))
            .map_err(|error| (ProblemCode::CertificateUnusable, error))
    }
}

fn files(config: &Config) -> impl Iterator<Item = &PathBuf> {
    let Config {
        cluster_key_file, gossip_key_file, access_file, tls_cert_file, tls_key_file, ..
    } = config;
    [cluster_key_file, gossip_key_file, access_file, tls_cert_file, tls_key_file]
        .into_iter()
        .flatten()
}

fn problem(me: &str, code: ProblemCode, error: &Failure) -> Problem {
    let error = error.message().lines().collect::<Vec<_>>().join("; ");
    let text =
        format!("{me} works with what it read earlier, but its next start would fail: {error}.");
    let remedy = format!(
        "Correct that on {me} before you restart it. The server notices it within seconds."
    );
    let headline = format!("The next start of {me} would fail");
    Problem::new(code, Severity::Warning, me, &headline, text, remedy)
}
