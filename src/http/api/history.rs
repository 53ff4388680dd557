//! Finished jobs: `GET /work/history`, and jobs that `GET /work/get` finds only in the archive. Each
//! node has its own archive, so archived jobs are marked, and no guarantee covers them.

use std::collections::BTreeMap;

use crate::{
    http::{
        answer::{Failure, Reply},
        call::{Call, consistency},
        convert::present::views,
    },
    node::{ArchiveQuery, ArchiveUnavailable},
    queue::{JobId, JobNumber, JobState, JobView, State},
    wire::{HistoryQuery, HistoryResponse, Job},
};

/// The most bytes of all jobs in a response; a single job may have more.
const HISTORY_BYTES: usize = 8 << 20;

pub(super) async fn history(call: Call) -> Result<Reply, Failure> {
    let query = HistoryQuery::parse(call.query.as_deref())?;
    let HistoryQuery { ref states, limit, freshness } = query;
    let handle = &call.server.handle;
    let looked = |state: &State| (state.history(states, limit), state.wall());
    let view = handle.read(consistency(freshness), call.hold, looked).await?;
    let (mut kept, now) = view.value;
    let mut page = PageBuilder::of(limit);
    kept.retain(|job| page.takes(job));
    handle.fill_payloads(kept.iter_mut().map(|job| &mut job.payload.bytes)).await?;
    page.jobs.extend(kept.into_iter().map(|job| views::whole(job, now)));
    let archived = page.fill_from_archive(&call, query.states).await;
    let body = HistoryResponse {
        count: page.jobs.len(),
        history: page.jobs.into_iter().map(|job| call.shown(job)).collect(),
        archive_unavailable: archived.err().map(|unavailable| unavailable.to_string()),
        rev: view.rev,
    };
    Ok(Reply::ok(&body).at(view.rev).seen(freshness))
}

/// The jobs that a response has so far.
struct PageBuilder {
    jobs: Vec<Job>,
    shown: BTreeMap<JobNumber, JobId>,
    bytes: usize,
    limit: usize,
    is_full: bool,
}

impl PageBuilder {
    fn of(limit: usize) -> Self {
        Self { jobs: vec![], shown: BTreeMap::new(), bytes: 0, limit, is_full: false }
    }

    /// Whether a job fits. After the first job that doesn't fit, none does, so that the history has no
    /// gaps.
    fn takes(&mut self, job: &JobView) -> bool {
        self.bytes += views::bytes_of(job);
        self.is_full |= self.shown.len() >= self.limit;
        self.is_full |= self.bytes > HISTORY_BYTES && !self.shown.is_empty();
        if !self.is_full {
            self.shown.insert(job.number, job.id.clone());
        }
        !self.is_full
    }

    async fn fill_from_archive(
        &mut self,
        call: &Call,
        states: Vec<JobState>,
    ) -> Result<(), ArchiveUnavailable> {
        if self.is_full || self.jobs.len() == self.limit {
            return Ok(());
        }
        let wanted = ArchiveQuery {
            states,
            // A job that left the state after it was read is in both, so skip the jobs that are already
            // shown.
            except: self.shown.clone(),
            limit: self.limit - self.jobs.len(),
            bytes_max: HISTORY_BYTES.saturating_sub(self.bytes),
        };
        let archived = call.server.handle.archived_history(wanted).await?.into_iter();
        let fitting: Vec<JobView> = archived.filter(|job| self.takes(job)).collect();
        self.jobs.extend(fitting.into_iter().map(views::archived));
        Ok(())
    }
}

/// Searches for the complete job in the archive when the state has only a tombstone (`left`) or nothing.
/// The tombstone says exactly how the job ended, so an archived job that ended otherwise is an earlier
/// job with the same id.
pub(super) async fn found_in_archive(call: &Call, id: &JobId, left: Option<Job>) -> Option<Job> {
    let found = call.server.handle.archived(id).await.ok().flatten();
    match (left, found) {
        (None, found) => found.map(views::archived),
        (Some(tombstone), Some(job)) if ended_as(&tombstone, &job) => {
            Some(Job { token: tombstone.token, ..views::archived(job) })
        }
        (left, _) => left,
    }
}

fn ended_as(tombstone: &Job, job: &JobView) -> bool {
    let token = job.attempts.last().map(|attempt| attempt.token);
    (tombstone.state, tombstone.token) == (job.state, token)
}
