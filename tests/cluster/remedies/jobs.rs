//! The remedies for problems of jobs and tokens. The names start with `-`, so a careless command would take them for flags.

use std::process::Stdio;

use test_support::free_port;

use super::operator::start;

/// Claims a job, and ends it with this command.
fn claim_and(command: &str) -> String {
    format!("set -- $(queue claim --worker w --wait 20s); queue {command} --token $2 -- $1\n")
}

pub(super) fn an_expiring_token_is_revoked() {
    let closed = start(1);
    let token = closed.run(0, "queue token create --scope work --expires 30m -- -app");
    closed.queue(0, Some(&token), &["add"]);
    closed.run(0, &closed.remedy::<2>(0, "token_expiring", "revoke").join("\n"));
    closed.await_cleared("token_expiring");
}

pub(super) fn a_failing_queue_is_paused_and_resumed() {
    let closed = start(1);
    closed.run(0, "queue add --queue=-mail --id=-job --max-attempts 9");
    closed.run(0, &claim_and("fail --retry-in 0s").repeat(5));
    closed.run(0, &closed.remedy::<3>(0, "jobs_failing", "pause").join("\n"));
    closed.run(0, &claim_and("complete"));
    closed.await_cleared("jobs_failing");
}

pub(super) fn dead_letters_are_retried_or_discarded() {
    let closed = start(1);
    closed.run(0, "queue add --queue=-mail");
    for choice in [1, 2] {
        closed.run(0, &claim_and("fail --no-retry"));
        let commands = closed.remedy::<3>(0, "dead_letters", "errors");
        closed.run(0, &format!("{}\n{}", commands[0], commands[choice]));
        closed.await_cleared("dead_letters");
    }
}

pub(super) fn a_full_queue_gets_a_worker() {
    let closed = start(1);
    closed.run(
        0,
        "queue set-queue --max-jobs 1 -- -mail; queue schedule set --every 1s -- tick -mail",
    );
    let [show] = closed.remedy(0, "schedule_late", "full");
    let [work, list] = closed.remedy(0, "queue_unattended", "worker");
    closed.run(0, &format!("{show}\n{list}"));
    // The worker ends when its input is closed, also if the test fails.
    let mut worker =
        closed.shell(0, &format!("{} & cat; kill $!; wait", work.replace("CMD", "true")));
    worker
        .env_remove("QUEUE_CLUSTER_KEY_FILE")
        .env("QUEUE_ACCESS_TOKEN", closed.token("worker", &["--scope", "work"]));
    worker.env("QUEUE_GOSSIP_PORT", free_port().to_string());
    let mut worker = worker.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    closed.await_cleared("queue_unattended");
    closed.await_cleared("schedule_late");
    worker.wait().unwrap();
}

pub(super) fn a_dead_letter_queue_is_restored() {
    let closed = start(1);
    closed.run(0, "queue set-queue mail --dead-letters-to=-dead");
    for mistake in ["queue delete-queue -- -dead", "queue set-queue --private false -- -dead"] {
        closed.run(0, mistake);
        closed.run(0, &closed.remedy::<1>(0, "queue_misconfigured", "private")[0]);
        closed.await_cleared("queue_misconfigured");
    }
}

pub(super) fn an_overfull_queue_gets_a_higher_limit() {
    let closed = start(1);
    closed
        .run(0, "yes '{}' | head -n 1003 > jobs.jsonl; queue add --queue=-mail --file jobs.jsonl");
    closed.run(0, "queue set-queue --max-jobs 1 -- -mail");
    let [raise] = closed.remedy(0, "queue_overfull", "raise");
    closed.run(0, &raise.replace("--max-jobs N", "--max-jobs 2000"));
    closed.await_cleared("queue_overfull");
}
