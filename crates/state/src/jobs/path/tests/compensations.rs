//! The retries that could undo a compensation.

use super::*;

/// The outcome and the later steps, as `outcome: step step`.
fn handled(fixture: &Fixture, discarded: Discarded<'_>) -> Option<String> {
    let HandledOutcome { name, later_steps } =
        fixture.state.handled_outcome(&id_of("a"), discarded)?;
    let later_steps: Vec<_> = later_steps.iter().map(StepName::as_str).collect();
    Some(format!("{name}: {}", later_steps.join(" ")))
}

fn handled_from(fixture: &Fixture, from: Option<&str>) -> Option<String> {
    let first = fixture.state.can_forget(&id_of("a"), from.map(name).as_ref()).unwrap();
    handled(fixture, Discarded::From(first))
}

/// A state in which the job has made these calls and then failed.
fn failed_after(calls: impl FnOnce(&Grant) -> Vec<Command>) -> Fixture {
    let (mut fixture, grant) = running();
    fixture.run_all(calls(&grant));
    fixture.fail(&grant, Retry::Never).unwrap();
    fixture
}

fn start(grant: &Grant, step: &str) -> Command {
    Proceed { report: None, ..asking(grant, &[], next_step(step)) }.into()
}

#[test]
fn an_error_is_handled_if_the_job_has_begun_anything_since() {
    let fixture = failed_after(|grant| {
        let before = [outcome(grant, "charge"), error(grant, "ship", true)];
        let after = [outcome(grant, "log"), child_set(grant, "mails"), start(grant, "refund")];
        before.into_iter().chain(after).collect()
    });
    let expected = Some("ship: log mails refund".to_owned());
    assert_eq!(handled_from(&fixture, Some("ship")), expected);
    assert_eq!(handled(&fixture, Discarded::Only(&[name("ship")])), expected);
    assert_eq!(handled_from(&fixture, Some("refund")), None, "this retry keeps the error");
    assert_eq!(handled(&fixture, Discarded::Only(&[name("other")])), None);
}

#[test]
fn a_value_is_handled_too_because_it_may_be_a_decision() {
    let fixture = failed_after(|grant| vec![outcome(grant, "check"), outcome(grant, "refund")]);
    for from in [None, Some("check")] {
        assert_eq!(handled_from(&fixture, from).as_deref(), Some("check: refund"), "{from:?}");
    }
    assert_eq!(handled_from(&fixture, Some("refund")), None);
}

#[test]
fn an_error_isnt_handled_if_no_step_follows_or_a_plain_retry_forgets_it() {
    let histories: [fn(&Grant) -> Vec<Command>; 4] = [
        |_| Vec::new(),
        |grant| vec![error(grant, "ship", true), sleep(grant, "nap", 0).into()],
        |grant| vec![error(grant, "ship", false), outcome(grant, "parallel")],
        |grant| {
            vec![error(grant, "ship", true), outcome(grant, "parallel"), unhandled(grant, "ship")]
        },
    ];
    for history in histories {
        assert_eq!(handled_from(&failed_after(history), None), None);
    }
}

#[test]
fn a_timeout_is_an_outcome_but_a_sleep_isnt() {
    let fixture = failed_after(|grant| {
        let waits = [sleep(grant, "nap", 0), receive(grant, "approval", &["t"], 0)];
        waits.into_iter().map(Command::from).chain([outcome(grant, "refund")]).collect()
    });
    assert_eq!(handled_from(&fixture, None).as_deref(), Some("approval: refund"));
}

#[test]
fn a_set_with_unsuccessful_children_is_a_failure_unless_the_job_left_it_unhandled() {
    for (listed, expected) in [("other", Some("items: refund")), ("items", None)] {
        let fixture = failed_after(|grant| {
            vec![
                child_set(grant, "items"),
                Command::Cancel(Cancel { job: id_of("child") }),
                receive(grant, "items", &[], HOUR_MS).into(),
                outcome(grant, "refund"),
                unhandled(grant, listed),
            ]
        });
        assert_eq!(handled(&fixture, Discarded::Only(&[name("items")])).as_deref(), expected);
    }
}

#[test]
fn a_started_step_may_have_failed_if_outcomes_are_unsaved() {
    for (is_unsaved, expected) in [(false, None), (true, Some("ship: refund"))] {
        let fixture = failed_after(|grant| {
            let mark = Command::MarkAttempt(held(grant), AttemptMark::Unsaved(is_unsaved));
            vec![start(grant, "ship"), mark, start(grant, "refund")]
        });
        assert_eq!(handled_from(&fixture, None).as_deref(), expected);
    }
}
