//! `run`: clients work while one fault follows another, and then one client fills the cluster. Every promise is judged.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use jepsen_like::{
    random::SeededRng,
    watch::{LeaseDrainRecord, Record, StaysUpExpectation, StaysUpRecord},
};
use serde_json::{Value, json};

use super::{
    RunArgs, attached,
    conditions::{CoverageCondition, CoverageCounts},
    filling::FillingClient,
    runner::{conclude, run_scenario},
    stressors::{Stressor, Stressors},
};
use crate::{
    client::{ClientContext, ClientPool, FinalReader},
    cluster::{Cluster, FaultTarget, Process},
    exit::{self, RunError},
    monitor::{
        ExitAndLogMonitor, JobScheduleMonitor, KeyAndShareTraffic, ResumingTraffic, SqsTraffic,
        StatusSampler, TimeLimitMonitor, TrafficConfig, audit, record_last_samples, revocation,
    },
    nemesis::{
        self, EnabledFaultClasses, FaultClass, FaultSelector, Nemesis, ROLLBACKS, damage_payloads,
    },
    network::{self, NetworkMode},
    recorder::Recorder,
    report::Results,
    setup::{RunSetup, print_progress},
    watchdog::Watchdog,
};

/// How long the clients work before the first fault.
pub(super) const BASELINE: Duration = Duration::from_secs(3);
/// How long a job may stay leased after every client has stopped: longer than any lease of theirs.
const DRAINING: Duration = Duration::from_secs(30);
/// How long a node that has stopped by itself is watched after its next start.
const SECOND_START: Duration = Duration::from_secs(5);
/// A run may take three times its `--time`, and this much more.
const OVERTIME: Duration = Duration::from_mins(20);

/// The exit code.
pub(crate) fn run(arguments: &RunArgs) -> Result<u8, RunError> {
    if !arguments.attach.addr.is_empty() {
        return attached::run(arguments);
    }
    let arguments = &arguments.with_server()?;
    let network_mode = nemesis::network_mode(&arguments.faults, arguments.proxies)?;
    let mut stressors = Stressors::choose(arguments);
    if stressors.needs_mounts()
        && network_mode != NetworkMode::Namespaces
        && !arguments.cluster.netns
    {
        network::enter_mounts()?;
    }
    let mut setup = RunSetup::begin("run", &arguments.cluster, network_mode)?;
    stressors.add_to(&mut setup.plan, arguments, setup.seed);
    let site = FaultSelector::new(
        setup.plan.nodes,
        setup.plan.network_mode,
        arguments.test_build.is_some(),
    );
    let mut site = site.with_disks(stressors.has(Stressor::DiskLimit));
    let choice = if arguments.faults.is_empty() {
        site.choose(arguments.time, setup.seed)
    } else {
        site.choose_named(&arguments.faults)?
    };
    let results = run_scenario(&setup, &setup.folder, |cluster, recorder| {
        let _deadline = deadline(arguments.time, &setup, cluster, recorder)?;
        let run = Run {
            arguments,
            choice: &choice,
            stressors: &stressors,
            seed: setup.seed,
            recorder,
            processes: ExitAndLogMonitor::default(),
            conditions: CoverageCounts::default(),
            results: Results::default(),
        };
        run.judge(cluster)
    })?;
    Ok(conclude(&results, arguments.cluster.output))
}

/// Ends the process if a broken server keeps the run going. The sweeper then ends the nodes. The history and the logs stay.
fn deadline(
    time: Duration,
    setup: &RunSetup,
    cluster: &Cluster,
    recorder: &Arc<Recorder>,
) -> Result<Watchdog, RunError> {
    let limit = time.saturating_mul(3).saturating_add(OVERTIME);
    let (sweeper, recorder) = (Arc::clone(&setup.sweeper), Arc::clone(recorder));
    let (logs, history) = (cluster.directory().to_owned(), setup.folder.clone());
    Watchdog::start(limit, move || {
        sweeper.keep(&logs);
        print_progress(&format!("the run didn't end within {} s", limit.as_secs()));
        print_progress(&format!("kept: {} and {}", logs.display(), history.display()));
        let code = if recorder.is_violated() { exit::VIOLATED } else { exit::HARNESS_ERROR };
        if let Err(failure) = recorder.finish() {
            print_progress(&failure.to_string());
        }
        std::process::exit(code.into());
    })
}

/// One run, and what it has found so far.
struct Run<'a> {
    arguments: &'a RunArgs,
    choice: &'a EnabledFaultClasses,
    stressors: &'a Stressors,
    seed: u64,
    recorder: &'a Arc<Recorder>,
    processes: ExitAndLogMonitor,
    conditions: CoverageCounts,
    results: Results,
}

impl Run<'_> {
    /// Plays both parts. If a node stops or the filling fails, the results have everything up to then.
    fn judge(mut self, cluster: &mut Cluster) -> Result<Results, RunError> {
        let recorder = self.recorder;
        let work_token = self.stressors.has(Stressor::Encryption).then(|| work_token(cluster));
        let work_token = work_token.transpose()?;
        let sampler = StatusSampler::start(cluster, recorder)?;
        let mut played = self.work(cluster, work_token.clone());
        if played.is_ok() && self.choice.classes.contains(&FaultClass::Rollback) {
            played = self.roll_back(cluster);
        }
        let is_filled =
            played.is_ok() && !self.has_failed() && self.stressors.has(Stressor::Filling);
        if is_filled {
            played = self.fill(cluster, work_token);
        }
        sampler.finish();
        match played {
            Ok(()) => record_last_samples(cluster, recorder),
            Err(failure) if has_stopped(cluster) => self.on_failure(cluster, &failure)?,
            Err(failure @ RunError::Cluster(_)) if is_filled => {
                self.on_failure(cluster, &failure)?;
            }
            Err(failure) => return Err(failure),
        }
        self.processes.inspect(cluster, recorder)?;
        let Results { faults, steps, terms_begun, seconds, .. } = self.results;
        let judged = Results::judged_of(recorder, self.choice, faults)?;
        Ok(Results {
            steps,
            terms_begun,
            seconds,
            conditions: self.conditions.report(cluster, self.stressors, &judged),
            requires_conditions: self.arguments.require_conditions,
            ..judged
        })
    }

    /// The first part: clients work under faults, and then every job is read.
    fn work(&mut self, cluster: &mut Cluster, work_token: Option<String>) -> Result<(), RunError> {
        let recorder = self.recorder;
        let context = Arc::new(ClientContext {
            workload: self.arguments.workload,
            // Otherwise they would claim the jobs of the command workers.
            is_alone: !self.choice.classes.contains(&FaultClass::Worker),
            work_token,
            has_long_texts: self.stressors.has(Stressor::LongTexts),
            ..ClientContext::new(recorder, cluster.addressed(0..cluster.nodes.len()), self.seed)
        });
        let pool = ClientPool::start(&context, ClientPool::SIZE, self.arguments.rate)?;
        std::thread::sleep(BASELINE);
        // The responses so far have shown that the cluster is new (S14). From now on others may use it.
        let timetable = JobScheduleMonitor::start(cluster)?;
        // Releases without schedules can't reserve a worker.
        let tenant = timetable.as_ref().map(|_| TimeLimitMonitor::start(cluster)).transpose()?;
        let mut pressure = self.press(cluster, context.work_token.clone())?;
        let mut sqs = SqsTraffic::start(cluster, recorder, context.work_token.as_ref(), self.seed)?;
        if sqs.is_none() {
            print_progress("left out: S31: this `queue` refuses the calls of SQS");
        }
        let resuming = ResumingTraffic::start(cluster)?;
        let has_tokens = revocation::begin(cluster)?;
        let audit = has_tokens.then(|| audit::begin(cluster, revocation::NAMES[0])).transpose()?;
        let first_term = cluster.greatest_term();
        // A full disk makes finished jobs leave early, and a rollback loses jobs, so they come after the final read.
        let mut classes = self.choice.classes.clone();
        classes.retain(|class| !matches!(class, FaultClass::DiskFull | FaultClass::Rollback));
        let mut nemesis =
            Nemesis::new(&classes, self.seed, recorder, self.arguments.cluster.verbose);
        let gone_wrong = self.inject_faults(cluster, &mut nemesis);
        self.results.faults = nemesis.happened;
        self.results.seconds = recorder.begun().elapsed().as_secs_f64();
        self.conditions
            .met(CoverageCondition::LongText, context.long_texts.load(Ordering::Relaxed));
        gone_wrong?;
        cluster.wait_ready("all nodes are ready once everything is healed")?;
        let asked = recorder.now();
        drop(pool);
        if let Some(tenant) = tenant {
            tenant.finish(recorder);
        }
        if let Some(pressure) = &mut pressure {
            pressure.stop();
        }
        sqs.iter_mut().for_each(SqsTraffic::stop);
        let resuming = resuming.stop();
        drain(cluster, recorder, asked, None)?;
        self.results.terms_begun = cluster.greatest_term().saturating_sub(first_term);
        print_progress(
            "all faults are healed; final read: starting a new term, writing through each node, then reading every job from each node",
        );
        begin_a_term(cluster)?;
        if let Some(timetable) = timetable {
            timetable.finish(cluster, recorder)?;
        }
        if let Some(pressure) = pressure {
            pressure.finish(cluster, recorder)?;
        }
        sqs.into_iter().for_each(SqsTraffic::finish);
        resuming.finish(cluster, recorder)?;
        if has_tokens {
            revocation::finish(cluster, recorder)?;
        }
        if let Some(audit) = audit {
            audit::finish(cluster, recorder, &audit)?;
        }
        let mut reader = FinalReader::new(&context)?;
        reader.write_through_each()?;
        reader.read_each()?;
        self.processes.inspect(cluster, recorder)
    }

    /// Starts the traffic for S27 and S28, or says why it is left out.
    fn press(
        &self,
        cluster: &Cluster,
        token: Option<String>,
    ) -> Result<Option<KeyAndShareTraffic>, RunError> {
        if self.choice.classes.iter().any(|class| class.changes_clock()) {
            print_progress(
                "left out: S27 and S28: they compare the nodes' clocks, which a fault changes",
            );
            return Ok(None);
        }
        let pressure = KeyAndShareTraffic::start(cluster, TrafficConfig::LIGHT, token, self.seed)?;
        match &pressure {
            Some(pressure) => pressure.allow(usize::MAX),
            None => print_progress("left out: S27 and S28: this `queue` refuses limits for shares"),
        }
        Ok(pressure)
    }

    /// Injects faults until the time is over or a promise is broken. Each fault is healed before the next.
    fn inject_faults(
        &mut self,
        cluster: &mut Cluster,
        nemesis: &mut Nemesis<'_>,
    ) -> Result<(), RunError> {
        let end = self.recorder.begun() + BASELINE + self.arguments.time;
        let mut random = SeededRng::of(self.seed.wrapping_add(1));
        while Instant::now() < end || nemesis.repeats() {
            if self.recorder.is_violated() || nemesis.happened.iter().any(|it| it.misbehaved) {
                print_progress("a promise is broken: no more faults");
                break;
            }
            // A fault on a node that is still starting would test nothing.
            cluster.wait_up("every node serves before the next fault")?;
            if self.stressors.has(Stressor::Damage) {
                let damaged = damage_payloads(cluster, &mut random);
                self.conditions.met(CoverageCondition::DamageWhileRunning, damaged);
            }
            let rest = if nemesis.is_wanted() { nemesis.next(cluster, None)? } else { BASELINE };
            std::thread::sleep(rest);
            self.processes.inspect(cluster, self.recorder)?;
        }
        Ok(())
    }

    /// Injects each variant of a rollback. Only the script writes meanwhile, so no checker of the clients' calls has to
    /// excuse a lost write.
    fn roll_back(&mut self, cluster: &mut Cluster) -> Result<(), RunError> {
        let mut nemesis =
            Nemesis::new(&[], self.seed, self.recorder, self.arguments.cluster.verbose);
        for turn in 0..ROLLBACKS.len() as u64 {
            if self.has_failed() {
                break;
            }
            let variant = self.seed % ROLLBACKS.len() as u64 + turn;
            nemesis.inject(cluster, FaultClass::Rollback, variant, Duration::ZERO)?;
            self.results.faults.append(&mut nemesis.happened);
            self.processes.inspect(cluster, self.recorder)?;
        }
        Ok(())
    }

    /// Whether a promise is already broken, or a node has misbehaved under a fault.
    fn has_failed(&self) -> bool {
        self.recorder.is_violated() || self.results.faults.iter().any(|fault| fault.misbehaved)
    }

    /// The second part: one client fills the cluster. A long run does that several times.
    fn fill(&mut self, cluster: &mut Cluster, work_token: Option<String>) -> Result<(), RunError> {
        print_progress("filling the cluster until it refuses, and emptying it again");
        let counted = (self.stressors, &mut self.conditions);
        let mut filler =
            FillingClient::new(cluster, self.recorder, counted, work_token, self.seed)?;
        let played = filler.play(&self.choice.classes, self.arguments.time / 8);
        self.results.faults.append(&mut filler.faults);
        self.results.steps = filler.steps;
        played
    }

    /// Records a violation of S25. Nodes that have stopped get one more start, to show whether they can.
    fn on_failure(&mut self, cluster: &mut Cluster, failure: &RunError) -> Result<(), RunError> {
        print_progress(&failure.to_string());
        if has_stopped(cluster) {
            self.processes.inspect(cluster, self.recorder)?;
            let begun = Instant::now();
            while !has_stopped(cluster) && begun.elapsed() < SECOND_START {
                std::thread::sleep(Duration::from_millis(50));
            }
            if has_stopped(cluster) {
                print_progress("a node stops again after its next start");
            }
        }
        let (what, failure) = (StaysUpExpectation::Serves, Some(failure.first_line()));
        self.recorder.watch(|t| Some(Record::Expected(StaysUpRecord { t, what, failure })));
        Ok(())
    }
}

fn has_stopped(cluster: &Cluster) -> bool {
    let mut processes = cluster.nodes.iter().filter_map(|node| node.process.as_ref());
    processes.any(Process::has_stopped_by_itself)
}

/// Creates the access token of producers and workers, and waits until every node accepts it.
pub(super) fn work_token(cluster: &Cluster) -> Result<String, RunError> {
    let secret = format!("q0_{:-<32}", "work");
    let create =
        json!({"name": "work", "scopes": ["work"], "secret": secret, "request_id": "work"});
    cluster.change("/tokens", &create, 0)?;
    cluster.eventually("every node accepts the access token of the clients", || {
        let status = |node| cluster.control.status_with(node, "/work/status", secret.clone());
        cluster.nodes.iter().all(|node| status(node.http) == Ok(200)).then_some(())
    })?;
    Ok(secret)
}

/// Waits until no job is leased, after all clients have stopped. Skips the queues that start with `others`.
pub(super) fn drain(
    cluster: &Cluster,
    recorder: &Recorder,
    asked: u64,
    others: Option<&str>,
) -> Result<(), RunError> {
    let (t, begun) = (recorder.now(), Instant::now());
    loop {
        let leased = cluster.eventually("the jobs are counted", || {
            Some(leased(&cluster.control.get(cluster.nodes[0].http, "/work/status")?, others))
        })?;
        if leased == 0 || begun.elapsed() > DRAINING {
            recorder
                .watch(|until| Some(Record::Drained(LeaseDrainRecord { asked, t, until, leased })));
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Counts the leased jobs in a response of `GET /work/status`.
fn leased(status: &Value, others: Option<&str>) -> u64 {
    let is_own = |name: &str| others.is_none_or(|others| !name.starts_with(others));
    let queues = status["queues"].as_object().into_iter().flatten();
    let own = queues.filter(|(name, _)| is_own(name)).map(|(_, counts)| counts);
    own.flat_map(|counts| [&counts["claimed"], &counts["running"]]).filter_map(Value::as_u64).sum()
}

/// Kills the leader. Entries of the old term then commit before the next write, or never.
pub(super) fn begin_a_term(cluster: &mut Cluster) -> Result<(), RunError> {
    let leader = cluster.eventually("all nodes know the leader", || cluster.leader())?;
    let term = cluster.greatest_term();
    let leader = FaultTarget::Node(leader);
    cluster.process_of(leader)?.signal(rustix::process::Signal::KILL)?;
    cluster.restart(leader)?;
    cluster.wait_ready("all nodes are ready in a new term")?;
    cluster.eventually("a new term has a leader", || {
        let is_new = cluster.greatest_term() > term;
        cluster.leader().filter(|_| is_new)
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_of_others_are_not_waited_for() {
        let status = json!({"queues": {
            "load-a": {"claimed": 2, "running": 1, "pending": 9, "paused": false},
            "stock-a": {"claimed": 50},
        }});
        assert_eq!(leased(&status, None), 53);
        assert_eq!(leased(&status, Some("stock-")), 3);
        assert_eq!(leased(&json!({"queues": {}}), None), 0);
    }
}
