//! `queue retry`: queues finished jobs again, by their ids or those that match a filter.

use std::time::Duration;

use clap::Args;
use quorate_client::{Answer, ClientError};
use serde_json::{Value, json};
use state::{JobId, JobState, QueueName, StepName};
use wire::{BulkVerb, Retried, RetriedJobs, RetryRequest, RetryResponse, SavedSummary};

use super::bulk::{BulkOperation, JobLimitArgs};
use crate::cli::{
    base::{Exit, Failure},
    input::{
        filter::{FilterArgs, job_or_filter},
        states,
    },
    output::{
        pages::{PagePrinter, items_of, page_size},
        report::{CommandOutput, Table, jobs, print_stderr},
    },
    session::Session,
};

const EXAMPLES: &str = "\
Examples:
  queue retry 01J8ZQ4N3V6W1T0R5B7C9D2E4F
  queue retry payroll --only pay-3             repeat this failed step, and no other
  queue retry order-17 --from charge           repeat this step and all later ones
  queue retry --queue mail --dry-run           show which failed jobs would be retried
  queue retry --queue mail --all
  queue retry --error 'connection refused' --ended-since 03:00 --all
  queue retry --queue mail --state expired --limit 10

More than 100 jobs require --all or --limit. `queue errors` shows the errors of failed jobs.
Retrying a batch also retries its unsuccessful children. So does retrying a parent, unless it has
acted on their failure. A completed job requires --force, or --state completed with a filter.

A retry that could undo a compensation, such as a refund, is refused, or skipped in bulk. That is
one that discards an outcome after which the job began other steps, repeats a completed workflow,
or runs a child whose parent has gone on without it. Add a new job instead.";

/// Run failed, cancelled or expired jobs again, with all their attempts.
#[derive(Debug, Args)]
#[command(
    override_usage = "queue retry <ID>...\n       queue retry --queue <QUEUE>|--error <TEXT>|… [--all]"
)]
#[command(after_help = EXAMPLES, group = job_or_filter())]
#[expect(clippy::struct_excessive_bools, reason = "they are the flags of the command")]
pub(crate) struct RetryArgs {
    /// Id of the job.
    #[arg(value_name = "ID", value_parser = JobId::parse,
          conflicts_with_all = ["filter", "state", "limit", "all"])]
    work_id: Option<JobId>,
    /// Ids of further jobs.
    #[arg(value_name = "MORE", value_parser = JobId::parse)]
    more: Vec<JobId>,
    #[command(flatten)]
    amount: JobLimitArgs,
    /// Only print which jobs match; change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Run the jobs without waiting for their dependencies, also those that an earlier retry left blocked.
    #[arg(long)]
    ignore_dependencies: bool,
    /// Forget the job's steps, checkpoint and waits, so that it starts over.
    #[arg(long, requires = "work_id", conflicts_with_all = ["more", "filter", "from"])]
    fresh: bool,
    /// Forget this step or wait, and all that the job saved later.
    #[arg(long, value_name = "NAME", value_parser = StepName::parse, requires = "work_id",
          conflicts_with_all = ["more", "filter"])]
    from: Option<StepName>,
    /// Run this failed step, or the unsuccessful children of this call or gather, again, and keep all else. Repeatable.
    #[arg(long, value_name = "NAME", value_parser = StepName::parse, requires = "work_id",
          conflicts_with_all = ["more", "filter", "from", "fresh"])]
    only: Vec<StepName>,
    /// Retry even a completed job, or if that could undo a compensation. This can ship a refunded order.
    #[arg(long, requires = "work_id", conflicts_with_all = ["more", "filter"])]
    force: bool,
    #[command(flatten)]
    which: FilterArgs,
    /// Select jobs in this state. With --ignore-dependencies, the default also includes blocked jobs.
    #[arg(long, value_name = "STATE", requires = "filter", value_parser = states::retriable(),
          default_value = "failed", default_value_if("ignore_dependencies", "true", None),
          requires_if("blocked", "ignore_dependencies"))]
    state: Option<JobState>,
}

impl RetryArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let Self { dry_run, ignore_dependencies, .. } = self;
        let bulk =
            BulkOperation { ignore_dependencies, ..BulkOperation::for_any_state(BulkVerb::Retry) };
        let once = |which| {
            retry_once(
                session,
                RetryRequest {
                    which,
                    fresh: self.fresh,
                    from: self.from,
                    only: self.only,
                    force: self.force,
                    ignore_dependencies,
                    dry_run,
                    request_id: None,
                },
            )
        };
        if !self.more.is_empty() {
            let ids = self.work_id.into_iter().chain(self.more);
            return bulk.run_among(session, ids, self.dry_run).await;
        }
        if let Some(work_id) = self.work_id {
            return once(Retried::Job { work_id }).await;
        }

        let state = self.state.unwrap_or(JobState::Failed);
        let queue = self.which.queue_alone().filter(|_| !ignore_dependencies).cloned();
        // Without a state, the server also selects the jobs that an earlier retry left blocked.
        let states = self.state.or((!ignore_dependencies).then_some(state));
        let filter = self.which.filter(states.into_iter().collect());
        let bulk = BulkOperation { filter, ..bulk };
        let maximum = self.amount.maximum(session, &bulk, self.dry_run).await?;

        match queue {
            Some(queue) if self.dry_run => {
                once(Retried::Jobs(RetriedJobs { queue, state, limit: page_size(maximum) })).await
            }
            Some(queue) => {
                retry_many(session, &queue, state, (maximum < u64::MAX).then_some(maximum)).await
            }
            None => bulk.run(session, maximum, self.dry_run).await,
        }
    }
}

async fn retry_once(session: &Session, request: RetryRequest) -> Result<Exit, Failure> {
    let get = async || match &request.which {
        Retried::Job { work_id } if request.fresh || request.from.is_some() => {
            session.client.get(work_id, Duration::ZERO).await.ok().map(|response| response.value)
        }
        _ => None,
    };
    let before = get().await.and_then(|job| job.saved);
    let mut response = match session.client.retry(request.clone()).await {
        Ok(response) => response,
        Err(error) => return Err(explained(session, &request.which, error).await),
    };
    if let (Retried::Jobs(selection), Some(skipped)) = (&request.which, response.value.skipped) {
        print_stderr(&BulkOperation::for_any_state(BulkVerb::Retry).skipped(skipped as u64));
        // Below the limit, only the skipped jobs are left.
        response.value.more &= response.value.count >= selection.limit as usize;
    }
    if let Some(before) = before {
        if request.fresh {
            warn_of_discarded(&before, None);
        } else if let Some(after) =
            get().await.filter(|response| response.job.state != JobState::Completed)
        {
            warn_of_discarded(&before, after.saved.as_ref());
        }
    }
    let note = summary(response.value.count, &response.value);
    // The only page is printed as it came.
    PagePrinter::new(session.style, "work_ids").finish(
        &report(&response),
        &json!({}),
        Some(&note),
    )?;
    Ok(Exit::OK)
}

/// Adds the steps that may have been a compensation, or the way out for a dead letter, which is waiting and so can't be
/// retried.
async fn explained(session: &Session, which: &Retried, error: ClientError) -> Failure {
    let later_steps = later_steps(&error);
    let failure = Failure::from(error);
    if let Some(steps) = later_steps {
        // The server's sentence names only the first few.
        let is_listed = failure.message().contains(&steps);
        let list = if is_listed { String::new() } else { format!("\nall later steps: {steps}") };
        return failure.map_message(|message| format!("{message}{list}"));
    }

    if let Retried::Job { work_id } = which
        && failure.is("wrong_state")
        && let Ok(got) = session.client.get(work_id, Duration::ZERO).await
        && let Some(queue) = got.value.job.dead_letter_of
    {
        let advice = format!("It is a dead letter; `queue move --back` returns it to {queue}.");
        return failure.map_message(|message| format!("{message} {advice}"));
    }
    failure
}

fn later_steps(error: &ClientError) -> Option<String> {
    let ClientError::Api(error) = error else { return None };
    let names = error.details.get("later_steps")?.as_array()?;
    Some(names.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(", "))
}

/// Warns of a loss that running the job again doesn't make up for.
fn warn_of_discarded(before: &SavedSummary, after: Option<&SavedSummary>) {
    let has_restarted = before.restarts.or(after.and_then(|after| after.restarts)).is_some();
    if !has_restarted && after.map_or(0, |after| after.number) < before.number {
        print_stderr("warning: this retry discards the job's checkpoint\n");
    }
}

/// Retries jobs in rounds, and prints the ids of each when it is done, except in a table. Without a `limit` it stops after as many jobs as
/// there were at the start, so that jobs that fail again don't keep it running forever.
async fn retry_many(
    session: &Session,
    queue: &QueueName,
    state: JobState,
    limit: Option<u64>,
) -> Result<Exit, Failure> {
    let is_for_all = limit.is_none();
    let mut left = match limit {
        Some(limit) => limit,
        None => count_in(session, queue, state).await?.max(1),
    };
    let mut pages = PagePrinter::new(session.style, "work_ids");
    let mut count = 0;
    let last = loop {
        let limit = page_size(left);
        let response = session.client.retry(request_for(queue, state, limit)).await;
        let response = response.map_err(|error| after(Failure::from(error), count))?;
        count += response.value.count;
        left = left.saturating_sub(response.value.count as u64);
        if left == 0 || response.value.count < limit as usize {
            break response;
        }
        // Continue even if the reader closed the pipe: the user still wants the jobs retried.
        pages.print(&without_table(&response))?;
    };

    let round = &last.value;
    if let Some(skipped) = round.skipped.filter(|_| left > 0) {
        print_stderr(&BulkOperation::for_any_state(BulkVerb::Retry).skipped(skipped as u64));
    }
    // Under a limit, the jobs that are left may just have failed again.
    let is_stopped = left > 0 && round.more && (is_for_all || is_full(session, queue, state).await);
    if is_stopped {
        print_stderr(&format!("stopped: queue {queue} is full\n"));
    }

    let rest = json!({"status": round.status, "count": count, "dry_run": false,
                      "more": round.more, "rev": round.rev});
    let note = summary(count, &RetryResponse { more: round.more && !is_stopped, ..round.clone() });
    pages.finish(&without_table(&last), &rest, Some(&note))?;
    Ok(if is_stopped { Exit::UNAVAILABLE } else { Exit::OK })
}

fn request_for(queue: &QueueName, state: JobState, limit: u32) -> RetryRequest {
    RetryRequest {
        which: Retried::Jobs(RetriedJobs { queue: queue.clone(), state, limit }),
        fresh: false,
        from: None,
        only: Vec::new(),
        force: false,
        ignore_dependencies: false,
        dry_run: false,
        request_id: None,
    }
}

/// Whether a queue has jobs in a state, but no capacity to retry one.
async fn is_full(session: &Session, queue: &QueueName, state: JobState) -> bool {
    let request = RetryRequest { dry_run: true, ..request_for(queue, state, 1) };
    let Ok(Answer { value: found, .. }) = session.client.retry(request).await else { return false };
    found.more && found.count == 0 && found.skipped.is_none()
}

/// Counts the jobs of a queue in a state.
async fn count_in(
    session: &Session,
    queue: &QueueName,
    state: JobState,
) -> Result<u64, ClientError> {
    let response = session.client.queue(queue).await?;
    Ok(response.value.queue.by_status.get(&state).copied().unwrap_or(0))
}

/// Adds to a failure that `count` jobs were queued again in earlier rounds.
fn after(failure: Failure, count: usize) -> Failure {
    if count == 0 {
        return failure;
    }
    failure
        .map_message(|message| {
            format!("{message}\n{} queued again before that", jobs(count as u64))
        })
        .with("count", count)
}

fn report(response: &Answer<RetryResponse>) -> CommandOutput {
    let ids: Vec<String> = response.value.work_ids.iter().map(ToString::to_string).collect();
    CommandOutput {
        json: response.body.clone(),
        items: Some(items_of(&response.body, "work_ids")),
        table: Table::list(["WORK ID"], ids.iter().map(|id| [id.into()])),
        plain: ids,
    }
}

/// The report of jobs that were retried: a table of perhaps 200,000 ids would hide how many there were.
fn without_table(response: &Answer<RetryResponse>) -> CommandOutput {
    CommandOutput { table: Table::default(), ..report(response) }
}

fn summary(count: usize, response: &RetryResponse) -> String {
    let done = if response.dry_run { "would be queued again" } else { "queued again" };
    let more = if response.more { "; there are more: use --limit N or --all" } else { "" };
    format!("{} {done}{more}", jobs(count as u64))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::Cli;

    fn response_with(body: &'static str) -> Answer<RetryResponse> {
        Answer { value: serde_json::from_str(body).unwrap(), body: body.into() }
    }

    #[test]
    fn a_retry_is_ids_for_scripts_and_a_count_for_people() {
        let response = response_with(
            r#"{"status":"retried","count":2,"work_ids":["a","b"],"dry_run":true,"more":true,"rev":9}"#,
        );
        let report = report(&response);
        assert_eq!(
            (report.plain.join(" "), report.items.unwrap().join(" ")),
            ("a b".into(), r#""a" "b""#.into())
        );
        let note = summary(2, &response.value);
        assert_eq!(note, "2 jobs would be queued again; there are more: use --limit N or --all");
    }

    #[test]
    fn a_round_that_fails_says_what_was_done_before_it() {
        let failure = || Failure::usage("it is broken");
        assert_eq!(after(failure(), 0), failure());
        let reported = after(failure(), 2000).render(true);
        assert!(
            reported.contains("2000 jobs queued again") && reported.contains(r#""count":2000"#),
            "{reported}"
        );
    }

    #[test]
    fn one_job_or_a_queue_is_named_and_not_both() {
        let parse = |words: &[&str]| {
            Cli::try_parse_from([&["queue", "retry"], words].concat())
                .map_err(|error| error.to_string())
        };
        for good in [
            &["a"][..],
            &["--error", "x", "--all"],
            &["a", "--dry-run"],
            &["a", "--only", "s", "--force"],
            &["--queue", "q", "--all", "--dry-run"],
        ] {
            parse(good).unwrap();
        }
        for (bad, hint) in [
            (&[][..], "--queue"),
            (&["a", "--queue", "q"], "cannot be used"),
            (&["a", "b", "--fresh"], "cannot be used"),
            (&["--queue", "q", "--from", "s"], "cannot be used"),
            (&["a", "b", "--force"], "cannot be used"),
            (&["a", "--limit", "3"], "--limit"),
            (&["--queue", "q", "--all", "--limit", "3"], "cannot be used"),
            (&["--queue", "q", "--state", "pending"], "expired"),
            (&["--queue", "q", "--state", "blocked"], "--ignore-dependencies"),
        ] {
            let error = parse(bad).unwrap_err();
            assert!(error.contains(hint), "{bad:?}: {error}");
        }
    }
}
