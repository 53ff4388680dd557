//! Counts the space that output takes, and chooses the job whose output is deleted next.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Add, Sub},
};

use crate::queue::{JobId, QueueName};

/// The unit in which file systems allocate space, bytes.
pub(super) const BLOCK_BYTES: u64 = 4 << 10;

/// An amount of disk space and of files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Usage {
    pub(super) bytes: u64,
    pub(super) files: u64,
}

impl Usage {
    pub(super) fn exceeds(self, limit: Self) -> bool {
        self.bytes > limit.bytes || self.files > limit.files
    }
}

impl Add for Usage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { bytes: self.bytes + other.bytes, files: self.files + other.files }
    }
}

impl Sub for Usage {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { bytes: self.bytes - other.bytes, files: self.files - other.files }
    }
}

/// One job's output, as eviction sees it.
#[derive(Debug, Clone)]
pub(super) struct Account {
    pub(super) queue: QueueName,
    /// The time of the last write, and the job.
    pub(super) key: (u64, JobId),
    pub(super) usage: Usage,
}

/// The order of eviction: the largest queue first, and there the job that has been silent longest.
#[derive(Debug, Default)]
pub(super) struct EvictionOrder {
    pub(super) total: Usage,
    queues: BTreeMap<QueueName, QueueAccounts>,
    by_bytes: BTreeSet<(u64, QueueName)>,
    by_files: BTreeSet<(u64, QueueName)>,
}

#[derive(Debug, Default)]
struct QueueAccounts {
    usage: Usage,
    unchecked: BTreeSet<(u64, JobId)>,
    /// The jobs that were failed or unfinished when it was their turn.
    needed: BTreeSet<(u64, JobId)>,
}

impl EvictionOrder {
    pub(super) fn insert(&mut self, Account { queue, key, usage }: Account) {
        self.total = self.total + usage;
        self.edit(&queue, |accounts| {
            accounts.usage = accounts.usage + usage;
            accounts.unchecked.insert(key);
        });
    }

    pub(super) fn remove(&mut self, Account { queue, key, usage }: &Account) {
        self.total = self.total - *usage;
        self.edit(queue, |accounts| {
            accounts.usage = accounts.usage - *usage;
            accounts.unchecked.remove(key);
            accounts.needed.remove(key);
        });
    }

    fn edit(&mut self, queue: &QueueName, edit: impl FnOnce(&mut QueueAccounts)) {
        let mut accounts = self.queues.remove(queue).unwrap_or_default();
        self.by_bytes.remove(&(accounts.usage.bytes, queue.clone()));
        self.by_files.remove(&(accounts.usage.files, queue.clone()));
        edit(&mut accounts);
        if !(accounts.unchecked.is_empty() && accounts.needed.is_empty()) {
            self.by_bytes.insert((accounts.usage.bytes, queue.clone()));
            self.by_files.insert((accounts.usage.files, queue.clone()));
            self.queues.insert(queue.clone(), accounts);
        }
    }

    /// The job to evict next. `None` if the total is within the limit. Jobs that are needed come last in their queue.
    pub(super) fn next(
        &mut self,
        limit: Usage,
        is_needed: impl Fn(&JobId) -> bool,
    ) -> Option<JobId> {
        let ranking = if self.total.bytes > limit.bytes { &self.by_bytes } else { &self.by_files };
        let (_, queue) = ranking.last().filter(|_| self.total.exceeds(limit))?;
        let QueueAccounts { unchecked, needed, .. } = self.queues.get_mut(queue)?;
        while unchecked.first().is_some_and(|(_, job)| is_needed(job)) {
            needed.extend(unchecked.pop_first());
        }
        unchecked.first().or(needed.first()).map(|(_, job)| job.clone())
    }

    /// Forgets which jobs are needed, because they may have completed since.
    pub(super) fn recheck_needs(&mut self) {
        for QueueAccounts { unchecked, needed, .. } in self.queues.values_mut() {
            unchecked.append(needed);
        }
    }
}
