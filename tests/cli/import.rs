//! `queue add --file`.

use std::io::Write as _;

use flate2::{Compression, write::GzEncoder};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::harness::{CommandOutput, Server, TIMEOUT, User, finish, signal, until};

fn user_and_server() -> (User, Server) {
    let mut user = User::new();
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    (user, server)
}

fn lines(count: u32) -> String {
    let lines: Vec<String> = (1..=count).map(|n| format!("{{\"n\": {n}}}")).collect();
    lines.join("\n") + "\n"
}

fn piped(user: &User, words: &[&str], text: &str) -> CommandOutput {
    let mut child = user.command(words).stdin(std::process::Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
    finish(child)
}

#[test]
fn every_line_becomes_a_job_and_a_repeated_import_adds_nothing() {
    let (user, _server) = user_and_server();
    let file = user.write("jobs.ndjson", &lines(2500));
    let words = ["add", "--file", &file, "--import-id", "imp"];
    let ids = user.queue(&words).with_code(0);
    let expected: Vec<String> = (1..=2500).map(|line| format!("imp-{line}")).collect();
    assert_eq!(ids.lines().collect::<Vec<_>>(), expected, "in the order of the lines");
    let summary = user.queue(&[&words[..], &["-o", "json"]].concat()).with_code(0);
    let summary: Value = serde_json::from_str(&summary).unwrap();
    assert_eq!((&summary["count"], &summary["duplicates"]), (&2500.into(), &2500.into()));
    let status: Value =
        serde_json::from_str(&user.queue(&["status", "-o", "json"]).with_code(0)).unwrap();
    assert_eq!(status["work"]["total_items"], 2500);
}

#[test]
#[ignore = "slow"]
fn a_bad_line_anywhere_adds_nothing() {
    let (user, _server) = user_and_server();
    let objects = format!("{}{{\"priority\": 900}}\n", lines(1200));
    let table = format!("to,n\n{}Lee, Ann,1\n", "bo,1\n".repeat(1199));
    let list = format!("[{objects}]");
    let from_files = [("jobs.ndjson", &objects), ("jobs.csv", &table)]
        .map(|(name, text)| user.queue(&["add", "--file", &user.write(name, text)]));
    let from_pipes = [&table, &list].map(|text| piped(&user, &["add", "--file", "-"], text));

    for output in from_files.iter().chain(&from_pipes) {
        assert_eq!(output.code, Some(1), "{output:?}");
        assert!(output.stderr.contains("line 1201: "), "{output:?}");
        assert!(output.stderr.contains("No job was added"), "{output:?}");
    }
    assert_eq!(user.queue(&["count"]).with_code(0).trim(), "0");
}

#[test]
#[ignore = "slow"]
fn a_pipe_of_json_lines_continues_after_a_bad_line() {
    let (user, _server) = user_and_server();
    let words = ["add", "--file", "-", "--import-id", "imp"];
    let output = piped(&user, &words, &format!("{}{{\"priority\": 900}}\n", lines(1200)));
    assert_eq!(output.code, Some(1), "{}", output.stderr);
    assert!(output.stderr.contains("line 1201: `priority`"), "{}", output.stderr);
    assert!(output.stderr.contains("1000 jobs acknowledged"), "{}", output.stderr);
    assert!(output.stderr.contains("repeat the command with --import-id imp"), "{}", output.stderr);
    assert_eq!(output.stdout.lines().count(), 1000);

    piped(&user, &words, &format!("{}{{\"priority\": 90}}\n", lines(1200))).with_code(0);
    let status = user.queue(&["status"]).with_code(0);
    assert!(status.contains("total 1201"), "{status}");
}

#[test]
#[ignore = "slow"]
fn a_line_that_the_server_refuses_is_named_too() {
    let (user, _server) = user_and_server();
    user.queue(&["add", "--id", "taken", "--payload", "1"]).with_code(0);
    let file = user.write("jobs.ndjson", "{}\n\n{\"work_id\": \"taken\", \"payload\": 2}\n");
    let stderr = user.queue(&["add", "--file", &file]).stderr(4);
    assert!(stderr.contains("line 3: "), "{stderr}");
    assert!(stderr.contains("0 jobs acknowledged"), "{stderr}");
}

#[test]
#[ignore = "slow"]
fn a_fenced_table_is_imported_into_a_private_queue() {
    let (user, _server) = user_and_server();
    let file = user.write("jobs.csv", "```csv\nn,to\n1,ann\n2,bo\n```\n");
    let ids = user
        .queue(&["add", "mail", "--private", "--file", &file, "--import-id", "imp"])
        .with_code(0);
    assert_eq!(ids, "imp-3\nimp-4");
    let claim = |words: &[&str]| {
        user.queue(&[&["claim", "--worker", "w", "-o", "json"], words].concat()).stdout
    };
    assert!(!claim(&[]).contains("imp-"));
    assert!(claim(&["mail"]).contains(r#""n":1"#), "the fence doesn't make the column text");
}

#[test]
#[ignore = "slow"]
fn stdin_is_a_file_too() {
    let (user, _server) = user_and_server();
    let mut command = user.command(&["add", "--file", "-", "-o", "table"]);
    let mut child = command.stdin(std::process::Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(lines(3).as_bytes()).unwrap();
    let table = finish(child).with_code(0);
    assert!(table.trim().starts_with("added 3 jobs in "), "{table}");
    user.queue(&["add", "--file", "/nonexistent"]).stderr(2);
}

#[test]
#[ignore = "slow"]
fn an_interrupted_import_says_how_far_it_came() {
    let (user, _server) = user_and_server();
    let mut command = user.command(&["add", "--file", "-", "--import-id", "imp", "-o", "json"]);
    let mut child = command.stdin(std::process::Stdio::piped()).spawn().unwrap();
    // A whole batch, and an input that stays open.
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(lines(1000).as_bytes()).unwrap();
    let last = ["get", "imp-1000"];
    assert!(until(TIMEOUT, || user.queue(&last).code == Some(0)));
    signal(&child, Signal::INT);
    let error: Value = serde_json::from_str(&finish(child).stderr(130)).unwrap();
    assert_eq!(
        (&error["code"], &error["details"]["import_id"]),
        (&"interrupted".into(), &"imp".into())
    );
    // The jobs are there; whether the answer was too is a race that the import does not decide.
    assert!([0, 1000].contains(&error["details"]["acknowledged"].as_i64().unwrap()), "{error}");
}

// Situation: with four batches under way, the last line waits for a job of the first batch. Claim: the server
// knows every job that a line waits for by the time it reads the line.
#[test]
#[ignore = "slow"]
fn jobs_that_wait_for_earlier_lines_are_sent_after_them() {
    let (user, _server) = user_and_server();
    let last = "{\"work_id\": \"last\", \"depends_on\": [\"imp-1\", \"imp-2500\"]}\n";
    let file = user.write("jobs.ndjson", &(lines(2500) + last));
    let ids = user.queue(&["add", "--file", &file, "--import-id", "imp"]).with_code(0);
    assert_eq!((ids.lines().count(), ids.lines().last()), (2501, Some("last")));
    assert_eq!(user.queue(&["get", "last"]).with_code(0), "last blocked");
    let claimed = user.queue(&["claim", "--worker", "w", "--max", "1000"]).with_code(0);
    assert!(claimed.starts_with("imp-") && !claimed.contains("last"), "{claimed}");
}

/// The pending jobs of a queue: their payloads, by id.
fn payloads(user: &User, queue: &str) -> Vec<(String, Value)> {
    let words = ["list", queue, "--state", "pending", "--all", "-o", "jsonl"];
    let listed = user.queue(&words).with_code(0);
    let job = |line: &str| serde_json::from_str::<Value>(line).unwrap();
    let jobs = listed.lines().map(job);
    let mut jobs: Vec<_> = jobs
        .map(|job| (job["work_id"].as_str().unwrap().to_owned(), job["payload"].clone()))
        .collect();
    jobs.sort_by(|one, other| one.0.cmp(&other.0));
    jobs
}

fn gzipped(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

// Situation: the same two jobs, as editors, shells, `jq`, databases and spreadsheets save them. Claim: they are the
// same jobs, and an import that is repeated adds nothing.
#[test]
#[ignore = "slow"]
fn a_file_is_read_however_it_was_saved() {
    let (user, _server) = user_and_server();
    let lines = "{\"to\": \"Zoë\", \"n\": 12.5}\r\n{\"to\": \"Bo\", \"n\": 7}\r\n";
    let pretty = "{\n  \"to\": \"Zoë\",\n  \"n\": 12.5\n}\n{\n  \"to\": \"Bo\",\n  \"n\": 7\n}\n";
    let list = format!("[{}]", lines.trim_end().replace("\r\n", ",\n"));
    let marked = format!("\u{feff}{lines}");
    let utf_16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
    let files: [(&str, Vec<u8>); 9] = [
        ("marked.ndjson", marked.clone().into()),
        ("little.ndjson", utf_16(u16::to_le_bytes)),
        ("big.ndjson", utf_16(u16::to_be_bytes)),
        ("pretty.json", pretty.into()),
        ("list.json", list.into()),
        ("table.csv", "to,n\nZoë,12.5\nBo,7\n".into()),
        ("table.tsv", "\u{feff}to\tn\r\nZoë\t12.5\r\nBo\t7\r\n".into()),
        ("excel.csv", "\u{feff}Jobs of May;\r\n;\r\nto;n\r\n\"Zoë\";12.5\r\n;\r\nBo;7\r\n".into()),
        ("packed.ndjson.gz", gzipped(marked.as_bytes())),
    ];
    for (name, bytes) in files {
        std::fs::write(user.path(name), bytes).unwrap();
        let words = ["add", "--file", name, "--import-id", name, "-o", "json"];
        for duplicates in [0, 2] {
            let summary = user.queue(&words).with_code(0);
            let summary: Value = serde_json::from_str(&summary).unwrap();
            assert_eq!(
                (&summary["count"], &summary["duplicates"]),
                (&2.into(), &duplicates.into())
            );
        }
        let jobs = payloads(&user, "default");
        assert!(jobs.iter().all(|(id, _)| id.starts_with(name)), "{jobs:?}");
        let payloads: Vec<&Value> = jobs.iter().map(|(_, payload)| payload).collect();
        assert_eq!(
            payloads,
            [&json!({"to": "Zoë", "n": 12.5}), &json!({"to": "Bo", "n": 7})],
            "{name}"
        );
        user.queue(&["purge", "default"]).with_code(0);
    }
}

#[test]
#[ignore = "slow"]
fn columns_that_a_job_knows_are_its_fields() {
    let (user, _server) = user_and_server();
    let table = "Work ID,queue,priority,delay_ms,tags,zip,phone\n\
                 j1,mail,70,1d,a=1;b=2,01067,+49 30 1\nj2,,,,,10115,\n";
    let file = user.write("jobs.csv", table);
    assert_eq!(user.queue(&["add", "--file", &file]).with_code(0), "j1\nj2");
    let job: Value =
        serde_json::from_str(&user.queue(&["get", "j1", "-o", "json"]).with_code(0)).unwrap();
    for (field, value) in [
        ("queue", json!("mail")),
        ("priority", json!(70)),
        ("state", json!("scheduled")),
        ("tags", json!({"a": "1", "b": "2"})),
        ("payload", json!({"zip": "01067", "phone": "+49 30 1"})),
    ] {
        assert_eq!(job[field], value, "{field}");
    }
    assert_eq!(payloads(&user, "default"), [("j2".to_owned(), json!({"zip": "10115"}))]);
}

#[test]
#[ignore = "slow"]
fn what_cannot_be_read_in_one_way_is_refused_with_the_way_out() {
    let (user, _server) = user_and_server();
    for (name, bytes, hint) in [
        ("latin.csv", &b"to,n\nZo\xeb,1\n"[..], "line 2: is not UTF-8"),
        ("book.csv", b"PK\x03\x04", "save the sheet as CSV"),
        ("cut.json", b"[{},\n{}", "line 1: the list that begins here has no end"),
        (
            "jobs.csv",
            b"queue,priority\nmail,high\n",
            "line 2: `priority` must be an integer from 0 to 100",
        ),
        ("both.csv", b"a;b,c\n1;2,3\n", "--separator ';'"),
    ] {
        std::fs::write(user.path(name), bytes).unwrap();
        let output = user.queue(&["add", "--file", name]);
        assert_eq!(output.code, Some(1), "{name}: {}", output.stderr);
        assert!(output.stderr.contains(hint), "{name}: {}", output.stderr);
    }
}

// Situation: postal codes look like numbers for longer than a beginning is. Claim: none loses its zero, and a note names the cell.
#[test]
#[ignore = "slow"]
fn a_column_is_what_all_of_it_is() {
    let (user, _server) = user_and_server();
    let table = format!("zip,n\n{}01067,x\n", "10115,1\n".repeat(1500));
    let file = user.write("jobs.csv", &table);
    let output = user.queue(&["add", "--file", &file, "--import-id", "imp"]);
    for (cell, column) in [("01067", "zip"), ("x", "n")] {
        let note =
            format!("note: line 1502: the cell `{cell}` makes the whole column `{column}` text");
        assert!(output.stderr.contains(&note), "{}", output.stderr);
    }
    output.with_code(0);
    for (line, payload) in
        [(2, json!({"zip": "10115", "n": "1"})), (1502, json!({"zip": "01067", "n": "x"}))]
    {
        let job = user.queue(&["get", &format!("imp-{line}"), "-o", "json"]).with_code(0);
        assert_eq!(serde_json::from_str::<Value>(&job).unwrap()["payload"], payload);
    }
    let again = piped(&user, &["add", "--file", "-", "--import-id", "imp", "-o", "json"], &table);
    let summary: Value = serde_json::from_str(&again.with_code(0)).unwrap();
    assert_eq!(summary["duplicates"], 1501, "a pipe gives the same jobs");
}

// No server runs, because there is nothing to send.
#[test]
#[ignore = "slow"]
fn a_file_without_jobs_says_so() {
    let user = User::new();
    for (name, text) in [
        ("empty.csv", ""),
        ("marked.tsv", "\u{feff}\r\n"),
        ("header.csv", "queue,to\n,\n"),
        ("list.json", "[\n]\n"),
        ("blank.ndjson", "\n \n"),
    ] {
        user.write(name, text);
        let note = user.queue(&["add", "--file", name]).stderr(0);
        assert!(note.contains(&format!("note: {name} has no jobs")), "{note}");
    }
    assert_eq!(user.queue(&["add", "--file", "-"]).stderr(0), "note: stdin has no jobs");
    // Without a table's name, a single line may be any text.
    user.write("header", "queue,to\n");
    let error = user.queue(&["add", "--file", "header"]).stderr(1);
    assert!(error.contains("line 1: is no JSON object, and no header"), "{error}");
}

#[test]
#[ignore = "slow"]
fn the_named_queue_is_the_default_for_jobs_that_name_none() {
    let (user, _server) = user_and_server();
    user.write("jobs.csv", "queue,n\n,1\nmail,2\n");
    let error = user.queue(&["add", "sms", "--file", "jobs.csv"]).stderr(1);
    assert!(error.contains("line 3: its `queue` is mail"), "{error}");
    user.queue(&["add", "mail", "--file", "jobs.csv", "--import-id", "a"]).with_code(0);
    let expected = [("a-2".to_owned(), json!({"n": 1})), ("a-3".to_owned(), json!({"n": 2}))];
    assert_eq!(payloads(&user, "mail"), expected);
    user.write("jobs.json", "{\"n\": 3}\n{\"priority\": 900}\n");
    let output = user.queue(&["add", "--queue", "sms", "--file", "jobs.json", "--import-id", "b"]);
    assert!(output.stderr.contains("No job was added"), "{output:?}");
    user.queue(&["add", "--file", "jobs.csv", "--type", "t", "--priority", "9"]).with_code(0);
    assert_eq!(user.queue(&["count", "--type", "t"]).with_code(0).trim(), "2");
}

#[test]
#[ignore = "slow"]
fn a_hint_about_a_column_appears_once() {
    let (user, _server) = user_and_server();
    user.write("jobs.csv", &format!("priorty,share\n{}2,a\n,b\n", "1,\n".repeat(1100)));
    let output = user.queue(&["add", "--file", "jobs.csv"]);
    let hints: Vec<_> = output.stderr.lines().skip(1).collect();
    assert_eq!(hints.len(), 2, "{hints:?}");
    assert!(hints[0].starts_with("hint: line 2: `priorty`"), "{hints:?}");
    assert!(hints[1].starts_with("hint: line 1102: `share`"), "{hints:?}");
}

#[test]
#[ignore = "slow"]
fn a_total_is_refused_and_formatted_numbers_get_notes() {
    let (user, _server) = user_and_server();
    user.write("jobs.csv", "to,mass,price,zip\na,1.250E+01,$12.50,01067\nTOTAL,,$12.50,\n");
    let error = user.queue(&["add", "--file", "jobs.csv"]).stderr(1);
    assert!(error.contains("looks like a total") && error.contains("--keep 3"), "{error}");

    let output = user.queue(&["add", "--file", "jobs.csv", "--keep", "3"]);
    for note in ["the whole column `mass` text", "the whole column `price` text"] {
        assert!(output.stderr.contains(note), "{output:?}");
    }
    assert_eq!(output.stderr.lines().count(), 3, "{output:?}");
    let jobs = payloads(&user, "default");
    assert_eq!(
        jobs[0].1,
        json!({"to": "a", "mass": "1.250E+01", "price": "$12.50", "zip": "01067"})
    );
    assert_eq!(jobs[1].1, json!({"to": "TOTAL", "price": "$12.50"}));
    user.write("plain.csv", "title;price\n$9;1,5\nUp;2\nTotal Recall;4,5\n");
    assert_eq!(
        user.queue(&["add", "--file", "plain.csv"]).stderr.trim_end(),
        "note: line 1 is the header, with the payload fields `title`, `price`"
    );
}

#[test]
#[ignore = "slow"]
fn the_flags_for_reading_also_apply_to_a_batch() {
    let (user, _server) = user_and_server();
    user.write("jobs.csv", "queue,group\neu,admins\nus,staff\n");
    let words = ["add", "mail", "--file", "jobs.csv", "--batch", "b"];
    assert!(user.queue(&words).stderr(1).contains("--payload-only"));

    user.queue(&[&words[..], &["--payload-only", "--skip", "3"]].concat()).with_code(0);
    let found: Vec<Value> =
        payloads(&user, "mail").into_iter().map(|(_, payload)| payload).collect();
    assert_eq!(found, [json!({"queue": "eu", "group": "admins"})]);
}

#[test]
#[ignore = "slow"]
fn at_sets_the_time_of_a_job_and_of_a_list() {
    let (user, _server) = user_and_server();
    let at = ["add", "--at", "2100-01-01T00:00:00Z"];
    let single = user.queue(&at).with_code(0);
    let list = [&at[..], &["--file", "-", "--read-as", "lines"]].concat();
    let listed = piped(&user, &list, "a.pdf\r\n").with_code(0);

    for (id, payload) in [(single, json!({})), (listed, json!("a.pdf"))] {
        let job = user.queue(&["get", &id, "-o", "json"]).with_code(0);
        let job: Value = serde_json::from_str(&job).unwrap();
        assert_eq!((&job["run_at_ms"], &job["payload"]), (&json!(4_102_444_800_000_u64), &payload));
    }
}
