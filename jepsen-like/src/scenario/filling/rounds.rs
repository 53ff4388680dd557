//! The order of the filling. A round fills the cluster, strains it while it is full, and empties it again.

use std::time::{Duration, Instant};

use jepsen_like::watch::StaysUpExpectation;
use rustix::process::Signal;
use serde_json::json;

use super::{
    all_commands::JOBS_TO_END,
    commands::{BULK, GrowthMethod, LARGE, LeasedJob, QUEUES, SHORT, SMALL, TIMED, WORK},
    every_command::ScriptedCall,
    filler::{FillingClient, Reply},
};
use crate::{
    cluster::FaultTarget,
    exit::RunError,
    nemesis::{FaultClass, FaultParams, StartedFault, damage_payloads},
    report::{FaultReport, ScenarioStepReport},
    scenario::{
        conditions::CoverageCondition,
        stressors::{MIB, Stressor},
    },
    texts::{PAYLOAD_MAX, PROGRESS_MAX},
    verdict::GoalVerdict,
};

/// The classes of faults that may hit one node while the filler works with the others.
const BESIDE: [FaultClass; 7] = [
    FaultClass::Kill,
    FaultClass::Pause,
    FaultClass::Term,
    FaultClass::Partition,
    FaultClass::OnewayOut,
    FaultClass::OnewayIn,
    FaultClass::TcpCut,
];
/// How many jobs one bulk command takes at most.
const BULK_JOBS: usize = 300;
/// How much a round adds without small disks, bytes.
const UNLIMITED_BYTES: u64 = 12 * MIB;
/// The memory limit of the last round, and the further space on the disks for its snapshots, bytes.
const LOW_MEMORY: u64 = 320 * MIB;
const MORE_DISK: u64 = 1_024 * MIB;
/// How long a cluster may take to accept adds after a purge, and to compact its files.
const FREE_SPACE_TIMEOUT: Duration = Duration::from_mins(1);
const COMPACTION_LIMIT: Duration = Duration::from_secs(20);
/// The pause before a refused add is sent again.
const PAUSE: Duration = Duration::from_millis(100);

impl FillingClient<'_> {
    /// Fills the disks until `time` is over, at least once, and then the memory. `classes` are the run's faults.
    pub(in crate::scenario) fn play(
        &mut self,
        classes: &[FaultClass],
        time: Duration,
    ) -> Result<(), RunError> {
        let end = Instant::now() + time;
        self.step("send every kind of command", |filler| {
            filler.set_queues()?;
            filler.supply(0)?;
            filler.send_all_commands().map(|()| "with the longest texts".to_owned())
        })?;
        if classes.contains(&FaultClass::DiskFull) {
            self.step("let another program fill the disks", Self::lose_the_disks)?;
        }
        loop {
            self.disk_round(classes)?;
            if Instant::now() > end {
                break;
            }
        }
        if self.stressors.has(Stressor::MemoryLimit) { self.memory_round() } else { Ok(()) }
    }

    fn disk_round(&mut self, classes: &[FaultClass]) -> Result<(), RunError> {
        let has_disks = self.stressors.has(Stressor::DiskLimit);
        let starts_in_bulk = self.random.below(2) == 0;
        if has_disks && starts_in_bulk {
            self.step("change more payloads than fit", Self::change_too_much)?;
        }
        // As much as the reserve, and some more.
        let beyond_bytes = if has_disks { self.stressors.disk_bytes().0 / 4 * 5 } else { 0 };
        self.supply(beyond_bytes)?;
        let held = self.hold(JOBS_TO_END)?;
        let script = if has_disks { self.prepare_script()? } else { vec![] };
        self.step("send texts of all sizes", |filler| filler.mix(classes))?;
        self.step("fill the disks, with one node down", Self::fill_disks)?;
        if has_disks {
            self.step("go on while full", |filler| filler.press(beyond_bytes, &held, &script))?;
        }
        self.step("kill and start all nodes", |filler| filler.restart_damaged(has_disks))?;
        self.step("purge most jobs, and add others", Self::purge_most)?;
        if has_disks && !starts_in_bulk {
            self.step("change more payloads than fit", Self::change_too_much)?;
        }
        self.step("purge all jobs", Self::purge_all)
    }

    fn memory_round(&mut self) -> Result<(), RunError> {
        let (mut held, mut script) = (vec![], vec![]);
        self.step("fill the memory", |filler| {
            filler.restart_all(|filler| {
                let limits = filler.cluster.limits.as_mut().expect("the memory is limited");
                limits.grow_disks(MORE_DISK)?;
                limits.limit_memory(LOW_MEMORY)
            })?;
            filler.await_free_space()?;
            filler.supply(LOW_MEMORY / 8)?;
            held = filler.hold(JOBS_TO_END)?;
            script = filler.prepare_script()?;
            filler.fill(2 * LOW_MEMORY, Self::add_progress)
        })?;
        self.step("go on while full", |filler| filler.press(LOW_MEMORY / 8, &held, &script))?;
        self.step("kill and start all nodes", |filler| {
            filler.restart_all(|_| Ok(()))?;
            filler.conditions.met(CoverageCondition::RestartWhileFull, 1);
            Ok(format!("each node has all {} jobs", filler.read_each("&brief=true")?))
        })?;
        self.step("purge all jobs", Self::purge_all)
    }

    /// Runs one step, and keeps its result for the report.
    fn step(
        &mut self,
        name: &str,
        act: impl FnOnce(&mut Self) -> Result<String, RunError>,
    ) -> Result<(), RunError> {
        let from_ms = self.now_ms();
        let result = act(self);
        let (verdict, note) = match &result {
            Ok(note) => (GoalVerdict::Met, note.clone()),
            Err(failure) => (GoalVerdict::Missed, failure.first_line()),
        };
        let (name, until_ms) = (name.to_owned(), self.now_ms());
        self.steps.push(ScenarioStepReport {
            name,
            from_ms,
            until_ms,
            verdict,
            note,
            ..ScenarioStepReport::default()
        });
        result.map(|_| self.held(StaysUpExpectation::Serves))
    }

    fn now_ms(&self) -> u64 {
        self.recorder.now() / 1_000_000
    }

    /// Adds short jobs to change in bulk, and enough to work on for this many bytes of results.
    fn supply(&mut self, result_bytes: u64) -> Result<(), RunError> {
        let to_work = 60 + usize::try_from(result_bytes).unwrap_or(0) / PROGRESS_MAX;
        let to_change = BULK_JOBS.saturating_sub(self.ledger.open_in(BULK).len());
        for queues in [vec![WORK; to_work], vec![BULK; to_change]].concat().chunks(BULK_JOBS) {
            let jobs = self.jobs(queues, SHORT);
            self.retry_add(|filler| filler.add(&jobs))?;
        }
        Ok(())
    }

    /// Repeats an add until the cluster has freed space for it.
    pub(super) fn retry_add(
        &mut self,
        add: impl FnMut(&mut Self) -> Result<Reply, RunError>,
    ) -> Result<(), RunError> {
        self.until_accepted("an add after a purge", add)
    }

    /// Repeats a call until the cluster accepts it.
    pub(super) fn until_accepted(
        &mut self,
        what: &str,
        mut call: impl FnMut(&mut Self) -> Result<Reply, RunError>,
    ) -> Result<(), RunError> {
        let begun = Instant::now();
        loop {
            match call(self)? {
                Reply::Done(_) => return Ok(()),
                reply if begun.elapsed() > FREE_SPACE_TIMEOUT => {
                    let seconds = FREE_SPACE_TIMEOUT.as_secs();
                    let why = format!("after {seconds} s, {what} still gets {reply:?}");
                    return Err(RunError::Cluster(why));
                }
                _ => std::thread::sleep(PAUSE),
            }
        }
    }

    /// Waits until the cluster accepts a job with the longest payload.
    fn await_free_space(&mut self) -> Result<(), RunError> {
        let jobs = self.jobs(&[SMALL], PAYLOAD_MAX);
        self.retry_add(|filler| filler.add(&jobs))
    }

    /// Purges these queues, and waits until the cluster accepts jobs.
    fn purge_and_add(&mut self, queues: &[&str]) -> Result<String, RunError> {
        queues.iter().try_for_each(|queue| self.purge(queue))?;
        let begun = Instant::now();
        self.await_free_space()?;
        self.held(StaysUpExpectation::TakesJobs);
        self.conditions.met(CoverageCondition::AddAfterPurge, 1);
        Ok(format!("an add was accepted after {:.1} s", begun.elapsed().as_secs_f64()))
    }

    fn purge_all(&mut self) -> Result<String, RunError> {
        self.purge_and_add(&[&QUEUES[..], &[TIMED]].concat())
    }

    /// Leaves a third of the payloads in each file, and adds jobs until the nodes compact their files.
    fn purge_most(&mut self) -> Result<String, RunError> {
        let compactions =
            |filler: &Self| filler.conditions.count(CoverageCondition::Compaction, filler.cluster);
        let (before, begun) = (compactions(self), Instant::now());
        let note = self.purge_and_add(&[LARGE, BULK, WORK, TIMED])?;
        let has_disks = self.stressors.has(Stressor::DiskLimit);
        while has_disks && compactions(self) == before && begun.elapsed() < COMPACTION_LIMIT {
            if !self.add_payloads(8, PAYLOAD_MAX / 8)?.is_done() {
                std::thread::sleep(PAUSE);
            }
        }
        Ok(note)
    }

    /// Sends one short command that asks for 300 MiB of payloads.
    fn change_too_much(&mut self) -> Result<String, RunError> {
        self.purge_all()?;
        self.supply(0)?;
        let was =
            if self.change_payloads(BULK_JOBS, PAYLOAD_MAX)? { "accepted" } else { "refused" };
        Ok(format!("it was {was}; after a purge {}", self.purge_all()?))
    }

    /// Injects a fault while `act` runs.
    fn under_fault(
        &mut self,
        class: FaultClass,
        act: impl FnOnce(&mut Self, &[String]) -> Result<(), RunError>,
    ) -> Result<(), RunError> {
        let (hits_leader, number) = (self.random.below(2) == 0, self.random.next());
        let drawn = FaultParams { hits_leader, number, epoch: self.recorder.begun() };
        let from_ms = self.now_ms();
        let StartedFault { nodes, fault, .. } = class.begin(self.cluster, &drawn)?;
        act(self, &nodes)?;
        let evidence = fault.end(self.cluster)?;
        self.avoided.clear();
        let (class, until_ms) = (class.name(), self.now_ms());
        let happened = FaultReport { class, nodes, from_ms, until_ms, ..FaultReport::default() };
        self.faults.push(happened.with(evidence));
        self.cluster.wait_ready("all nodes are ready after a fault")
    }

    fn lose_the_disks(&mut self) -> Result<String, RunError> {
        self.under_fault(FaultClass::DiskFull, |filler, _| {
            // The claim's entry goes to the disk without a byte left, too. It needs a majority without that node.
            if filler.cluster.nodes.len() > 2 { filler.hold(1).map(drop) } else { Ok(()) }
        })?;
        self.await_free_space().map(|()| "adds are accepted again".to_owned())
    }

    /// Sends texts of random sizes in every way, under one of the run's faults if one fits.
    fn mix(&mut self, classes: &[FaultClass]) -> Result<String, RunError> {
        let mix = |filler: &mut Self, hit: &[String]| {
            filler.avoided = hit.to_vec();
            for growth in GrowthMethod::ALL {
                let len = growth.any_len(&mut filler.random);
                filler.grow(growth, len)?;
            }
            filler.retry_jobs()
        };
        let fitting: Vec<FaultClass> =
            BESIDE.into_iter().filter(|it| classes.contains(it)).collect();
        if fitting.is_empty() || self.cluster.nodes.len() < 3 {
            return mix(self, &[]).map(|()| "without a fault".to_owned());
        }
        let class = *self.random.one_of(&fitting);
        self.under_fault(class, mix).map(|()| format!("under the fault `{}`", class.name()))
    }

    /// Repeats `add` until the cluster refuses. That must happen before it has taken `bytes_max`.
    fn fill(
        &mut self,
        bytes_max: u64,
        add: fn(&mut Self) -> Result<Reply, RunError>,
    ) -> Result<String, RunError> {
        let before = self.added_bytes;
        loop {
            let reply = add(self)?;
            let mebibytes = (self.added_bytes - before) / MIB;
            match reply {
                Reply::Done(_) if self.added_bytes - before <= bytes_max => {}
                Reply::Full(_) => return Ok(format!("refused after {mebibytes} MiB")),
                Reply::Done(_) => {
                    return Err(RunError::Cluster(format!("no refusal in {mebibytes} MiB")));
                }
                Reply::Refused(why) => return Err(RunError::Cluster(format!("an add got {why}"))),
            }
        }
    }

    fn add_any_payloads(&mut self) -> Result<Reply, RunError> {
        let len = *self.random.one_of(&[20_000, 100_000, 100_000, 300_000, PAYLOAD_MAX]);
        self.add_payloads(PAYLOAD_MAX / len, len)
    }

    /// Adds jobs, and holds them with a long progress. Unlike a payload, that stays in memory.
    fn add_progress(&mut self) -> Result<Reply, RunError> {
        let jobs = self.jobs(&[WORK; 8], SHORT);
        let reply = self.add(&jobs)?;
        if reply.is_done() {
            let held = self.hold(jobs.len())?;
            self.heartbeat(&held, PROGRESS_MAX)?;
        }
        Ok(reply)
    }

    /// Adds payloads while one node is down, so that it needs a snapshot when the disks are full.
    fn fill_disks(&mut self) -> Result<String, RunError> {
        let disks = self.cluster.limits.as_ref().map(|limits| limits.sizes.disks.clone());
        let disks = disks.unwrap_or_default();
        // The smallest disk stays, or the others could accept more than fits on the absent node.
        let mut by_size: Vec<usize> = (0..self.cluster.nodes.len()).collect();
        by_size.sort_by_key(|node| disks.get(node % disks.len().max(1)));
        let absent = by_size.get(1).filter(|_| self.stressors.has(Stressor::AbsentFollower));
        if let Some(node) = absent {
            self.cluster.process_of(FaultTarget::Node(*node))?.signal(Signal::KILL)?;
            self.avoided = vec![self.cluster.nodes[*node].label.clone()];
        }
        let note = if let Some(largest) = disks.iter().max() {
            self.fill(*largest, Self::add_any_payloads)?
        } else {
            let enough = self.added_bytes + UNLIMITED_BYTES;
            while self.added_bytes < enough && self.add_any_payloads()?.is_done() {}
            format!("the disks aren't limited: {} MiB were added", UNLIMITED_BYTES / MIB)
        };
        if let Some(node) = absent {
            self.cluster.restart(FaultTarget::Node(*node))?;
            self.avoided.clear();
        }
        self.cluster.wait_ready("a node that was down catches up with full disks")?;
        Ok(note)
    }

    /// Sends one kind of long text to a full cluster, until it refuses or has taken `bytes`. Then tries every other
    /// kind, and ends the held jobs.
    fn press(
        &mut self,
        bytes: u64,
        held: &[LeasedJob],
        script: &[ScriptedCall],
    ) -> Result<String, RunError> {
        use GrowthMethod::{Change, Progress, Results, Saves, Schedule, Then};
        let growth =
            *self.random.one_of(&[Results, Results, Saves, Progress, Then, Change, Schedule]);
        let before = self.added_bytes;
        while self.added_bytes < before + bytes && self.grow(growth, growth.len_max())? {}
        let mebibytes = (self.added_bytes - before) / MIB;
        for growth in GrowthMethod::ALL {
            self.grow(growth, growth.len_max())?;
        }
        self.retry_jobs()?;
        self.play_script(script, true)?;
        self.end_jobs_while_full(held)?;
        Ok(format!("it took {mebibytes} MiB more of {growth:?}").to_lowercase())
    }

    /// Kills all nodes, does something while they are down, and starts them again.
    fn restart_all(
        &mut self,
        meanwhile: impl FnOnce(&mut Self) -> Result<(), RunError>,
    ) -> Result<(), RunError> {
        let nodes = (0..self.cluster.nodes.len()).map(FaultTarget::Node);
        for node in nodes.clone() {
            self.cluster.process_of(node)?.signal(Signal::KILL)?;
        }
        for node in nodes.clone() {
            self.cluster.process_of(node)?.wait_exit(FREE_SPACE_TIMEOUT);
        }
        meanwhile(self)?;
        nodes.clone().try_for_each(|node| self.cluster.restart(node))?;
        self.cluster.wait_ready("all nodes start again")?;
        self.held(StaysUpExpectation::Starts);
        Ok(())
    }

    fn damage(&mut self, condition: CoverageCondition) {
        if self.stressors.has(Stressor::Damage) {
            let damaged = damage_payloads(self.cluster, &mut self.random);
            self.conditions.met(condition, damaged);
        }
    }

    /// Damages payloads before and after a kill of all nodes. Then claims and reads must get the right payloads.
    fn restart_damaged(&mut self, is_full: bool) -> Result<String, RunError> {
        // Without a snapshot, a start would write the payloads again from the log. A node may lack the space for one.
        for node in
            self.cluster.nodes.iter().filter(|_| !self.stressors.has(Stressor::SmallSettings))
        {
            drop(self.cluster.control.post_within(
                node.http,
                "/admin/snapshot",
                &json!({}),
                FREE_SPACE_TIMEOUT,
            ));
        }
        self.damage(CoverageCondition::DamageWhileRunning);
        self.restart_all(|filler| {
            filler.damage(CoverageCondition::DamageAtRest);
            Ok(())
        })?;
        self.conditions.met(CoverageCondition::RestartWhileFull, is_full.into());
        self.claim(LARGE, 1_000, 1_000)?;
        Ok(format!("each node has all {} jobs whole", self.read_each("")?))
    }
}
