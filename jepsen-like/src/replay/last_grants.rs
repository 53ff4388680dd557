//! The last grants of shares and workers: they decide which share has its turn, and how many cores a worker uses.

use std::collections::{BTreeMap, BTreeSet};

use super::queue::JobAttributes;

/// The last grant of each share and job. Names are numbers.
#[derive(Debug, Default)]
pub(super) struct LastGrants {
    /// Whether any job has a share.
    pub(super) has_shares: bool,
    /// Whether some grants may be missing. Then no share's turn is certain, and no worker's free cores.
    pub(super) is_unclear: bool,
    /// By queue, priority and share: the revision of the last grant.
    served: BTreeMap<(Option<u32>, u64, Option<u32>), u64>,
    /// By job with cores: the worker that got it last.
    holders: BTreeMap<u32, u32>,
    /// By worker: its jobs with cores.
    pub(super) held: BTreeMap<u32, BTreeSet<u32>>,
}

impl LastGrants {
    /// Whether a share with a job ready since then certainly had its turn before the share of `job`. It did if the
    /// share of `job` was served since, and this one was not.
    pub(super) fn goes_first(
        &self,
        share: Option<u32>,
        job: &JobAttributes,
        ready_since: u64,
    ) -> bool {
        let served = |share| self.served.get(&(job.queue, job.priority, share)).copied();
        !self.is_unclear
            && served(job.share).is_some_and(|last| {
                ready_since < last && served(share).is_none_or(|its_last| its_last < last)
            })
    }

    /// A job is granted at this revision.
    pub(super) fn note_grant(
        &mut self,
        job: u32,
        traits: &JobAttributes,
        worker: Option<u32>,
        rev: u64,
    ) {
        if self.has_shares {
            self.served.insert((traits.queue, traits.priority, traits.share), rev);
        }
        if traits.needs.cores == 0 {
            return;
        }
        let Some(worker) = worker else {
            self.is_unclear = true;
            return;
        };
        if let Some(before) = self.holders.insert(job, worker)
            && let Some(held) = self.held.get_mut(&before)
        {
            held.remove(&job);
        }
        self.held.entry(worker).or_default().insert(job);
    }
}
