//! Workers: they claim a job, and then complete, fail or release it, oversleep or vanish.

use std::time::Duration;

use serde_json::{Value, json};

use super::{Call, Client, WorkerAction, WorkloadProfile};
use crate::history::OperationKind;

/// A job that a worker was granted.
#[derive(Debug)]
pub struct LeasedJob {
    /// The job.
    pub job: String,
    /// Under this token.
    pub token: u64,
    lease: Duration,
    /// Its claim.
    claim: Call,
}

/// Makes one claim, and handles the job. If its completion brings another job, handles that, too.
pub async fn work(client: &mut impl Client, profile: &'static WorkloadProfile) {
    let mut next = claim(client, profile, None).await;
    while let Some(held) = next.take() {
        let action = *profile.worker_actions.draw(client.random());
        if action == WorkerAction::Complete && client.claims_next() {
            next = complete_and_claim(client, profile, &held).await;
        } else {
            act(client, profile, action, &held).await;
        }
    }
}

/// Claims, under a session if its worker has one.
pub async fn claim(
    client: &mut impl Client,
    profile: &'static WorkloadProfile,
    worker: Option<(u64, Duration)>,
) -> Option<LeasedJob> {
    let claim = a_claim(client, profile, worker);
    claimed(client, claim).await
}

fn a_claim(
    client: &mut impl Client,
    profile: &'static WorkloadProfile,
    worker: Option<(u64, Duration)>,
) -> Call {
    let mut args = (profile.claim)(client.random());
    args["node_id"] = client.name().into();
    args["wait_ms"] = client.random().below(300).into();
    if let Some((session, lease)) = worker {
        args["session"] = session.into();
        args["lease_ms"] = u64::try_from(lease.as_millis()).unwrap_or(u64::MAX).into();
    }
    if args["queues"].is_null() && !client.is_alone() {
        // Others have queues too.
        args["queues"] = json!(profile.queues);
    }
    for names in ["queues", "work_types"] {
        let listed = args.get_mut(names).and_then(Value::as_array_mut);
        for name in listed.into_iter().flatten() {
            *name = format!("{}{}", client.prefix(), name.as_str().unwrap_or_default()).into();
        }
    }
    let request = client.fresh();
    Call::claim(request, args)
}

async fn claimed(client: &mut impl Client, claim: Call) -> Option<LeasedJob> {
    let work = client.execute(&claim).await?;
    held(&work, claim)
}

fn held(work: &Value, claim: Call) -> Option<LeasedJob> {
    if work["lost"] == true {
        return None;
    }
    let (job, token) = (work["work_id"].as_str()?.to_owned(), work["token"].as_u64()?);
    let lease = Duration::from_millis(work["lease_ms"].as_u64()?);
    Some(LeasedJob { job, token, lease, claim })
}

async fn act(
    client: &mut impl Client,
    profile: &'static WorkloadProfile,
    action: WorkerAction,
    held: &LeasedJob,
) {
    let call = async |client: &mut _, f, args| ask(client, f, held, args).await;
    match action {
        WorkerAction::Complete => complete(client, held, None).await,
        WorkerAction::CompleteTwice => {
            complete(client, held, None).await;
            complete(client, held, None).await;
        }
        WorkerAction::CompleteThen => {
            let queue = format!("{}{}", client.prefix(), profile.queues[0]);
            let mut then = json!({"work_id": client.fresh(), "queue": queue, "payload": 1});
            if !client.is_alone() {
                then["work_type"] = format!("{}any", client.prefix()).into();
            }
            complete(client, held, Some(json!([then]))).await;
        }
        WorkerAction::ClaimAgain => match claimed(client, held.claim.clone()).await {
            Some(held) => complete(client, &held, None).await,
            None => call(client, OperationKind::Release, json!({})).await,
        },
        WorkerAction::ClaimAnother => {
            let another = claim(client, profile, None).await;
            complete(client, held, None).await;
            if let Some(another) = another {
                complete(client, &another, None).await;
            }
        }
        WorkerAction::Fail => {
            let retry_in_ms = client.random().below(600);
            call(client, OperationKind::Fail, json!({"retry_in_ms": retry_in_ms})).await;
        }
        WorkerAction::BackOff => call(client, OperationKind::Fail, json!({})).await,
        WorkerAction::GiveUp => call(client, OperationKind::Fail, json!({"retry": false})).await,
        WorkerAction::Release => {
            let is_unstarted = !client.has_old_release() && client.random().below(2) == 0;
            let args = if is_unstarted {
                json!({"unstarted": true, "reason": "prefetched"})
            } else {
                json!({})
            };
            call(client, OperationKind::Release, args).await;
        }
        WorkerAction::Postpone => {
            let delay_ms = client.random().below(400);
            call(client, OperationKind::Release, json!({"delay_ms": delay_ms})).await;
        }
        WorkerAction::Renew => {
            call(client, OperationKind::Start, json!({})).await;
            renew_and_end(client, held).await;
        }
        WorkerAction::Oversleep => {
            let times = u32::try_from(client.random().below(3)).expect("few") + 2;
            client.sleep(held.lease * times).await;
            call(client, OperationKind::Heartbeat, json!({})).await;
            complete(client, held, None).await;
        }
        WorkerAction::Vanish => {}
    }
}

/// Extends the lease, and completes the job. If the lease isn't extended, the job may be cancelled, and is released.
async fn renew_and_end(client: &mut impl Client, held: &LeasedJob) {
    let beat =
        Call::of_holder(OperationKind::Heartbeat, client.name(), &held.job, held.token, json!({}));
    if client.execute(&beat).await.is_some() {
        complete(client, held, None).await;
    } else {
        ask(client, OperationKind::Release, held, json!({})).await;
    }
}

/// Completes a job, and claims another in the same request.
async fn complete_and_claim(
    client: &mut impl Client,
    profile: &'static WorkloadProfile,
    done: &LeasedJob,
) -> Option<LeasedJob> {
    let complete = completion(client, done, None);
    let mut claim = a_claim(client, profile, None);
    for claim in [&mut claim.args, &mut claim.body] {
        claim.as_object_mut()?.remove("wait_ms");
    }
    let work = client.execute_with_claim(&complete, &claim).await?;
    held(&work, claim)
}

/// Completes a job, and perhaps has others follow.
pub async fn complete(client: &mut impl Client, held: &LeasedJob, then: Option<Value>) {
    let call = completion(client, held, then);
    client.execute(&call).await;
}

fn completion(client: &mut impl Client, held: &LeasedJob, then: Option<Value>) -> Call {
    let request = held.claim.request.as_deref().unwrap_or_default();
    client.on_result(&held.job, held.token, request);
    let mut args = json!({"result": client.fresh()});
    if let Some(then) = then {
        args["then"] = then;
    }
    Call::of_holder(OperationKind::Complete, client.name(), &held.job, held.token, args)
}

/// A call of the holder.
async fn ask(client: &mut impl Client, f: OperationKind, held: &LeasedJob, args: Value) {
    let call = Call::of_holder(f, client.name(), &held.job, held.token, args);
    client.execute(&call).await;
}
