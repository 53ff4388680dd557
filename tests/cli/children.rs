//! Batches and child jobs: `queue add --batch`, `queue children` and `queue gather`.

use std::{fs, io::Write as _, process::Stdio};

use serde_json::{Value, json};
use wire::{ApiError, Code};

use crate::{
    clients::user_and_server,
    closed::ClosedServer,
    harness::{CommandOutput, Server, TIMEOUT, User, finish, two_ports, until},
    steps::{add, job_when, proxy, queue, read, responding_proxy, until_written, worker},
    terminal::Terminal,
    worker::WorkerProcess,
};

/// Makes a script also run the jobs of the queue `kids`. They return their payload, but `0` fails until the file `fixed` exists.
const CHILD: &str = r#"if [ "$QUEUE_NAME" = kids ]; then
    n=$(cat); printf %s "$n" >> ran
    [ "$n" != 0 ] || [ -e fixed ] || { echo no stock >&2; exit 1; }
    echo "$n"; exit
fi
items() { for n; do echo "{\"payload\": $n, \"max_attempts\": 1}"; done; }
gather() { queue gather "$@" --queue kids --file -; }"#;

/// Starts a worker with one slot for parents and children.
fn workflow(user: &User, flags: &[&str], script: &str) -> WorkerProcess {
    let flags = [&["--slots", "1"], flags].concat();
    worker(user, &flags, &format!("{CHILD}\n{script}"))
}

fn write_items(user: &User, payloads: impl IntoIterator<Item = u32>) -> String {
    let line = |n| json!({"payload": n, "max_attempts": 1}).to_string() + "\n";
    user.write("items", &payloads.into_iter().map(line).collect::<String>())
}

#[track_caller]
fn json_of(user: &User, line: &str) -> Value {
    serde_json::from_str(&queue(user, &format!("{line} -o json"))).unwrap()
}

fn run(user: &User, line: &str) -> CommandOutput {
    user.queue(&line.split(' ').collect::<Vec<_>>())
}

#[test]
fn a_failed_batch_is_retried_and_then_starts_its_callback() {
    let (user, _server) = user_and_server();
    user.write("items.csv", "payload,max_attempts\n1,1\n0,1\n2,1\n");
    let add = "add kids --file items.csv --batch b";
    assert_eq!(run(&user, &format!("{add} --wait=10ms")).with_code(5), "b");
    assert!(queue(&user, "get b -o table").contains("its children (3 children: 3 unfinished)"));
    assert!(queue(&user, "why b").starts_with("b scheduled children "));
    let _worker = workflow(&user, &[], "touch reported");
    let failed = run(&user, &format!("{add} --wait"));
    assert!(failed.stderr.contains("3 children: 2 completed, 1 failed"), "{failed:?}");
    assert_eq!(failed.with_code(7), "b");
    let row = queue(&user, "children b --state failed,expired");
    assert!(row.starts_with("1 ") && row.ends_with(" failed") && !row.contains('\n'), "{row}");
    assert!(queue(&user, "children b -o table").contains("no stock"));
    assert!(queue(&user, "why b").contains("1 of its 3 children at items didn't complete"));

    user.write("fixed", "");
    queue(&user, "retry b");
    queue(&user, "add reports --id j --after b");
    job_when(&user, "completed");
    assert_eq!(queue(&user, &format!("{add} --wait")), "b");
    assert_eq!(read(&user, "ran"), "1020");
    assert!(run(&user, &add.replace("kids", "other")).stderr(4).contains("id_conflict"));
    write_items(&user, [1, 0, 3]);
    assert!(run(&user, "add kids --file items --batch b").stderr(4).contains("id_conflict"));
}

#[test]
#[ignore = "slow"]
fn a_batch_can_create_a_private_queue() {
    let (user, _server) = user_and_server();
    write_items(&user, [1, 2]);
    queue(&user, "add train --private --file items --batch b");
    assert_eq!(json_of(&user, "queues train")["private"], true);
}

#[test]
#[ignore = "slow"]
fn a_bad_row_is_found_before_anything_is_added() {
    let (user, _server) = user_and_server();
    let good = "{}\n".repeat(1001);
    let tags: serde_json::Map<_, _> = (0..16).map(|n| (n.to_string(), json!(""))).collect();
    for (row, error) in [
        (json!({"priority": 101}), "priority"),
        (json!({"work_id": "a"}), "work_id"),
        (json!({"payload": 1, "unique": "k"}), "unique"),
        (json!({"tags": {"unique": "k"}}), "unique"),
        (json!({"group": "g"}), "group"),
        (json!({"depends_on": ["a"]}), "depends_on"),
        (json!({"payload": 1, "depends_min": 1}), "depends_min"),
        (json!({"tags": tags}), "15"),
    ] {
        user.write("items", &format!("{good}{row}"));
        let message = run(&user, "add --file items --batch b").stderr(1);
        assert!(message.contains("line 1002") && message.contains(error), "{message}");
    }
    assert!(run(&user, "add --file items --wait").stderr(2).contains("--batch"));
    assert!(run(&user, "add --batch b --payload 1").stderr(2).contains("--file"));
    assert_eq!(queue(&user, "count"), "0");
    assert_eq!(queue(&user, "add --file - --batch empty --wait"), "empty");
}

#[test]
#[ignore = "slow"]
fn an_interrupted_batch_continues_from_a_pipe_and_lists_all_its_rows() {
    let (user, server) = user_and_server();
    write_items(&user, 0..2001);
    let refusing = |offset: u32| {
        proxy(&server, move |request| {
            let is_page = request.contains(&format!("\"offset\":{offset},\"items\":[{{"));
            is_page.then(|| ApiError::invalid("items", "are refused").with("index", 2))
        })
    };
    let error =
        run(&user, &format!("add --file items --batch b --addr {}", refusing(1000))).stderr(2);
    assert!(error.contains("line 1003") && error.contains("1000 of 2001 jobs"), "{error}");

    let mut piped = user.command(&["add", "--file", "-", "--batch", "b", "--addr", &refusing(0)]);
    let mut piped = piped.stdin(Stdio::piped()).spawn().unwrap();
    piped.stdin.take().unwrap().write_all(read(&user, "items").as_bytes()).unwrap();
    assert_eq!(finish(piped).with_code(0), "b");
    let rows = json_of(&user, "children b");
    assert_eq!(
        (rows["items"].as_array().unwrap().len(), &rows["counts"]["added"]),
        (2001, &json!(2001))
    );
    for index in [999, 1000, 2000] {
        let id = rows["items"][index]["work_id"].as_str().unwrap();
        assert_eq!(json_of(&user, &format!("get {id}"))["payload"], index);
    }
    let mut files = fs::read_dir(user.home.path()).unwrap();
    assert!(
        !files.any(|entry| entry.unwrap().file_name().to_string_lossy().starts_with("quorate"))
    );
}

#[test]
#[ignore = "slow"]
fn a_batch_waits_for_space_and_shows_its_progress() {
    let (user, server) = user_and_server();
    // The batch itself is one of the queue's jobs.
    queue(&user, "set-queue kids --max-jobs 3");
    let (items, address) = (write_items(&user, 1..=3), &server.address);
    let words = format!("add kids --file {items} --batch b --wait --timeout 1s --addr {address}");
    let mut terminal = Terminal::run(&user, &words);
    terminal.wait_for("waiting for space");
    terminal.wait_for("2 of 3 jobs added");
    let _worker = workflow(&user, &[], "");
    terminal.wait_for("ended with 0");
    assert_eq!(read(&user, "ran"), "123");
}

#[test]
#[ignore = "slow"]
fn a_batch_gives_up_in_a_shortage_that_its_children_cannot_end() {
    let (user, server) = user_and_server();
    write_items(&user, [1]);
    let address = proxy(&server, |request| {
        request.contains("\"payload\"").then(|| ApiError::new(Code::MemoryFull, "No."))
    });
    let refused =
        run(&user, &format!("add --file items --batch b --timeout 500ms --addr {address}"));
    assert!(refused.stderr(5).contains("The same command continues it"));
}

#[test]
#[ignore = "slow"]
fn a_parent_frees_its_slot_and_a_retry_runs_only_its_failed_child() {
    let (user, _server) = user_and_server();
    add(&user, "j", 0, ());
    let script = r#"parts=$(queue step split -- echo 1 0 2)
        rows=$(items $parts | gather parts) || exit
        echo "$rows" | jq -sc 'map(.result)'"#;
    let _worker = workflow(&user, &[], script);
    let job = job_when(&user, "failed");
    assert!(job["error"].to_string().contains("no stock") && job["attempt"] == 1, "{job}");
    assert_eq!(json_of(&user, "children j --name parts")["counts"]["failed"], 1);
    user.write("fixed", "");
    queue(&user, "retry j");
    assert_eq!(job_when(&user, "completed")["result"], json!([1, 0, 2]));
    assert_eq!(read(&user, "ran"), "1020");
}

#[test]
#[ignore = "slow"]
fn a_retry_keeps_a_failure_that_the_parent_has_compensated() {
    let (user, _server) = user_and_server();
    queue(&user, "add --id j --max-attempts 1");
    let _worker = workflow(&user, &[], "items 0 | gather parts || { step R; exit 7; }");
    assert!(!job_when(&user, "failed")["error"].to_string().contains("--only"));
    user.write("fixed", "");
    queue(&user, "retry j");
    job_when(&user, "failed");
    assert_eq!(read(&user, "ran"), "0R");
    assert!(run(&user, "retry j --only parts").stderr(4).contains("began: R."));
    queue(&user, "retry j --only parts --force");
    job_when(&user, "completed");
    assert_eq!(read(&user, "ran"), "0R0");
}

#[test]
#[ignore = "slow"]
fn a_timeout_cancels_the_children_and_a_retry_runs_them() {
    let (user, _server) = user_and_server();
    add(&user, "j", 0, ());
    let script = "[ -e fixed ] || max='--max 10ms'; items 1 | gather parts $max";
    let parents = workflow(&user, &["--queue", "default"], script);
    let job = job_when(&user, "failed");
    assert!(job["error"].to_string().contains("timed out") && job["attempt"] == 1, "{job}");
    assert_eq!(json_of(&user, "children j")["counts"]["cancelled"], 1);
    parents.terminate().with_code(0);
    user.write("fixed", "");
    queue(&user, "retry j");
    let _worker = workflow(&user, &[], script);
    assert_eq!(job_when(&user, "completed")["result"]["result"], 1);
}

#[test]
#[ignore = "slow"]
fn a_misused_gather_fails_the_job_and_stops_its_script() {
    let (user, _server) = user_and_server();
    let _worker = workflow(&user, &[], "eval \"$(jq -r .)\" || touch past");
    for (id, (script, error)) in [
        ("items $QUEUE_TOKEN | gather a", "queue retry 0 --from a"),
        ("step a; items 1 | gather a", "already has a step"),
        ("items | gather a; step a", "already has a step"),
        ("echo '{\"group\": \"g\"}' | gather a", "line 1: a child job can't have `group`"),
        ("queue step a -- queue gather b --file /dev/null", "inside a step"),
    ]
    .into_iter()
    .enumerate()
    {
        add(&user, &id.to_string(), 0, script);
        let job = run(&user, &format!("get {id} --wait -o json")).with_code(7);
        let job: Value = serde_json::from_str(&job).unwrap();
        assert!(job["error"].to_string().contains(error) && job["attempt"] == 1, "{job}");
    }
    assert!(!user.path("past").exists());
    add(&user, "j", 0, "items $QUEUE_TOKEN | gather a --no-result");
    assert!(job_when(&user, "completed")["result"].is_null() && !user.path("past").exists());
}

#[test]
#[ignore = "slow"]
fn a_step_that_reads_the_rows_from_a_pipe_gets_a_warning() {
    let (user, _server) = user_and_server();
    add(&user, "j", 0, ());
    let script =
        "mkfifo begun; { cat begun; items; } | gather a | queue step b -- sh -c ': > begun; cat'";
    let _worker = workflow(&user, &[], script);
    until_written(&user, "log", "keeps its slot");
}

#[test]
#[ignore = "slow"]
fn in_a_shortage_a_parent_saves_its_steps_and_then_frees_its_slot() {
    let (user, server) = user_and_server();
    queue(&user, "add --id j --max-attempts 1");
    let (short, has_set) = (user.write("short", ""), user.path("has-set"));
    let address = proxy(&server, move |request| {
        let is_page = request.starts_with("POST /work/children");
        let is_refused = is_page && request.contains("\"payload\"")
            || request.starts_with("POST /work/save") && !has_set.exists();
        if is_page && !is_refused {
            fs::write(&has_set, "").unwrap();
        }
        (is_refused && fs::exists(&short).unwrap())
            .then(|| ApiError::new(Code::MemoryFull, "No memory."))
    });
    let _worker = workflow(&user, &["--addr", &address], "step a; items 1 | gather parts");
    let job = job_when(&user, "scheduled");
    assert_eq!(
        (&job["saved"]["steps"][0]["name"], &job["children"]["added"]),
        (&json!("a"), &json!(0))
    );
    fs::remove_file(user.path("short")).unwrap();
    run(&user, "change j --delay 0s");
    job_when(&user, "completed");
    assert_eq!(read(&user, "ran"), "a1");
}

#[test]
#[ignore = "slow"]
fn a_parent_with_more_children_than_their_queue_holds_is_released_between_pages() {
    let (user, _server) = user_and_server();
    queue(&user, "set-queue kids --max-jobs 2");
    queue(&user, "add --id j --max-attempts 1");
    let _worker = workflow(&user, &[], "items 1 2 3 | gather parts | jq -sc 'map(.result)'");
    until_written(&user, "ran", "12");
    // This only shortens the test, and is refused if the job has already resumed.
    run(&user, "change j --delay 0s");
    assert_eq!(job_when(&user, "completed")["result"], json!([1, 2, 3]));
}

#[test]
#[ignore = "slow"]
fn a_postponed_workflow_is_released_before_its_first_step() {
    let (user, server) = user_and_server();
    queue(&user, "add --id j");
    let mut saved = json!({"work_id": "j", "steps": {}, "waits": {}, "checkpoint": null, "number": 0, "rev": 1});
    saved["postpone_ms"] = json!(600_000);
    let address = responding_proxy(&server, move |request| {
        request.starts_with("GET /work/saved").then(|| (200, saved.clone()))
    });
    let _worker = workflow(&user, &["--addr", &address], "step a");
    let job = job_when(&user, "scheduled");
    assert!(job["ready_in_ms"].as_u64() > Some(500_000) && !user.path("ran").exists(), "{job}");
    assert!(job["attempts"].to_string().contains("short of space"), "{job}");
}

#[test]
#[ignore = "slow"]
fn a_postponed_workflow_that_has_saved_is_released_before_its_script_starts() {
    let (user, server) = user_and_server();
    queue(&user, "add --id j");
    let first_worker = workflow(&user, &[], "queue sleep nap 1h");
    job_when(&user, "scheduled");
    drop(first_worker);
    queue(&user, "wake j");

    let mut saved = json!({"work_id": "j", "steps": {}, "waits": {}, "checkpoint": null, "number": 1, "rev": 1});
    saved["postpone_ms"] = json!(600_000);
    let address = responding_proxy(&server, move |request| {
        request.starts_with("GET /work/saved").then(|| (200, saved.clone()))
    });
    let _worker = workflow(&user, &["--addr", &address], "touch started");
    let job = job_when(&user, "scheduled");
    assert!(job["ready_in_ms"].as_u64() > Some(500_000) && !user.path("started").exists(), "{job}");
}

#[test]
#[ignore = "slow"]
fn rows_that_a_token_cannot_see_are_an_error() {
    let (user, closed) = ClosedServer::start();
    let token = queue(&closed.operator, "token create own --scope work --queue default");
    let token = user.write("token", &token);
    add(&user, "j", 0, ());
    let script = r#"[ $QUEUE_WORK_ID = j ] || exit 0
        { items 1; echo '{"queue": "default"}'; } | gather parts; touch past"#;
    for name in ["default", "kids"] {
        finish(workflow(&user, &[name, "--burst"], script).child.take().unwrap()).with_code(0);
    }
    let listed = run(&user, &format!("children j --access-token-file {token}"));
    assert!(listed.stderr.contains("1 of 2 children"), "{listed:?}");
    assert!(listed.with_code(6).starts_with("1 "));
    let _worker = workflow(&user, &["default", "--access-token-file", &token], script);
    assert!(job_when(&user, "failed")["error"].to_string().contains("access token"));
    assert!(!user.path("past").exists());
}

// Situation: a shortage evicts the rows of a failed batch, and removes a completed job.
#[test]
#[ignore = "slow"]
fn a_result_that_is_gone_is_not_shown_as_null() {
    let (user, server) = user_and_server();
    write_items(&user, 0..6);
    queue(&user, "add --id j");
    let script = r#"[ "$(cat)" != 0 ] && printf '"%0250000d"' 1"#;
    queue(&user, "add --file items --batch b");
    user.queue(&["worker", "--no-gossip", "--no-logs", "--burst", "--", "sh", "-c", script])
        .with_code(0);
    server.terminate();

    let (port, reserve) = (two_ports(), (1_u64 << 40).to_string());
    let words = format!(
        "serve --listen 127.0.0.1:{port} --data-dir data --node-id n1 --disk-reserve-bytes {reserve}"
    );
    let server = Server::spawn(&user, port, &words.split(' ').collect::<Vec<_>>());
    let says = |line: &str, code, text: &str| {
        let ask = || run(&user, &format!("{line} --addr {}", server.address));
        let holds = || {
            Some(ask())
                .is_some_and(|output| output.code == Some(code) && output.stderr.contains(text))
        };
        assert!(until(TIMEOUT, holds), "{:?}", ask().stderr);
    };
    says("children b -o jsonl", 1, "memory_max_bytes");
    says("get j --wait -o json", 0, "the result of job j was removed");
}
