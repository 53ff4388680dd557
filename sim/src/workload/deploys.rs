//! Workflows whose code changes between their runs (S34). Until the log has version 10, they wait for signals.
//!
//! A job's path is the step `charge`, and a sleep. The deployed code calls `refund` instead.

use std::collections::BTreeMap;

use rand::RngExt;
use state::{
    Action, Add, Command, CommandReply, Complete, JobId, LeaseRef, NextCall, OutcomeKind,
    PathObstacle, Proceed, RunReport, Signal, StepName, Verdict, Version, Wait, WaitStatus,
};

use super::{
    Client, name, new_job,
    resuming::{PREFIX, message, receive, wait},
};
use crate::conditions::{
    CALLS_ALLOWED, CALLS_HELD, RUNS_STOPPED, STEPS_INTERRUPTED, STOPS_RETRIED, WAITS_CARRIED_OVER,
};

const CHARGE: &str = "charge";
const REFUND: &str = "refund";
const SLEEP: &str = "pause";
/// The name of an old wait, and the topic of the message that ends it.
const APPROVAL: &str = "approval";
/// The name of an old signal, and the topic of the receive that takes it.
const NOTE: &str = "note";
/// The most jobs that a client adds before the switch. They stay until then, and must not fill the memory.
const OLD_JOBS_MAX: usize = 4;

/// What the acknowledged calls prove about a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// Nothing.
    New,
    /// Its wait for [`APPROVAL`] has released it before the switch. It has that message, and the signal [`NOTE`].
    Suspended,
    /// It has started [`CHARGE`], which never gets an outcome.
    Charged,
}

impl Client {
    /// Runs the attempts of its jobs, and adds a job whenever none is ready.
    pub(super) async fn deploy_workflows(mut self) {
        let queue = format!("{PREFIX}{}", self.name);
        let mut jobs = BTreeMap::new();
        while self.pause(300, 1_500).await {
            let held = self.claim_unchecked(&queue).await;
            let is_upgraded = self.handle.has_log_version(Version::TENTH);
            if held.is_empty() && (is_upgraded || jobs.len() < OLD_JOBS_MAX) {
                let id = name(&self.fresh_name(), JobId::parse);
                _ = self.answer(Command::Add(Add { jobs: vec![new_job(&queue, id)] })).await;
            }

            for lease in held {
                let progress = jobs.entry(lease.job.clone()).or_insert(Progress::New);
                *progress = match *progress {
                    Progress::New if is_upgraded => self.charge(&lease).await,
                    Progress::New => self.suspend(&lease).await,
                    Progress::Suspended if is_upgraded => self.take_old_input(&lease).await,
                    Progress::Suspended => Progress::Suspended,
                    Progress::Charged => self.run_again(&lease).await,
                };
            }
        }
    }

    /// Leaves a job that only the switch to version 10 wakes.
    async fn suspend(&self, lease: &LeaseRef) -> Progress {
        let signal = Box::new(signal(&lease.job, NOTE));
        for command in [
            Command::SignalWithDigest { signal, digest: 1 },
            Command::Wait(Box::new(wait(lease, APPROVAL))),
            message(&lease.job, APPROVAL, 1),
        ] {
            if self.answer(command).await.is_err() {
                return Progress::New;
            }
        }
        Progress::Suspended
    }

    /// Checks that a wait without topics takes its message, and that a receive takes its signal.
    async fn take_old_input(&self, lease: &LeaseRef) -> Progress {
        for command in [Command::Wait(Box::new(wait(lease, APPROVAL))), receive(lease, NOTE)] {
            let Ok(CommandReply::Waited { status, .. }) = self.answer(command).await else {
                return Progress::Suspended;
            };
            if status != WaitStatus::Signalled {
                self.recorder.violate(format!("S32: {} has missed its old input", lease.job));
            }
        }
        self.recorder.count(WAITS_CARRIED_OVER);
        self.charge(lease).await
    }

    /// Starts the step, and ends the attempt with a sleep that it wakes.
    async fn charge(&self, lease: &LeaseRef) -> Progress {
        let Some(Verdict::Allowed { .. }) = self.proceed(step(lease, CHARGE, 3)).await else {
            return Progress::New;
        };
        let sleep = Wait { is_sleep: true, ..wait(lease, SLEEP) };
        if self.answer(Command::Wait(Box::new(sleep))).await.is_ok() {
            _ = self.answer(Command::Signal(Box::new(signal(&lease.job, SLEEP)))).await;
        }
        Progress::Charged
    }

    async fn run_again(&mut self, lease: &LeaseRef) -> Progress {
        match self.rng.random_range(0..6) {
            0 => self.expect_refusal(step(lease, CHARGE, 1)).await,
            1 => self.end(lease, RunReport { changed: vec![step_name("ch*")], ..report() }).await,
            2 => {
                let mut rolled_back = report();
                rolled_back.called.push((OutcomeKind::Step, step_name(CHARGE)));
                self.end(lease, rolled_back).await;
            }
            _ => self.leave_path(lease).await,
        }
        Progress::Charged
    }

    async fn leave_path(&mut self, lease: &LeaseRef) {
        let refund = step(lease, REFUND, 3);
        self.expect_refusal(Proceed { keeps_lease: true, ..refund.clone() }).await;
        self.expect_refusal(refund).await;

        if self.rng.random() {
            let retry = self.operation(Action::RetryJob(lease.job.clone()));
            if self.answer(retry).await.is_ok() {
                self.recorder.count(STOPS_RETRIED);
            }
        }
    }

    /// Completes a job whose run has missed nothing.
    async fn end(&self, lease: &LeaseRef, report: RunReport) {
        let lease = lease.clone();
        let end = Proceed {
            lease: lease.clone(),
            next: NextCall::End,
            report: Some(report),
            keeps_lease: false,
        };
        match self.proceed(end).await {
            Some(Verdict::Allowed { is_caught_up: true }) => {
                let complete = Complete { lease, result: None, follow_ups: Vec::new() };
                _ = self.answer(Command::Complete(complete)).await;
            }
            Some(verdict) => {
                self.recorder.violate(format!("S34: the end of {} got {verdict:?}", lease.job));
            }
            None => {}
        }
    }

    async fn expect_refusal(&self, proceed: Proceed) {
        if let Some(Verdict::Allowed { .. }) = self.proceed(proceed.clone()).await {
            self.recorder.violate(format!("S34: {CHARGE} has started, but {proceed:?} is allowed"));
        }
    }

    /// Submits the command, and counts its verdict.
    async fn proceed(&self, proceed: Proceed) -> Option<Verdict> {
        let reply = self.answer(Command::Proceed(Box::new(proceed))).await;
        let Ok(CommandReply::Proceeded(verdict)) = reply else { return None };
        self.recorder.count(match verdict {
            Verdict::Allowed { .. } => CALLS_ALLOWED,
            Verdict::Held(_) => CALLS_HELD,
            Verdict::Stopped(PathObstacle::Missed(_)) => RUNS_STOPPED,
            Verdict::Stopped(PathObstacle::Interrupted(_)) => STEPS_INTERRUPTED,
        });
        Some(verdict)
    }
}

/// Asks for the first step of a run.
pub(super) fn step(lease: &LeaseRef, name: &str, max_attempts: u32) -> Proceed {
    Proceed {
        lease: lease.clone(),
        next: NextCall::Step { name: step_name(name), max_attempts: Some(max_attempts) },
        report: Some(report()),
        keeps_lease: false,
    }
}

/// The report of a run that has replayed the waits from before the switch.
fn report() -> RunReport {
    let called = [APPROVAL, NOTE].map(|wait| (OutcomeKind::Wait, step_name(wait)));
    RunReport { called: called.into(), changed: Vec::new() }
}

fn signal(job: &JobId, name: &str) -> Signal {
    Signal { job: job.clone(), name: step_name(name), value: "null".into() }
}

fn step_name(text: &str) -> StepName {
    name(text, StepName::parse)
}
