//! `queue audit`.

use crate::harness::{Server, TIMEOUT, User, until};

#[test]
fn the_audit_shows_who_changed_what() {
    let mut user = User::new();
    let data = user.path("data");
    let server = Server::start(&user, &data);
    user.set("QUEUE_ADDR", &server.address);
    user.queue(&["set-queue", "mail", "--max-jobs", "7"]).with_code(0);
    let secret = user.queue(&["token", "create", "ops", "--scope", "manage"]).with_code(0);
    let token = user.write("token", &secret);
    user.queue(&["purge", "mail", "--access-token-file", &token]).with_code(0);
    let audit = |words: &[&str]| user.queue(&[&["audit"], words].concat()).with_code(0);
    assert!(until(TIMEOUT, || audit(&[]).lines().count() == 3), "{}", audit(&[]));
    let calls = audit(&[]);
    let calls: Vec<&str> = calls.lines().map(|line| line.split_once(' ').unwrap().1).collect();
    let expected = [
        "200 ops 127.0.0.1 POST /queues/mail/purge",
        "201 - 127.0.0.1 POST /tokens name=ops scopes=[\"manage\"]",
        "201 - 127.0.0.1 PUT /queues/mail max_jobs=7",
    ];
    assert_eq!(calls, expected);
    assert_eq!(audit(&["--limit", "1", "-o", "jsonl"]).lines().count(), 1);
    assert_eq!(audit(&["--since", "2200-01-01"]), "");
    let table = audit(&["-o", "table"]);
    assert!(table.contains("CALLER") && table.contains("POST /queues/mail/purge"), "{table}");
    user.queue(&["audit", "--access-token-file", &token]).stderr(6);
}

// Situation: a server stops right after an operator's call. Claim: the next run of the server has it in the audit.
#[test]
#[ignore = "slow"]
fn the_last_call_before_a_stop_is_in_the_audit() {
    let mut user = User::new();
    let data = user.path("data");
    let server = Server::start(&user, &data);
    user.set("QUEUE_ADDR", &server.address);
    user.queue(&["set-queue", "mail"]).with_code(0);
    user.queue(&["pause", "mail"]).with_code(0);
    assert_eq!(server.terminate(), Some(0));
    let server = Server::start(&user, &data);
    user.set("QUEUE_ADDR", &server.address);
    let last = user.queue(&["audit", "--limit", "1"]).with_code(0);
    assert!(last.contains("POST /queues/mail/pause"), "{last}");
}
