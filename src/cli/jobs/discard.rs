//! `queue discard`: erases finished jobs.

use std::collections::BTreeSet;

use clap::Args;
use quorate_client::ClientError;
use state::{JobId, JobState, QueueName, Rev};
use wire::{
    BulkResponse, BulkStatus, BulkVerb, Code, DiscardRequest, DiscardResponse, Discarded,
    DiscardedJobs,
};

use super::bulk::{BulkOperation, SelectionArgs, warn_of_unsearched};
use crate::cli::{
    base::{Exit, Failure},
    input::{
        filter::{FilterArgs, job_or_filter},
        states::{self, StateOrAny},
    },
    output::{
        pages::page_size,
        report::{CommandOutput, Table, jobs, print_stderr},
    },
    session::Session,
};

const EXAMPLES: &str = "\
Examples:
  queue discard 01J8ZQ4N3V6W1T0R5B7C9D2E4F            one finished job, even if it is archived
  queue discard --queue mail --all                    the failed jobs of a queue
  queue discard --share shop-7 --state any --dry-run  count all finished jobs of a tenant
  queue discard --share shop-7 --state any --all      erase them, also from the archives

A discard erases a job's payload, result, saved values and logs on every server, and can't be
undone. To erase unfinished jobs, cancel them first. A completed job is skipped while an unfinished
job depends on it. More than 100 jobs require --all or --limit.

The data can't be read any more, but stays in the servers' files for a day, or until you run
`queue compact`. Backups keep their copies.";

/// Erase finished jobs and their data; prints how many.
#[derive(Debug, Args)]
#[command(
    override_usage = "queue discard <ID>...\n       queue discard --queue <QUEUE>|--share <NAME>|… [--state <STATE>] [--all]"
)]
#[command(after_help = EXAMPLES, group = job_or_filter())]
pub(crate) struct DiscardArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Select jobs in this state; comma-separated or repeated. With any other state than `failed`, the archives are searched
    /// too [default: failed].
    #[arg(long, value_name = "STATE", requires = "filter", conflicts_with = "work_id",
          value_parser = states::or_any(JobState::is_terminal), value_delimiter = ',')]
    state: Vec<StateOrAny>,
}

impl DiscardArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let SelectionArgs { work_id, more, amount, dry_run, which } = self.selection;
        let verb = BulkVerb::Discard;
        let of_any_state = BulkOperation::for_any_state(verb);
        if let Some(work_id) = work_id {
            if more.is_empty() && !dry_run {
                return discard_job(session, work_id).await;
            }
            let ids = [work_id].into_iter().chain(more);
            if dry_run {
                return of_any_state.run_among(session, ids, true).await;
            }
            return discard_each(session, &of_any_state, ids.collect()).await;
        }

        let finished = of_any_state.filter.states;
        let states = match states::named(&self.state) {
            None => finished.clone(),
            Some(named) if named.is_empty() => verb.states(None),
            Some(named) => named,
        };
        let is_any_state = finished.iter().all(|state| states.contains(state));
        let bulk = BulkOperation::new(verb, which.clone().filter(states));
        let maximum = amount.maximum(session, &bulk, dry_run).await?;

        // This call needs only the scope `work`.
        if let Some(queue) = which.queue_alone()
            && !dry_run
            && !bulk.searches_archives()
        {
            return discard_failed(session, queue, maximum).await;
        }

        let exit = bulk.run(session, maximum, dry_run).await?;
        if exit == Exit::OK && !dry_run && which.has_share_or_tag() {
            warn_of_remaining(session, which, is_any_state).await;
        }
        Ok(exit)
    }
}

async fn discard_job(session: &Session, work_id: JobId) -> Result<Exit, Failure> {
    let request = DiscardRequest { which: Discarded::Job { work_id }, request_id: None };
    let response = session.client.discard(request).await?.value;

    warn_of_unsearched(&response.unsearched);
    session.end(&report(&response), Exit::OK)
}

/// Discards several jobs, each as if it were the only one. A bulk discard would also erase the earlier jobs with these ids.
async fn discard_each(
    session: &Session,
    bulk: &BulkOperation,
    ids: BTreeSet<JobId>,
) -> Result<Exit, Failure> {
    let (mut count, mut skipped, mut rev) = (0, 0, Rev(0));
    let mut unsearched = BTreeSet::new();
    for work_id in ids.iter().cloned() {
        let request = DiscardRequest { which: Discarded::Job { work_id }, request_id: None };
        match session.client.discard(request).await {
            Ok(response) => {
                count += response.value.count;
                skipped += u64::from(response.value.count == 0);
                rev = response.value.rev;
                unsearched.extend(response.value.unsearched);
            }
            Err(ClientError::Api(error)) if is_about_the_job(error.code) => skipped += 1,
            Err(error) => return Err(after(error.into(), count)),
        }
    }

    let response = BulkResponse {
        status: BulkStatus::Discarded,
        count,
        work_ids: Vec::new(),
        next: None,
        stopped: None,
        skipped: None,
        unsearched: unsearched.into_iter().collect(),
        summary: None,
        dry_run: false,
        duplicate: false,
        rev,
    };
    let exit = bulk.report_skipped_ids(skipped, ids.len());
    bulk.end(session, &response, exit)
}

/// Whether a refusal leaves the other jobs free to be discarded.
fn is_about_the_job(code: Code) -> bool {
    matches!(code, Code::NotFound | Code::WrongState | Code::InvalidArgument)
}

/// Discards at most `maximum` failed jobs of a queue.
async fn discard_failed(
    session: &Session,
    queue: &QueueName,
    maximum: u64,
) -> Result<Exit, Failure> {
    let mut count = 0;
    loop {
        let limit = page_size(maximum - count);
        let which = Discarded::Jobs(DiscardedJobs { queue: queue.clone(), limit });
        let response = session.client.discard(DiscardRequest { which, request_id: None }).await;
        let response = response.map_err(|error| after(Failure::from(error), count))?.value;

        count += response.count;
        if !response.more || count >= maximum || response.count == 0 {
            return session.end(&report(&DiscardResponse { count, ..response }), Exit::OK);
        }
    }
}

/// Says how many jobs still match a filter in any state, so that nobody believes that a customer is erased who isn't.
async fn warn_of_remaining(session: &Session, which: FilterArgs, is_any_state: bool) {
    let mut request = which.request(None, Vec::new());
    // A discard of all finished states has just searched the archives.
    request.past.archived = (!is_any_state).then_some(true);
    let counts = match session.client.count_by_state(&request).await {
        Ok(response) => response.value.states.unwrap_or_default(),
        Err(error) => {
            print_stderr(&format!(
                "warning: other jobs may still match, because they couldn't be counted: {error}\n"
            ));
            return;
        }
    };

    let count = |is_finished: bool| -> u64 {
        let states = counts.iter().filter(|(state, _)| state.is_terminal() == is_finished);
        states.map(|(_, count)| count).sum()
    };
    let unfinished = count(false);
    if unfinished > 0 {
        print_stderr(&format!(
            "warning: unfinished jobs still match ({unfinished}). To erase them, run `queue cancel` with the same filter, then discard with --state any\n"
        ));
    }

    let finished = count(true);
    if finished > 0 {
        let advice =
            if is_any_state { "--all, once no job needs them" } else { "--state any --all" };
        print_stderr(&format!(
            "warning: finished jobs still match ({finished}). To erase them, discard again with {advice}\n"
        ));
    }
}

/// Adds to a failure that `count` jobs were discarded in earlier rounds.
fn after(failure: Failure, count: u64) -> Failure {
    if count == 0 {
        return failure;
    }
    let failure =
        failure.map_message(|message| format!("{message}\n{} discarded before that", jobs(count)));
    failure.with("count", count)
}

fn report(response: &DiscardResponse) -> CommandOutput {
    let pairs = vec![
        ("status", response.status.as_str().into()),
        ("count", response.count.into()),
        ("more", if response.more { "yes: use --limit N or --all" } else { "no" }.into()),
        ("rev", response.rev.0.into()),
    ];
    CommandOutput {
        json: serde_json::to_vec(response).expect("plain data serializes").into(),
        items: None,
        plain: vec![response.count.to_string()],
        table: Table::from_pairs(pairs),
    }
}
