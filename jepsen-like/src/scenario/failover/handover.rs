//! A trial on a worker: a fault hits the command worker that holds a job, and the gap ends when another worker has the
//! job.

use std::{fs, thread::sleep, time::Duration};

use serde_json::Value;

use super::{Outcome, TrialConfig, TrialResult, trial::to_a_tenth};
use crate::{
    client::LoadGenerator,
    cluster::{Cluster, FaultTarget, holder_of},
    exit::RunError,
    nemesis::{
        FaultEvidence, NodeOrWorkerFault,
        command_workers::{LIMIT, QUEUE, completions, ends_of, finish, next_holder},
    },
};
use jepsen_like::random::SeededRng;

/// A hanging worker stays stopped for at least this long. The cluster notices it much earlier.
const STOPPED_FOR: Duration = Duration::from_secs(3);
/// How long the next worker has to ask for work, and a random addition.
const ASKS_WITHIN: Duration = Duration::from_millis(300);
const JITTER_MS: u64 = 250;

/// Runs one trial, from two idle workers to a completed job.
pub(crate) fn run(
    cluster: &mut Cluster,
    setting: &TrialConfig<'_>,
    fault: NodeOrWorkerFault,
    number: u16,
    random: &mut SeededRng,
) -> Result<TrialResult, RunError> {
    let recorder = &setting.stage.recorder;
    let everyone: Vec<usize> = (0..cluster.nodes.len()).collect();
    let asked = *random.one_of(&everyone);
    let load = setting.start_load(cluster, &everyone)?;
    let holder = usize::try_from(random.below(2)).expect("below 2");
    let job = one_holds_a_job(cluster, setting, number, holder)?;
    sleep(ASKS_WITHIN + Duration::from_millis(random.below(JITTER_MS)));
    let load_rate = load.as_ref().map_or(0.0, LoadGenerator::rate);

    let injected = fault.inject(cluster, FaultTarget::Worker(holder), recorder.begun())?;
    let begun = recorder.begun() + injected.begun;
    let handed_over = next_holder(cluster, asked, &job, begun);
    if fault == NodeOrWorkerFault::Stop {
        sleep(STOPPED_FOR.saturating_sub(begun.elapsed()));
    }
    let evidence = injected.evidence(cluster)?;
    finish(cluster, &job)?;
    let has_ended = handed_over.is_some();
    let told = if has_ended { cluster.await_completion(asked, &job)? } else { Value::Null };
    injected.heal(cluster)?;
    let calls = load.map(LoadGenerator::finish).unwrap_or_default();
    // When the command worker works again, it has already tried to use its old lease.
    let (last_look, lost) =
        if has_ended { is_back(cluster, setting, number, &job)? } else { (told, None) };
    let comes_back =
        has_ended && matches!(fault, NodeOrWorkerFault::Stop | NodeOrWorkerFault::Partition);
    let has_kept = comes_back && !says_lost(cluster, holder, &job)?;
    let next_at = |took: Duration| recorder.at(begun + took);
    let gap = handed_over.as_ref().map(|(took, _)| next_at(*took) - next_at(Duration::ZERO));
    Ok(TrialResult {
        number,
        fault,
        node: cluster.workers[holder].name.clone(),
        writer_at: cluster.nodes[asked].label.clone(),
        outcome: outcome(evidence, has_ended, complaint(has_kept, lost)),
        gap_ms: gap.map(to_a_tenth),
        load_rate,
        calls,
        successor: handed_over.map(|(_, successor)| successor),
        cause: ends_of(&last_look).find(|end| *end != "completed").map(str::to_owned),
        completed_twice: completions(&last_look) > 1,
        ..TrialResult::default()
    })
}

fn complaint(has_kept: bool, lost: Option<String>) -> Option<String> {
    if has_kept {
        return Some(
            "the agent came back, and its log doesn't say that it lost the job".to_owned(),
        );
    }
    lost.map(|id| format!("a living agent lost the lease of {id}"))
}

fn outcome(evidence: FaultEvidence, has_ended: bool, complaint: Option<String>) -> Outcome {
    match evidence {
        FaultEvidence::None(why) => Outcome::Void(why),
        FaultEvidence::Misbehaved(why) => Outcome::Failed(why),
        FaultEvidence::InForce if !has_ended => {
            Outcome::Failed(format!("no other worker got the job within {} s", LIMIT.as_secs()))
        }
        FaultEvidence::InForce => complaint.map_or(Outcome::Measured, Outcome::Failed),
    }
}

/// Whether the log of the returned worker says that it lost the job.
fn says_lost(cluster: &Cluster, worker: usize, job: &str) -> Result<bool, RunError> {
    let path = cluster.log_path(&cluster.workers[worker].name);
    let log = fs::read_to_string(&path).map_err(RunError::harness(path.display().to_string()))?;
    Ok(is_lost_by(&log, job))
}

fn is_lost_by(log: &str, job: &str) -> bool {
    let tells = ["could not be completed", "lost its lease", "could not extend its lease"];
    let of_job = |line: &&str| line.contains(&format!("job {job} "));
    log.lines().filter(of_job).any(|line| tells.iter().any(|tell| line.contains(tell)))
}

/// Gives each worker a job, which shows that both work. Then ends the job of the command worker that will take over,
/// and returns the other job.
fn one_holds_a_job(
    cluster: &Cluster,
    setting: &TrialConfig<'_>,
    number: u16,
    holder: usize,
) -> Result<String, RunError> {
    let (mut ids, holders) = both_hold(cluster, setting, number, ["a", "b"])?;
    if setting.waits_for_gossip {
        cluster.wait_gossip()?;
    }
    let held = usize::from(holders[1] == cluster.workers[holder].name);
    finish(cluster, &ids[1 - held])?;
    cluster.await_completion(0, &ids[1 - held])?;
    Ok(std::mem::take(&mut ids[held]))
}

/// Adds two jobs, and waits until each worker holds one. Returns the jobs and their holders.
fn both_hold(
    cluster: &Cluster,
    setting: &TrialConfig<'_>,
    number: u16,
    letters: [&str; 2],
) -> Result<([String; 2], [String; 2]), RunError> {
    let ids = letters.map(|letter| format!("handover-{}-{number}-{letter}", setting.stage.seed));
    cluster.add_jobs(QUEUE, &ids)?;
    let holders = cluster.eventually("each agent holds a job", || {
        let [a, b] = [&ids[0], &ids[1]].map(|id| holder_of(&cluster.job(0, id)));
        let (a, b) = (a?, b?);
        (a != b).then_some([a, b])
    })?;
    Ok((ids, holders))
}

/// Lets both workers do a job after healing, so the faulted worker has dropped its old job. Returns the final state of
/// the trial's job, and a new job that lost its lease although both workers live.
fn is_back(
    cluster: &Cluster,
    setting: &TrialConfig<'_>,
    number: u16,
    job: &str,
) -> Result<(Value, Option<String>), RunError> {
    let (ids, _) = both_hold(cluster, setting, number, ["c", "d"])?;
    for id in &ids {
        finish(cluster, id)?;
    }
    let mut lost = None;
    for id in ids {
        let job = cluster.await_completion(0, &id)?;
        lost = lost.or((ends_of(&job).count() > 1).then_some(id));
    }
    let last_look = cluster.eventually("the job can be looked at", || {
        Some(cluster.job(0, job)).filter(|job| !job.is_null())
    })?;
    Ok((last_look, lost))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_that_nobody_got_is_a_failure_and_no_evidence_is_void() {
        assert!(matches!(outcome(FaultEvidence::InForce, false, None), Outcome::Failed(_)));
        assert_eq!(outcome(FaultEvidence::InForce, true, None), Outcome::Measured);
        assert!(matches!(
            outcome(FaultEvidence::None(String::new()), false, None),
            Outcome::Void(_)
        ));
    }

    #[test]
    fn an_worker_that_came_back_must_have_lost_the_job() {
        let complaint = Some("it does not say so".to_owned());
        assert!(matches!(outcome(FaultEvidence::InForce, true, complaint), Outcome::Failed(_)));
        let log =
            "job a-1 started (queue q, attempt 1 of 9)\njob a-1 lost its lease; …\njob b done\n";
        assert!(is_lost_by(log, "a-1"));
        assert!(!is_lost_by(log, "a"));
        assert!(!is_lost_by(log, "b"));
        assert!(is_lost_by("job b could not be completed: stale_token", "b"));
    }
}
