//! A sorted set that takes little more memory than its items. A B-tree's nodes are half empty if the items arrive in order.

use std::collections::BTreeMap;

/// A chunk of this length is split in two.
const CHUNK_MAX: usize = 128;
/// By how many items a chunk's capacity grows.
const GROWTH: usize = 16;

/// Sorted chunks, each under a lower bound of its items. None is empty. `Item::default()` must be the lowest item.
#[derive(Debug, Default)]
pub(crate) struct DenseSet<Item>(BTreeMap<Item, Vec<Item>>);

impl<Item: Ord + Copy + Default> DenseSet<Item> {
    pub(crate) fn insert(&mut self, item: Item) {
        let Some((_, chunk)) = self.0.range_mut(..=item).next_back() else {
            self.0.insert(Item::default(), vec![item]);
            return;
        };
        let Err(position) = chunk.binary_search(&item) else { return };
        if chunk.len() == chunk.capacity() {
            chunk.reserve_exact(GROWTH);
        }
        chunk.insert(position, item);
        if chunk.len() == CHUNK_MAX {
            let upper = chunk[CHUNK_MAX / 2..].to_vec();
            *chunk = chunk[..CHUNK_MAX / 2].to_vec();
            self.0.insert(upper[0], upper);
        }
    }

    pub(crate) fn remove(&mut self, item: Item) {
        let Some((&bound, chunk)) = self.0.range_mut(..=item).next_back() else { return };
        let Ok(position) = chunk.binary_search(&item) else { return };
        chunk.remove(position);
        if chunk.len() < CHUNK_MAX / 8 && bound != Item::default() || chunk.is_empty() {
            // The chunk before takes the rest.
            self.0.remove(&bound).into_iter().flatten().for_each(|item| self.insert(item));
        } else if chunk.capacity() - chunk.len() > GROWTH + GROWTH / 2 {
            *chunk = chunk.as_slice().to_vec();
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Item> {
        self.0.values().flatten().copied()
    }

    /// The items from `high` down to `low`.
    pub(crate) fn between(&self, low: Item, high: Item) -> impl Iterator<Item = Item> {
        let chunks = self.0.range(..=high).rev().map(|(_, chunk)| chunk);
        chunks
            .flat_map(move |chunk| {
                chunk[..chunk.partition_point(|number| *number <= high)].iter().rev()
            })
            .copied()
            .take_while(move |item| *item >= low)
    }
}

impl<Item: PartialEq> PartialEq for DenseSet<Item> {
    fn eq(&self, other: &Self) -> bool {
        self.0.values().flatten().eq(other.0.values().flatten())
    }
}

impl<Item: Eq> Eq for DenseSet<Item> {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn it_holds_the_same_items_as_a_tree_and_stays_dense() {
        for stride in [1, 4998, 1777] {
            let (mut dense, mut tree) = (DenseSet::default(), BTreeSet::new());
            for step in 0..2 * 4999_u32 {
                let item = step * stride % 4999;
                if tree.insert(item) {
                    dense.insert(item);
                } else {
                    tree.remove(&item);
                    dense.remove(item);
                }
                let (low, high) = (item.saturating_sub(70), item + 70);
                assert!(dense.between(low, high).eq(tree.range(low..=high).rev().copied()));
                assert!(dense.0.len() <= 2 + tree.len() / (CHUNK_MAX / 8));
            }
            assert!(dense.0.is_empty());
        }
    }
}
