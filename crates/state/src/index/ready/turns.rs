//! The order in which the shares of each queue are served.

use imbl::OrdMap;

use crate::{
    QueueName, ShareName,
    read::weight::{EstimateFootprint, StateFootprint, TURNS_OF_QUEUE},
};

/// A share with its queue and its priority (as [`ClaimOrderKey::inverse_priority`](crate::model::job::ClaimOrderKey::inverse_priority)).
pub(crate) type ShareKey = (QueueName, u8, Option<ShareName>);

/// The turns of the shares with ready jobs. The jobs without a share get a turn when one of them is served beside shares.
/// They can't be derived from the jobs, so snapshots store them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ShareRoundRobin {
    /// The turn of the next share that goes to the end of a line.
    pub(crate) next: u64,
    /// By queue, so that a purge takes all of a queue at once. None is empty.
    turns_by_queue: OrdMap<QueueName, QueueShareRoundRobin>,
    pub(crate) size: StateFootprint,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct QueueShareRoundRobin {
    turns: OrdMap<(u8, Option<ShareName>), u64>,
    size: StateFootprint,
}

impl ShareRoundRobin {
    pub(super) fn get(&self, (queue, inverse_priority, share): &ShareKey) -> Option<u64> {
        self.turns_by_queue.get(queue)?.turns.get(&(*inverse_priority, share.clone())).copied()
    }

    /// All turns, in the order of their keys.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (ShareKey, u64)> {
        self.turns_by_queue.iter().flat_map(|(queue, given)| {
            let turns = given.turns.iter();
            turns.map(|((inverse_priority, share), turn)| {
                ((queue.clone(), *inverse_priority, share.clone()), *turn)
            })
        })
    }

    /// Moves a share to the end of its line. Returns the new turn.
    pub(super) fn move_to_back(&mut self, key: ShareKey) -> u64 {
        let turn = self.next;
        self.next += 1;
        self.set(key, turn);
        turn
    }

    pub(super) fn set(&mut self, key: ShareKey, turn: u64) {
        let (size, (queue, inverse_priority, share)) = (key.weigh(), key);
        let given = self.turns_by_queue.entry(queue).or_default();
        let size = if given.turns.is_empty() { size + TURNS_OF_QUEUE } else { size };
        if given.turns.insert((inverse_priority, share), turn).is_none() {
            given.size += size;
            self.size += size;
        }
    }

    pub(super) fn remove(&mut self, key: &ShareKey) {
        let (queue, inverse_priority, share) = key;
        let Some(given) = self.turns_by_queue.get_mut(queue) else { return };
        if given.turns.remove(&(*inverse_priority, share.clone())).is_some() {
            given.size -= key.weigh();
            self.size -= key.weigh();
        }
        if given.turns.is_empty() {
            drop(self.take(queue));
        }
    }

    /// Removes the turns of a queue at once. Each step of the returned iterator frees one of them.
    pub(super) fn take(&mut self, queue: &QueueName) -> impl Iterator<Item = ()> + use<> {
        let mut taken = self.turns_by_queue.remove(queue).unwrap_or_default();
        self.size -= taken.size;
        // `OrdMap::into_iter` walks the whole tree before it returns the first item.
        std::iter::from_fn(move || {
            let last = taken.turns.get_max()?.0.clone();
            taken.turns.remove(&last).map(drop)
        })
    }
}
