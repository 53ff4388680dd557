//! Finished jobs: `GET /work/history`, and jobs that `GET /work/get` finds only in the archive. Each
//! node has its own archive, so archived jobs are marked, and no guarantee covers them.

use std::iter;

use state::{JobId, JobState, JobView, Limits, RetentionView, State};
use wire::{HistoryQuery, HistoryResponse, Job};

use crate::{
    http::{
        call::{Call, consistency},
        convert::present::views,
        reply::{Failure, Reply},
    },
    node::{ArchiveQuery, ArchiveUnavailable},
};

/// The most bytes of all jobs in a response; a single job may have more.
const HISTORY_BYTES: usize = 8 << 20;

pub(super) async fn history(call: Call) -> Result<Reply, Failure> {
    let query = HistoryQuery::parse(call.query.as_deref())?;
    let HistoryQuery { ref states, limit, freshness } = query;
    let handle = &call.server.handle;
    let restriction = call.restriction();
    let looked = |state: &State| {
        (state.history_within(restriction.as_ref(), states, limit), state.wall(), state.retention())
    };
    let view = handle.read(consistency(freshness), call.hold, looked).await?;
    let (mut kept, now, RetentionView { retention_ms, .. }) = view.value;
    // Failed jobs outlast a short retention, so the archive may have newer jobs.
    let outlasts = |job: &JobView| {
        retention_ms < Limits::default().retention_ms
            && job.state == JobState::Failed
            && job.finished_at.is_some_and(|at| at.0 + retention_ms < now.0)
    };
    let older = kept.split_off(kept.iter().position(outlasts).unwrap_or(kept.len()));
    let mut page = PageBuilder::with_limit(limit);
    page.extend(kept.into_iter().map(|job| (job, false)));
    let archived = page.fill_from_archive(&call, query.states, older).await;
    handle.fill_payloads(page.jobs.iter_mut().map(|(job, _)| &mut job.payload.bytes)).await?;
    let convert = |(job, is_archived)| {
        if is_archived { views::archived(job) } else { views::full_job(job, now) }
    };
    let body = HistoryResponse {
        count: page.jobs.len(),
        history: call
            .redact_job_and_relations(page.jobs.into_iter().map(convert).collect())
            .await?,
        archive_unavailable: archived.err().map(|unavailable| unavailable.to_string()),
        rev: view.rev,
    };
    Ok(Reply::ok(&body).at(view.rev).seen(freshness))
}

/// The jobs that a response has so far.
struct PageBuilder {
    /// Each with whether it is from the archive.
    jobs: Vec<(JobView, bool)>,
    bytes: usize,
    limit: usize,
    is_full: bool,
}

impl PageBuilder {
    fn with_limit(limit: usize) -> Self {
        Self { jobs: vec![], bytes: 0, limit, is_full: false }
    }

    /// Adds the jobs that fit. After the first job that doesn't fit, none does, so that the history has no gaps.
    fn extend(&mut self, jobs: impl IntoIterator<Item = (JobView, bool)>) {
        for job in jobs {
            self.bytes += views::bytes_of(&job.0);
            self.is_full |= self.jobs.len() >= self.limit;
            self.is_full |= self.bytes > HISTORY_BYTES && !self.jobs.is_empty();
            if self.is_full {
                return;
            }
            self.jobs.push(job);
        }
    }

    /// Adds archived jobs, merged with the `older` jobs of the state.
    async fn fill_from_archive(
        &mut self,
        call: &Call,
        states: Vec<JobState>,
        older: Vec<JobView>,
    ) -> Result<(), ArchiveUnavailable> {
        if self.is_full || self.jobs.len() == self.limit {
            return Ok(());
        }
        // A job that left the state after it was read is in both.
        let kept = self.jobs.iter().map(|(job, _)| job).chain(&older);
        let query = ArchiveQuery {
            states,
            restriction: call.restriction(),
            except: kept.map(|job| (job.number, job.id.clone())).collect(),
            limit: self.limit - self.jobs.len(),
            bytes_max: HISTORY_BYTES.saturating_sub(self.bytes),
        };
        let mut older = older.into_iter().map(|job| (job, false)).peekable();
        let archived = call.server.handle.archived_history(query).await.map(|archived| {
            for job in archived {
                self.extend(iter::from_fn(|| {
                    older.next_if(|entry| entry.0.finished_at >= job.finished_at)
                }));
                self.extend([(job, true)]);
            }
        });
        self.extend(older);
        archived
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
