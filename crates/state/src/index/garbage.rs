//! Frees the memory of purged queues in small steps. Freeing the indexes of very many jobs at once would take longer
//! than one entry may block the queue.

use std::fmt;

/// The number of pieces that one entry frees. A job has at most three, so this is more than those of the jobs that one entry
/// may clear, and the garbage doesn't pile up.
const SWEEP_MAX: usize = 4_000;

/// Indexes that are no longer used. They aren't part of the state, so all values are equal.
#[derive(Default)]
pub(crate) struct DeferredDrops(Vec<Box<dyn Iterator<Item = ()> + Send + Sync>>);

impl PartialEq for DeferredDrops {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for DeferredDrops {}

impl fmt::Debug for DeferredDrops {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Garbage").finish_non_exhaustive()
    }
}

impl DeferredDrops {
    /// Each step of `pieces` frees a little.
    pub(crate) fn push(&mut self, pieces: impl Iterator<Item = ()> + Send + Sync + 'static) {
        self.0.push(Box::new(pieces));
    }

    /// Frees a limited part of the garbage.
    pub(crate) fn sweep(&mut self) {
        for _ in 0..SWEEP_MAX {
            let Some(pieces) = self.0.last_mut() else { return };
            if pieces.next().is_none() {
                self.0.pop();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn each_sweep_frees_a_limited_part() {
        let (piece, mut garbage) = (Arc::new(()), DeferredDrops::default());
        for _ in 0..2 {
            garbage.push(vec![Arc::clone(&piece); 3_000].into_iter().map(drop));
        }
        garbage.sweep();
        assert_eq!(Arc::strong_count(&piece) - 1, 2_001);
        garbage.sweep();
        assert!(garbage.0.is_empty());
    }
}
