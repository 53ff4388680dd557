use std::collections::BTreeSet;

use super::*;
use crate::{AddRequest, ClaimKind, ClaimRequest, CompleteRequest};

fn hint(body: &str) -> Option<String> {
    AddRequest::parse(body.as_bytes()).unwrap().hint
}

#[test]
fn a_field_that_is_nearly_a_known_one_gets_a_hint() {
    for (name, value, known) in [
        ("priorty", "90", "priority"),
        ("prioirty", "90", "priority"),
        ("Priority", "90", "priority"),
        ("prio", "90", "priority"),
        ("countdown", "90", "delay_ms"),
        ("maxAttempts", "5", "max_attempts"),
        ("max-attempts", "5", "max_attempts"),
        ("maxattempts", "\"5\"", "max_attempts"),
        ("max_attemps", "5", "max_attempts"),
        ("delay", "5", "delay_ms"),
        ("delay", "\"5m\"", "delay_ms"),
        ("delaySeconds", "5", "delay_ms"),
        ("delay_sec", "5", "delay_ms"),
        ("dealy_ms", "5", "delay_ms"),
        ("run_at", "\"2030-01-01T00:00:00Z\"", "run_at_ms"),
        ("runAtMs", "5", "run_at_ms"),
        ("lease", "5", "lease_ms"),
        ("timeoutSeconds", "5", "timeout_seconds"),
        ("expiresInMs", "5", "expires_in_ms"),
        ("queu", "\"mail\"", "queue"),
        ("workId", "\"a\"", "work_id"),
        ("worktype", "\"a\"", "work_type"),
        ("dependsOn", "[\"a\"]", "depends_on"),
        ("depend_on", "\"a\"", "depends_on"),
        ("gruop", "\"a\"", "group"),
        ("tag", "{\"a\":\"b\"}", "tags"),
        ("back_off", "{}", "backoff"),
        ("paylaod", "{\"n\":1}", "payload"),
    ] {
        let hint = hint(&format!(r#"{{"n":1,"{name}":{value}}}"#));
        let hint = hint.unwrap_or_else(|| panic!("{name}: no hint"));
        assert!(
            hint.contains(&format!("`{name}`")) && hint.contains(&format!("`{known}`")),
            "{hint}"
        );
    }
}

#[test]
fn id_and_type_in_the_short_form_get_a_hint_and_stay_in_the_payload() {
    let body = r#"{"id":"a2","type":"send"}"#;
    let job = AddRequest::parse(body.as_bytes()).unwrap();
    assert_eq!(job.payload.unwrap().get(), body);
    assert_eq!(
        job.hint.unwrap(),
        "`id` isn't a job field, so it went into the payload. Did you mean `work_id`? \
         `type` isn't a job field, so it went into the payload. Did you mean `work_type`?"
    );
    assert!(hint(r#"{"id":7}"#).unwrap().contains("`work_id`"));
}

// Situation: payloads of real programs, some with words that a job's fields have as well. Claim: nothing is said.
#[test]
fn a_payload_that_somebody_means_gets_no_hint() {
    for body in [
        r#"{"work_type":"selfplay","board_type":"hex8","num_players":2,"num_games":1000}"#,
        r#"{"url":"https://example.org","timeout":30,"timeout_ms":5000,"max_retries":3,"retries":2}"#,
        r#"{"work_id":"a","work_type":"bill","id":7,"type":"invoice"}"#,
        r#"{"payload":{"id":7,"type":"invoice"}}"#,
        r#"{"user_id":7,"name":"x","status":"new","data":{},"body":"","args":[1]}"#,
        r#"{"queues":["a"],"queued":true,"queue_length":5,"queue1":"a","groups":["admins"],"grouped":1}"#,
        r#"{"tag":"v1.2","tabs":{"a":"b"},"bags":{"a":"b"},"tasks":{"a":1},"task":"x","pages":{}}"#,
        r#"{"configs":{},"config2":{},"payloads":[],"word_id":"a","word_type":"noun","work":"x"}"#,
        r#"{"relay":5,"delayed":3,"delay_reason":"x","release_ms":5,"please":1,"least":5,"run":1}"#,
        r#"{"attempts":3,"attempt":1,"max":5,"min":1,"priorities":[1],"minority":5,"depth":3}"#,
        r#"{"Priority":"High","Queue":5,"delay":true}"#,
        r#"{"priority":5,"Priority":6}"#,
        r#"{"payload":{"priorty":90,"delay":5}}"#,
        r#"{"":1,"_":2,"ä":3,"µ":"x","İ":1}"#,
        "{}",
    ] {
        assert_eq!(hint(body), None, "{body}");
    }
}

#[test]
fn a_time_that_is_another_unit_or_long_past_gets_a_hint() {
    for (field, value, says) in [
        ("run_at_ms", 1_800_000_000_u64, "looks like seconds"),
        ("run_at_ms", 1_800_000_000_000_000, "looks like microseconds"),
        ("run_at_ms", 3_600_000, "send `delay_ms`"),
        ("run_at_ms", 500_000_000_000, "before 2001"),
        ("delay_ms", 1_800_000_000_123, "send `run_at_ms`"),
        ("expires_in_ms", 1_800_000_000_123, "57 years"),
    ] {
        for body in
            [format!(r#"{{"{field}":{value}}}"#), format!(r#"{{"payload":1,"{field}":{value}}}"#)]
        {
            let hint = hint(&body).unwrap_or_else(|| panic!("{body}: no hint"));
            assert!(hint.contains(field) && hint.contains(says), "{hint}");
        }
    }
}

// Situation: the times that programs give to say "now", "soon" and "never". Claim: nothing is said.
#[test]
fn a_time_that_somebody_means_gets_no_hint() {
    let years = |years: u64| years * 365 * DAY_MS;
    let instants = [0, 1, 1_000_000_000_000, 1_800_000_000_000, 253_402_300_799_999, (1 << 53) - 1];
    let durations =
        [0, 1, 30, 5000, 86_400_000, years(1), years(10), years(50), years(60), years(100)];
    let instants = instants.map(|at| ("run_at_ms", at));
    let delays = durations.map(|ms| ("delay_ms", ms));
    for (field, value) in instants.into_iter().chain(delays) {
        assert_eq!(hint(&format!(r#"{{"{field}":{value}}}"#)), None, "{field} {value}");
    }
}

#[test]
fn a_hint_is_short_whatever_is_sent() {
    let fields = (0..1000).map(|n| format!(r#""{}pRiority":1"#, "_".repeat(n))).collect::<Vec<_>>();
    let hint = hint(&format!("{{{}}}", fields.join(","))).unwrap();
    assert!(hint.len() < 1000, "{hint}");
}

#[test]
fn beside_a_payload_the_refusal_names_the_field_that_was_meant() {
    let refusal = AddRequest::parse(br#"{"payload":1,"priorty":90}"#).unwrap_err();
    assert_eq!(refusal.error, "`priorty` is not a field of this call; `priority` is.");
    let refusal = AddRequest::parse(br#"{"payload":1,"odd":90}"#).unwrap_err();
    assert_eq!(refusal.error, "`odd` is not a field of this call.");
}

#[test]
fn a_refusal_names_the_field_of_any_call_that_was_meant() {
    let refusal =
        ClaimRequest::parse(ClaimKind::One, br#"{"node_id":"w","waitMs":5}"#, None).unwrap_err();
    assert_eq!(refusal.error, "`waitMs` is not a field of this call; `wait_ms` is.");
    let refusal = CompleteRequest::parse(br#"{"work_id":"a","token":1,"results":5}"#).unwrap_err();
    assert_eq!(refusal.error, "`results` is not a field of this call; `result` is.");
    let refusal = CompleteRequest::parse(br#"{"work_id":"a","token":1,"odd":5}"#).unwrap_err();
    let all = "`next`, `node_id`, `result`, `result_omitted`, `then`, `token`, `work_id`";
    assert_eq!(refusal.error, format!("`odd` is not a field of this call; its fields are {all}."));
    let max = br#"{"node_id":"w","max":3}"#;
    let refusal = ClaimRequest::parse(ClaimKind::One, max, None).unwrap_err();
    assert_eq!(refusal.error, "`max` is not a field of this call.");
    let refusal = CompleteRequest::parse(br#"{"work_id":"a","token":1,"reslut":5}"#).unwrap_err();
    assert_eq!(refusal.error, "`reslut` is not a field of this call; `result` is.");
}

#[test]
fn a_claim_may_name_one_queue_and_one_type() {
    let one = ClaimRequest::parse(
        ClaimKind::One,
        br#"{"node_id":"w","queue":"a","work_type":"b"}"#,
        None,
    );
    let listed = br#"{"node_id":"w","queues":["a"],"work_types":["b"]}"#;
    assert_eq!(one, ClaimRequest::parse(ClaimKind::One, listed, None));
    let in_query = ClaimRequest::parse(ClaimKind::One, b"", Some("node_id=w&queue=a&work_type=b"));
    assert_eq!(one, in_query);
    assert!(one.is_ok());
}

#[test]
fn every_field_of_a_job_is_known_here() {
    let schema = schemars::schema_for!(AddRequest);
    let mut fields: BTreeSet<&str> =
        schema.get("properties").unwrap().as_object().unwrap().keys().map(String::as_str).collect();
    fields.extend(["config", "timeout_seconds"]);
    assert_eq!(JOB_FIELDS.iter().map(|field| field.name).collect::<BTreeSet<_>>(), fields);
}

#[test]
fn times_that_are_not_what_they_look_like_get_a_hint() {
    for expression in [
        "0 3 * * *",
        "*/15 8-18 * * mon-fri",
        "*/60 */24 * */12 *",
        "*/30 */12 */15 * *",
        "0-50/40 * * * *",
        "0 0 13 * fri",
        "0 0 */2 * +mon",
        "@daily",
    ] {
        assert_eq!(for_cron(expression), None, "{expression}");
    }
    for (expression, hint) in [
        ("*/90 * * * *", "`*/90` in the field `minute` means only 0, not every 90"),
        ("*/45 * * * *", "`*/45` in the field `minute` means only 0 and 45, not"),
        ("0 5,0/36 * * *", "`0/36` in the field `hour` means only 0, not"),
        ("0 0 */20 * *", "`*/20` in the field `day` means only 1 and 21, not"),
        ("0 0 */2 * mon", "`*/2` in the field `day` or `mon` in the field `weekday` is enough"),
        ("0 30 3 * * *", "`cron` has six fields"),
    ] {
        let given = for_cron(expression).expect(expression);
        assert!(given.starts_with(hint), "{given}");
    }
}

#[test]
fn an_error_translates_the_names_of_other_queues() {
    let error = AddRequest::parse(br#"{"payload":1,"jobId":"a"}"#).unwrap_err();
    assert!(error.error.contains("`work_id` is"), "{error:?}");
    assert_eq!(hint(r#"{"jobId":"a"}"#), None);
}

#[test]
fn a_time_zone_without_daylight_saving_suggests_its_region() {
    assert!(for_time_zone("EST").unwrap().contains("`America/New_York`"));
    assert_eq!(for_time_zone("America/New_York"), None);
}
