//! The revision, the hash chain (S16), and snapshots.

use super::*;

#[test]
fn neither_tick_nor_rejection_nor_duplicate_raises_the_revision() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let (rev, hash) = (fixture.rev(), fixture.state.hash());
    fixture.pass(5);
    fixture.add(job("1")).unwrap();
    fixture.add(NewJob { priority: 1, ..job("1") }).unwrap_err();
    let unknown = LeaseRef { job: id_of("2"), token: Token(1) };
    fixture.run(Command::Start(unknown)).unwrap_err();
    assert_eq!(fixture.rev(), rev);
    assert_ne!(fixture.state.hash(), hash, "the hash covers every entry");
}

#[test]
fn each_change_of_a_job_raises_the_revision_by_one() {
    let mut fixture = Fixture::new();
    fixture.run(Command::Add(Add { jobs: vec![job("1"), job("2")] })).unwrap();
    assert_eq!(fixture.rev(), 2);
    let grant = fixture.claim();
    assert_eq!((fixture.rev(), grant.token), (3, Token(3)));
    fixture.run(Command::Start(held(&grant))).unwrap();
    assert_eq!(fixture.rev(), 4);
    fixture.beat(&grant, None);
    assert_eq!(fixture.rev(), 4, "extending a lease changes no job state");
    fixture.pass(30_000);
    assert_eq!(fixture.rev(), 5);
}

#[test]
fn hash_of_a_known_history_stays_the_same() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let grant = fixture.claim();
    fixture.complete(&grant).unwrap();
    assert_eq!(
        fixture.state.hash(),
        63_288_033_987_787_994_904_868_424_839_632_970_409,
        "replicas of different builds would disagree"
    );
    assert_eq!(
        chain::content_hash(&job("1"), None),
        5_713_084_440_004_596_332,
        "repeated adds would no longer be recognized"
    );
}

fn records(state: &State) -> Vec<Result<Record, Infallible>> {
    state.freeze().records().map(Ok).collect()
}

#[test]
fn image_shows_the_state_when_it_was_frozen() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let image = fixture.state.freeze();
    fixture.claim();
    let restored = State::restore(image.records().map(Ok::<_, Infallible>)).unwrap();
    assert_eq!(restored.totals().by_status.get(&JobState::Pending), Some(&1));
    assert_eq!(fixture.state_of("1"), JobState::Claimed);
}

// Situation: a cluster is lost, and so is its successor, which started with the same backup. Claim: neither successor issues a
// token that was used before, or one that JSON would round.
#[test]
fn successors_of_a_lost_cluster_never_reuse_tokens() {
    let backup = |clock_ms| {
        let mut fixture = Fixture::new();
        fixture.add(job("1")).unwrap();
        let succeeded = take(&mut fixture.state).succeeded(WallMs(clock_ms));
        succeeded.map(|state| {
            fixture.state = state;
            fixture.claim().token.0
        })
    };
    let lost = 1 << 42;
    let first = backup(1_797_000_000_000).unwrap();
    let second = backup(1_797_000_060_000).unwrap();
    assert!(first > lost && second - first == 60_000 << 13, "{first} {second}");
    assert_eq!(backup(0), Some(lost + 2), "with a wrong clock");
    assert!(backup(2_800_000_000_000).unwrap() < 1 << 53);
    assert_eq!(backup(2_900_000_000_000), None);
}

#[test]
fn incomplete_or_contradictory_records_are_refused() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    fixture.add(job("2")).unwrap();
    let whole = records(&fixture.state);
    let refused = |records: Vec<Result<Record, Infallible>>| State::restore(records).unwrap_err();

    assert_eq!(refused(Vec::new()), RestoreError::NoHeader);
    assert_eq!(refused(whole[1..].to_vec()), RestoreError::NoHeader);
    let cut = whole[..whole.len() - 1].to_vec();
    assert!(matches!(refused(cut), RestoreError::NotWhole { what: "jobs", found: 1, expected: 2 }));
    let twice = [&whole[..], &whole[3..4]].concat();
    assert!(matches!(refused(twice), RestoreError::Twice { .. }));
    let without_terms = [&whole[..2], &whole[3..]].concat();
    assert_eq!(refused(without_terms), RestoreError::NoAttributes(id_of("1")));

    let mut of_one_id = whole.clone();
    let Ok(Record::Job { job, .. }) = &mut of_one_id[4] else { panic!("the second job is there") };
    Arc::make_mut(job).id = id_of("1");
    let RestoreError::Contradiction(violation) = refused(of_one_id) else { panic!("wrong error") };
    assert_eq!(violation.guarantee, "S3");

    let mut of_the_future = whole.clone();
    let Ok(Record::Header(header)) = &mut of_the_future[0] else { panic!("the header is first") };
    header.version = crate::SNAPSHOT_VERSION + 1;
    let found = header.version;
    assert_eq!(refused(of_the_future), RestoreError::UnknownVersion { found });

    let mut contradicting = whole;
    let Ok(Record::Header(header)) = &mut contradicting[0] else { panic!("the header is first") };
    header.next_job = JobNumber(1);
    assert!(matches!(refused(contradicting), RestoreError::Contradiction(_)));
}

#[test]
fn counters_that_could_overflow_are_refused() {
    let found = (1 << 63) - 1;
    let empty = records(&Fixture::new().state);
    let Ok(Record::Header(header)) = &empty[0] else { panic!("the header is first") };
    let mut headers = [header.clone(), header.clone(), header.clone()];
    (headers[0].rev.0, headers[1].next_job.0, headers[2].next_tombstone) = (found, found, found);

    let of_headers = headers.map(|header| vec![Ok(Record::Header(header))]);
    let of_turns = [&empty[..], &[Ok(Record::NextTurn(found))]].concat();
    for records in of_headers.into_iter().chain([of_turns]) {
        assert_eq!(State::restore(records).unwrap_err(), RestoreError::CountedTooFar { found });
    }
}
