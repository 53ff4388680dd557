use super::*;
use crate::{Action, state::tests::Fixture};

fn record(call: &str, status: u16) -> AuditRecord {
    AuditRecord {
        at: WallMs(1),
        node: "n1".into(),
        caller: None,
        from: "10.0.0.1".into(),
        forwarded_for: None,
        call: call.into(),
        details: None,
        status: Some(status),
        code: None,
        rev: None,
        left_out: 0,
    }
}

fn numbers(state: &State, before: u64) -> Vec<u64> {
    state.audit().before(before).map(|(number, _)| number).collect()
}

// Situation: a server loses the reply, and sends the records again. Claim: each call is in the audit once.
#[test]
fn a_repeated_request_adds_no_record() {
    let mut fixture = Fixture::new();
    let audit = Action::Audit(vec![record("a", 200), record("b", 403), record("c", 200)]);
    assert_eq!(fixture.operate("r", audit.clone()), Ok(CommandReply::Audited(CallEffect::First)));
    assert_eq!(fixture.operate("r", audit), Ok(CommandReply::Audited(CallEffect::Duplicate)));
    assert_eq!(numbers(&fixture.state, u64::MAX), [3, 2, 1]);
    assert_eq!(numbers(&fixture.state, 3), [2, 1]);
    assert_eq!((fixture.state.rev(), fixture.state.audit().last()), (Rev(0), 3));
}

#[test]
fn refused_and_failed_calls_do_not_push_out_others() {
    let mut fixture = Fixture::new();
    fixture.run(crate::Command::SwitchVersion(Version::SEVENTH)).unwrap();
    fixture.act(Action::Audit(vec![record("purge", 200)])).unwrap();
    for status in [400, 401, 503] {
        fixture.act(Action::Audit(vec![record("refused", status); AUDIT_REFUSALS_MAX])).unwrap();
    }
    let kept = numbers(&fixture.state, u64::MAX);
    assert_eq!((kept.len(), kept.first(), kept.last()), (1_001, Some(&3_001), Some(&1)));
}

#[test]
fn the_oldest_calls_leave_first() {
    let mut fixture = Fixture::new();
    for _ in 0..=10 {
        fixture.act(Action::Audit(vec![record("purge", 200); 1_000])).unwrap();
    }
    let kept = numbers(&fixture.state, u64::MAX);
    assert_eq!((kept.len(), kept.last()), (AUDIT_CALLS_MAX, Some(&1_001)));
}
