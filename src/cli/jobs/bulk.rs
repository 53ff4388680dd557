//! Applies one action to all jobs that match a filter, in batches.

use std::{cell::Cell, collections::BTreeSet, io::IsTerminal as _};

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use quorate_client::{ClientError, ListRequest};
use state::{JOBS_AT_ONCE, JobId, JobState, MADE_BYTES_MAX};
use wire::{
    BATCH_ITEMS_MAX, BulkRequest, BulkResponse, BulkSelection, BulkVerb, Code, Cursor, JobChanges,
    JobFilter,
};

use crate::cli::{
    base::{Exit, Failure},
    input::filter::FilterArgs,
    output::{
        pages::page_size,
        report::{CommandOutput, Table, jobs, print_stderr},
    },
    session::Session,
};

/// The most jobs that a filter may match without `--limit` or `--all`.
const UNCONFIRMED_MAX: u64 = 100;
/// The most ids that a dry run shows.
const NAMED_MAX: usize = 10;

/// How many of the matching jobs to process.
#[derive(Debug, Clone, Copy, Args)]
pub(super) struct JobLimitArgs {
    /// Process at most this many jobs, oldest first. More than 100 matching jobs require this or --all.
    #[arg(long, value_name = "N", requires = "filter", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Process all matching jobs.
    #[arg(long, requires = "filter", conflicts_with = "limit")]
    all: bool,
}

impl JobLimitArgs {
    /// Returns the maximum number of jobs. Fails if the user gave none, and too many match.
    pub(super) async fn maximum(
        self,
        session: &Session,
        bulk: &BulkOperation,
        is_dry: bool,
    ) -> Result<u64, Failure> {
        if let Some(limit) = self.limit {
            return Ok(limit);
        }
        if self.all || is_dry {
            return Ok(u64::MAX);
        }

        if bulk.matches_more_than(session, UNCONFIRMED_MAX).await? {
            return Err(Failure::usage(format!(
                "more than {UNCONFIRMED_MAX} jobs match, so none was {}. Add --all or --limit N; --dry-run counts them",
                bulk.done()
            )));
        }
        Ok(UNCONFIRMED_MAX)
    }
}

/// One job, several jobs, or those that match a filter. A command that flattens this needs the group
/// [`crate::cli::input::filter::job_or_filter`].
#[derive(Debug, Args)]
pub(super) struct SelectionArgs {
    /// Id of the job.
    #[arg(value_name = "ID", value_parser = JobId::parse,
          conflicts_with_all = ["filter", "limit", "all"])]
    pub(super) work_id: Option<JobId>,
    /// Ids of further jobs.
    #[arg(value_name = "MORE", value_parser = JobId::parse)]
    pub(super) more: Vec<JobId>,
    #[command(flatten)]
    pub(super) amount: JobLimitArgs,
    /// Only print how many jobs match; change nothing.
    #[arg(long, requires = "filter")]
    pub(super) dry_run: bool,
    #[command(flatten)]
    pub(super) which: FilterArgs,
}

/// An action, and the jobs that it applies to.
#[derive(Debug, Clone)]
pub(super) struct BulkOperation {
    /// The action.
    pub(super) verb: BulkVerb,
    /// The filter.
    pub(super) filter: JobFilter,
    /// The changes of [`BulkVerb::Change`].
    pub(super) change: Option<JobChanges>,
    /// The user who asked for it.
    pub(super) by: Option<String>,
    /// Whether [`BulkVerb::Retry`] runs the jobs without their dependencies.
    pub(super) ignore_dependencies: bool,
}

impl BulkOperation {
    /// The action on jobs in any state that allows it without force, as for a single job.
    pub(super) fn for_any_state(verb: BulkVerb) -> Self {
        let needs_force = |state| verb == BulkVerb::Retry && state == JobState::Completed;
        let is_allowed = |state: &JobState| verb.is_for(*state) && !needs_force(*state);
        let states = JobState::ALL.into_iter().filter(is_allowed).collect();
        Self::new(verb, JobFilter { states, ..JobFilter::default() })
    }

    /// The action on the jobs that match a filter.
    pub(super) fn new(verb: BulkVerb, filter: JobFilter) -> Self {
        Self { verb, filter, change: None, by: None, ignore_dependencies: false }
    }

    /// Explains why the servers refused jobs that matched.
    pub(super) fn skipped(&self, count: u64) -> String {
        let why = match self.verb {
            BulkVerb::Retry => {
                "a dependency expired and is gone (use --ignore-dependencies to run without it), or the queue was deleted, or the payload exceeds the queue's max_bytes, or a workflow has unsaved steps, or the retry could undo a workflow's compensation. `queue retry ID` explains each case"
            }
            BulkVerb::Change
                if self.change.as_ref().is_some_and(|job_changes| job_changes.back) =>
            {
                "the source queue was deleted (use --to QUEUE), or the job was claimed or has ended"
            }
            BulkVerb::Change
                if self.change.as_ref().is_some_and(|job_changes| job_changes.queue.is_some()) =>
            {
                "the state changed meanwhile, the payload exceeds the queue's max_bytes, or the move would deadlock the job's group"
            }
            BulkVerb::Discard => {
                "an unfinished job depends on it (discard again when that job has ended), or the state changed meanwhile. `queue discard ID` explains each case"
            }
            _ => "the state changed meanwhile, or doesn't allow this",
        };
        format!("skipped {}: {why}\n", jobs(count))
    }

    /// Processes the jobs with these ids, or only counts them. Ends with a conflict if some of them are skipped.
    pub(super) async fn run_among(
        self,
        session: &Session,
        ids: impl IntoIterator<Item = JobId>,
        is_dry: bool,
    ) -> Result<Exit, Failure> {
        let ids: Vec<JobId> = ids.into_iter().collect::<BTreeSet<_>>().into_iter().collect();
        let (mut parts, mut after, mut count) = (ids.chunks(BATCH_ITEMS_MAX).peekable(), None, 0);
        let mut earlier = None;
        let last = loop {
            let work_ids = Some(parts.peek().copied().unwrap_or_default().to_vec());
            let request = BulkRequest { after, ..self.request(is_dry) };
            let round = session.client.bulk_among(BulkSelection { request, work_ids }).await;
            let round = round.map_err(|error| self.after(error.into(), count))?.value;
            let round = with_earlier(round, earlier.take());
            count += round.count;
            after = round.next.as_deref().and_then(Cursor::parse);
            if after.is_none() {
                parts.next();
            }
            if round.stopped.is_some() || parts.peek().is_none() {
                break round;
            }
            earlier = Some(round);
        };
        let skipped = (ids.len() as u64).saturating_sub(count);
        let exit = if let Some(why) = &last.stopped {
            print_stderr(&format!("stopped: {why}\n"));
            Exit::UNAVAILABLE
        } else {
            self.report_skipped_ids(skipped, ids.len())
        };
        self.end(session, &BulkResponse { count, ..last }, exit)
    }

    /// Says how many of the named jobs were skipped, if any. Returns the exit code for that.
    pub(super) fn report_skipped_ids(&self, skipped: u64, named: usize) -> Exit {
        if skipped == 0 {
            return Exit::OK;
        }
        let hint = match self.verb {
            BulkVerb::Retry => ", and `queue retry ID` explains the refusal",
            BulkVerb::Discard => ", and `queue discard ID` explains the refusal",
            _ => "",
        };
        print_stderr(&format!(
            "skipped {skipped} of {}: unknown, or in a state that doesn't allow this. `queue get ID` shows a job's state{hint}\n",
            jobs(named as u64)
        ));
        Exit::CONFLICT
    }

    /// Adds to a failure that `count` jobs were processed in earlier rounds.
    fn after(&self, failure: Failure, count: u64) -> Failure {
        let mut so_far = self.progress_text(count);
        if failure.exit == Exit::UNAVAILABLE {
            so_far.push_str(", and maybe some more");
        }
        let failure = failure
            .map_message(|why| format!("{why}\n{so_far}. To continue, run the same command again"));
        failure.with("count", count)
    }

    /// Processes at most `most` jobs, or only counts them. Ctrl-C stops between two jobs and reports the
    /// progress.
    pub(super) async fn run(
        self,
        session: &Session,
        most: u64,
        is_dry: bool,
    ) -> Result<Exit, Failure> {
        if is_dry {
            return self.run_dry(session, most).await;
        }
        let count = Cell::new(0);
        let ended = tokio::select! {
            biased;
            ended = self.rounds(session, most, false, &count) => ended,
            _ = tokio::signal::ctrl_c() => {
                let so_far = self.progress_text(count.get());
                print_stderr(&format!(
                    "interrupted: {so_far}, and maybe some of the next {JOBS_AT_ONCE}. To continue, run the same command again\n"
                ));
                return Ok(Exit::INTERRUPTED);
            }
        };
        let last = ended.map_err(|failure| self.after(failure, count.get()))?;
        if count.get() == 0 {
            self.warn_of_unknown_queue(session).await;
        }
        let exit = match &last.stopped {
            Some(why) => {
                print_stderr(&format!("stopped: {why}\n"));
                Exit::UNAVAILABLE
            }
            None => Exit::OK,
        };
        self.end(session, &BulkResponse { count: count.get(), ..last }, exit)
    }

    /// A token with the scope `work` may only count the jobs, and one with `manage` may only make a dry run.
    async fn matches_more_than(&self, session: &Session, most: u64) -> Result<bool, Failure> {
        let count = Cell::new(0);
        match self.rounds(session, most + 1, true, &count).await {
            Ok(_) => Ok(count.get() > most),
            Err(failure) if failure.exit == Exit::DENIED => {
                Ok(session.client.count(&self.count_request()).await?.value.count > most)
            }
            Err(failure) => Err(failure),
        }
    }

    /// Warns if the filter names a queue that doesn't exist. That is no error, because a script may clean up a queue that never
    /// got a job. Other errors are ignored, because a token may lack the scope `read`.
    async fn warn_of_unknown_queue(&self, session: &Session) {
        if let Some(queue) = &self.filter.queue
            && let Err(ClientError::Api(error)) = session.client.queue(queue).await
            && error.code == Code::NotFound
        {
            print_stderr(&format!("warning: queue {queue} doesn't exist\n"));
        }
    }

    /// Processes at most `most` jobs, unless `is_dry`, and counts them in `count`.
    async fn rounds(
        &self,
        session: &Session,
        most: u64,
        is_dry: bool,
        count: &Cell<u64>,
    ) -> Result<BulkResponse, Failure> {
        let mut request = self.request(is_dry);
        let mut bar = None;
        let mut earlier = None;
        loop {
            request.limit = page_size(most - count.get()).min(self.round_max());
            let round = session.client.bulk(request.clone()).await?.value;
            let round = with_earlier(round, earlier.take());
            count.set(count.get() + round.count);
            let is_over = round.next.is_none() || round.stopped.is_some() || count.get() >= most;
            if is_over {
                return Ok(round);
            }

            // A search of the archives takes further rounds even for a few jobs.
            let is_long = !self.searches_archives() || count.get() >= u64::from(JOBS_AT_ONCE);
            if bar.is_none() && is_long && !is_dry && std::io::stderr().is_terminal() {
                bar = Some(self.progress(session, count.get(), most).await);
            }
            if let Some(bar) = &bar {
                bar.set_position(count.get());
            }

            request.after = round.next.as_deref().and_then(Cursor::parse);
            earlier = Some(round);
        }
    }

    /// Returns a progress bar after `done` jobs. It is hidden if the others can't be counted, as without the scope `read`.
    async fn progress(&self, session: &Session, done: u64, most: u64) -> ProgressBar {
        match session.client.count(&self.count_request()).await {
            Ok(left) => progress_bar(left.value.count.saturating_add(done).min(most)),
            Err(_) => ProgressBar::hidden(),
        }
    }

    /// Whether the servers also search their archives, as they do for a discard of more than failed jobs.
    pub(super) fn searches_archives(&self) -> bool {
        self.verb == BulkVerb::Discard
            && self.filter.states.iter().any(|state| *state != JobState::Failed)
    }

    async fn run_dry(self, session: &Session, most: u64) -> Result<Exit, Failure> {
        let request = BulkRequest { limit: page_size(most), ..self.request(true) };
        let mut found = session.client.bulk(request).await?.value;
        let has_more = found.next.is_some() && found.count < most;
        if has_more && (self.verb == BulkVerb::Retry || self.searches_archives()) {
            // A count would include the jobs that the action skips, and covers only one archive.
            let count = Cell::new(0);
            found = self.rounds(session, most, true, &count).await?;
            found.count = count.get();
        } else if has_more {
            found.count = session.client.count(&self.count_request()).await?.value.count.min(most);
        }

        if found.count == 0 {
            self.warn_of_unknown_queue(session).await;
        }
        self.end(session, &found, Exit::OK)
    }

    /// The most jobs in a round. With a long payload these are few, so that a round ends within the command's timeout.
    fn round_max(&self) -> u32 {
        let payload = self.change.as_ref().and_then(|change| change.payload.as_ref());
        let fitting = MADE_BYTES_MAX / payload.map_or(1, |payload| payload.get().len());
        page_size(fitting.max(1) as u64)
    }

    fn request(&self, dry_run: bool) -> BulkRequest {
        BulkRequest {
            verb: self.verb,
            filter: self.filter.clone(),
            change: self.change.clone(),
            limit: self.round_max(),
            after: None,
            dry_run,
            summary: false,
            by: self.by.clone(),
            ignore_dependencies: self.ignore_dependencies,
            request_id: None,
        }
    }

    /// Returns the request that counts the same jobs.
    fn count_request(&self) -> ListRequest {
        let JobFilter { queue, states, work_type, tags, mut past } = self.filter.clone();
        past.archived = self.searches_archives().then_some(true);
        let tags = tags.into_iter().collect();
        let states =
            if states.is_empty() { self.verb.states(self.change.as_ref()) } else { states };
        ListRequest { queue, states, work_type, tags, past, limit: 1, after: None }
    }

    fn progress_text(&self, count: u64) -> String {
        format!("{} {}", jobs(count), self.done())
    }

    fn done(&self) -> &'static str {
        match self.verb {
            BulkVerb::Retry => "queued again",
            BulkVerb::Cancel => "cancelled",
            BulkVerb::Discard => "discarded",
            BulkVerb::Change => "changed",
        }
    }

    /// Prints the result, and its warnings.
    pub(super) fn end(
        &self,
        session: &Session,
        response: &BulkResponse,
        exit: Exit,
    ) -> Result<Exit, Failure> {
        let is_more = response.next.is_some() && !response.dry_run && response.stopped.is_none();
        if is_more && !session.style.is_json() {
            print_stderr("there may be more jobs: use --limit N or --all\n");
        }
        if let Some(count) = response.skipped.filter(|_| !session.style.is_json()) {
            print_stderr(&self.skipped(count));
        }
        warn_of_unsearched(&response.unsearched);
        session.end(&self.report(response), exit)
    }

    fn report(&self, response: &BulkResponse) -> CommandOutput {
        let count = response.count;
        let message = if response.dry_run {
            let ids: Vec<&str> = response.work_ids.iter().map(JobId::as_str).collect();
            let some =
                if ids.is_empty() { String::new() } else { format!(", such as {}", ids.join(" ")) };
            format!("{} would be {}{some}", jobs(count), self.done())
        } else {
            self.progress_text(count)
        };
        CommandOutput {
            json: serde_json::to_vec(response).expect("plain data serializes").into(),
            items: None,
            plain: vec![count.to_string()],
            table: Table { header: vec![], rows: vec![vec![message.into()]] },
        }
    }
}

/// Adds to a round what the rounds before it have reported, apart from their count.
fn with_earlier(mut round: BulkResponse, earlier: Option<BulkResponse>) -> BulkResponse {
    let Some(earlier) = earlier else { return round };
    round.skipped = earlier.skipped.into_iter().chain(round.skipped).reduce(u64::saturating_add);
    round.work_ids = earlier.work_ids.into_iter().chain(round.work_ids).take(NAMED_MAX).collect();

    round.unsearched.extend(earlier.unsearched);
    round.unsearched.sort_unstable();
    round.unsearched.dedup();
    round
}

/// Names the servers whose archives a discard couldn't search, if there are any.
pub(super) fn warn_of_unsearched(servers: &[String]) {
    for server in servers {
        print_stderr(&format!(
            "warning: the archive of {server} couldn't be searched, and may have further matching jobs. Repeat this command when `queue status` shows that the server is healthy\n"
        ));
    }
}

fn progress_bar(length: u64) -> ProgressBar {
    let bar = ProgressBar::new(length);
    match ProgressStyle::with_template(
        "{bar:32} {percent}%  {human_pos} jobs  {per_sec}  {eta} left",
    ) {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bulk(verb: BulkVerb) -> BulkOperation {
        BulkOperation::new(verb, JobFilter::default())
    }

    #[test]
    fn the_last_round_reports_what_all_rounds_skipped_and_could_not_search() {
        let rounds = [
            r#"{"status":"discarded","count":1,"work_ids":["a"],"skipped":2,"next":"a1-0","rev":9}"#,
            r#"{"status":"discarded","count":0,"unsearched":["n3"],"skipped":1,"next":"a1-5","rev":9}"#,
            r#"{"status":"discarded","count":1,"work_ids":["b"],"unsearched":["n3","n2"],"rev":9}"#,
        ];
        let rounds = rounds.map(|body| serde_json::from_str::<BulkResponse>(body).unwrap());

        let last = rounds.into_iter().reduce(|earlier, round| with_earlier(round, Some(earlier)));
        let last = last.unwrap();
        assert_eq!((last.skipped, last.next), (Some(3), None));
        assert_eq!(last.unsearched, ["n2", "n3"]);
        assert_eq!(last.work_ids, ["a", "b"].map(|id| JobId::parse(id).unwrap()));
    }

    #[test]
    fn what_was_done_is_a_number_for_scripts_and_a_sentence_for_people() {
        let body = r#"{"status":"retried","count":160,"next":null,"rev":9}"#;
        let report = bulk(BulkVerb::Retry).report(&serde_json::from_str(body).unwrap());
        assert_eq!(report.plain, ["160"]);
        assert!(format!("{:?}", report.table.rows).contains("160 jobs queued again"));
        let body = r#"{"status":"cancelled","count":1,"work_ids":["a"],"dry_run":true,"next":null,"rev":9}"#;
        let report = bulk(BulkVerb::Cancel).report(&serde_json::from_str(body).unwrap());
        assert!(format!("{:?}", report.table.rows).contains("1 job would be cancelled, such as a"));
    }
}
