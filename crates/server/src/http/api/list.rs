//! `GET /work/list`.
//!
//! Each read of the state is short, because `apply` waits for it. A filter that matches few jobs may
//! need many reads for one page, and the state changes between them. A page continues after a job's
//! number, which counts added jobs and never changes. So no job appears twice, and no job is missed
//! that exists and matches all the time. A job that changes meanwhile appears as it is when the
//! search reaches it.
//!
//! Archived jobs count as the oldest. So a list has two parts, each with its own kind of cursor.

use std::time::Duration;

use serde_json::value::{RawValue, to_raw_value};
use state::{Filter, JobNumber, JobView, Order, Rev, State};
use tokio::{task::yield_now, time::Instant};
use wire::{ApiError, Code, Cursor, Job, ListForm, ListOrder, ListResponse, PageQuery};

use super::bulk::foreign_cursor;
use crate::{
    http::{
        call::{Call, consistency},
        convert::{command, present::views},
        reply::{Failure, Reply},
    },
    node::{ArchivePage, ArchivePosition, ArchiveSearch, Consistency, ValueAtRevision},
};

/// The most reads of the state for one page: enough for a million jobs.
const READS_MAX: usize = 100;
/// How long one page searches the archive.
const ARCHIVE_TIME: Duration = Duration::from_secs(2);
/// The most bytes of one page's items; a single job may have more.
const PAGE_BYTES: usize = 8 << 20;

pub(super) async fn list(call: Call) -> Result<Reply, Failure> {
    let PageQuery { list: query, form, .. } = PageQuery::parse(call.query.as_deref())?;
    call.filters_within(query.queue.as_ref())?;
    let has_archive = query.past.archived == Some(true);
    if !has_archive && matches!(query.after, Some(Cursor::Archive(_))) {
        return Err(foreign_cursor().into());
    }

    let freshness = query.freshness;
    let mut page =
        PageBuilder { after: query.after, form, ..PageBuilder::new(query.limit as usize) };
    let order = match form.order {
        ListOrder::Oldest => Order::OldestFirst,
        ListOrder::Newest => Order::NewestFirst,
    };
    let filter = Filter { order, restriction: call.restriction(), ..command::filter(query) };
    let filter = filter.retrying(form.retrying);

    let rev = if has_archive {
        fill_from_both(&call, &mut page, filter, consistency(freshness)).await?
    } else {
        fill_from_state(&call, &mut page, filter, consistency(freshness)).await?
    };
    let next = page.after.filter(|_| !page.is_at_end).map(|cursor| cursor.to_string());
    let body = ListResponse { items: page.items, next, rev };
    Ok(Reply::ok(&body).at(rev).seen(freshness))
}

/// Fills a page from the state and the archive, in the filter's order.
async fn fill_from_both(
    call: &Call,
    page: &mut PageBuilder,
    filter: Filter,
    consistency: Consistency,
) -> Result<Rev, Failure> {
    // After this read, the archive has the jobs that left the state before the call, and hides those that were erased.
    let rev = call.server.handle.read(consistency, call.hold, |_| ()).await?.rev;
    let is_in_archive = matches!(page.after, Some(Cursor::Archive(_)));

    if filter.order == Order::OldestFirst {
        if is_in_archive || page.after.is_none() {
            fill_from_archive(call, page, &filter).await?;
            if !page.continue_in_other_part() {
                return Ok(rev);
            }
        }
        fill_from_state(call, page, filter, Consistency::Stale).await?;
    } else {
        if !is_in_archive {
            fill_from_state(call, page, filter.clone(), Consistency::Stale).await?;
            if !page.continue_in_other_part() {
                return Ok(rev);
            }
        }
        fill_from_archive(call, page, &filter).await?;
    }
    Ok(rev)
}

/// Fills a page with several reads. Returns the revision of the first read, which includes everything
/// done before the call.
async fn fill_from_state(
    call: &Call,
    page: &mut PageBuilder,
    mut filter: Filter,
    mut consistency: Consistency,
) -> Result<Rev, Failure> {
    let mut first = None;
    for _ in 0..READS_MAX {
        let (after, limit, form) = (page.after_job(), page.remaining(), page.form);
        let looked =
            |state: &State, filter: &Filter| views::listed(state, filter, after, limit, form);
        let handle = &call.server.handle;
        let looked = handle.search(consistency, call.hold, &mut filter, after, looked).await?;
        let ValueAtRevision { value: (mut found, next), rev } = looked;
        let payloads = found.iter_mut().filter_map(|(_, seen)| views::payload_of(seen));
        if form.preview {
            handle.fill_truncated_payloads(payloads.collect()).await;
        } else if !form.brief {
            handle.fill_payloads(payloads).await?;
        }

        // This replica's state never goes back in time, so later reads are at least as fresh as the
        // first.
        consistency = Consistency::Stale;
        first.get_or_insert(rev);

        let (cursors, jobs) = for_wire(found, form);
        page.take(cursors, call.redact_job_and_relations(jobs).await?, next.map(Cursor::Job));
        if page.is_over() {
            break;
        }
        yield_now().await;
    }
    Ok(first.expect("there is at least one read"))
}

/// Converts the jobs of one read of the state, and returns them with their cursors.
fn for_wire(found: Vec<(JobNumber, views::JobAtTime)>, form: ListForm) -> (Vec<Cursor>, Vec<Job>) {
    let convert = if form.brief { views::brief_job } else { views::job };
    found.into_iter().map(|(number, seen)| (Cursor::Job(number), convert(seen))).unzip()
}

async fn fill_from_archive(
    call: &Call,
    page: &mut PageBuilder,
    filter: &Filter,
) -> Result<(), Failure> {
    let deadline = Instant::now() + ARCHIVE_TIME;
    let cursor = |position: ArchivePosition| Cursor::Archive(position.0);
    while !page.is_over() && Instant::now() < deadline {
        let after = match page.after {
            Some(Cursor::Archive(position)) => ArchivePosition(position),
            _ => ArchivePosition::start(filter.order),
        };
        let found = search_archive(call, filter, after, page.remaining()).await?;

        let convert = |(position, job)| (cursor(position), views::listed_archived(job, page.form));
        let (cursors, jobs) = found.jobs.into_iter().map(convert).unzip();
        page.take(cursors, call.redact_job_and_relations(jobs).await?, found.next.map(cursor));
    }
    Ok(())
}

/// Takes a step of a search in this server's archive. A response without the archive would look complete, so that is an error.
pub(super) async fn search_archive(
    call: &Call,
    filter: &Filter,
    after: ArchivePosition,
    limit: usize,
) -> Result<ArchivePage<JobView>, ApiError> {
    if !filter.may_match_archived() {
        return Ok(ArchivePage { jobs: Vec::new(), next: None });
    }
    let search = ArchiveSearch { filter: filter.clone(), after, limit };
    call.server.handle.search_archive(search).await.map_err(|reason| {
        let error = format!("This server can't search its archive: {reason}. Ask another server.");
        ApiError::new(Code::NotReady, error).with("retry_after_ms", 1000)
    })
}

/// The part of a page that is filled so far.
#[derive(Default)]
struct PageBuilder {
    limit: usize,
    form: ListForm,
    items: Vec<Box<RawValue>>,
    bytes: usize,
    /// The search has checked all jobs up to here.
    after: Option<Cursor>,
    is_full: bool,
    is_at_end: bool,
}

impl PageBuilder {
    fn new(limit: usize) -> Self {
        Self { limit, ..Self::default() }
    }

    fn remaining(&self) -> usize {
        self.limit - self.items.len()
    }

    fn is_over(&self) -> bool {
        self.is_full || self.is_at_end
    }

    /// The job of the state to continue after.
    fn after_job(&self) -> Option<JobNumber> {
        if let Some(Cursor::Job(number)) = self.after { Some(number) } else { None }
    }

    /// After the first part of a list: whether that is at its end, and the page has room for jobs of the other part.
    fn continue_in_other_part(&mut self) -> bool {
        let was_at_end = std::mem::take(&mut self.is_at_end);
        was_at_end && !self.is_full
    }

    /// Adds the jobs of one read, as long as the page has space for their bytes. `next` is where that read has stopped.
    fn take(&mut self, cursors: Vec<Cursor>, jobs: Vec<Job>, next: Option<Cursor>) {
        for (cursor, job) in cursors.into_iter().zip(jobs) {
            let item = to_raw_value(&job).expect("a job has string keys");
            let bytes = self.bytes + item.get().len();
            if bytes > PAGE_BYTES && !self.items.is_empty() {
                self.is_full = true;
                return;
            }
            (self.bytes, self.after) = (bytes, Some(cursor));
            self.items.push(item);
        }
        self.is_at_end = next.is_none();
        self.is_full = self.remaining() == 0;
        self.after = next.or(self.after);
    }
}

#[cfg(test)]
mod tests {
    use state::{Add, ClockMs, Command, Entry, JobId, Stamp, WallMs};
    use wire::AddRequest;

    use super::*;

    /// A state with jobs that have these payloads.
    fn state(payloads: &[&str]) -> State {
        let jobs = payloads.iter().enumerate().map(|(number, payload)| {
            let body = format!(r#"{{"payload":"{payload}"}}"#);
            let request = AddRequest::parse(body.as_bytes()).unwrap();
            command::new_job(JobId::parse(&format!("j{number}")).unwrap(), request)
        });
        let add = Command::Add(Add { jobs: jobs.collect() });
        let stamp = Stamp { clock: ClockMs(1), wall: WallMs(1) };
        let mut state = State::default();
        state.apply(Entry { stamp, commands: vec![add] });
        state
    }

    fn look(state: &State, page: &mut PageBuilder) {
        let filter = Filter::default();
        let (found, next) =
            views::listed(state, &filter, page.after_job(), page.remaining(), page.form);
        let (cursors, jobs) = for_wire(found, page.form);
        page.take(cursors, jobs, next.map(Cursor::Job));
    }

    #[test]
    fn a_page_is_full_at_its_limit_and_goes_on_from_there() {
        let state = state(&["a", "b", "c"]);
        let mut page = PageBuilder::new(2);
        look(&state, &mut page);
        assert!(page.is_full && !page.is_at_end);
        assert_eq!((page.items.len(), page.after_job()), (2, Some(JobNumber(1))));
        let mut rest = PageBuilder { after: page.after, ..PageBuilder::new(2) };
        look(&state, &mut rest);
        assert!(rest.is_at_end && rest.items[0].get().contains(r#""work_id":"j2""#));
    }

    #[test]
    fn a_page_of_all_there_is_is_the_last() {
        let mut page = PageBuilder::new(3);
        look(&state(&["a", "b", "c"]), &mut page);
        assert!(page.is_full && page.is_at_end);
    }

    // Situation: nine jobs of a mebibyte each. Claim: a page ends before the job that would exceed
    // its limit of bytes, and the next page begins with that job.
    #[test]
    fn a_page_ends_before_the_job_that_is_too_much() {
        let large = "x".repeat((1 << 20) - 2);
        let state = state(&[large.as_str(); 9]);
        let mut page = PageBuilder::new(9);
        look(&state, &mut page);
        assert!(page.is_full && !page.is_at_end);
        assert_eq!((page.items.len(), page.after_job()), (7, Some(JobNumber(6))));
        let mut rest = PageBuilder { after: page.after, ..PageBuilder::new(9) };
        look(&state, &mut rest);
        assert_eq!(rest.items.len(), 2);
        assert!(rest.items[0].get().contains(r#""work_id":"j7""#));
    }
}
