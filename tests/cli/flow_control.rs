//! Unique jobs, costs, and the limits and pauses of queues and shares.

use serde_json::{Value, json};

use crate::harness::{Server, TIMEOUT, User, finish, until};

pub(crate) fn with_server(mut user: User) -> (User, Server) {
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    (user, server)
}

pub(crate) fn words(command: &str) -> Vec<&str> {
    command.split(' ').collect()
}

/// The output of a command that must succeed.
#[track_caller]
pub(crate) fn run(user: &User, command: &str) -> String {
    user.queue(&words(command)).with_code(0)
}

#[track_caller]
pub(crate) fn json_response(user: &User, command: &str) -> Value {
    serde_json::from_str(&run(user, &format!("{command} -o json"))).unwrap()
}

/// Claims a job; returns `ID --token TOKEN`.
#[track_caller]
pub(crate) fn claim(user: &User, queue: &str) -> String {
    run(user, &format!("claim {queue} --worker w --lease 1h")).replace(' ', " --token ")
}

/// The output of `queue why` for a job.
#[track_caller]
fn why(user: &User, id: &str) -> String {
    run(user, &format!("why {id}"))
}

#[test]
fn unique_jobs_are_merged() {
    let (user, server) = with_server(User::new());
    each_mode_merges_as_the_manual_says(&user);
    waiting_follows_the_other_job(&user, &server);
    files_have_unique_jobs(&user);
    let long = format!("add long --unique {}", "k".repeat(1000));
    assert_eq!(run(&user, &long), run(&user, &long));
    for flag in ["--unique k", "--on-duplicate skip"] {
        let refusal = user.queue(&words(&format!("schedule set s --every 1h {flag}"))).stderr(2);
        assert!(refusal.contains("use --overlap skip"), "{refusal}");
    }
}

fn each_mode_merges_as_the_manual_says(user: &User) {
    let add = |more: &str| run(user, &format!("add modes --unique album/7 {more}"));
    assert_eq!(add("--id a"), "a");
    assert_eq!(add("--id b --payload 2"), "a");
    let table = add("--id c --on-duplicate follow -o table");
    assert!(table.contains("merged into this job"), "{table}");
    user.queue(&["get", "b"]).stderr(3);
    let job = json_response(user, "get a");
    assert_eq!((&job["payload"], &job["tags"]), (&json!({}), &json!({"unique": "album/7"})));

    claim(user, "modes");
    assert_eq!(add("--id d --on-duplicate skip"), "a");
    assert_eq!(add("--id e --on-duplicate follow"), "e");
    assert_eq!(add("--id f --on-duplicate replace --payload 6 --delay 1h"), "e");
    let job = json_response(user, "get e");
    assert_eq!((&job["payload"], &job["state"]), (&json!(6), &json!("scheduled")));
    assert_eq!(run(user, "list --tag unique=album/7"), "a\ne");
}

fn waiting_follows_the_other_job(user: &User, server: &Server) {
    run(user, "add waits --unique k --id first");
    let held = claim(user, "waits");
    let adds = || server.metric("queue_http_requests_total", r#"{method="POST",route="/work/add""#);
    let before = adds();
    let waiting = user.command(&words("add waits --unique k --id second --wait")).spawn().unwrap();
    assert!(until(TIMEOUT, || adds() > before));
    run(user, &format!("complete {held}"));
    assert_eq!(finish(waiting).with_code(0), "first completed");
}

fn files_have_unique_jobs(user: &User) {
    let line =
        |n: u32| json!({"queue": "lines", "payload": n, "unique": "k", "on_duplicate": "replace"});
    user.write("jobs.ndjson", &format!("{}\n{}\n{}\n", line(1), line(2), line(3)));
    let import = "add --file jobs.ndjson --import-id j";
    assert_eq!(run(user, import), "j-1\nj-1\nj-1");
    let again = run(user, &format!("{import} -o table"));
    assert!(
        again.contains("3 jobs (1 of them already existed, 2 merged into other jobs)"),
        "{again}"
    );
    assert_eq!(json_response(user, "get j-1")["payload"], 3);

    user.write("fields.csv", "queue,unique,payload\nrows,7,\nrows,7,2\nrows,,3\n");
    let summary = json_response(user, "add --file fields.csv --import-id f");
    assert_eq!([&summary["count"], &summary["duplicates"], &summary["merged"]], [3, 1, 1]);
    assert_eq!(run(user, "list --queue rows"), "f-2\nf-4");

    user.write("data.csv", "queue,unique\ndata,k\ndata,k\n");
    assert_eq!(run(user, "add --file data.csv --import-id d"), "d-2\nd-3");
    assert_eq!(json_response(user, "get d-3")["payload"], json!({"unique": "k"}));
}

#[test]
#[ignore = "slow"]
fn shares_are_limited_and_paused() {
    let (user, _server) = with_server(User::new());
    limits_are_set_shown_and_removed(&user);
    workers_and_operators_pause_a_share(&user);
    for (command, advice) in [
        ("pause pauses --share alice", "--for"),
        ("fail p1 --token 1 --pause-queue 25h", "must be 1ms to 1d"),
        ("pause pauses --share alice --for 0s", "must be 1ms to 36525d"),
        ("release p1 --token 1 --pause-share 25h", "must be 1ms to 1d"),
    ] {
        let refusal = user.queue(&words(command)).stderr(2);
        assert!(refusal.contains(advice), "{command}: {refusal}");
    }
    user.queue(&words("pause nowhere --share alice --for 1h")).stderr(3);
}

#[test]
fn a_rate_with_a_period_counts_the_costs_of_jobs() {
    let (user, _server) = with_server(User::new());
    run(&user, "set-queue llm --rate 10/1h");
    assert!(run(&user, "queues -o table").contains("10/1h"));
    assert!(run(&user, "queues llm").contains("rate 10\nrate_period_ms 3600000"));
    assert!(user.queue(&words("add llm --cost 11")).stderr(2).contains("cost"));

    run(&user, "add llm --id a --cost 6");
    user.write("jobs.jsonl", "{\"payload\": 1}\n{\"payload\": 2, \"cost\": 7}\n");
    run(&user, "add llm --file jobs.jsonl --import-id f --cost 5");
    run(&user, "schedule set hourly llm --cron @yearly --cost 8");
    let scheduled = run(&user, "schedule run hourly");
    for (id, cost) in [("a", "6"), ("f-1", "5"), ("f-2", "7"), (scheduled.as_str(), "8")] {
        assert_eq!(
            json_response(&user, &format!("get {id}"))["tags"]["quorate.cost"],
            cost,
            "{id}"
        );
    }
    assert!(claim(&user, "llm").starts_with("a "));
    user.queue(&words("claim llm --worker w")).with_code(8);

    run(&user, "set-queue llm --rate 50");
    assert!(run(&user, "queues -o table").contains("50/s"));
    run(&user, "set-queue llm --rate 10/1h");
    let cleared = json_response(&user, "set-queue llm --rate none");
    assert_eq!((&cleared["rate"], &cleared["rate_period_ms"]), (&Value::Null, &Value::Null));
}

#[test]
fn workers_and_operators_pause_a_queue_for_a_time() {
    let (user, _server) = with_server(User::new());
    run(&user, "add mail --id a");
    let is_paused_until_resumed = || {
        assert!(run(&user, "queues -o table").contains("paused for "));
        assert!(run(&user, "queues mail").contains("paused_until_ms "));
        user.queue(&words("claim mail --worker w")).with_code(8);

        run(&user, "resume mail");
        assert!(!run(&user, "queues -o table").contains("paused"));
    };

    for command in ["release HELD --pause-queue 1h", "fail HELD --retry-in 0s --pause-queue 1h"] {
        run(&user, &command.replace("HELD", &claim(&user, "mail")));
        is_paused_until_resumed();
    }
    assert_eq!(run(&user, "pause mail --for 1h"), "paused");
    is_paused_until_resumed();
    assert!(claim(&user, "mail").starts_with("a "));
}

#[test]
fn a_batch_is_refused_if_a_flag_makes_a_job_expire_before_it_is_due() {
    let (user, _server) = with_server(User::new());
    user.write("jobs.jsonl", "{\"payload\": 1}\n{\"payload\": 2, \"expires_in_ms\": 1000}\n");

    let refusal = user.queue(&words("add --file jobs.jsonl --batch b --delay 5s")).stderr(1);
    assert!(refusal.contains("line 2: `expires_in_ms` ends before"), "{refusal}");
    user.queue(&words("get b")).stderr(3);
}

fn limits_are_set_shown_and_removed(user: &User) {
    run(user, "set-queue limits --share-max-leased 1 --share-rate 2/1h");
    let text = run(user, "queues limits");
    assert!(
        text.contains("share_max_leased 1\nshare_rate 2\nshare_rate_period_ms 3600000"),
        "{text}"
    );
    let table = run(user, "queues -o table");
    assert!(table.contains("1 leased per share, 2/1h per share"), "{table}");
    for id in ["l1", "l2", "l3"] {
        run(user, &format!("add limits --share alice --id {id}"));
    }
    let first = claim(user, "limits");
    assert!(why(user, "l2").contains("l2 pending share_max_leased share alice"));
    run(user, &format!("complete {first}"));
    run(user, &format!("complete {}", claim(user, "limits")));
    assert!(why(user, "l3").contains("l3 pending share_rate share alice"));
    run(user, "resume limits --share alice");
    claim(user, "limits");

    let set = json_response(user, "set-queue limits --share-rate 5");
    assert_eq!((&set["share_rate"], &set["share_rate_period_ms"]), (&json!(5), &Value::Null));
    run(user, "set-queue limits --share-rate 2/1h");
    run(user, "set-queue limits --share-max-leased none --share-rate none");
    assert!(!run(user, "queues limits").contains("share"));
}

fn workers_and_operators_pause_a_share(user: &User) {
    run(user, "add pauses --share alice --id p1");
    for command in ["release HELD --pause-share 1h", "fail HELD --retry-in 0s --pause-share 1h"] {
        run(user, &command.replace("HELD", &claim(user, "pauses")));
        assert!(why(user, "p1").contains("share_paused share alice is paused"), "{command}");
        assert_eq!(run(user, "resume pauses --share alice"), "resumed");
    }
    let table = run(user, "pause pauses --share alice --for 1h -o table");
    assert!(table.contains("alice"), "{table}");
    run(user, "add pauses --share bob --id p2");
    assert!(claim(user, "pauses").starts_with("p2 "));
    run(user, "resume pauses");
    user.queue(&words("claim pauses --worker w")).with_code(8);
}

#[test]
#[ignore = "slow"]
fn the_jobs_of_a_share_are_listed_counted_cancelled_and_retried() {
    let (user, _server) = with_server(User::new());
    run(&user, "add mail --id a --share ann@example.org");
    run(&user, "add mail --id b --share bob");
    run(&user, &format!("release {} --pause-share 1h --reason busy", claim(&user, "mail")));
    assert_eq!(run(&user, "shares mail"), "ann@example.org");
    assert!(run(&user, "shares mail -o table").contains("paused for"));
    assert!(run(&user, "get a -o table").contains(": busy"));
    assert_eq!(json_response(&user, "list --share bob")["items"][0]["work_id"], "b");
    for verb in ["count", "cancel", "retry --state cancelled"] {
        assert_eq!(run(&user, &format!("{verb} --queue mail --share ann@example.org")), "1");
    }
}

#[test]
#[ignore = "slow"]
fn a_dead_letter_moves_back_and_deleting_it_is_no_success() {
    let (user, _server) = with_server(User::new());
    run(&user, "set-queue mail --dead-letters-to dead");
    run(&user, "add mail --id a --max-attempts 1");
    run(&user, &format!("fail {}", claim(&user, "mail")));
    assert!(
        user.queue(&words("retry a")).stderr.contains("`queue move --back` returns it to mail")
    );
    assert_eq!(run(&user, "move --back --queue dead --all"), "1");
    run(&user, &format!("fail {}", claim(&user, "mail")));
    run(&user, &format!("complete {}", claim(&user, "dead")));
    user.queue(&words("add mail --id a --max-attempts 1 --wait")).with_code(7);

    run(&user, "add mail --id b --after a");
    run(&user, "retry b");
    assert!(why(&user, "b").contains("`queue retry b --ignore-dependencies`"));
    run(&user, "retry b --ignore-dependencies");
    assert_eq!(run(&user, "get b"), "b pending");
}

#[test]
#[ignore = "slow"]
fn ignoring_dependencies_unblocks_retried_jobs_however_they_are_selected() {
    let (user, _server) = with_server(User::new());
    run(&user, "add first --id parent");
    for job in ["a", "b", "c", "d", "e", "never-retried"] {
        run(&user, &format!("add mail --id {job} --type {job} --after parent"));
    }
    run(&user, "cancel a b c d e");
    run(&user, "retry a b c d");
    for (selection, count) in [
        ("a b", "2"),
        ("--type c --state failed", "0"),
        ("--type c --state blocked", "1"),
        ("--queue mail --all --dry-run", "1"),
        ("--queue mail --all", "1"),
    ] {
        assert_eq!(run(&user, &format!("retry --ignore-dependencies {selection}")), count);
    }
    assert_eq!(run(&user, "list mail --state pending"), "a\nb\nc\nd");
    assert_eq!(run(&user, "list mail --state blocked"), "never-retried");
}

#[test]
#[ignore = "slow"]
fn bulk_commands_warn_of_an_unknown_queue_and_succeed() {
    let (user, _server) = with_server(User::new());
    run(&user, "set-queue mail --dead-letters-to dead");
    for verb in ["move --back", "move --to mail", "cancel", "cancel --dry-run", "retry --type t"] {
        for queue in ["dead", "daed"] {
            let output = user.queue(&words(&format!("{verb} --queue {queue} --all")));
            let warns = output.stderr.contains(&format!("warning: queue {queue} doesn't exist"));
            assert_eq!(warns, queue == "daed", "{verb}: {}", output.stderr);
            assert_eq!(output.with_code(0), "0", "{verb}");
        }
    }
}
