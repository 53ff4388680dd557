//! `queue add --batch`: adds a file of jobs as the children of one job, and waits for them.

use std::{fmt::Display, sync::Arc, time::Duration};

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use quorate_client::{Answer, ClientError};
use state::JobId;
use tokio::{task::spawn_blocking, time::Instant};
use wire::{AddChildrenResponse, ChildCounts, Code};

use super::get;
use crate::{
    cli::{
        base::{Exit, Failure},
        input::child_items::{ChildItems, ChildPage},
        output::{
            child_rows,
            report::{CommandOutput, Table, jobs, print_stderr},
        },
        session::Session,
    },
    worker::script::is_full,
};

/// How often the progress bar of `--wait` is updated.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// The message of the progress bar once a page has found no space.
const WAITING: &str = "added as space becomes free";

/// A batch with its items.
pub(super) struct JobBatch<'a> {
    pub(super) session: &'a Session,
    pub(super) id: JobId,
    pub(super) items: Arc<ChildItems>,
}

impl JobBatch<'_> {
    pub(super) async fn run(self, wait: Option<Duration>) -> Result<Exit, Failure> {
        let message = format!("interrupted. The same command continues batch {}", self.id);
        tokio::select! {
            ended = self.add_and_wait(wait) => ended,
            _ = tokio::signal::ctrl_c() => Err(Failure::new(Exit::INTERRUPTED, "interrupted", message)),
        }
    }

    async fn add_and_wait(&self, wait: Option<Duration>) -> Result<Exit, Failure> {
        let response = self.add().await?;
        if let Some(wait) = wait {
            return self.wait(wait).await;
        }
        let line = format!("batch {} has {}", self.id, jobs(self.items.total.into()));
        let table = Table { header: vec![], rows: vec![vec![line.into()]] };
        let plain = vec![self.id.to_string()];
        self.session
            .end(&CommandOutput { json: response.body, items: None, plain, table }, Exit::OK)
    }

    /// Sends the items that the batch lacks, and returns the last response.
    async fn add(&self) -> Result<Answer<AddChildrenResponse>, Failure> {
        let Self { session, id, items } = self;
        let mut page = ChildPage { queue: items.queue.clone(), ..items.empty_page(id.clone()) };
        // Without its first item, the batch would make a new queue public. A full queue isn't new.
        let first = items.page_at(0)?.into_iter().next();
        page.items.extend(first.filter(|item| item.get().contains(r#""private":true"#)));
        let mut response = session.client.add_children(&page).await;
        if matches!(&response, Err(ClientError::Api(error)) if error.code == Code::QueueFull) {
            page.items.clear();
            response = session.client.add_children(&page).await;
        }
        let mut response = response?;
        let progress = self.progress_bar("added").with_position(response.value.added.into());
        let mut next = None;
        while response.value.added < items.total {
            page.offset = response.value.added;
            page.items = match next {
                Some((offset, Ok(prepared))) if offset == page.offset => prepared?,
                _ => items.page_at(page.offset)?,
            };
            let end = page.offset + u32::try_from(page.items.len()).unwrap_or_default();
            let items = Arc::clone(items);
            let prepared = spawn_blocking(move || items.page_at(end));
            response =
                self.send(&page, &progress).await.map_err(|error| self.explained(&page, error))?;
            progress.set_position(response.value.added.into());
            if response.value.added < end {
                record_waiting(&progress, &"a queue has reached its limits");
            }
            next = Some((end, prepared.await));
        }
        Ok(response)
    }

    /// Repeats a page that finds no space, for as long as the batch's own children may free some.
    async fn send(
        &self,
        page: &ChildPage,
        progress: &ProgressBar,
    ) -> Result<Answer<AddChildrenResponse>, ClientError> {
        let (client, mut earlier) = (&self.session.client, None::<ChildCounts>);
        loop {
            // The client itself repeats the call with pauses, until `--timeout`.
            let error = match client.add_children(page).await {
                Err(error) if is_full(&error) => error,
                response => return response,
            };
            let counts = client.get(&self.id, Duration::ZERO).await.ok();
            let counts = counts
                .and_then(|response| response.value.children)
                .map(|children_summary| children_summary.counts);
            // Without the scope `read`: a queue only refuses the page while a child is unfinished.
            if !counts.map_or(!error.is_shortage(), |child_counts| {
                child_counts.unfinished > 0 || earlier != counts
            }) {
                return Err(error);
            }
            record_waiting(progress, &error);
            earlier = counts;
        }
    }

    /// Adds to an error how many jobs were added, and how to continue.
    fn explained(&self, page: &ChildPage, error: ClientError) -> Failure {
        let Self { id, items, .. } = self;
        let (added, total) = (page.offset, items.total);
        let is_final = matches!(&error, ClientError::Api(api_error) if matches!(api_error.code, Code::WrongState | Code::InvalidArgument | Code::IdConflict | Code::Forbidden));
        let advice = if is_final { "" } else { ". The same command continues it" };
        let failure =
            items.failure_of(page, error).with("added", added).with("work_id", id.as_str());
        failure.map_message(|why| format!("{why}\nbatch {id} has {added} of {total} jobs{advice}"))
    }

    async fn wait(&self, wait: Duration) -> Result<Exit, Failure> {
        let (progress, began) = (self.progress_bar("finished"), Instant::now());
        let interval = if progress.is_hidden() { wait } else { REFRESH_INTERVAL };
        let client = self.session.client.clone().without_attempt_warnings();
        let response = loop {
            let left = wait.saturating_sub(began.elapsed());
            let response = client.get(&self.id, left.min(interval)).await?;
            if response.value.job.state.is_terminal() || began.elapsed() >= wait {
                break response;
            }
            if let Some(counts) =
                response.value.children.map(|children_summary| children_summary.counts)
            {
                progress.set_position((counts.added - counts.unfinished).into());
                progress.set_message(format!("finished, {} unsuccessful", counts.unsuccessful()));
            }
        };
        drop(progress);
        let (id, job) = (&self.id, &response.value.job);
        let exit = Exit::from_job(job);
        if let Some(set) = &response.value.children
            && exit != Exit::OK
            && !self.session.style.is_json()
        {
            let (state, counts) = (job.state.as_str(), child_rows::summary_line(&set.counts));
            let state = if job.state.is_terminal() { state } else { "unfinished" };
            print_stderr(&format!(
                "batch {id} ({state}) has {counts}; see `queue children {id}`\n"
            ));
        }
        self.session
            .end(&CommandOutput { plain: vec![id.to_string()], ..get::report(&response) }, exit)
    }

    /// Shows the progress on stderr, if that is a terminal.
    fn progress_bar(&self, message: &'static str) -> ProgressBar {
        let style = ProgressStyle::with_template("{bar:32} {pos} of {len} jobs {msg}  {eta} left");
        ProgressBar::new(self.items.total.into())
            .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
            .with_message(message)
            .with_finish(ProgressFinish::AndClear)
    }
}

/// Says once why the jobs are added more slowly.
fn record_waiting(progress: &ProgressBar, reason: &dyn Display) {
    if progress.message() != WAITING {
        progress.set_message(WAITING);
        progress.suspend(|| print_stderr(&format!("note: waiting for space: {reason}\n")));
    }
}
