//! Discards of children, also of those that have left the state.

use super::*;

/// A batch whose children have all completed, except the last. Each result is the child's index.
fn batch_with_results(total: u32) -> Fixture {
    let mut fixture = batch(total);
    fixture.run(Command::SwitchVersion(Version::TENTH)).unwrap();
    for index in 0..total - 1 {
        fixture.succeed(index.to_string());
    }
    fixture
}

fn archived(fixture: &Fixture, index: u32) -> ArchivedJob {
    let row = &fixture.state.rows[&(fixture.set().id, index)];
    ArchivedJob { number: row.job, id: row.id.clone(), parent: Some(id_of("a")) }
}

/// Returns how many of the jobs were erased.
fn erase(fixture: &mut Fixture, jobs: Vec<ArchivedJob>) -> u64 {
    let erase = EraseArchived { filter_text: "erase".into(), jobs };
    let reply = fixture.act(Action::EraseArchived(Box::new(erase)));
    invariants::check(&fixture.state).unwrap();
    match reply {
        Ok(CommandReply::Discarded { count, .. }) => count,
        other => panic!("unexpected reply to an erasure: {other:?}"),
    }
}

fn indexes_with_results(fixture: &Fixture) -> Vec<u32> {
    fixture.rows().iter().filter(|row| row.result.is_some()).map(|row| row.index).collect()
}

#[test]
fn a_discarded_child_leaves_only_its_state_in_its_row() {
    let mut fixture = batch_with_results(3);
    fixture.fail_child();
    for child in ["c0", "c2"] {
        fixture.act(Action::DiscardJob(id_of(child))).unwrap();
    }

    let rows = fixture.rows().into_iter();
    let rows: Vec<_> = rows.map(|row| (row.state, row.result, row.error, row.is_omitted)).collect();
    let expected = [
        (Some(Completed), None, None, true),
        (Some(Completed), Some("1".into()), None, false),
        (Some(Failed), None, None, false),
    ];
    assert_eq!(rows, expected);
    invariants::check(&fixture.state).unwrap();
}

#[test]
fn each_archived_child_is_found_among_the_rows() {
    let mut fixture = batch_with_results(10);
    fixture.catch_up(HOUR_MS);

    let mut left: Vec<u32> = (0..9).collect();
    for index in [4, 0, 8, 1, 7, 2, 6, 3, 5] {
        let child = archived(&fixture, index);
        assert_eq!(erase(&mut fixture, vec![child]), 1);
        left.retain(|other| *other != index);
        assert_eq!(indexes_with_results(&fixture), left);
    }
}

#[test]
fn evicted_rows_hide_no_other_row() {
    const TOTAL: u32 = 7;
    // Each bit says whether a child completes before the eviction.
    for evicted in 0..1_u32 << TOTAL {
        let mut fixture = batch(TOTAL);
        fixture.run(Command::SwitchVersion(Version::TENTH)).unwrap();
        let children: Vec<_> = (0..TOTAL).map(|index| archived(&fixture, index)).collect();
        let grants: Vec<_> = (0..TOTAL).map(|_| fixture.claim_in("kids")).collect();
        for (index, grant) in grants.iter().enumerate() {
            if evicted & (1 << index) != 0 {
                fixture.complete(grant).unwrap();
            }
        }
        let set = fixture.set().id;
        fixture.run(Command::EvictRows(set)).unwrap();

        for (index, child) in (0..).zip(&children) {
            let expected = (evicted & (1 << index) == 0).then_some((set, index));
            assert_eq!(fixture.state.row_of_archived(child), expected, "{evicted:b}");
        }
    }
}

#[test]
fn an_erasure_skips_jobs_in_the_state_future_jobs_and_erased_jobs() {
    let mut fixture = batch_with_results(3);
    let [first, unfinished] = [0, 2].map(|index| archived(&fixture, index));
    let future = ArchivedJob { number: JobNumber(99), ..first.clone() };
    assert_eq!(erase(&mut fixture, vec![first.clone(), unfinished, future]), 0);
    assert!(fixture.state.erased().is_empty());
    assert_eq!(indexes_with_results(&fixture), [0, 1]);

    fixture.catch_up(HOUR_MS);
    assert_eq!(erase(&mut fixture, vec![first.clone(), first.clone()]), 1);
    assert!(fixture.state.erased().contains(first.number));
    assert_eq!(indexes_with_results(&fixture), [1]);
}
