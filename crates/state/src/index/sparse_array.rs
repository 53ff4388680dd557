//! The nodes of the trie of jobs.

/// 64 slots, of which only those in use take memory.
#[derive(Clone)]
pub(super) struct SparseArray64<T> {
    used: u64,
    items: Vec<T>,
}

impl<T> SparseArray64<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.used == 0
    }

    pub(super) fn has(&self, digit: u32) -> bool {
        self.used >> digit & 1 == 1
    }

    fn position_of(&self, digit: u32) -> usize {
        // Most nodes have no gaps, and the baseline of x86-64 has no instruction that counts bits.
        if digit <= self.used.trailing_ones() {
            return digit as usize;
        }
        (self.used & ((1 << digit) - 1)).count_ones() as usize
    }

    pub(super) fn get(&self, digit: u32) -> Option<&T> {
        self.has(digit).then(|| &self.items[self.position_of(digit)])
    }

    pub(super) fn get_mut(&mut self, digit: u32) -> Option<&mut T> {
        let position = self.has(digit).then(|| self.position_of(digit))?;
        self.items.get_mut(position)
    }

    /// Requires that the slot is free.
    pub(super) fn insert(&mut self, digit: u32, item: T) {
        self.items.insert(self.position_of(digit), item);
        self.used |= 1 << digit;
    }

    pub(super) fn remove(&mut self, digit: u32) -> Option<T> {
        let item =
            self.has(digit).then(|| self.position_of(digit)).map(|at| self.items.remove(at))?;
        self.used &= !(1 << digit);
        // A job that stays long after its neighbours must not keep their memory.
        if self.items.len() * 8 <= self.items.capacity() {
            self.items.shrink_to_fit();
        }
        Some(item)
    }
}

impl<T> Default for SparseArray64<T> {
    fn default() -> Self {
        Self { used: 0, items: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // A node that was copied for a snapshot has any capacity, not only powers of two.
    #[test]
    fn a_copied_node_gives_its_memory_back() {
        let mut slots = SparseArray64::default();
        (0..63).for_each(|digit| slots.insert(digit, digit));
        let mut copy = slots.clone();
        (1..63).for_each(|digit| _ = copy.remove(digit));
        assert!(copy.items.capacity() < 8, "{}", copy.items.capacity());
    }
}
