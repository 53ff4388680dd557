use super::{
    series::{ROWS_KEPT, ROWS_OPEN_MAX},
    *,
};
use crate::node::common::codec::{self, tests::assert_golden};

const DAY_MS: u64 = 24 * HOUR_MS;

fn usage(run_ms: u64) -> JobRunTotals {
    JobRunTotals { jobs: 1, failed: 0, run_ms }
}

fn day(number: u64) -> Window {
    Window::until(WallMs(number * DAY_MS), DAY_MS, 1)
}

#[test]
fn statistics_keep_the_bytes_of_their_format() {
    let mut rates =
        JobThroughput { added: 1, completed: 2, retried: 3, failed: 4, ..JobThroughput::default() };
    rates.waited.record(5);
    rates.ran.record(600);
    let mut statistics = Statistics::default();
    statistics.record_gap(WallMs(7), WallMs(8));
    statistics.rates[0].add(WallMs(5_001), "mail", &rates);
    statistics.usage[UsageDimension::Share as usize][1].add(WallMs(DAY_MS), "ann", &usage(9));
    let parts = statistics.parts().map(|part| ("part".to_owned(), codec::encode_bare(&part)));
    assert_golden("local_state/statistics/golden.txt", &parts.collect::<Vec<_>>());
}

#[test]
fn a_percentile_is_at_most_a_fifth_off() {
    let powers = (12..64).flat_map(|power| [(1 << power) - 1, 1 << power]);
    for ms in (0..5_000).chain(powers).chain([u64::MAX]) {
        let mut durations = DurationHistogram::default();
        durations.record(ms);
        let found = durations.percentile_ms(50).unwrap();
        assert!(
            found.abs_diff(ms) <= ms / 4 && found.abs_diff(ms) <= found / 4,
            "{found} for {ms}"
        );
    }
    let mut durations = DurationHistogram::default();
    assert_eq!(durations.percentile_ms(50), None);
    [1; 94].into_iter().chain([2, 3, 3, 3, 3, 3]).for_each(|ms| durations.record(ms));
    assert_eq!([50, 95, 96].map(|number| durations.percentile_ms(number)), [1, 2, 3].map(Some));
}

#[test]
fn the_largest_names_keep_their_rows_and_the_total_stays_exact() {
    let mut series = Series::new((DAY_MS, 400));
    let names = 3 * ROWS_OPEN_MAX as u64;
    // Small and large names come in turns.
    let sizes = (0..names).map(|number| number * 7_919 % names + 1);
    for run_ms in sizes {
        series.add(WallMs(5), &format!("user{run_ms}"), &usage(run_ms));
        assert!(series.stored().all(|(_, _, bucket)| bucket.rows.len() <= ROWS_OPEN_MAX));
    }
    series.add(WallMs(DAY_MS), "tomorrow", &usage(1));
    let (_, _, first) = series.stored().next().unwrap();
    let kept: Vec<u64> = first.largest_first().iter().map(|(_, row)| row.run_ms).collect();
    assert_eq!(kept, (0..ROWS_KEPT as u64).map(|rank| names - rank).collect::<Vec<_>>());
    assert_eq!(
        first.total,
        JobRunTotals { jobs: names, failed: 0, run_ms: names * (names + 1) / 2 }
    );
    assert_eq!(first.total.without(first.rows.values()).jobs, names - ROWS_KEPT as u64);
}

#[test]
fn a_series_keeps_its_latest_stretches() {
    let mut series = Series::new((DAY_MS, 3));
    for number in 1..=5 {
        series.add(WallMs(number * DAY_MS + 7), "mail", &usage(number));
    }
    let days = Window::until(WallMs(5 * DAY_MS), DAY_MS, 5).each_step();
    let run_ms: Vec<u64> = days.map(|day| series.sum_of(Some("mail"), day).run_ms).collect();
    assert_eq!(run_ms, [0, 0, 3, 4, 5]);
}

#[test]
fn a_clock_that_is_years_off_costs_one_stretch() {
    let mut series = Series::new((DAY_MS, 3));
    for number in [1, 2, 3, 9_000, 4] {
        series.add(WallMs(number * DAY_MS), "mail", &usage(1));
    }
    assert_eq!(
        [1, 2, 3, 4, 9_000].map(|number| series.sum_of(None, day(number)).jobs),
        [0, 1, 1, 1, 0]
    );
}
