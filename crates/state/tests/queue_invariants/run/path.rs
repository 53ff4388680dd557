//! Plays runs that ask to proceed, and checks that each job keeps to one path (S34).

use state::*;

use super::{Delivery, Run};
use crate::{
    expectations::{
        Fact,
        Invariant::{JobsKeepToOnePath, RepeatsAreHarmless, SingleAttemptsStartOnce},
        Job, MessageStatus, Retention, Start,
    },
    features::Feature,
    history::{CHECKPOINT, Code, RECEIVE_NAMES, SIGNAL_NAMES},
};

impl Job {
    /// The calls of a run that replays everything.
    fn calls(&self) -> Vec<(OutcomeKind, StepName)> {
        let names = self
            .saved
            .iter()
            .map(|saved| saved.name)
            .chain(self.sets.iter().map(|child_set| child_set.name));
        let names = names.map(|name| name.parse::<StepName>().unwrap());
        names
            .flat_map(|name| [(OutcomeKind::Step, name.clone()), (OutcomeKind::Wait, name)])
            .collect()
    }

    /// Whether a run under this token that has called nothing must have missed something.
    fn has_begun_path(&self, token: Token) -> bool {
        let is_step = |name: &'static str| {
            name != CHECKPOINT && !SIGNAL_NAMES.contains(&name) && !RECEIVE_NAMES.contains(&name)
        };
        let mut steps = self.saved.iter().filter(|saved| is_step(saved.name));
        steps.any(|saved| self.starter_of(saved.name) != Some(token))
            || self.sets.iter().any(|set| !set.is_dropped)
            || self
                .messages
                .iter()
                .any(|sent_message| matches!(sent_message.status, MessageStatus::ReadBy(_)))
    }

    /// The attempt that has started this step without an outcome, unless the job was retried since.
    fn starter_of(&self, name: &str) -> Option<Token> {
        match self.saved.iter().find(|saved| saved.name == name)?.retention {
            Retention::Started(start) => start.map(|start| start.token),
            _ => None,
        }
    }

    /// Whether an earlier attempt has started a step with one attempt, and saved no outcome.
    fn has_interrupted_step(&self, token: Token) -> bool {
        self.saved.iter().any(|saved| {
            matches!(saved.retention, Retention::Started(Some(start)) if start.is_only_attempt && start.token != token)
        })
    }

    /// A release with a delay doesn't interrupt the attempt's steps.
    pub(super) fn snooze_steps(&mut self, token: Token) {
        for step in &mut self.saved {
            if let Retention::Started(start) = &mut step.retention {
                start.take_if(|start| start.token == token);
            }
        }
    }

    fn start_step(&mut self, name: &'static str, start: Start) {
        let token = start.token;
        let has_outcome =
            self.saved.iter().any(|saved| saved.name == name && saved.value.is_some());
        if has_outcome || self.starter_of(name) == Some(token) {
            return;
        }
        let stays_replaced = self.is(Fact::Replaced);
        self.saved_last(name).retention = Retention::Started(Some(start));
        self.facts.extend(stays_replaced.then_some(Fact::Replaced));
    }
}

impl Run {
    /// `step` is `None` for the job's end.
    pub(super) fn proceed(
        &mut self,
        position: usize,
        step: Option<(&'static str, u32)>,
        code: Code,
    ) {
        let Some(delivery) = self.caller(position, true) else { return };
        let Delivery { job: position, lease, .. } = self.deliveries[delivery].clone();
        let (job, token) = (&self.users.jobs[position], lease.token);
        let report = RunReport {
            called: if code == Code::Same { job.calls() } else { Vec::new() },
            changed: (code == Code::Declared).then(|| "*".parse().unwrap()).into_iter().collect(),
        };
        let next = step.map_or(NextCall::End, |(name, attempts)| NextCall::Step {
            name: name.parse().unwrap(),
            max_attempts: Some(attempts),
        });
        let proceed = Proceed { lease, next, report: Some(report), keeps_lease: false };
        let command = Command::Proceed(Box::new(proceed));

        let is_new = step.is_none_or(|(name, _)| job.saved.iter().all(|saved| saved.name != name));
        let is_exempt = job.is(Fact::RetriedInPart) || job.source.is_some();
        let must_stop = code == Code::Other && is_new && job.has_begun_path(token) && !is_exempt;
        let is_interrupted = job.has_interrupted_step(token)
            || step.is_some_and(|(name, attempts)| {
                attempts == 1 && job.starter_of(name).is_some_and(|starter| starter != token)
            });

        let Some(CommandReply::Proceeded(verdict)) = self.send_about(position, command.clone())
        else {
            return;
        };
        let has_missed = matches!(verdict, Verdict::Stopped(PathObstacle::Missed(_)));
        let has_failed = matches!(verdict, Verdict::Stopped(PathObstacle::Interrupted(_)));
        let holds = if has_missed { code == Code::Other } else { !must_stop };
        let what = "left its path, or was stopped on it";
        self.users.require_of(position, JobsKeepToOnePath, holds, what);
        let holds = has_missed || has_failed == is_interrupted;
        let what = "repeated a step with one attempt, or refused its first";
        self.users.require_of(position, SingleAttemptsStartOnce, holds, what);

        let rev = self.state.rev();
        let holds = self.send_about(position, command).is_some() && self.state.rev() == rev;
        self.users.require_of(position, RepeatsAreHarmless, holds, "changed at a repeated proceed");

        self.deliveries[delivery].is_held = !has_missed && !has_failed;
        let job = &mut self.users.jobs[position];
        job.effects.insert(Feature::Path);
        match step {
            _ if has_missed => {
                job.snooze_steps(token);
                self.record_stop(position);
            }
            _ if has_failed => _ = job.facts.insert(Fact::Refused),
            Some((name, attempts)) => {
                job.start_step(name, Start { token, is_only_attempt: attempts == 1 });
            }
            None => {}
        }
    }

    /// A stopped job uses no attempt, doesn't age until its next run, and gets that run by itself.
    fn record_stop(&mut self, position: usize) {
        let (now, job) = (self.users.now, &mut self.users.jobs[position]);
        let Some(JobOrTombstone::Job(view)) = self.state.job(&job.add.job.id) else {
            panic!("a stopped job is gone")
        };
        let due_at = view.run_at.map_or(now, |at| at.0);
        job.attempts -= 1;
        job.make_due(due_at, due_at);
        self.stopped_until = self.stopped_until.max(due_at);

        let holds = view.state == JobState::Scheduled || job.is(Fact::Replaced);
        self.users.require_of(position, JobsKeepToOnePath, holds, "isn't scheduled after a stop");
    }

    /// A plain retry of a stopped job only ends its delay.
    pub(super) fn record_retry_of_stopped(&mut self, position: usize) {
        let (now, job) = (self.users.now, &mut self.users.jobs[position]);
        job.effects.insert(Feature::Retry);
        if job.state == JobState::Scheduled {
            (job.not_before, job.delayed_until) = (0, 0);
            job.make_due(now, now);
        }
        let holds = self.state.outline(&job.add.job.id).unwrap().state != JobState::Scheduled;
        self.users.require_of(position, JobsKeepToOnePath, holds, "still waits after its retry");
    }
}
