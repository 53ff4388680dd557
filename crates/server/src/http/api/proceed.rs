//! `POST /work/proceed`.

use state::{
    Command, CommandReply, JobState, LeaseRef, NextCall, Proceed, Rejection, Release,
    ReleaseWithDetails, Rev, RunReport, SAVED_NAMES_MAX, Save, SaveTarget, SavedRefusal, Verdict,
    Version,
};
use wire::{ProceedRequest, ProceedResponse, ProceedStatus, StepValue};

use super::saved::{accepted_or_fail_job, fail_job, within_limit};
use crate::http::{
    call::Call,
    convert::present::{self, path::refusal_reason},
    reply::{Failure, Reply, refused},
};

/// How long a workflow is released while the log's version is too old for it, ms.
const UPGRADE_DELAY_MS: u64 = 5000;

/// The part of a response that depends on the verdict.
struct Decision {
    status: ProceedStatus,
    caught_up: bool,
    reason: Option<String>,
}

impl Decision {
    fn refusal(status: ProceedStatus, reason: String) -> Self {
        Self { status, caught_up: false, reason: Some(reason) }
    }
}

pub(super) async fn proceed(mut call: Call) -> Result<Reply, Failure> {
    let mut request = ProceedRequest::parse(&call.body_alone()?)?;
    let save = request.save.take();
    let proceed = command(request);
    let work_id = proceed.lease.job.clone();
    check_call_count(&call, &proceed).await?;

    let (decision, rev) = match call.require_log_version(Version::TENTH).await {
        Ok(()) => decide(&call, save, proceed).await?,
        // No value can be pending, because no step has been allowed.
        Err(failure) if failure.error.details.contains_key("waits_for") && save.is_none() => {
            postpone(&call, proceed, failure.error.error).await?
        }
        Err(failure) => return Err(failure),
    };

    let Decision { status, caught_up, reason } = decision;
    Ok(Reply::ok(&ProceedResponse { status, work_id, caught_up, reason, rev }).at(rev))
}

fn command(request: ProceedRequest) -> Proceed {
    let ProceedRequest { work_id, token, max_attempts, changed, .. } = request;
    let next = match (request.step, request.wait) {
        (Some(name), _) => NextCall::Step { name, max_attempts },
        (None, Some(name)) => NextCall::Wait(name),
        (None, None) => NextCall::End,
    };
    Proceed {
        lease: LeaseRef { job: work_id, token },
        next,
        report: request.called.map(|called| RunReport { called, changed }),
        keeps_lease: request.keep_lease,
    }
}

/// Fails a job whose run has made more calls than a job can save. This also bounds the size of the command.
async fn check_call_count(call: &Call, proceed: &Proceed) -> Result<(), Failure> {
    if proceed.report.as_ref().is_none_or(|report| report.called.len() <= SAVED_NAMES_MAX) {
        return Ok(());
    }
    let over_limit = Rejection::Saved {
        job: proceed.lease.job.clone(),
        state: JobState::Running,
        reason: SavedRefusal::OverLimit,
    };
    fail_job(call, proceed.lease.clone(), *refused(over_limit, Rev::default()).error).await
}

/// Proposes the save and the question in one entry.
async fn decide(
    call: &Call,
    save: Option<StepValue>,
    proceed: Proceed,
) -> Result<(Decision, Rev), Failure> {
    let lease = proceed.lease.clone();
    let next_name = proceed.next.name().cloned();

    let mut commands = Vec::with_capacity(2);
    if let Some(StepValue { step, value }) = save {
        let value = within_limit(call, &lease, value).await?.get().into();
        let save = Save { lease: lease.clone(), target: SaveTarget::WorkflowStep(step), value };
        commands.push(Command::Save(Box::new(save)));
    }
    commands.push(Command::Proceed(Box::new(proceed)));

    let mut outcomes = call.submit(commands).await?;
    let outcome = outcomes.pop().expect("one outcome a command");
    if let Some(saved) = outcomes.pop() {
        accepted_or_fail_job(call, &lease, saved).await?;
    }
    let (reply, rev) = accepted_or_fail_job(call, &lease, outcome).await?;

    let reason = |obstacle| refusal_reason(&lease.job, obstacle, next_name.as_ref());
    let decision = match &reply {
        &CommandReply::Proceeded(Verdict::Allowed { is_caught_up }) => {
            Decision { status: ProceedStatus::Allowed, caught_up: is_caught_up, reason: None }
        }
        CommandReply::Proceeded(Verdict::Held(obstacle)) => {
            Decision::refusal(ProceedStatus::Held, reason(obstacle))
        }
        CommandReply::Proceeded(Verdict::Stopped(obstacle)) => {
            Decision::refusal(ProceedStatus::Stopped, reason(obstacle))
        }
        _ => Decision::refusal(
            ProceedStatus::Stopped,
            "an earlier call has ended the attempt".into(),
        ),
    };
    Ok((decision, rev))
}

/// Releases a workflow whose steps the cluster can't record yet.
async fn postpone(
    call: &Call,
    proceed: Proceed,
    cause: String,
) -> Result<(Decision, Rev), Failure> {
    let reason = format!("the workflow waits for the cluster's upgrade. {cause}");
    if proceed.keeps_lease {
        let rev = call.rev_after(&[]).await?;
        return Ok((Decision::refusal(ProceedStatus::Held, reason), rev));
    }

    let work_id = proceed.lease.job.clone();
    let release = ReleaseWithDetails {
        release: Release { lease: proceed.lease, delay_ms: UPGRADE_DELAY_MS },
        reason: Some(reason.as_str().into()),
        is_unstarted: false,
    };
    let released = present::settled(work_id, call.submit_one(release.command()).await?)?;
    Ok((Decision::refusal(ProceedStatus::Stopped, reason), released.rev))
}
