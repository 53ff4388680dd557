//! `queue get --watch`.

use std::io::{BufRead as _, BufReader};

use crate::harness::{Server, User};

#[test]
#[ignore = "slow"]
fn each_change_is_printed_until_the_job_ends() {
    let mut user = User::new();
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    user.queue(&["add", "--id", "j"]).with_code(0);
    assert_eq!(user.queue(&["get", "j", "--watch=200ms"]).code, Some(5));

    let mut watching = user.command(&["get", "j", "--watch=60s"]).spawn().unwrap();
    let mut lines = BufReader::new(watching.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "pending");
    let claimed = user.queue(&["claim", "--worker", "w"]).with_code(0);
    let token = claimed.split(' ').nth(1).unwrap();
    assert_eq!(lines.next().unwrap(), "claimed");
    user.queue(&["heartbeat", "j", token, "--progress", "40"]).with_code(0);
    assert_eq!(lines.next().unwrap(), "running, 40");

    user.queue(&["fail", "j", token, "--error", "boom", "--retry-in", "1h"]).with_code(0);
    assert!(lines.next().unwrap().ends_with("last error: boom"));
    user.queue(&["change", "j", "--delay", "0s"]).with_code(0);
    let claimed = user.queue(&["claim", "--worker", "w"]).with_code(0);
    let token = claimed.split(' ').nth(1).unwrap();

    user.queue(&["complete", "j", token]).with_code(0);
    let output = watching.wait_with_output().unwrap();
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(0), &b"j completed\n"[..]));
}
