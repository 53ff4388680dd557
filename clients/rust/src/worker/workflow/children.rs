//! Child jobs: a workflow adds them in pages, waits for them, and reads their outcomes.

use std::{
    collections::{BTreeMap, VecDeque},
    marker::PhantomData,
    sync::Arc,
    time::Duration,
};

use data_encoding::HEXLOWER;
use ring::digest::{Context, SHA256};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::{
    call::Call,
    run::{Counted, suspended},
    step::STOPPING,
    turn::{RETRY_DELAY, Turn},
    wait::Awaited,
};
use crate::{
    Claimed, Failure, StepError, Task,
    wire::queue::{CHILDREN_MAX, OutcomeKind, StepName},
    wire::{
        AddChildrenRequest, AddRequest, BATCH_ITEMS_MAX, ChildCounts, ChildRow, ChildState,
        ChildrenQuery, ChildrenValue, PAGE_MAX,
    },
};

/// A page ends once its payloads have this many bytes.
const PAGE_BYTES: usize = 1 << 20;
/// How long a parent is released if there is no space for its children.
const FULL_DELAY: Duration = Duration::from_secs(5);

/// The finished children of [`Claimed::children`].
#[derive(Debug)]
pub struct Children<Output> {
    job: Claimed,
    name: StepName,
    counts: ChildCounts,
    /// Whether this run has other items than the run that added the children.
    is_mismatched: bool,
    rows: VecDeque<ChildRow>,
    /// The query of the next page; `None` after the last page.
    query: Option<ChildrenQuery>,
    output: PhantomData<fn() -> Output>,
}

/// The jobs of a set.
struct Items {
    name: StepName,
    jobs: Vec<AddRequest>,
    total: u32,
    digest: Option<String>,
}

impl Claimed {
    /// Runs a child job, suspends this job until it has ended, and returns its result. A replay ignores `args`.
    ///
    /// # Errors
    /// A failure with a [`StepError`] if the child was unsuccessful.
    pub async fn call<Args: Serialize + Sync, Output: DeserializeOwned>(
        &self,
        name: &str,
        task: Task<Args, Output>,
        args: &Args,
    ) -> Result<Output, Failure> {
        let job = task.request(args).map_err(|error| self.misuse(error.to_string()))?;
        self.results(name, vec![job], None).await?.pop().ok_or_else(suspended)
    }

    /// Like [`Claimed::call`], for many children in parallel. Returns their results in order. Every run must pass the same items.
    pub async fn gather<Args: Serialize + Sync, Output: DeserializeOwned>(
        &self,
        name: &str,
        task: Task<Args, Output>,
        items: &[Args],
    ) -> Result<Vec<Output>, Failure> {
        let jobs: Result<Vec<_>, _> = items.iter().map(|args| task.request(args)).collect();
        let jobs = jobs.map_err(|error| self.misuse(error.to_string()))?;
        let digest = digest_of(&jobs);
        self.results(name, jobs, Some(digest)).await
    }

    /// Like [`Claimed::gather`], for jobs with their own options. It also returns if children have failed. After the timeout, it
    /// cancels the children and returns `None`. `Duration::MAX` means no timeout.
    pub async fn children<Output>(
        &self,
        name: &str,
        jobs: Vec<AddRequest>,
        timeout: Duration,
    ) -> Result<Option<Children<Output>>, Failure> {
        let digest = digest_of(&jobs);
        let (call, children) = self.run_children(name, jobs, Some(digest), timeout).await?;
        call.deliver(children.as_ref().is_none_or(|children| children.counts.unsuccessful() > 0))
            .await;
        Ok(children)
    }

    async fn results<Output: DeserializeOwned>(
        &self,
        name: &str,
        jobs: Vec<AddRequest>,
        digest: Option<String>,
    ) -> Result<Vec<Output>, Failure> {
        let (call, children) =
            self.run_children::<Output>(name, jobs, digest, Duration::MAX).await?;
        let no_timeout =
            || self.misuse(format!("{name} timed out in an earlier run, but has no timeout"));
        let rows = children.ok_or_else(no_timeout)?.completed_rows().await;
        call.deliver(rows.is_err()).await;
        rows?.iter().map(|row| self.result_of(name, row)).collect()
    }

    async fn run_children<Output>(
        &self,
        name: &str,
        jobs: Vec<AddRequest>,
        digest: Option<String>,
        timeout: Duration,
    ) -> Result<(Call<'_>, Option<Children<Output>>), Failure> {
        let too_many = || {
            self.misuse(format!(
                "{name} may have at most {CHILDREN_MAX} jobs: let its children gather jobs"
            ))
        };
        let total = u32::try_from(jobs.len())
            .ok()
            .filter(|number| *number <= CHILDREN_MAX)
            .ok_or_else(too_many)?;
        let (call, history) = self.begin(OutcomeKind::Wait, name).await?;
        let (earlier, awaited) = (history.waits.get(&call.name), Awaited::within(timeout));
        let items = Arc::new(Items { name: call.name.clone(), jobs, total, digest });
        if !earlier.is_some_and(|saved_wait| saved_wait.read) {
            call.add_children(&items, earlier.is_none().then_some(0)).await?;
        }
        let Some(value) = call.wait(history, awaited).await? else { return Ok((call, None)) };
        let value: ChildrenValue = serde_json::from_str(value.get()).map_err(|_| {
            self.misuse(format!(
                "{name} is the name of a sleep or a receive: give the children another name"
            ))
        })?;
        let query = ChildrenQuery {
            name: Some(call.name.clone()),
            limit: Some(PAGE_MAX),
            token: Some(self.token),
            ..ChildrenQuery::default()
        };
        let digests = value.digest.as_ref().zip(items.digest.as_ref());
        let children = Children {
            job: self.clone(),
            name: call.name.clone(),
            counts: value.counts,
            is_mismatched: value.counts.total != total
                || digests.is_some_and(|(old, new)| old != new),
            query: value.items.is_none().then_some(query),
            rows: value.items.unwrap_or_default().into(),
            output: PhantomData,
        };
        Ok((call, Some(children)))
    }

    /// An unreadable result fails the job. It isn't a [`StepError`], because the child has succeeded.
    fn result_of<Output: DeserializeOwned>(
        &self,
        name: &str,
        row: &ChildRow,
    ) -> Result<Output, Failure> {
        let unreadable = |why: &str| {
            self.misuse(format!("the result of child {} of {name} can't be read: {why}", row.index))
        };
        if let Some(reason) = &row.omitted_reason {
            return Err(self.misuse(format!("the results of {name} can't be read: {reason}")));
        }
        serde_json::from_str(row.result.get()).map_err(|error| unreadable(&error.to_string()))
    }
}

impl<Output> Children<Output> {
    /// The number of children in each state.
    pub fn counts(&self) -> ChildCounts {
        self.counts
    }

    /// The next child's outcome, in the order of the input. A restricted access token gets only the children in its queues.
    pub async fn next(&mut self) -> Result<Option<ChildRow>, Failure> {
        let job = &self.job;
        if self.is_mismatched {
            return Err(job.misuse(format!(
                "the jobs of {} differ from those of an earlier run. Restore the earlier code. Jobs that vary between runs must \
                 be computed in a step",
                self.name
            )));
        }
        while self.rows.is_empty()
            && let Some(query) = self.query.take()
        {
            let _reading = Counted::new(job, |state| &mut state.reading);
            let page = job.repeat(|| job.api().children(&job.work_id, &query)).await?;
            let page = page.map_err(|error| job.abort(error.into()))?;
            self.query = page.next.map(|after| ChildrenQuery { after: Some(after), ..query });
            self.rows = page.items.into();
        }
        Ok(self.rows.pop_front())
    }

    /// The remaining rows, or the error of the first unsuccessful child.
    async fn completed_rows(mut self) -> Result<Vec<ChildRow>, Failure> {
        let (mut rows, ChildCounts { total, .. }) = (Vec::new(), self.counts);
        let summary = format!(
            "{} of the {total} children of {} didn't complete",
            self.counts.unsuccessful(),
            self.name
        );
        while let Some(row) = self.next().await? {
            if row.state != ChildState::Completed {
                let message = row.error.unwrap_or_else(|| row.state.as_str().to_owned());
                return Err(StepError::failure(&summary, &self.name, message));
            }
            rows.push(row);
        }
        let hidden = "a child is outside the queues of this access token";
        if self.counts.unsuccessful() > 0 {
            return Err(StepError::failure(&summary, &self.name, hidden.to_owned()));
        }
        if rows.len() < total as usize {
            return Err(self.job.misuse(format!(
                "the results of {} are incomplete: {hidden}, or was already read",
                self.name
            )));
        }
        Ok(rows)
    }
}

impl<Output: DeserializeOwned> Children<Output> {
    /// The results of all children, or a failure with the [`StepError`] of the first unsuccessful child.
    pub async fn results(self) -> Result<Vec<Output>, Failure> {
        let (job, name) = (self.job.clone(), self.name.clone());
        self.completed_rows().await?.iter().map(|row| job.result_of(name.as_str(), row)).collect()
    }

    /// The result in the row of a completed child.
    pub fn result(&self, row: &ChildRow) -> Result<Output, Failure> {
        self.job.result_of(self.name.as_str(), row)
    }
}

impl Call<'_> {
    /// Adds the missing children. Without an offset, it first asks how many exist.
    async fn add_children(
        &self,
        items: &Arc<Items>,
        mut offset: Option<u32>,
    ) -> Result<(), Failure> {
        let _idle = self.idle();
        while !self.job.state(|state| state.has_ended) {
            let items = Arc::clone(items);
            match self.job.in_turn(move |turn| turn.add_page(items, offset)).await? {
                Some((added, total)) if added >= total => return Ok(()),
                Some((added, _)) => offset = Some(added),
                None => self.job.until(RETRY_DELAY, |state| state.has_ended).await,
            }
        }
        Err(suspended())
    }
}

impl Turn {
    /// Returns the number of added children and the total. If they don't fit, it releases the job, because they may need its slot.
    async fn add_page(
        mut self,
        items: Arc<Items>,
        offset: Option<u32>,
    ) -> Result<Option<(u32, u32)>, Failure> {
        let job = &self.job.clone();
        if !self.flush(false).await? {
            // In a shortage, the servers accept the saves of a job that has an unread set.
            let empty = items.page(job, None);
            job.write(|| job.api().add_children(&empty)).await?;
            if !self.flush(true).await? {
                return Ok(None);
            }
        }
        job.check()?;
        let page = items.page(job, offset);
        let response = job.write(|| job.api().add_children(&page)).await?;
        let release = match &response {
            None => Some(("no space for its children", FULL_DELAY)),
            Some(response) => (response.added < response.total && job.is_draining())
                .then_some((STOPPING, Duration::ZERO)),
        };
        if let Some((reason, delay)) = release
            && self.may_release().await?
        {
            self.release(reason, Some(delay)).await?;
        }
        Ok(response.map(|response| (response.added, response.total)))
    }
}

impl Items {
    fn page(&self, job: &Claimed, offset: Option<u32>) -> AddChildrenRequest<&AddRequest> {
        let rest = offset.and_then(|offset| self.jobs.get(offset as usize..)).unwrap_or_default();
        let mut bytes = 0;
        let items = rest.iter().take(BATCH_ITEMS_MAX).take_while(|item| {
            let fits = bytes < PAGE_BYTES;
            bytes += item.payload.as_ref().map_or(0, |payload| payload.get().len());
            fits
        });
        AddChildrenRequest {
            work_id: job.work_id.clone(),
            token: Some(job.token),
            name: Some(self.name.clone()),
            total: self.total,
            digest: self.digest.clone(),
            offset: offset.unwrap_or(0),
            items: items.collect(),
            queue: None,
        }
    }
}

/// A hash of the jobs' types and payloads. The order of keys doesn't matter, because that of a `HashMap` differs between runs.
fn digest_of(jobs: &[AddRequest]) -> String {
    fn sorted(value: Value) -> Value {
        match value {
            Value::Array(items) => items.into_iter().map(sorted).collect(),
            Value::Object(fields) => {
                let fields: BTreeMap<_, _> = fields.into_iter().collect();
                fields.into_iter().map(|(key, field)| (key, sorted(field))).collect()
            }
            other => other,
        }
    }
    let mut hash = Context::new(&SHA256);
    for job in jobs {
        let payload = job.payload.as_ref().map_or("{}", |payload| payload.get());
        let payload = serde_json::from_str(payload)
            .map_or_else(|_| payload.to_owned(), |value| sorted(value).to_string());
        let work_type = job.work_type.as_ref().map_or("default", |work_type| work_type.as_str());
        hash.update(format!("{work_type}\n{payload}\n").as_bytes());
    }
    HEXLOWER.encode(&hash.finish().as_ref()[..16])
}
