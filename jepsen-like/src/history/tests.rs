use super::*;

fn event(i: u64, process: u64, kind: EventKind) -> Event {
    Event {
        i,
        t: i * 10,
        process,
        node: "n1".into(),
        kind,
        f: OperationKind::Add,
        req: None,
        q: None,
        job: Some("j".into()),
        tok: None,
        rev: None,
        args: Value::Null,
        res: Value::Null,
        err: None,
    }
}

#[test]
fn a_written_event_reads_back_the_same() {
    let mut written = event(7, 3, EventKind::Info);
    written.err = Some(OperationError { kind: "timeout".into(), sent: true });
    let mut bytes = Vec::new();
    write_line(&mut bytes, &written).unwrap();
    let read: Vec<HistoryLine> = read_lines(&bytes[..]).map(Result::unwrap).collect();
    assert_eq!(read, [HistoryLine::Event(written)]);
}

#[test]
fn an_unknown_field_is_refused_with_its_line() {
    let text =
        "\n{\"i\":1,\"t\":1,\"proc\":1,\"node\":\"a\",\"type\":\"invoke\",\"f\":\"add\",\"x\":1}\n";
    let error = read_lines(text.as_bytes()).next().unwrap().unwrap_err();
    assert!(matches!(error, HistoryError::Malformed { line: 2, .. }), "{error}");
}

#[test]
fn a_process_with_an_info_is_retired() {
    let mut pairing = EventPairer::default();
    pairing.step(event(1, 1, EventKind::Invoke)).unwrap();
    pairing.step(event(2, 1, EventKind::Info)).unwrap();
    let error = pairing.step(event(3, 1, EventKind::Invoke)).unwrap_err();
    assert!(matches!(error, HistoryError::Retired { i: 3, process: 1 }));
}

#[test]
fn a_process_has_one_operation_at_a_time() {
    let mut pairing = EventPairer::default();
    pairing.step(event(1, 1, EventKind::Invoke)).unwrap();
    let error = pairing.step(event(2, 1, EventKind::Invoke)).unwrap_err();
    assert!(matches!(error, HistoryError::AlreadyOpen { .. }));
}

#[test]
fn a_completion_needs_its_invocation() {
    let error = EventPairer::default().step(event(1, 1, EventKind::Ok)).unwrap_err();
    assert!(matches!(error, HistoryError::NotOpen { .. }));
}

#[test]
fn time_never_goes_back() {
    let mut pairing = EventPairer::default();
    pairing.step(event(2, 1, EventKind::Invoke)).unwrap();
    let error = pairing.step(event(1, 2, EventKind::Invoke)).unwrap_err();
    assert!(matches!(error, HistoryError::OutOfOrder { i: 1 }));
}

#[test]
fn what_never_completed_stays_open() {
    let mut pairing = EventPairer::default();
    pairing.step(event(1, 1, EventKind::Invoke)).unwrap();
    assert_eq!(pairing.open().count(), 1);
}
