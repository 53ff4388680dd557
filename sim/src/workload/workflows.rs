//! The calls of a workflow. The invariants and the replicas' hashes check their results, through crashes and snapshots.

use quorate::queue::{
    AttemptMark, Command, Fail, LeaseRef, Restart, Retry, Save, SaveTarget, SendMessage, Signal,
    StepFailure, StepName, Wait, WorkflowWait,
};

use super::{Client, name};

impl Client {
    /// Runs one attempt of a job that no checker follows. It ends with a restart or a failure, and leaves a message unread.
    pub(super) async fn run_as_workflow(&self, holding: &LeaseRef) {
        let [step, topic, approval] =
            ["charge", "chat", "approval"].map(|it| name(it, StepName::parse));
        let send = |key: &str| {
            let (job, topic) = (holding.job.clone(), topic.clone());
            Command::Send(Box::new(SendMessage { job, topic, value: "1".into(), key: key.into() }))
        };
        let signal = Signal { job: holding.job.clone(), name: approval, value: "1".into() };
        let target = SaveTarget::StepError(StepFailure {
            name: step.clone(),
            kind: "Declined".into(),
            attempt: 1,
            is_final: true,
            retry_in_ms: None,
        });
        let wait = Wait {
            holding: holding.clone(),
            name: topic.clone(),
            timeout_ms: 0,
            keeps_lease: true,
            is_sleep: false,
        };
        let receive =
            WorkflowWait { wait, topics: vec![topic.clone()], closes: false, wake_in_ms: None };
        let end = if holding.token.0.is_multiple_of(3) {
            Command::Fail(Fail { holding: holding.clone(), error: None, retry: Retry::Interrupted })
        } else {
            Command::Restart(Box::new(Restart { holding: holding.clone(), value: "1".into() }))
        };
        for command in [
            send("read"),
            Command::WaitWith(Box::new(receive)),
            Command::Save(Box::new(Save { holding: holding.clone(), target, value: "no".into() })),
            Command::MarkAttempt(holding.clone(), AttemptMark::Forget(vec![step])),
            end,
            send("unread"),
            Command::SignalWith { signal: Box::new(signal), digest: 1 },
        ] {
            _ = self.answer(command).await;
        }
    }
}
