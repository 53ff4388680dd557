//! Counts the space that output takes, and chooses the job whose output is deleted next.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Add, Sub},
};

use state::{JobId, QueueName};

/// The unit in which file systems allocate space, bytes.
pub(super) const BLOCK_BYTES: u64 = 4 << 10;

/// How many jobs may be checked again for each needed job that is evicted.
const CHECKS_PER_EVICTION: usize = 32;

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

/// The order of eviction: jobs that aren't needed come first. Within both kinds, the largest queue comes first, and there the job that
/// has been silent longest.
#[derive(Debug, Default)]
pub(super) struct EvictionOrder {
    pub(super) total: Usage,
    queues: BTreeMap<QueueName, QueueAccounts>,
    /// The queues by whether they have unchecked jobs, and then by size.
    by_bytes: BTreeSet<(bool, u64, QueueName)>,
    by_files: BTreeSet<(bool, u64, QueueName)>,
    /// How many more needed jobs may be evicted before all are checked again.
    evictions_until_recheck: usize,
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
        let old_rank = !accounts.unchecked.is_empty();
        self.by_bytes.remove(&(old_rank, accounts.usage.bytes, queue.clone()));
        self.by_files.remove(&(old_rank, accounts.usage.files, queue.clone()));
        edit(&mut accounts);
        let has_unchecked = !accounts.unchecked.is_empty();
        if has_unchecked || !accounts.needed.is_empty() {
            self.by_bytes.insert((has_unchecked, accounts.usage.bytes, queue.clone()));
            self.by_files.insert((has_unchecked, accounts.usage.files, queue.clone()));
            self.queues.insert(queue.clone(), accounts);
        }
    }

    /// The job to evict next. `None` if the total is within the limit.
    pub(super) fn next(
        &mut self,
        limit: Usage,
        is_needed: impl Fn(&JobId) -> bool,
    ) -> Option<JobId> {
        if !self.total.exceeds(limit) {
            return None;
        }
        if let Some(job) = self.next_unneeded(limit, &is_needed) {
            return Some(job);
        }
        // Jobs may have completed since their check.
        if self.evictions_until_recheck == 0 {
            self.recheck_needs();
            if let Some(job) = self.next_unneeded(limit, &is_needed) {
                return Some(job);
            }
            let needed: usize = self.queues.values().map(|accounts| accounts.needed.len()).sum();
            self.evictions_until_recheck = needed / CHECKS_PER_EVICTION;
        } else {
            self.evictions_until_recheck -= 1;
        }
        let (_, _, queue) = self.first_queue(limit)?;
        self.queues.get(queue)?.needed.first().map(|(_, job)| job.clone())
    }

    fn next_unneeded(
        &mut self,
        limit: Usage,
        is_needed: &impl Fn(&JobId) -> bool,
    ) -> Option<JobId> {
        while let Some((true, _, queue)) = self.first_queue(limit).cloned() {
            let mut found = None;
            self.edit(&queue, |QueueAccounts { unchecked, needed, .. }| {
                while unchecked.first().is_some_and(|(_, job)| is_needed(job)) {
                    needed.extend(unchecked.pop_first());
                }
                found = unchecked.first().map(|(_, job)| job.clone());
            });
            if found.is_some() {
                return found;
            }
        }
        None
    }

    fn first_queue(&self, limit: Usage) -> Option<&(bool, u64, QueueName)> {
        if self.total.bytes > limit.bytes { self.by_bytes.last() } else { self.by_files.last() }
    }

    /// Forgets which jobs are needed, because they may have completed since.
    pub(super) fn recheck_needs(&mut self) {
        let queues: Vec<QueueName> = self.queues.keys().cloned().collect();
        for queue in queues {
            self.edit(&queue, |QueueAccounts { unchecked, needed, .. }| unchecked.append(needed));
        }
    }
}
