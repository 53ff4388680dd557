//! A server whose log is too old to serve, while `hold_upgrade` keeps it from switching.

use crate::{
    data,
    harness::{TIMEOUT, User, until},
    programs::built,
    release::Release,
    transcript::{Named, ask},
};

const WRITES: [&str; 5] = [
    r#"POST /work/add {"work_id":"new"}"#,
    r#"POST /work/claim {"node_id":"w"}"#,
    r#"POST /work/complete {"work_id":"claimed","token":1,"next":{"node_id":"w"}}"#,
    r#"POST /work/cancel {"work_id":"pending"}"#,
    "POST /queues/default/pause",
];

#[test]
#[ignore = "slow"]
fn an_outdated_log_refuses_writes_with_the_reason() {
    for release in Release::all().iter().filter(|release| release.log_version() < 9) {
        let mut user = User::from_queue(built());
        data::unpack(&mut user, release, "killed").unwrap();
        user.set("QUEUE_HOLD_UPGRADE", "true");
        let server = data::spawn(&mut user);
        let call = |line: &str| ask(&user, server.port, [line], &mut Named::new()).remove(0);
        let has_problem = || call("status -o json").answer["troubles"][0]["code"] == "log_outdated";
        assert!(until(TIMEOUT, has_problem), "{}", server.log(&user));

        for line in WRITES.into_iter().chain(["GET /ready"]) {
            let refused = call(line);
            assert_eq!(refused.code, Some(503), "{refused:?}");
            let message = refused.answer["error"].as_str().unwrap();
            assert!(message.contains("where `hold_upgrade` is set"), "{message}");
        }
        assert_eq!(call("GET /work/get/pending").answer["state"], "pending");
        user.queue(&["backup", "outdated.backup"]).with_code(0);

        assert_eq!(call(r#"POST /admin/config {"hold_upgrade":false}"#).code, Some(200));
        assert_eq!(call(WRITES[0]).code, Some(201));
        assert_eq!(call("GET /ready").code, Some(200));
    }
}
