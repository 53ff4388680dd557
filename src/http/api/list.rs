//! `GET /work/list`.
//!
//! Each read of the state is short, because `apply` waits for it. A filter that matches few jobs may
//! need many reads for one page, and the state changes between them. A page continues after a job's
//! number, which counts added jobs and never changes. So no job appears twice, and no job is missed
//! that exists and matches all the time. A job that changes meanwhile appears as it is when the
//! search reaches it.

use serde_json::value::{RawValue, to_raw_value};
use tokio::task::yield_now;

use crate::{
    http::{
        answer::{Failure, Reply},
        call::{Call, consistency},
        convert::{command, present::views},
    },
    node::{Consistency, ValueAtRevision},
    queue::{Filter, JobNumber, Order, Rev, State},
    wire::{Cursor, Freshness, Job, ListForm, ListOrder, ListResponse, PageQuery},
};

/// The most reads for one page: enough for a million jobs.
const READS_MAX: usize = 100;
/// The most bytes of one page's items; a single job may have more.
const PAGE_BYTES: usize = 8 << 20;

pub(super) async fn list(call: Call) -> Result<Reply, Failure> {
    let PageQuery { list: query, form, .. } = PageQuery::parse(call.query.as_deref())?;
    let (freshness, after, limit) = (query.freshness, query.after, query.limit as usize);
    let mut page =
        PageBuilder { after: after.map(|Cursor(number)| number), form, ..PageBuilder::new(limit) };
    let order = match form.order {
        ListOrder::Oldest => Order::OldestFirst,
        ListOrder::Newest => Order::NewestFirst,
    };
    let filter = Filter { order, ..command::filter(query) }.retrying(form.retrying);
    let rev = fill(&call, &mut page, filter, freshness).await?;
    let next = page.after.filter(|_| !page.is_at_end).map(|number| Cursor(number).to_string());
    let body = ListResponse { items: page.items, next, rev };
    Ok(Reply::ok(&body).at(rev).seen(freshness))
}

/// Fills a page with several reads. Returns the revision of the first read, which includes everything
/// done before the call.
async fn fill(
    call: &Call,
    page: &mut PageBuilder,
    mut filter: Filter,
    freshness: Freshness,
) -> Result<Rev, Failure> {
    let mut consistency = consistency(freshness);
    let mut first = None;
    for _ in 0..READS_MAX {
        let (after, limit, form) = (page.after, page.remaining(), page.form);
        let looked =
            |state: &State, filter: &Filter| views::listed(state, filter, after, limit, form);
        let handle = &call.server.handle;
        let looked = handle.search(consistency, call.hold, &mut filter, after, looked).await?;
        let ValueAtRevision { mut value, rev } = looked;
        let payloads = value.0.iter_mut().filter_map(|(_, seen)| views::payload_of(seen));
        if form.preview {
            handle.fill_truncated_payloads(payloads.collect()).await;
        } else if !form.brief {
            handle.fill_payloads(payloads).await?;
        }
        // This replica's state never goes back in time, so later reads are at least as fresh as the
        // first.
        consistency = Consistency::Stale;
        first.get_or_insert(rev);
        page.take(value, |job| call.shown(job));
        if page.is_over() {
            break;
        }
        yield_now().await;
    }
    Ok(first.expect("there is at least one read"))
}

/// The part of a page that is filled so far.
#[derive(Default)]
struct PageBuilder {
    limit: usize,
    form: ListForm,
    items: Vec<Box<RawValue>>,
    bytes: usize,
    /// The search has checked all jobs up to this number.
    after: Option<JobNumber>,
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

    /// Adds the jobs of one read, as long as the page has space for their bytes.
    fn take(
        &mut self,
        (seen, next): (Vec<(JobNumber, views::JobAtTime)>, Option<JobNumber>),
        shown: impl Fn(Job) -> Job,
    ) {
        for (number, seen) in seen {
            let job = if self.form.brief { views::brief(seen) } else { views::job(seen) };
            let item = to_raw_value(&shown(job)).expect("a job has string keys");
            let bytes = self.bytes + item.get().len();
            if bytes > PAGE_BYTES && !self.items.is_empty() {
                self.is_full = true;
                return;
            }
            (self.bytes, self.after) = (bytes, Some(number));
            self.items.push(item);
        }
        self.is_at_end = next.is_none();
        self.is_full = self.remaining() == 0;
        self.after = next.or(self.after);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        queue::{Add, ClockMs, Command, Entry, JobId, Stamp, WallMs},
        wire::AddRequest,
    };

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
        page.take(
            views::listed(state, &Filter::default(), page.after, page.remaining(), page.form),
            |job| job,
        );
    }

    #[test]
    fn a_page_is_full_at_its_limit_and_goes_on_from_there() {
        let state = state(&["a", "b", "c"]);
        let mut page = PageBuilder::new(2);
        look(&state, &mut page);
        assert!(page.is_full && !page.is_at_end);
        assert_eq!((page.items.len(), page.after), (2, Some(JobNumber(1))));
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
        assert_eq!((page.items.len(), page.after), (7, Some(JobNumber(6))));
        let mut rest = PageBuilder { after: page.after, ..PageBuilder::new(9) };
        look(&state, &mut rest);
        assert_eq!(rest.items.len(), 2);
        assert!(rest.items[0].get().contains(r#""work_id":"j7""#));
    }
}
