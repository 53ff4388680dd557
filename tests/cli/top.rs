//! `queue top` and `queue usage`.

use serde_json::Value;

use crate::{
    clients::user_and_server,
    harness::{TIMEOUT, User, until},
    terminal::Terminal,
};

/// Lets a job of `mail` fail for good with this error, and completes another.
fn work(user: &User, error: &str) {
    assert!(until(TIMEOUT, || user.queue(&["usage"]).code == Some(0)), "usage is counted");
    for ending in [&["fail", "--error", error][..], &["complete"]] {
        user.queue(&["add", "mail", "--max-attempts", "1"]).with_code(0);
        let claimed = user.queue(&["claim", "--worker", "w"]).with_code(0);
        let (id, token) = claimed.split_once(' ').unwrap();
        user.queue(&[ending, &[id, "--token", token]].concat()).with_code(0);
    }
}

#[test]
fn top_has_the_words_of_the_dashboard_and_no_control_characters() {
    let (user, _server) = user_and_server();
    let empty = user.queue(&["top"]).with_code(0);
    assert!(empty.contains("All is well") && empty.contains("queue add"), "{empty}");
    work(&user, "\x1b]0;title\x07no route \x1b[2Jto host");
    let mut status = Value::Null;
    let has_trouble = until(TIMEOUT, || {
        status = serde_json::from_str(&user.queue(&["top", "-o", "json"]).with_code(0)).unwrap();
        status["troubles"][0].is_object()
    });
    assert!(has_trouble, "{status}");
    let top = user.queue(&["top"]).with_code(0);
    assert!(top.starts_with(&format!(" ! {}", status["headline"].as_str().unwrap())), "{top}");
    for part in ["no route", "1 failed, 1 completed", "QUEUE", "\n mail "] {
        assert!(top.contains(part), "{part}: {top}");
    }
    assert!(top.chars().all(|sign| sign == '\n' || !sign.is_control()), "{top:?}");
}

#[test]
#[ignore = "slow"]
fn top_follows_the_cluster_and_outlives_its_server() {
    let (user, server) = user_and_server();
    let mut terminal = Terminal::run(&user, &format!("top --addr {}", server.address));
    terminal.wait_for("All is well");
    work(&user, "no route to host");
    terminal.wait_for("no route to host");
    drop(server);
    terminal.wait_for("No server answers");
    terminal.press("q");
    terminal.wait_for("ended with 0");
    terminal.wait_for(" icanon");
}

#[test]
#[ignore = "slow"]
fn usage_prints_sums_or_csv() {
    let (user, _server) = user_and_server();
    work(&user, "no");
    assert!(user.queue(&["usage"]).with_code(0).starts_with("mail 2 1 "));
    assert!(
        user.queue(&["usage", "--by", "share", "--hours", "2"])
            .with_code(0)
            .starts_with("(none) 2 1 ")
    );
    let csv = user.queue(&["usage", "--by", "type", "--csv"]).with_code(0);
    assert!(
        csv.starts_with("day_utc,type,jobs,failed,run_ms\r\n") && csv.contains(",default,"),
        "{csv}"
    );
}

#[test]
fn plain_output_and_errors_have_no_terminal_escapes() {
    let (user, _server) = user_and_server();
    user.queue(&["add", "--id", "a", "--max-attempts", "1"]).with_code(0);
    let claimed = user.queue(&["claim", "--worker", "w"]).with_code(0);
    let (id, token) = claimed.split_once(' ').unwrap();
    user.queue(&["fail", id, "--token", token, "--error", "\x1b[31mno such user"]).with_code(0);

    let why = user.queue(&["why", id, "-o", "plain"]).stdout;
    assert!(why.contains("no such user") && !why.contains('\x1b'), "{why:?}");
    let error = user.queue(&["add", "--file", "\x1b[31mmissing.csv"]).stderr;
    assert!(error.contains("missing.csv") && !error.contains('\x1b'), "{error:?}");
}

#[test]
#[ignore = "slow"]
fn usage_as_csv_keeps_characters_that_span_two_pieces() {
    let (user, _server) = user_and_server();
    assert!(until(TIMEOUT, || user.queue(&["usage"]).code == Some(0)), "usage is counted");
    let name = "東京都の顧客".repeat(12);
    let jobs: Vec<String> =
        (0..600).map(|number| format!(r#"{{"payload": 1, "share": "{name}{number}"}}"#)).collect();
    user.queue(&["add", "--file", &user.write("jobs.ndjson", &jobs.join("\n"))]).with_code(0);
    user.queue(&["worker", "--no-gossip", "--burst", "--concurrency", "8", "--", "true"])
        .with_code(0);

    let csv = || user.queue(&["usage", "--by", "share", "--csv"]).with_code(0);
    assert!(until(TIMEOUT, || csv().lines().count() > 600), "{}", csv());
    assert_eq!(csv().matches(&name).count(), 600);
}
