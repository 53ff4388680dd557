//! The steps that scripts are made of. Each step advances the simulation until it is done or its deadline has passed.

use std::{sync::mpsc, time::Duration};

use quorate::node::{Consistency, Handle, ProblemCode};
use raft::{Role, Status};
use rand::{SeedableRng, rngs::StdRng};
use state::{self, Add, Command, JobId, NewJob, Payload, State};
use tokio::{sync::watch, time};

use crate::{
    cluster::Cluster,
    host::{PhaseProgress, RunPhase},
    oracle::Oracle,
    recorder::Recorder,
    run::{RaftRolesByHost, check_replicas, described},
    schedule::{ClusterConfig, HOSTS, HostIndex},
};

/// The deadline of a step that the product makes no promise about.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long it takes until the commit index is in the log, and `log-end` is durable.
const SETTLING: Duration = Duration::from_millis(1_200);
/// The time between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The reason why a script ended early.
#[derive(Debug)]
pub enum ScriptError {
    /// The product broke a promise.
    Violated(String),
    /// The elections of this seed didn't lead to the situation that the script tests.
    Precondition(&'static str),
}

impl From<String> for ScriptError {
    fn from(fault: String) -> Self {
        Self::Violated(fault)
    }
}

/// The result of a step.
pub type Step<T = ()> = Result<T, ScriptError>;

/// Fails with this text unless the condition holds.
pub fn require(condition: bool, fault: &str) -> Step {
    if condition { Ok(()) } else { Err(fault.to_owned().into()) }
}

/// A cluster under the control of a script.
pub struct Script<'a> {
    /// The hosts.
    pub cluster: Cluster<'a>,
    /// The counts of the run.
    pub recorder: Recorder,
    /// For the script's own choices.
    pub rng: StdRng,
    /// How long a client waits for one attempt of an add.
    pub attempt_timeout: Duration,
    oracle: Oracle,
    /// The jobs that the cluster has acknowledged.
    acknowledged: Vec<JobId>,
    jobs_created: u64,
    /// Whether a fault may make the replicas differ.
    may_diverge: bool,
    /// The first invariant that was broken since then.
    broken_invariant: Option<String>,
    /// The server that the alarm `replicas_differ` has named.
    fenced: Option<HostIndex>,
}

impl Script<'_> {
    /// Creates the hosts, with empty disks.
    pub fn new(seed: u64, config: ClusterConfig, recorder: &Recorder) -> Self {
        let (rng, phase) = (StdRng::seed_from_u64(seed), watch::channel(RunPhase::Run).1);
        Self {
            cluster: Cluster::new(seed, config, rng, recorder, &phase, &PhaseProgress::default()),
            recorder: recorder.clone(),
            rng: StdRng::seed_from_u64(!seed),
            attempt_timeout: Duration::from_secs(1),
            oracle: Oracle::new((!config.has_auto_join).then_some(config.size)),
            acknowledged: Vec::new(),
            jobs_created: 0,
            may_diverge: false,
            broken_invariant: None,
            fenced: None,
        }
    }

    /// Waits until the cluster has the newest log version and some jobs. Returns the leader and the two hosts after it; of
    /// a single server, that server three times.
    pub fn found(&mut self) -> Step<[HostIndex; 3]> {
        self.cluster.release_upgrade();
        let leader = self.leader()?;
        self.wait_for("the newest log version", STEP_TIMEOUT, |script| {
            Ok(script.cluster.log_version() == state::VERSION)
        })?;
        self.add_jobs(leader, 3)?;
        self.settle()?;
        let leader = self.leader()?;
        Ok([0, 1, 2].map(|distance| (leader + distance) % self.cluster.size()))
    }

    fn tick(&mut self) -> Step {
        self.cluster.step()?;
        match check_replicas(&self.cluster, &mut self.oracle) {
            Err(fault) if self.may_diverge => _ = self.broken_invariant.get_or_insert(fault),
            checked => _ = checked?,
        }
        Ok(())
    }

    /// Lets this much time pass.
    pub fn sleep(&mut self, time: Duration) -> Step {
        let until = self.cluster.elapsed() + time;
        while self.cluster.elapsed() < until {
            self.tick()?;
        }
        Ok(())
    }

    /// Waits until the servers have recorded how far their logs reach.
    pub fn settle(&mut self) -> Step {
        self.sleep(SETTLING)
    }

    /// Waits until a condition holds.
    pub fn wait_for(
        &mut self,
        what: &str,
        timeout: Duration,
        mut holds: impl FnMut(&mut Self) -> Step<bool>,
    ) -> Step {
        let begun = self.cluster.elapsed();
        while !holds(self)? {
            if self.cluster.elapsed() > begun + timeout {
                return Err(format!("timed out: {what}").into());
            }
            self.sleep(POLL_INTERVAL)?;
        }
        self.cluster.note(&format!("after {:?}: {what}", self.cluster.elapsed().abs_diff(begun)));
        Ok(())
    }

    /// Waits until a running server leads, and returns it.
    pub fn leader(&mut self) -> Step<HostIndex> {
        self.wait_for("a leader", STEP_TIMEOUT, |script| Ok(script.cluster.leader().is_some()))?;
        Ok(self.cluster.leader().expect("no time has passed since the wait"))
    }

    /// Reads from the Raft status of a server. `None` while it is down.
    pub fn raft<T>(&self, place: HostIndex, read: impl FnOnce(&Status) -> T) -> Option<T> {
        self.cluster.inspect(place, |raft, _| read(raft))
    }

    /// Starts a server, and waits until its node has opened.
    pub fn start(&mut self, place: HostIndex) -> Step {
        self.cluster.start(place);
        let what = format!("the start of {}", HOSTS[place]);
        self.wait_for(&what, STEP_TIMEOUT, |script| Ok(script.raft(place, |_| ()).is_some()))
    }

    /// Makes a call to a running server, and waits for its result.
    pub fn call<T: Send + 'static>(
        &mut self,
        place: HostIndex,
        call: impl AsyncFnOnce(Handle) -> T + Send + 'static,
    ) -> Step<T> {
        let (sender, result) = mpsc::channel();
        let run = |handle| Box::pin(async move { _ = sender.send(call(handle).await) }) as _;
        self.cluster.call(place, Box::new(run));
        let deadline = self.cluster.elapsed() + STEP_TIMEOUT;
        while self.cluster.elapsed() < deadline {
            self.tick()?;
            if let Ok(result) = result.try_recv() {
                return Ok(result);
            }
        }
        Err(format!("{} doesn't respond", HOSTS[place]).into())
    }

    /// Tries once to add a new job through a server. Returns whether it was acknowledged.
    pub fn try_add(&mut self, place: HostIndex, payload: &[u8]) -> Step<bool> {
        self.jobs_created += 1;
        let id = JobId::parse(&format!("job-{}", self.jobs_created)).expect("the id is valid");
        let payload = Payload {
            bytes: bytes::Bytes::copy_from_slice(payload).into(),
            content_type: "text/plain".into(),
        };
        let add = Command::Add(Add { jobs: vec![NewJob { payload, ..NewJob::plain(id.clone()) }] });
        let timeout = self.attempt_timeout;
        let is_acknowledged = self.call(place, async move |handle| {
            let added = time::timeout(timeout, handle.submit(vec![add], timeout));
            matches!(added.await, Ok(Ok(outcomes)) if outcomes[0].result.is_ok())
        })?;
        self.acknowledged.extend(is_acknowledged.then_some(id));
        Ok(is_acknowledged)
    }

    /// Adds jobs through a server until one is acknowledged.
    pub fn add(&mut self, place: HostIndex, payload: &[u8], timeout: Duration) -> Step {
        let what = format!("a write through {}", HOSTS[place]);
        self.wait_for(&what, timeout, |script| script.try_add(place, payload))
    }

    /// Adds small jobs through a server, each in its own entry.
    pub fn add_jobs(&mut self, place: HostIndex, count: usize) -> Step {
        (0..count).try_for_each(|_| self.add(place, b"small", STEP_TIMEOUT))
    }

    /// Makes a server write a snapshot, after which it purges its log.
    pub fn snapshot(&mut self, place: HostIndex) -> Step {
        let is_written = self.call(place, async |handle| handle.snapshot().await.is_ok())?;
        require(is_written, "a snapshot wasn't written")
    }

    /// The jobs that the cluster has acknowledged so far.
    pub fn acknowledged(&self) -> Vec<JobId> {
        self.acknowledged.clone()
    }

    /// Exempts the last acknowledged job from [`Script::finish`], which sees only applied jobs. The caller must check that job.
    pub fn forget_last_job(&mut self) {
        self.acknowledged.pop();
    }

    /// Returns those of these jobs that a server's own state lacks.
    pub fn missing(&mut self, place: HostIndex, jobs: &[JobId]) -> Step<Vec<JobId>> {
        let jobs = jobs.to_vec();
        self.call(place, async move |handle| {
            let missing =
                |state: &State| jobs.iter().filter(|id| state.job(id).is_none()).cloned().collect();
            let read = handle.read(Consistency::Stale, Duration::ZERO, missing).await;
            read.map_or_else(|_| jobs.clone(), |read| read.value)
        })
    }

    /// Whether a server passes `/ready`.
    pub fn is_ready(&mut self, place: HostIndex) -> Step<bool> {
        self.call(place, async |handle| handle.status().is_ready)
    }

    /// Returns the subjects of the problems with this code that a server lists.
    pub fn subjects(&mut self, place: HostIndex, code: ProblemCode) -> Step<Vec<String>> {
        self.call(place, async move |handle| {
            let problems = handle.problems().into_iter().filter(|problem| problem.code == code);
            problems.map(|problem| problem.subject).collect()
        })
    }

    /// Waits until all servers list this problem of one server and of no other, and that server isn't ready.
    pub fn wait_for_alarm(
        &mut self,
        code: ProblemCode,
        subject: HostIndex,
        timeout: Duration,
    ) -> Step {
        let what = format!("`{}` for {} on all servers", code.as_str(), HOSTS[subject]);
        self.wait_for(&what, timeout, |script| {
            for place in 0..script.cluster.size() {
                if script.subjects(place, code)? != [HOSTS[subject]] {
                    return Ok(false);
                }
            }
            Ok(true)
        })?;
        if code == ProblemCode::ReplicasDiffer {
            self.fenced = Some(subject);
        }
        require(!self.is_ready(subject)?, &format!("{} is ready despite the alarm", HOSTS[subject]))
    }

    /// Announces a fault that makes the replicas differ. [`Script::finish`] excuses its consequences only with the alarm.
    pub fn expect_divergence(&mut self) {
        self.may_diverge = true;
        self.cluster.expect_alarm(ProblemCode::ReplicasDiffer);
    }

    fn running(&self) -> Vec<HostIndex> {
        (0..self.cluster.size()).filter(|place| self.raft(*place, |_| ()).is_some()).collect()
    }

    /// Requires that every running server has every acknowledged job. After the alarm `replicas_differ`, the others may
    /// lack the jobs that the fenced server has.
    pub fn finish(&mut self) -> Step {
        require(self.may_diverge == self.fenced.is_some(), "replicas differ without an alarm")?;
        let mut required = self.acknowledged();
        if let Some(fenced) = self.fenced {
            required = self.missing(fenced, &required)?;
        }
        for place in self.running() {
            if Some(place) != self.fenced {
                let what = format!("all acknowledged jobs on {}", HOSTS[place]);
                let has_all = |script: &mut Self| Ok(script.missing(place, &required)?.is_empty());
                self.wait_for(&what, STEP_TIMEOUT, has_all)?;
            }
        }
        Ok(())
    }

    /// Adds the state of the cluster to the description of a violation.
    pub fn explain(&mut self, fault: &str) -> String {
        let mut roles = RaftRolesByHost::default();
        let mut lines = vec![fault.to_owned()];
        let (now, acknowledged) = (self.cluster.elapsed(), self.acknowledged());
        for place in self.running() {
            roles[place] = self.raft(place, |raft| (raft.role, raft.term));
            if let Ok(missing @ 1..) = self.missing(place, &acknowledged).map(|jobs| jobs.len()) {
                lines.push(format!("{} lacks {missing} acknowledged jobs", HOSTS[place]));
            }
        }
        lines.extend(self.broken_invariant.clone());
        lines.push(format!("at {now:?}: {}", described(&roles)));
        lines.join("\n    ")
    }

    /// Whether a server considers itself the leader.
    pub fn leads(&self, place: HostIndex) -> bool {
        self.raft(place, |raft| raft.role) == Some(Role::Leader)
    }
}
