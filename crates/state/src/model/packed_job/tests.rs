use super::*;
use crate::{
    Command, Complete, NewJob, Retry, VERSION, Version,
    index::by_number::StoredJob,
    state::tests::{Fixture, held, job},
};

const FIRST: JobNumber = JobNumber(0);

fn current() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.run(Command::SwitchVersion(Version(VERSION))).unwrap();
    fixture
}

fn completed(new: NewJob, result: Option<Bytes>) -> Fixture {
    let mut fixture = current();
    fixture.add(new).unwrap();
    fixture.pass(300);
    let lease = held(&fixture.claim());
    fixture.pass(10_000);
    fixture.run(Command::Complete(Complete { lease, result, follow_ups: Vec::new() })).unwrap();
    fixture
}

fn is_packed(fixture: &Fixture) -> bool {
    matches!(fixture.state.jobs.stored(FIRST).unwrap(), StoredJob::Packed(..))
}

fn with_payload(bytes: usize) -> NewJob {
    let mut new = job("a");
    new.payload.bytes = vec![b'7'; bytes].into();
    new
}

#[test]
fn a_completed_job_is_packed_with_its_payload_tags_and_result() {
    for (payload_bytes, result_bytes) in [(0, 1), (254, 254), (255, 255), (256, 256), (9000, 400)] {
        let tags = [("user".to_owned(), "é".repeat(130))].into();
        let new = NewJob { tags, ..with_payload(payload_bytes) };
        let result = Bytes::from(vec![b'1'; result_bytes]);
        let fixture = completed(new.clone(), Some(result.clone()));
        assert!(is_packed(&fixture));

        let job = fixture.state.job_by_number(FIRST);
        assert!(job.payload.is_same(&new.payload.bytes));
        assert_eq!(job.tags_as_map(), new.tags);
        assert_eq!(job.output().unwrap().result, Some(result));

        let stored = fixture.state.jobs.stored(FIRST).unwrap().stored_payload();
        assert_eq!(stored.is_some(), payload_bytes >= crate::STORED_MIN);

        let packed = PackableJob::from_job(&job).unwrap().pack();
        assert_eq!(packed.tag("user"), Some(new.tags["user"].as_str()));
        assert_eq!(packed.tag("other"), None);
    }
}

#[test]
fn times_may_go_back_and_numbers_may_be_large() {
    let fixture = completed(job("a"), None);
    let mut job = Job::clone(&fixture.state.job_by_number(FIRST));
    for number in [0, 255, 256, 1 << 53, u64::MAX] {
        job.added_at = WallMs(number);
        job.attempts[0].token = Token(number);
        let packed = PackableJob::from_job(&job).unwrap().pack();
        assert_eq!(packed.added_at(), job.added_at);
        assert_eq!(packed.unpack(FIRST), job);
    }
}

#[test]
fn a_job_that_the_packed_form_cannot_hold_stays_whole() {
    let grouped = NewJob { group: Some("g".parse().unwrap()), ..job("a") };
    assert!(!is_packed(&completed(grouped, None)));
    assert!(!is_packed(&completed(job("a"), Some(Bytes::new()))));
    assert!(!is_packed(&completed(job("a"), Some(vec![b'1'; TEXT_BYTES_MAX].into()))));

    let mut fixture = current();
    fixture.add(job("a")).unwrap();
    let first = fixture.claim();
    fixture.fail(&first, Retry::After(0)).unwrap();
    fixture.pass(1);
    let second = fixture.claim();
    fixture.complete(&second).unwrap();
    assert!(!is_packed(&fixture));
}

#[test]
fn a_job_is_packed_again_after_an_edit_and_after_a_restore() {
    let mut fixture = completed(job("a"), None);
    fixture.state.retain_anew(FIRST);
    assert!(!is_packed(&fixture));
    fixture.pass(1);
    assert!(is_packed(&fixture));

    let records = fixture.state.freeze().records().map(Ok::<_, ()>).collect::<Vec<_>>();
    fixture.state = crate::State::restore(records).unwrap();
    assert!(is_packed(&fixture));
}
