//! Counts by name, in time buckets of the same length.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};
use state::WallMs;

/// How many names keep their rows when a bucket is over: the largest.
pub(super) const ROWS_KEPT: usize = 1_000;
/// The most rows of a bucket that isn't over. Beyond that, the smaller half is dropped.
pub(super) const ROWS_OPEN_MAX: usize = 10_000;

/// The counts of one name.
pub trait Row: Clone + Default + PartialEq {
    /// Adds other counts to these.
    fn add(&mut self, other: &Self);

    /// The measure by which rows are large or small.
    fn size(&self) -> (u64, u64);
}

/// Steps of time of the same length, without a pause between them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    /// The beginning of the first step.
    pub from: WallMs,
    /// The length of a step, ms; never 0.
    pub step_ms: u64,
    /// The number of steps.
    pub steps: u64,
}

impl Window {
    /// The window whose last step contains `now`. Steps begin at multiples of their length.
    pub fn until(now: WallMs, step_ms: u64, steps: u64) -> Self {
        let from = WallMs((now.0 / step_ms + 1).saturating_sub(steps) * step_ms);
        Self { from, step_ms, steps }
    }

    /// The end of the last step.
    pub fn end(self) -> WallMs {
        WallMs(self.from.0 + self.steps * self.step_ms)
    }

    /// Each step as a window of its own, the oldest first.
    pub fn each_step(self) -> impl Iterator<Item = Self> {
        let step = move |number| WallMs(self.from.0 + number * self.step_ms);
        (0..self.steps).map(move |number| Self { from: step(number), steps: 1, ..self })
    }
}

/// The counts of one time bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeBucket<R> {
    /// The counts of all names, including those without a row.
    pub total: R,
    /// The counts of the largest names.
    pub rows: BTreeMap<Arc<str>, R>,
}

impl<R: Row> TimeBucket<R> {
    fn add_to_row(&mut self, name: &str, counts: &R) {
        match self.rows.get_mut(name) {
            Some(row) => row.add(counts),
            None => drop(self.rows.insert(name.into(), counts.clone())),
        }
    }

    /// Drops all rows but the `most` largest. Among equals, the first names stay.
    fn keep_largest(&mut self, most: usize) {
        if self.rows.len() <= most {
            return;
        }
        let mut ranks: Vec<_> =
            self.rows.values().map(|row| Reverse(row.size())).zip(0..).collect();
        let first_dropped: (_, usize) = *ranks.select_nth_unstable(most).1;
        let mut index = 0;
        self.rows.retain(|_, row| {
            index += 1;
            (Reverse(row.size()), index - 1) < first_dropped
        });
    }

    /// The rows, the largest first.
    pub fn largest_first(&self) -> Vec<(&str, &R)> {
        let mut rows: Vec<_> = self.rows.iter().map(|(name, row)| (&**name, row)).collect();
        rows.sort_by_key(|(_, row)| Reverse(row.size()));
        rows
    }
}

/// The latest buckets in which something happened. A clone shares them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Series<R> {
    step_ms: u64,
    kept: usize,
    /// By their beginning.
    buckets: BTreeMap<WallMs, Arc<TimeBucket<R>>>,
}

impl<R: Row> Series<R> {
    pub(super) fn new((step_ms, kept): (u64, usize)) -> Self {
        Self { step_ms, kept, buckets: BTreeMap::new() }
    }

    /// The length of a bucket, ms.
    pub fn step_ms(&self) -> u64 {
        self.step_ms
    }

    /// How far the series reaches back, ms.
    pub fn span_ms(&self) -> u64 {
        self.step_ms * self.kept as u64
    }

    /// The counts of a name in a window; without a name, those of all.
    pub fn sum_of(&self, name: Option<&str>, window: Window) -> R {
        let mut sum = R::default();
        for bucket in self.within(window) {
            let row = name.map_or(Some(&bucket.total), |name| bucket.rows.get(name));
            row.inspect(|row| sum.add(row));
        }
        sum
    }

    /// The counts of the matching names in a window.
    pub fn sum_where(&self, matches: impl Fn(&str) -> bool, window: Window) -> R {
        let mut sum = R::default();
        for (name, row) in self.within(window).flat_map(|bucket| &bucket.rows) {
            if matches(name) {
                sum.add(row);
            }
        }
        sum
    }

    /// All buckets of a window as one.
    pub fn sum(&self, window: Window) -> TimeBucket<R> {
        let mut sum = TimeBucket::<R>::default();
        for bucket in self.within(window) {
            sum.total.add(&bucket.total);
            bucket.rows.iter().for_each(|(name, row)| sum.add_to_row(name, row));
        }
        sum.keep_largest(ROWS_KEPT);
        sum
    }

    fn within(&self, window: Window) -> impl Iterator<Item = &Arc<TimeBucket<R>>> {
        self.buckets.range(window.from..window.end()).map(|(_, bucket)| bucket)
    }

    /// Adds counts of a name at this time.
    pub(super) fn add(&mut self, at: WallMs, name: &str, counts: &R) {
        if *counts == R::default() {
            return;
        }
        let from = WallMs(at.0 - at.0 % self.step_ms);
        let bucket = match self.buckets.last_entry() {
            Some(latest) if *latest.key() == from => latest.into_mut(),
            _ => {
                if !self.buckets.contains_key(&from) {
                    self.prepare_bucket(from);
                }
                self.buckets.entry(from).or_default()
            }
        };
        let bucket = Arc::make_mut(bucket);
        bucket.total.add(counts);
        bucket.add_to_row(name, counts);
        if bucket.rows.len() > ROWS_OPEN_MAX {
            bucket.keep_largest(ROWS_OPEN_MAX / 2);
        }
    }

    /// Prepares for a bucket that begins at `from`. Buckets are dropped by number and not by age, so that a single entry from a
    /// clock that is years off costs one bucket and not all.
    fn prepare_bucket(&mut self, from: WallMs) {
        let previous = self.buckets.range_mut(..from).next_back();
        if let Some((_, over)) = previous.filter(|(_, over)| over.rows.len() > ROWS_KEPT) {
            Arc::make_mut(over).keep_largest(ROWS_KEPT);
        }
        if self.buckets.len() >= self.kept {
            let ends = [self.buckets.first_key_value(), self.buckets.last_key_value()];
            let ends = ends.into_iter().flatten().map(|(begin, _)| *begin);
            let farthest = ends.max_by_key(|begin| begin.0.abs_diff(from.0));
            farthest.and_then(|begin| self.buckets.remove(&begin));
        }
    }

    /// Each bucket with its length and its beginning.
    pub(super) fn stored(&self) -> impl Iterator<Item = (u64, WallMs, Arc<TimeBucket<R>>)> {
        self.buckets.iter().map(|(from, bucket)| (self.step_ms, *from, Arc::clone(bucket)))
    }

    /// Puts a bucket from [`Series::stored`] into the series with its length, if there is one.
    pub(super) fn restore(
        all: &mut [Self],
        step_ms: u64,
        from: WallMs,
        bucket: Arc<TimeBucket<R>>,
    ) {
        if let Some(series) = all.iter_mut().find(|series| series.step_ms == step_ms) {
            series.buckets.insert(from, bucket);
        }
    }
}
