//! Jobs that resume, with the calls and the checker of `jepsen-like` (S32). Each client has its own queue, which isn't in
//! the history.

use std::collections::BTreeMap;

use jepsen_like::{
    checker::Verdict,
    watch::{ResumeCall, ResumingJobRecord, SavedValueChecker},
};
use quorate::node::Consistency;
use serde_json::{Value, json};
use state::{
    Action, Add, Cancel, Command, CommandReply, Dependencies, JobId, JobOrTombstone, LeaseRef,
    QueueName, Save, SaveTarget, SendMessage, State, StepName, Token, WAIT_TIMEOUT_MS_MAX, Wait,
    WorkflowWait,
};
use tokio::time;

use super::{Client, HOLD, TIMEOUT, name, new_job};

pub(super) const PREFIX: &str = "resuming.";

/// Whether this is the queue of such a client.
pub(super) fn has_queue(queue: &QueueName) -> bool {
    queue.as_str().starts_with(PREFIX)
}

impl Client {
    /// Runs an attempt every few seconds.
    pub(super) async fn resume_jobs(mut self) {
        let queue = format!("{PREFIX}{}", self.name);
        let mut records = BTreeMap::new();
        while self.pause(500, 2_500).await {
            let held = self.claim_unchecked(&queue).await;
            if held.is_empty() {
                let job = self.fresh_name();
                let id = name(&job, JobId::parse);
                records.insert(id.clone(), ResumingJobRecord { job, calls: Vec::new() });
                _ = self.answer(Command::Add(Add { jobs: vec![new_job(&queue, id)] })).await;
            }
            for lease in held {
                let Some(record) = records.get_mut(&lease.job) else {
                    self.add_children(&lease, &queue).await;
                    self.run_as_workflow(&lease).await;
                    let (job, names) = (lease.job, vec![name("charge", StepName::parse)]);
                    let cancel = Command::Cancel(Cancel { job: job.clone() });
                    let dependencies = Dependencies::Await;
                    let retry = self.operation(Action::RetryOnly { job, names, dependencies });
                    for command in [cancel.clone(), retry, cancel] {
                        _ = self.answer(command).await;
                    }
                    continue;
                };
                if !self.run_attempt(&lease, record).await {
                    return;
                }
                if record.has_had_all_attempts() {
                    records.remove(&lease.job);
                    self.retry_from_second_step(lease.job).await;
                }
            }
        }
    }

    /// Makes the calls of one attempt, and checks them. Returns whether to go on.
    async fn run_attempt(&mut self, lease: &LeaseRef, record: &mut ResumingJobRecord) -> bool {
        for call in record.begin_attempt(lease.token.0) {
            let response = self.send_resume_call(&lease.job, &call).await;
            record.calls.push((call, response));
            if !self.pause(1, 3).await {
                return false;
            }
        }
        let mut checker = SavedValueChecker::default();
        checker.on_job(record);
        if let Some(Verdict::Violated(witness)) = checker.finish().map(|result| result.verdict) {
            self.recorder.violate(format!("S32: {}", witness.sentence));
        }
        true
    }

    /// Has a job forget some of its values. Only the invariants check the result.
    async fn retry_from_second_step(&mut self, job: JobId) {
        _ = self.answer(Command::Cancel(Cancel { job: job.clone() })).await;
        let from = Some(name("n1", StepName::parse));
        let retry =
            self.operation(Action::RetryFrom { job, from, dependencies: Dependencies::Ignore });
        _ = self.answer(retry).await;
    }

    /// Makes a call. Returns the response of a success, with the fields that it has in the HTTP API.
    async fn send_resume_call(&self, job: &JobId, call: &ResumeCall) -> Option<Value> {
        let lease = |token: &u64| LeaseRef { job: job.clone(), token: Token(*token) };
        let save = |token, target, value: &u64| {
            Command::Save(Box::new(Save {
                lease: lease(token),
                target,
                value: value.to_string().into(),
            }))
        };
        let command = match call {
            ResumeCall::Step(token, step, value) => {
                save(token, SaveTarget::Step(name(step, StepName::parse)), value)
            }
            ResumeCall::Checkpoint(token, number, value) => {
                save(token, SaveTarget::Checkpoint(*number), value)
            }
            ResumeCall::Receive(token, topic) => receive(&lease(token), topic),
            ResumeCall::Send(topic, value) => message(job, topic, *value),
            ResumeCall::ReadSaved | ResumeCall::ReadState => {
                let read = self
                    .handle
                    .read(Consistency::Linearizable, HOLD, |state: &State| saved_view(state, job));
                return time::timeout(TIMEOUT, read).await.ok()?.ok()?.value;
            }
            ResumeCall::Grant(_) => return None,
        };
        Some(match (self.answer(command).await.ok()?, call) {
            (CommandReply::Saved { is_same: true, .. }, ResumeCall::Step(.., value)) => {
                json!({"value": value})
            }
            (CommandReply::Waited { status, .. }, _) => json!({"status": status}),
            _ => json!({}),
        })
    }
}

/// A wait without topics and without a timeout, which releases the job.
pub(super) fn wait(lease: &LeaseRef, wait_name: &str) -> Wait {
    Wait {
        lease: lease.clone(),
        name: name(wait_name, StepName::parse),
        timeout_ms: WAIT_TIMEOUT_MS_MAX,
        keeps_lease: false,
        is_sleep: false,
    }
}

/// A receive that is named after its topic.
pub(super) fn receive(lease: &LeaseRef, topic: &str) -> Command {
    let wait = wait(lease, topic);
    let topics = vec![wait.name.clone()];
    Command::WorkflowWait(Box::new(WorkflowWait { wait, topics, closes: false, wake_in_ms: None }))
}

/// A message whose key is its topic.
pub(super) fn message(job: &JobId, topic: &str, value: u64) -> Command {
    Command::SendMessage(Box::new(SendMessage {
        job: job.clone(),
        topic: name(topic, StepName::parse),
        value: value.to_string().into(),
        key: topic.into(),
    }))
}

/// A job's state and saved values. `None` if it is gone, as a job may be that has failed in a shortage.
fn saved_view(state: &State, id: &JobId) -> Option<Value> {
    let JobOrTombstone::Job(job) = state.job(id)? else { return None };
    let saved = state.saved(id)?;
    let number = |text: &str| text.parse::<u64>().ok();
    let steps: Value =
        saved.steps().iter().map(|it| (it.name.as_str(), number(&it.value))).collect();
    let waits = saved.waits().map(|it| {
        let message = json!({"topic": it.topic, "value": it.value.and_then(number)});
        (it.name.as_str(), json!({"status": it.status, "value": message}))
    });
    let unread =
        saved.messages().iter().map(|it| json!({"topic": it.topic, "bytes": it.value.len()}));
    Some(json!({
        "state": job.state,
        "steps": steps,
        "waits": waits.collect::<Value>(),
        "unread_messages": unread.collect::<Value>(),
        "number": saved.checkpoint().map(|it| it.number),
        "checkpoint": saved.checkpoint().and_then(|it| number(&it.value)),
    }))
}
