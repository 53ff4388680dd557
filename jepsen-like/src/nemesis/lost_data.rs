//! Faults in which a node returns with less than it had synced: a lost log tail, deleted log files, and a rollback.
//!
//! Random timing rarely exposes them, so the order is scripted. A and C are one node each of three, or two of five.
//!
//! ```text
//!   stop C ─▶ write to A and B ─▶ stop A and B ─▶ damage B ─▶ start B and C ─▶ write ─▶ start A
//! ```

use std::{
    ffi::OsStr,
    fs, io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use jepsen_like::watch::{AlarmCode::ReplicasDiffer, DATA_LOST_TEXT};
use serde_json::{Value, json};

use super::{
    FaultEvidence, FaultParams, StartedFault,
    scripted::{self, LARGE_BYTES, QUEUE, holds_by, is_ready, reports, require, try_add},
};
use crate::{
    cluster::{Cluster, Process, free_port},
    exit::RunError,
    network::run_tool,
};

/// The variants of a rollback, which `FaultParams::number` selects.
pub(crate) const ROLLBACKS: [Rollback; 3] =
    [Rollback::NewerTerm, Rollback::ReusedTerm, Rollback::PurgedLog];
/// How many jobs each write of the script adds, one per log entry.
const JOBS: usize = 10;
/// The most large jobs that are added to make B and C purge their logs.
const PURGE_JOBS_MAX: usize = 4_000;
/// A node syncs the record of its log's end once per second, and no response shows when.
const LOG_END_SYNC: Duration = Duration::from_millis(1_500);
/// The deadline for `replicas_differ`, from the time at which A responds.
const ALARM_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an offline command may take.
const COMMAND_TIMEOUT: Duration = Duration::from_mins(1);

/// The state of B and C when A returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rollback {
    /// They are in a later term than A.
    NewerTerm,
    /// A and B had an election first, and B and C use that term again.
    ReusedTerm,
    /// They have purged their logs, so A would get a snapshot.
    PurgedLog,
}

/// B's log loses its end.
pub(super) fn lose_tail(
    cluster: &mut Cluster,
    params: &FaultParams,
) -> Result<StartedFault, RunError> {
    Script::run(cluster, params, |script| {
        script.damage_log(|file, (segment, length)| match file.cmp(segment) {
            std::cmp::Ordering::Less => Ok(()),
            std::cmp::Ordering::Equal => {
                fs::File::options().write(true).open(file)?.set_len(length)
            }
            std::cmp::Ordering::Greater => fs::remove_file(file),
        })
    })
}

/// B loses all its log files, or the newest ones.
pub(super) fn delete_log(
    cluster: &mut Cluster,
    params: &FaultParams,
) -> Result<StartedFault, RunError> {
    Script::run(cluster, params, |script| {
        script.damage_log(|file, (segment, _)| {
            if params.coin() || file >= segment { fs::remove_file(file) } else { Ok(()) }
        })
    })
}

/// B's data directory is replaced by an older copy, as when a VM snapshot is restored.
pub(super) fn roll_back(
    cluster: &mut Cluster,
    params: &FaultParams,
) -> Result<StartedFault, RunError> {
    let variant = ROLLBACKS[usize::try_from(params.number % 3).expect("below 3")];
    Script::run(cluster, params, |script| script.roll_back(variant))
}

/// The roles of the nodes in one run of the script.
struct Script<'a> {
    cluster: &'a mut Cluster,
    /// The nodes that keep every job. The first one leads at the start.
    a: Vec<usize>,
    b: usize,
    /// The nodes that miss the first write.
    c: Vec<usize>,
    /// Makes the ids of the jobs unique.
    id: u128,
}

impl Script<'_> {
    fn run(
        cluster: &mut Cluster,
        params: &FaultParams,
        play: impl FnOnce(&mut Script<'_>) -> Result<FaultEvidence, RunError>,
    ) -> Result<StartedFault, RunError> {
        let (leader, count) = (scripted::prepare(cluster)?, cluster.nodes.len());
        let nodes: Vec<usize> = (0..count).map(|step| (leader + step) % count).collect();
        let (a, b, c) = (&nodes[..count / 2], nodes[count / 2], &nodes[count / 2 + 1..]);
        let id = params.epoch.elapsed().as_millis();
        let result = play(&mut Script { cluster, a: a.to_vec(), b, c: c.to_vec(), id });
        scripted::finish(cluster, &[b], result)
    }

    /// Calls `damage` with each of B's log files, and the end of the log before the write. B must refuse to start, and
    /// no job may be lost.
    fn damage_log(
        &mut self,
        damage: impl Fn(&Path, (&Path, u64)) -> io::Result<()>,
    ) -> Result<FaultEvidence, RunError> {
        let (a, b, c) = (self.a.clone(), self.b, self.c.clone());
        self.stop(&c)?;
        let (segment, length) = self.cluster.eventually("B has a log", || self.log_end(b))?;
        let jobs = self.write_and_stop()?;
        let damaged = self.segments(b).iter().try_for_each(|it| damage(it, (&segment, length)));
        damaged.map_err(RunError::harness("damaging a log"))?;
        let copy = self.copy_directory(b)?;
        self.start(&c)?;
        let refusal = self.expect_refusal(&copy);
        if self.cluster.nodes[b].process.is_some() {
            self.write("later")?;
        }
        self.start(&a)?;
        refusal?;
        self.replace(b, a[0])?;
        self.require_jobs(&jobs).map(|()| FaultEvidence::InForce)
    }

    /// Starts B, which must exit, name the remedy, and leave its directory equal to `copy`.
    fn expect_refusal(&mut self, copy: &Path) -> Result<(), RunError> {
        let (cluster, b) = (&mut *self.cluster, self.b);
        let (label, peer) = (cluster.nodes[b].label.clone(), cluster.nodes[b].peer_addr.clone());
        let log = |cluster: &Cluster| fs::read(cluster.log_path(&label)).unwrap_or_default();
        let logged_before = log(cluster).len();
        cluster.start_node(b)?;
        // Outside the cluster, its exit doesn't count as unexpected.
        let mut process = cluster.nodes[b].process.take().expect("it was just started");
        let exit = cluster.eventually("a node with lost data exits or is ready", || {
            let exit = process.wait_exit(Duration::ZERO);
            (exit.is_some() || is_ready(cluster, b)).then_some(exit)
        })?;
        let Some(exit) = exit else {
            cluster.nodes[b].process = Some(process);
            return Err(RunError::Cluster(format!("{label} started although it had lost data")));
        };
        let output = String::from_utf8_lossy(&log(cluster)[logged_before..]).into_owned();
        let remedy = format!("queue replace-voter {label} --peer-addr {peer}");
        let is_explained = output.contains(DATA_LOST_TEXT) && output.contains(&remedy);
        require(exit.code() == Some(1) && is_explained, || {
            format!("{label} ended ({exit}) without `{DATA_LOST_TEXT}` and `{remedy}`\n{output}")
        })?;
        let diff = Command::new("diff").arg("-rq").arg(copy).arg(cluster.data_dir(b)).output();
        let diff = diff.map_err(RunError::harness("running diff"))?;
        require(diff.status.success(), || {
            let changes = String::from_utf8_lossy(&diff.stdout);
            format!("{label} refused to start, but changed its files: {changes}")
        })
    }

    /// B and C form a majority without the first write. All nodes must report that when A returns, and A's backup must
    /// have the lost jobs.
    fn roll_back(&mut self, variant: Rollback) -> Result<FaultEvidence, RunError> {
        let (a, b, c) = (self.a.clone(), self.b, self.c.clone());
        self.stop(&[b])?;
        let copy = self.copy_directory(b)?;
        self.start(&[b])?;
        self.cluster.wait_ready("all nodes are ready before a rollback")?;
        self.stop(&c)?;
        if variant == Rollback::ReusedTerm {
            self.stop(&a[..1])?;
            self.start(&a[..1])?;
        }
        let jobs = self.write_and_stop()?;
        self.cluster.roll_back_directory(b, &copy)?;
        self.start(&[&[b], &c[..]].concat())?;
        let later = self.write("later")?;
        let is_set_up = variant != Rollback::PurgedLog || self.purge_logs()?;
        self.start(&a)?;
        self.expect_alarm(variant, &jobs)?;
        let fenced = self.write("fenced")?;

        self.stop(&a)?;
        let rescued = self.rescue(a[0])?;
        let missing = jobs.iter().filter(|id| !rescued.contains(id)).count();
        require(missing == 0, || format!("the fenced node's backup lacks {missing} lost jobs"))?;
        jobs.iter().try_for_each(|id| self.add(id, 1))?;
        a.iter().try_for_each(|node| self.replace(*node, b))?;
        scripted::wait_cleared(self.cluster, ReplicasDiffer)?;
        self.require_jobs(&[jobs, later, fenced].concat())?;
        Ok(if is_set_up {
            FaultEvidence::InForce
        } else {
            FaultEvidence::None("the logs weren't purged".to_owned())
        })
    }

    fn expect_alarm(&self, variant: Rollback, jobs: &[String]) -> Result<(), RunError> {
        let cluster = &*self.cluster;
        cluster.wait_up("all nodes respond after a rollback")?;
        let is_silent = |node: &usize| reports(cluster, *node, ReplicasDiffer) != Some(true);
        let silent = || (0..cluster.nodes.len()).filter(is_silent).collect::<Vec<_>>();
        let deadline = Instant::now() + ALARM_TIMEOUT;
        require(holds_by(deadline, || silent().is_empty()), || {
            let silent: Vec<&str> = silent().iter().map(|it| &*cluster.nodes[*it].label).collect();
            let lost = jobs.iter().filter(|id| cluster.job(self.b, id).is_null()).count();
            format!(
                "{lost} acknowledged jobs are lost ({variant:?}), and [{}] didn't report `{ReplicasDiffer}` within \
                 {ALARM_TIMEOUT:?}",
                silent.join(", ")
            )
        })?;
        let is_fenced = || !self.a.iter().any(|node| is_ready(cluster, *node));
        require(holds_by(Instant::now() + ALARM_TIMEOUT, is_fenced), || {
            format!("an outvoted node is ready ({variant:?})")
        })
    }

    /// Adds large jobs until B and C have deleted the log files that they have now. Returns whether they did.
    fn purge_logs(&self) -> Result<bool, RunError> {
        let nodes = self.c.iter().chain([&self.b]);
        let segments: Vec<PathBuf> = nodes.flat_map(|node| self.segments(*node)).collect();
        for number in 0..PURGE_JOBS_MAX {
            if !segments.iter().any(|segment| segment.exists()) {
                return Ok(true);
            }
            self.add(&format!("filler-{}-{number}", self.id), LARGE_BYTES)?;
        }
        Ok(false)
    }

    /// Backs up a stopped node, restores the backup on a spare server, and returns the ids of the script's jobs there.
    fn rescue(&self, node: usize) -> Result<Vec<String>, RunError> {
        let cluster = &*self.cluster;
        let scratch = tempfile::tempdir_in(cluster.directory());
        let scratch = scratch.map_err(RunError::harness("creating a directory"))?;
        let [backup, spare, list] = ["backup", "spare", "list"].map(|it| scratch.path().join(it));
        let [http, peer] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
        let start = |arguments: &[&str], paths: &[&Path]| {
            let mut command = cluster.command_at(&cluster.nodes[node].label);
            command.args(arguments).args(paths.iter().map(OsStr::new)).env("QUEUE_ADDR", &http);
            let log = fs::File::options().create(true).append(true).open(cluster.log_path("spare"));
            let files = log.and_then(|log| Ok((fs::File::create(&list)?, log)));
            let (output, log) = files.map_err(RunError::harness("creating a file"))?;
            Process::start(
                command.stdin(Stdio::null()).stdout(output).stderr(log),
                &cluster.sweeper,
            )
        };
        let run = |arguments: &[&str], paths: &[&Path]| {
            let exit = start(arguments, paths)?.wait_exit(COMMAND_TIMEOUT);
            require(exit.is_some_and(|exit| exit.success()), || {
                format!("`queue {}` failed: {}", arguments[0], cluster.last_lines_of("spare", 5))
            })
        };
        run(&["backup", "--data-dir"], &[&cluster.data_dir(node), &backup])?;
        let settings =
            ["--node-id", "spare", "--listen", &http, "--peer-listen", &peer, "--data-dir"];
        run(&[&["restore"], &settings[..]].concat(), &[&spare, &backup])?;
        let _server = start(&[&["serve"], &settings[..]].concat(), &[&spare])?;
        cluster.eventually("the spare server lists its jobs", || {
            run(&["list", "--all", "-o", "jsonl", "--queue", QUEUE], &[]).ok()
        })?;
        let listed = fs::read_to_string(&list).map_err(RunError::harness("reading the jobs"))?;
        let jobs = listed.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        Ok(jobs.filter_map(|job| job["work_id"].as_str().map(str::to_owned)).collect())
    }

    /// Starts a node with an empty directory, and asks another one for `replace-voter`.
    fn replace(&mut self, node: usize, asked: usize) -> Result<(), RunError> {
        self.cluster.lose_directory(node)?;
        self.cluster.start_node(node)?;
        let (cluster, new) = (&*self.cluster, &self.cluster.nodes[node]);
        let body = json!({"node_id": new.label, "peer_addr": new.peer_addr});
        cluster.change("/cluster/replace", &body, asked)?;
        cluster.eventually("the new voter is ready", || is_ready(cluster, node).then_some(()))
    }

    /// Requires that every node has these jobs.
    fn require_jobs(&self, jobs: &[String]) -> Result<(), RunError> {
        let cluster = &*self.cluster;
        cluster.eventually("every node has the acknowledged jobs of the script", || {
            let has_all = |node| jobs.iter().all(|id| !cluster.job(node, id).is_null());
            (0..cluster.nodes.len()).all(has_all).then_some(())
        })
    }

    /// Adds the jobs that only A and B get, and kills these nodes.
    fn write_and_stop(&mut self) -> Result<Vec<String>, RunError> {
        let jobs = self.write("first")?;
        std::thread::sleep(LOG_END_SYNC);
        self.stop(&[&self.a[..], &[self.b]].concat())?;
        Ok(jobs)
    }

    fn write(&self, name: &str) -> Result<Vec<String>, RunError> {
        let ids = (0..JOBS).map(|number| format!("{name}-{}-{number}", self.id));
        ids.map(|id| self.add(&id, 1).map(|()| id)).collect()
    }

    fn add(&self, id: &str, bytes: usize) -> Result<(), RunError> {
        self.cluster.eventually("a majority acknowledges an add", || {
            try_add(self.cluster, self.b, id, bytes).then_some(())
        })
    }

    fn stop(&mut self, nodes: &[usize]) -> Result<(), RunError> {
        nodes.iter().try_for_each(|node| self.cluster.kill_node(*node))
    }

    fn start(&mut self, nodes: &[usize]) -> Result<(), RunError> {
        nodes.iter().try_for_each(|node| self.cluster.start_node(*node))
    }

    /// Copies the directory of a stopped node, in place of the previous copy.
    fn copy_directory(&self, node: usize) -> Result<PathBuf, RunError> {
        let (from, to) = (self.cluster.data_dir(node), self.cluster.directory().join("copy"));
        drop(fs::remove_dir_all(&to));
        run_tool("cp", &["-a", &from.to_string_lossy(), &to.to_string_lossy()]).map(|()| to)
    }

    /// The log files of a node, oldest first.
    fn segments(&self, node: usize) -> Vec<PathBuf> {
        let files = fs::read_dir(self.cluster.data_dir(node).join("log")).into_iter().flatten();
        let mut files: Vec<PathBuf> = files.flatten().map(|file| file.path()).collect();
        files.retain(|file| file.extension().is_some_and(|extension| extension == "log"));
        files.sort();
        files
    }

    /// The newest log file of a node, and its length without the preallocated zeros.
    fn log_end(&self, node: usize) -> Option<(PathBuf, u64)> {
        let segment = self.segments(node).pop()?;
        let last = fs::read(&segment).ok()?.iter().rposition(|byte| *byte != 0)?;
        Some((segment, last as u64 + 1))
    }
}
