//! An operator who reads `queue status`, and pastes its commands into a shell.

use std::{
    env, fs,
    path::Path,
    process::{Command, Output},
    thread,
    time::Duration,
};

use serde_json::Value;
use test_support::wait_for;

use crate::{
    closed::{ClosedCluster, QUEUE},
    lost_data::SMALL_LOG,
    support::{Cluster, Timers},
};

/// Some problems are only reported after a minute.
const PROBLEM_TIMEOUT: Duration = Duration::from_secs(150);
/// The pause between two runs of `queue status`.
const STATUS_INTERVAL: Duration = Duration::from_millis(300);

/// One or three servers that aren't started yet.
pub(super) fn servers(count: usize) -> Cluster {
    let all: Vec<_> = (0..count).collect();
    let variables: Vec<_> =
        SMALL_LOG.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
    let mut cluster = Cluster::fresh(Path::new(QUEUE), &variables, &[], &vec![&all[..]; count]);
    cluster.voters[0].is_founder = count == 1;
    cluster.on(Timers::Wide)
}

/// The same servers, running and closed.
pub(super) fn start(count: usize) -> ClosedCluster {
    ClosedCluster::new(servers(count))
}

impl ClosedCluster {
    /// A shell that runs `script` as the operator of a server.
    pub(super) fn shell(&self, server: usize, script: &str) -> Command {
        let folder = Path::new(QUEUE).parent().unwrap().display();
        let mut shell = Command::new("sh");
        shell
            .args(["-ec", script])
            .current_dir(self.cluster.directory.path())
            .env("PATH", format!("{folder}:{}", env::var("PATH").unwrap()))
            .env("QUEUE_ADDR", &self.cluster.voters[server].http)
            .env("QUEUE_TIMEOUT", "30s")
            .env("QUEUE_CLUSTER_KEY_FILE", &self.key_file);
        shell
    }

    /// Runs a script, which must succeed, and returns its output.
    #[track_caller]
    pub(super) fn run(&self, server: usize, script: &str) -> String {
        let Output { status, stdout, stderr } = self.shell(server, script).output().unwrap();
        assert!(status.success(), "{script}: {}", String::from_utf8_lossy(&stderr));
        String::from_utf8(stdout).unwrap().trim().to_owned()
    }

    /// The problems that a server reports; `None` if it doesn't respond.
    pub(super) fn problems(&self, server: usize) -> Option<Vec<Value>> {
        thread::park_timeout(STATUS_INTERVAL);
        let output = self.try_queue(server, None, &["status", "-o", "json"]);
        serde_json::from_slice::<Value>(&output.stdout).ok()?["troubles"].as_array().cloned()
    }

    /// Waits until a server reports a problem whose remedy has these words. Returns all `N` commands of that remedy.
    #[track_caller]
    pub(super) fn remedy<const N: usize>(
        &self,
        server: usize,
        code: &str,
        words: &str,
    ) -> [String; N] {
        let claim =
            std::fmt::from_fn(|f| write!(f, "{code} with {words:?}: {:?}", self.problems(server)));
        let remedy = wait_for(claim, PROBLEM_TIMEOUT, || {
            let problems =
                self.problems(server)?.into_iter().filter(|problem| problem["code"] == code);
            problems
                .map(|problems| problems["mend"].as_str().unwrap().to_owned())
                .find(|text| text.contains(words))
        });
        let commands =
            remedy.split('`').skip(1).step_by(2).filter(|text| text.starts_with("queue "));
        commands.map(str::to_owned).collect::<Vec<_>>().try_into().unwrap()
    }

    /// Waits until every server is ready, and doesn't report this problem.
    pub(super) fn await_cleared(&self, code: &str) {
        for server in 0..self.cluster.voters.len() {
            self.await_cleared_at(server, code);
        }
    }

    /// The same for one server.
    pub(super) fn await_cleared_at(&self, server: usize, code: &str) {
        self.cluster.wait_ready(server);
        self.cluster.eventually(&format!("{code} is cleared at server {server}"), || {
            self.problems(server)?.iter().all(|problem| problem["code"] != code).then_some(())
        });
    }

    /// Kills a server, and deletes its data.
    pub(super) fn wipe(&mut self, server: usize) {
        self.cluster.kill(server);
        fs::remove_dir_all(self.cluster.data_dir(server)).unwrap();
    }

    /// Starts a server, and waits until it responds.
    pub(super) fn boot(&mut self, server: usize) {
        self.cluster.start(server);
        self.cluster.eventually("it responds", || self.problems(server));
    }
}
