//! Producers: they add jobs, repeat adds, and read, cancel and retry jobs.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{Call, Client, ProducerAction, WorkloadProfile};

/// Runs one step of a producer.
pub async fn produce(client: &mut impl Client, profile: &'static WorkloadProfile) {
    let old = client.shared_jobs().one_of(profile.name, profile.memory, client.random());
    let step = *profile.producer_actions.draw(client.random());
    let call = match (step, old) {
        (ProducerAction::Add, old) => match new_job(client, profile) {
            Some(add) => add,
            // There are enough jobs. Workers must finish some first.
            None => match old.and_then(|old| old.job) {
                Some(job) => Call::get(&job),
                None => return,
            },
        },
        (_, None) => return,
        (ProducerAction::AddAgain, Some(old)) => old,
        (ProducerAction::AddOther, Some(old)) => with_other_content(client, old),
        (ProducerAction::Get | ProducerAction::Cancel | ProducerAction::Retry, Some(old)) => {
            let Some(job) = old.job else { return };
            match step {
                ProducerAction::Cancel => Call::cancel(&job),
                ProducerAction::Retry => retry(client, &job),
                _ => Call::get(&job),
            }
        }
    };
    client.execute(&call).await;
}

/// Forces half of the retries, where that makes a difference.
fn retry(client: &mut impl Client, job: &str) -> Call {
    let mut args = json!({});
    if client.repeats_require_force() {
        let is_forced = client.random().below(2) == 0;
        args["force"] = is_forced.into();
    }
    Call::retry(job, &client.fresh(), args)
}

/// The add of a job that there has never been; none while its queue has enough.
fn new_job(client: &mut impl Client, profile: &'static WorkloadProfile) -> Option<Call> {
    let (shared_jobs, prefix) = (client.shared_jobs(), client.prefix().to_owned());
    let queue = format!("{prefix}{}", client.random().one_of(profile.queues));
    if shared_jobs.open(&queue) >= profile.open_max {
        return None;
    }
    let older =
        [(); 2].map(|()| shared_jobs.one_of(profile.name, profile.memory, client.random())?.job);
    let older: BTreeSet<String> = older.into_iter().flatten().collect();
    let now_ms = client.now_ms();
    let mut args = (profile.job)(client.random(), &older, now_ms);
    args["payload"] = payload(client, 0);
    if let Some(group) = args["group"].as_str() {
        args["group"] = format!("{prefix}{group}").into();
    }
    let work_type = args["work_type"].as_str();
    if let Some(work_type) = work_type.or((!client.is_alone()).then_some("any")) {
        args["work_type"] = format!("{prefix}{work_type}").into();
    }
    let add = Call::add(&queue, &client.fresh(), args);
    shared_jobs.on_add(profile.name, &add);
    Some(add)
}

/// A number from `least` on. One in four is a text that is so long that servers store it in a file.
fn payload(client: &mut impl Client, least: u64) -> Value {
    let number = least + client.random().below(1_000);
    if client.random().below(4) == 0 { format!("{number:0>300}").into() } else { number.into() }
}

fn with_other_content(client: &mut impl Client, add: Call) -> Call {
    let (Some(queue), Some(job)) = (&add.queue, &add.job) else { return add };
    let mut args = add.args;
    args["payload"] = payload(client, 1_000);
    Call::add(queue, job, args)
}
