//! Judges the memory that jobs have freed and that the process still has: how much it is, and whether new jobs fit into it.

/// Less growth than this says nothing about whether new jobs fit into the memory of old ones.
const GROWTH_BYTES: u64 = 8 << 20;

/// Follows the memory that jobs have left and that the process still has. New jobs fill it without making the process grow.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Kept {
    /// The weight of the state that the process has memory for, bytes.
    weight: u64,
    /// The least size of the process since the state filled that memory, bytes.
    process_bytes: u64,
}

impl Kept {
    /// Returns that memory at this weight of the state and this size of the process, bytes.
    pub(super) fn follow(&mut self, weight: u64, process_bytes: u64) -> u64 {
        let returned_bytes = self.process_bytes.saturating_sub(process_bytes);
        let kept_bytes = self.weight.saturating_sub(weight + returned_bytes);
        let process_bytes =
            if kept_bytes == 0 { process_bytes } else { process_bytes.min(self.process_bytes) };
        *self = Self { weight: weight + kept_bytes, process_bytes };
        kept_bytes
    }
}

/// The moment of the lightest state since jobs last filled the process.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Lightest {
    /// The weight of the state then, bytes.
    weight: u64,
    /// The least size of the process since then, bytes.
    process_bytes: u64,
}

impl Lightest {
    /// Whether new jobs have made the process grow half of the way from there to `spent_bytes`. Then they don't fit into the memory
    /// that it kept, as happens when they have another size than the old ones. `is_filled` says that no memory is kept.
    pub(super) fn is_outgrown(
        &mut self,
        weight: u64,
        process_bytes: u64,
        is_filled: bool,
        spent_bytes: u64,
    ) -> bool {
        if is_filled || weight <= self.weight {
            *self = Self { weight, process_bytes };
        }
        self.process_bytes = self.process_bytes.min(process_bytes);
        let grown_bytes = (weight - self.weight).min(process_bytes - self.process_bytes);
        grown_bytes >= GROWTH_BYTES.max(spent_bytes.saturating_sub(self.process_bytes) / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_that_the_system_got_back_is_not_counted_twice() {
        let mut kept = Kept::default();
        let mut follow = |(weight, process_bytes)| kept.follow(weight, process_bytes);
        assert_eq!([(130, 220), (30, 220), (30, 180)].map(&mut follow), [0, 100, 60]);
        let requests_come_and_go = [(30, 250), (30, 180), (30, 250), (30, 180)];
        assert_eq!(requests_come_and_go.map(&mut follow), [60; 4]);
        let a_smaller_backlog_later = [(0, 40), (100, 210), (25, 210)];
        assert_eq!(a_smaller_backlog_later.map(&mut follow), [0, 0, 75]);
    }
}
