//! Finding archived jobs, `queue discard` and `queue compact`.

use crate::{
    flow_control::{claim, json_response, run, with_server, words},
    harness::{Server, TIMEOUT, User, two_ports, until},
    history::fill_archive,
};

/// Lets this many jobs pass through a server's state. The shortest retention is minutes, so a lack of memory evicts them.
fn use_up_job_numbers(user: &User, count: u32) {
    let (port, data_dir) = (two_ports(), user.path("data"));
    let address = format!("127.0.0.1:{port}");
    let ask = |command: &str| user.queue(&words(&format!("{command} --addr http://{address}")));
    let file = user.write("jobs.jsonl", &"{\"payload\":1}\n".repeat(count as usize));

    let server = Server::start_at(user, &data_dir, port);
    ask(&format!("add --file {file}")).with_code(0);
    ask("cancel --queue default --all").with_code(0);
    server.terminate();

    let flags = "--node-id n1 --memory-max-bytes 1";
    let serve = format!("serve --listen {address} --data-dir {} {flags}", data_dir.display());
    let server = Server::spawn(user, port, &words(&serve));
    assert!(until(TIMEOUT, || ask("count").stdout.trim() == "0"), "{}", server.log(user));
    // A replay of the log would archive them again.
    ask("compact").with_code(0);
    server.terminate();
    std::fs::remove_dir_all(data_dir.join("archive")).unwrap();
}

/// A server whose archive has the cancelled jobs `old-1` and so on, and whose state has the cancelled job `new`.
fn with_archive(count: u32) -> (User, Server) {
    let user = User::new();
    use_up_job_numbers(&user, count);
    let ids: Vec<String> = (1..=count).map(|number| format!("old-{number}")).collect();
    fill_archive(&user.path("data"), &ids.iter().map(String::as_str).collect::<Vec<_>>());
    let (user, server) = with_server(user);

    let is_open = until(TIMEOUT, || user.queue(&words("count --archived")).code == Some(0));
    assert!(is_open, "{}", server.log(&user));
    run(&user, "add --id new");
    run(&user, "cancel new");
    (user, server)
}

#[test]
fn archived_jobs_are_listed_and_counted_on_request() {
    let (user, _server) = with_archive(1);
    assert_eq!(run(&user, "list"), "new");
    assert_eq!(run(&user, "list --archived"), "old-1\nnew");
    assert_eq!(run(&user, "list --archived --newest --state any"), "new\nold-1");
    assert_eq!(run(&user, "count --archived --by state"), "cancelled 2");

    let table = run(&user, "list --archived -o table");
    let marked: Vec<&str> = table.lines().filter(|line| line.contains("archive")).collect();
    assert!(matches!(marked[..], [line] if line.contains("old-1")), "{table}");

    for (command, has_hint) in [
        ("list --ended-before 1d -o table", true),
        ("count --share nobody -o table", true),
        ("count --share nobody", false),
        ("count --share nobody --state pending -o table", false),
        ("list --share nobody --archived -o table", false),
    ] {
        let output = user.queue(&words(command));
        assert_eq!(output.stderr.contains("--archived"), has_hint, "{command}: {output:?}");
        output.with_code(0);
    }
    assert!(
        user.queue(&words("retry --queue default --archived")).stderr(2).contains("--archived")
    );
}

#[test]
fn a_discard_of_any_state_continues_through_the_archive() {
    let (user, _server) = with_archive(400);
    assert_eq!(run(&user, "discard --queue default"), "0", "only failed jobs by default");
    assert_eq!(run(&user, "discard --queue default --state any --dry-run"), "401");
    assert!(user.queue(&words("discard --queue default --state any")).stderr(2).contains("--all"));
    assert_eq!(run(&user, "count --archived"), "401");

    assert_eq!(run(&user, "discard old-1"), "1");
    assert_eq!(run(&user, "discard old-2 old-3"), "2");
    assert_eq!(run(&user, "discard --queue default --state any --limit 8"), "8");
    assert_eq!(run(&user, "count --archived"), "390");

    assert_eq!(run(&user, "discard --queue default --state any --all"), "390");
    assert_eq!(run(&user, "list --archived"), "");
}

#[test]
fn several_ids_spare_the_earlier_jobs_with_those_ids() {
    let (user, _server) = with_archive(2);
    run(&user, "add --id old-1");
    run(&user, "cancel old-1");
    run(&user, "add --id old-2");

    assert_eq!(user.queue(&words("discard old-1 old-2 new")).with_code(4), "2");
    assert_eq!(run(&user, "count --archived --by state"), "pending 1\ncancelled 2");
}

#[test]
fn a_discard_by_share_says_which_jobs_remain() {
    let (user, _server) = with_server(User::new());
    run(&user, "add mail --id failed --share ann --max-attempts 1");
    run(&user, &format!("fail {}", claim(&user, "mail")));
    run(&user, "add mail --id done --share ann");
    run(&user, &format!("complete {}", claim(&user, "mail")));
    run(&user, "add mail --id waiting --share ann --delay 1h --after done");
    run(&user, "add mail --id other --share bob");
    user.queue(&words("discard waiting")).stderr(4);

    let output = user.queue(&words("discard --share ann"));
    for claim in
        ["unfinished jobs still match (1)", ": finished jobs still match (1)", "--state any --all"]
    {
        assert!(output.stderr.contains(claim), "{claim}: {output:?}");
    }
    assert_eq!(output.with_code(0), "1");

    let output = user.queue(&words("discard --share ann --state any"));
    assert!(output.stderr.contains("skipped 1 job: an unfinished job depends"), "{output:?}");
    assert_eq!(output.with_code(0), "0");

    run(&user, "cancel --share ann");
    let output = user.queue(&words("discard --share ann --state any"));
    assert_eq!(output.stderr, "");
    assert_eq!(output.with_code(0), "2");
    assert_eq!(run(&user, "list --archived"), "other");
}

#[test]
fn compact_has_a_line_for_each_server_and_fails_if_one_fails() {
    let (user, server) = with_server(User::new());
    let compacted = format!("{} compacted n1", server.address);
    let output = user.queue(&["compact"]);
    assert_eq!(output.stderr, "");
    assert_eq!(output.with_code(0), compacted);
    assert_eq!(json_response(&user, "compact")["remaining"], serde_json::json!([]));

    let stopped = format!("http://127.0.0.1:{}", two_ports());
    let output = user.queue(&["compact", "--addr", &format!("{stopped},{}", server.address)]);
    assert!(output.stderr.contains(&format!("error: {stopped}: ")), "{output:?}");
    assert_eq!(output.with_code(5), format!("{stopped} failed\n{compacted}"));
}

#[test]
fn compact_names_the_servers_that_still_have_the_data() {
    let (user, _server) = with_server(User::new());
    let token = user.write("token", &run(&user, "token create reader --scope read"));

    let output = user.queue(&["compact", "--access-token-file", &token]);
    assert!(output.stderr.contains("must be compacted too: n1."), "{output:?}");
    assert!(output.with_code(6).ends_with(" failed"));
}

#[test]
fn a_token_for_one_queue_finds_and_changes_only_its_jobs() {
    let (mut user, _server) = with_server(User::new());
    for queue in ["mail", "other"] {
        run(&user, &format!("add {queue} --id {queue}-1 --share ann --max-attempts 1"));
        run(&user, &format!("fail {} --error boom", claim(&user, queue)));
    }
    let secret = run(&user, "token create team --scope read,add,manage --queue mail");
    let token = user.write("token", &secret);
    user.set("QUEUE_ACCESS_TOKEN_FILE", &token);

    for (command, expected) in [
        ("list --archived", "mail-1"),
        ("count", "1"),
        ("queues", "mail"),
        ("retry --share ann", "1"),
        ("cancel --share ann", "1"),
        ("schedule set yearly mail --cron @yearly", "created"),
        ("schedule list", "yearly"),
        ("discard --share ann --state any", "1"),
    ] {
        let output = user.queue(&words(command));
        assert_eq!(output.stderr, "", "{command}");
        assert_eq!(output.with_code(0), expected, "{command}");
    }
    assert_eq!(run(&user, "errors"), "");
    run(&user, "why --queue mail");
    user.queue(&words("list other")).stderr(6);
}
