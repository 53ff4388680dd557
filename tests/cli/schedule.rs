//! `queue schedule`.

use serde_json::Value;

use crate::harness::{Server, TIMEOUT, User, until};

#[test]
fn a_schedule_is_set_shown_run_and_deleted() {
    let mut user = User::new();
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    let set = [
        "schedule",
        "set",
        "nightly",
        "reports",
        "--cron",
        "0 3 * * *",
        "--time-zone",
        "Europe/Berlin",
    ];
    assert_eq!(user.queue(&set).with_code(0), "created");
    assert_eq!(user.queue(&set).with_code(0), "updated");
    let times = user.queue(&["schedule", "next", "nightly", "--limit", "3"]).with_code(0);
    assert_eq!(times.lines().count(), 3);
    assert!(times.lines().all(|line| line.contains("T03:00:00+0")), "{times}");
    let added = user.queue(&["schedule", "run", "nightly"]).with_code(0);
    let job: Value =
        serde_json::from_str(&user.queue(&["get", &added, "-o", "json"]).with_code(0)).unwrap();
    assert_eq!((&job["queue"], &job["tags"]["schedule"]), (&"reports".into(), &"nightly".into()));
    user.queue(&["schedule", "set", "tick", "--every", "1s", "--payload", "{}"]).with_code(0);
    let has_jobs = || user.queue(&["count", "--tag", "schedule=tick"]).with_code(0) != "0";
    assert!(until(TIMEOUT, has_jobs), "its time comes");
    assert_eq!(user.queue(&["schedule", "pause", "tick"]).with_code(0), "paused");
    assert_eq!(user.queue(&["schedule", "list"]).with_code(0), "nightly\ntick");
    let table = user.queue(&["schedule", "list", "-o", "table"]).with_code(0);
    assert!(table.contains("0 3 * * * Europe/Berlin") && table.contains("paused"), "{table}");
    assert_eq!(user.queue(&["schedule", "delete", "tick"]).with_code(0), "deleted");
    user.queue(&["schedule", "show", "tick"]).stderr(3);
    let wrong = user.queue(&["schedule", "set", "x", "--cron", "0 3 * *"]).stderr(2);
    assert!(wrong.contains("minute hour day month weekday"), "{wrong}");
}

#[test]
#[ignore = "slow"]
fn a_time_that_may_have_been_meant_otherwise_gets_a_hint() {
    let mut user = User::new();
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    for (cron, hint) in [
        ("0 3 * * *", ""),
        ("* * * * * *", "the first one counts seconds"),
        ("*/90 * * * *", "`*/90` in the field `minute` means only 0"),
    ] {
        let output = user.queue(&["schedule", "set", "a", "--paused", "--cron", cron]);
        assert_eq!(output.code, Some(0), "{}", output.stderr);
        assert!(
            output.stderr.contains(hint) && output.stderr.is_empty() == hint.is_empty(),
            "{}",
            output.stderr
        );
    }
}
