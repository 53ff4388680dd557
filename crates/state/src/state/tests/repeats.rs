//! Repeated calls, and lists with a job that can't be added (S1, S3, S4, S6).

use super::*;

#[test]
fn same_verb_under_a_spent_token_answers_as_it_did_even_after_a_newer_grant() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let first = fixture.claim();
    let Ok(CommandReply::Retrying { run_at, .. }) = fixture.fail(&first, Retry::Backoff) else {
        panic!("the first attempt of three is retried")
    };
    fixture.pass(1_000);
    fixture.claim();
    let rev = fixture.rev();
    let repeated = CommandReply::Retrying { effect: CallEffect::Duplicate, run_at };
    assert_eq!(fixture.fail(&first, Retry::Never), Ok(repeated));
    assert!(matches!(
        fixture.complete(&first),
        Err(Rejection::StaleToken { ended_as: Some(crate::AttemptEnd::Failed), .. })
    ));
    assert_eq!(fixture.rev(), rev);
}

#[test]
fn repeated_claim_returns_the_same_grants_with_what_is_left_of_them() {
    let mut fixture = Fixture::new();
    for id in ["1", "2", "3"] {
        fixture.add(job(id)).unwrap();
    }
    let claim = Claim { max: 2, ..fixture.fresh_claim() };
    let first = fixture.claim_with(claim.clone());
    fixture.complete(grant_in(&first[0])).unwrap();
    fixture.pass(100);
    let rev = fixture.rev();
    assert!(fixture.state.would_grant(&claim));
    let again = fixture.claim_with(claim.clone());
    let (done, kept) = (grant_in(&first[0]), grant_in(&first[1]));
    let lost =
        ClaimedJob::Lost { job: done.job.clone(), token: done.token, state: JobState::Completed };
    let still = Grant { lease_expires_in_ms: 29_900, ..kept.clone() };
    assert_eq!(again, [lost, ClaimedJob::Granted(still)]);
    let other = Claim { max: 3, ..claim };
    assert_eq!(fixture.run(Command::Claim(other)), Err(Rejection::RequestIdConflict));
    assert_eq!(fixture.rev(), rev);
}

#[test]
fn empty_answer_to_a_claim_is_not_remembered() {
    let mut fixture = Fixture::new();
    let claim = fixture.fresh_claim();
    assert!(!fixture.state.would_grant(&claim));
    assert_eq!(fixture.claim_with(claim.clone()), []);
    fixture.add(job("1")).unwrap();
    assert_eq!(fixture.claim_with(claim).len(), 1);
}

#[test]
fn job_remembers_its_last_32_attempts_and_their_claims_only() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let first_claim = fixture.fresh_claim();
    let first = grant_in(&fixture.claim_with(first_claim.clone())[0]).clone();
    fixture.release(&first).unwrap();
    for _ in 0..32 {
        assert_eq!(fixture.release(&first), Ok(CommandReply::Released(CallEffect::Duplicate)));
        let grant = fixture.claim();
        fixture.release(&grant).unwrap();
    }
    assert!(matches!(fixture.release(&first), Err(Rejection::StaleToken { ended_as: None, .. })));
    assert!(matches!(&fixture.claim_with(first_claim)[..], [ClaimedJob::Granted(_)]));
}

#[test]
fn cancelled_lease_is_dead_at_once_and_its_worker_is_told() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let grant = fixture.claim();
    let cancel = Command::Cancel(Cancel { job: id_of("1") });
    assert_eq!(fixture.run(cancel.clone()), Ok(CommandReply::Cancelled(CallEffect::First)));
    assert_eq!(fixture.run(cancel), Ok(CommandReply::Cancelled(CallEffect::Duplicate)));
    assert_eq!(fixture.beat(&grant, None), HeartbeatItemStatus::CancelRequested);
    assert!(matches!(
        fixture.complete(&grant),
        Err(Rejection::StaleToken { ended_as: Some(crate::AttemptEnd::Cancelled), .. })
    ));
}

// Situation: a job was completed with jobs in `then`, and repeats with the same token name fewer jobs. Claim: each reply lists
// no more jobs than its call, so that a thousand short calls don't get a million jobs in their replies.
#[test]
fn repeated_complete_lists_no_more_jobs_than_it_names() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let grant = fixture.claim();
    let mut complete = |then: &[&str]| {
        let follow_ups = then.iter().map(|id| job(id)).collect();
        match fixture.run(Command::Complete(Complete {
            lease: held(&grant),
            result: None,
            follow_ups,
        })) {
            Ok(CommandReply::Completed { follow_ups, .. }) => follow_ups,
            other => panic!("unexpected answer to a complete: {other:?}"),
        }
    };
    let first = complete(&["2", "3"]);
    assert_eq!(first.len(), 2);
    assert_eq!(complete(&["2", "3"]), first);
    assert_eq!(complete(&["2"]), first[..1]);
    assert_eq!(complete(&[]), []);
}

#[test]
fn one_bad_job_rejects_the_whole_list() {
    let mut fixture = Fixture::new();
    fixture.add(job("known")).unwrap();
    let rev = fixture.rev();
    let other = NewJob { priority: 51, ..job("known") };
    let rejected = fixture.run(Command::Add(Add { jobs: vec![job("1"), other] }));
    assert_eq!(rejected, Err(Rejection::JobIdConflict { job: id_of("known"), index: 1 }));
    let twice = vec![job("2"), NewJob { priority: 1, ..job("2") }];
    let rejected = fixture.run(Command::Add(Add { jobs: twice }));
    assert_eq!(rejected, Err(Rejection::JobIdConflict { job: id_of("2"), index: 1 }));
    assert_eq!((fixture.rev(), fixture.state.job(&id_of("1"))), (rev, None));
}

#[test]
fn invalid_follow_up_rejects_the_completion_and_leaves_the_lease() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let grant = fixture.claim();
    let follow_ups = vec![NewJob { priority: 101, ..job("2") }];
    let complete = Complete { lease: held(&grant), result: None, follow_ups };
    let rejected = fixture.run(Command::Complete(complete));
    assert!(matches!(rejected, Err(Rejection::Invalid { index: 0, .. })), "{rejected:?}");
    assert!(matches!(
        fixture.complete(&grant),
        Ok(CommandReply::Completed { effect: CallEffect::First, .. })
    ));
}
