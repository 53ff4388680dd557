//! The upgrade page's steps, applied to recorded calls whose effect has changed on purpose.
//!
//! The recorded call is still made, and `changed.txt` declares its differences. Further calls then restore the old state, so that
//! all later calls can be compared.

/// Steps and sleeps outside a workflow fail their job.
const RECLAIM_FLOW: &[&str] = &["retry flow", "flow = claim flows --worker w8 --lease 1h -o json"];

/// Recorded lines, and the lines that follow each of their occurrences today.
const FOLLOW_UPS: &[(&str, &[&str])] = &[
    (
        r#"POST /work/signal {"work_id":"waiting","name":"approval","value":{"by":"ann"}}"#,
        &[r#"POST /work/send {"work_id":"waiting","topic":"approval","value":{"by":"ann"}}"#],
    ),
    (
        r#"POST /work/signal {"work_id":"flow","name":"approval","value":{"by":"ann"}}"#,
        &[
            r#"POST /work/send {"work_id":"flow","topic":"approval","value":{"by":"ann"},"key":"k"}"#,
        ],
    ),
    (
        r#"POST /work/signal {"work_id":"sleeping","name":"packing"}"#,
        &[r#"POST /work/wake {"work_id":"sleeping","name":"packing"}"#],
    ),
    (
        r#"POST /work/signal {"work_id":"strict-sleeping","name":"cool-off"}"#,
        &[r#"POST /work/wake {"work_id":"strict-sleeping","name":"cool-off"}"#],
    ),
    // This message wakes its job at the switch. The job is delayed until the signal for which it waited in the recording.
    (
        r#"POST /work/send {"work_id":"awaiting-signal","topic":"approval","value":"a message","key":"mistaken"}"#,
        &[r#"POST /work/change {"work_id":"awaiting-signal","delay_ms":"1h"}"#],
    ),
    (
        r#"POST /work/signal {"work_id":"awaiting-signal","name":"approval","value":{"by":"bob"}}"#,
        &[r#"POST /work/change {"work_id":"awaiting-signal","delay_ms":0}"#],
    ),
    (
        r#"POST /work/retry {"work_id":"saga","only":["ship"]}"#,
        &[r#"POST /work/retry {"work_id":"saga","only":["ship"],"force":true}"#],
    ),
    (
        r#"POST /work/retry {"work_id":"halfway","from":"charge"}"#,
        &[r#"POST /work/retry {"work_id":"halfway","from":"charge","force":true}"#],
    ),
    ("QUEUE_WORK_ID=flow QUEUE_TOKEN=$flow.work.token step broken -- sh -c 'exit 3'", RECLAIM_FLOW),
    ("QUEUE_WORK_ID=flow QUEUE_TOKEN=$flow.work.token sleep packing 0s", RECLAIM_FLOW),
];

/// The lines that must follow a recorded one.
pub(crate) fn follow_ups(line: &str) -> &'static [&'static str] {
    let found = FOLLOW_UPS.iter().find(|(recorded, _)| *recorded == line);
    found.map_or(&[], |(_, today)| today)
}
