//! `queue add`: adds a job, or (see `import` and `batch`) a file of them.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use clap::{Args, ValueEnum};
use quorate_client::{Answer, fresh_job_id};
use serde_json::value::RawValue;
use state::{
    GroupName, JobId, KEY_BYTES_MAX, OnDuplicate, QueueName, RATE_MAX, ShareName, WorkType,
};
use wire::{AddRequest, AddResponse, Need, PAYLOAD_BYTES_MAX};

use super::{
    add_words::{AddWords, check_not_a_wait},
    batch::JobBatch,
    get, import,
};
use crate::{
    cli::{
        base::{Exit, Failure},
        input::{
            self, child_items::ChildItems, clock_time, job_defaults::JobDefaults,
            job_file::FileOptions, needs,
        },
        output::{
            report::{Cell, CommandOutput, Table, print_stderr},
            times::now_ms,
        },
        session::Session,
    },
    config,
};

const EXAMPLES: &str = "\
Examples:
  queue add mail '{\"to\": \"a\"}'
  queue add '{\"n\": 1}' --wait              in the queue `default`; show the result
  queue add mail @letter.json --delay 1h   with the payload in a file
  queue add mail --file letters.csv        one job for each row
  ls | queue add images --file - --read-as lines";

/// Options of a new job.
#[derive(Debug, Args)]
pub(super) struct JobArgs {
    /// Data for the worker: JSON, `@file`, or `-` for stdin [default: {}].
    #[arg(long, value_name = "JSON")]
    payload: Option<String>,
    /// Type of the job, which workers can filter by [default: default].
    #[arg(long = "type", value_name = "TYPE", value_parser = WorkType::parse)]
    work_type: Option<WorkType>,
    /// Priority from 0 to 100; higher runs first [default: 50].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(0..=100))]
    priority: Option<u8>,
    /// Wait this long before a worker may claim the job.
    #[arg(long, value_name = "DURATION", value_parser = config::duration)]
    delay: Option<Duration>,
    /// Set the lease (visibility timeout), unless the worker sets its own [default:
    /// 30s].
    #[arg(long, value_name = "DURATION", value_parser = config::duration)]
    lease: Option<Duration>,
    /// Try the job at most this many times, 1 to 1000 [default: 25].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    max_attempts: Option<u32>,
    /// Retry a failing job for at least this long, with growing pauses. The default retries last about 84m.
    #[arg(long, value_name = "DURATION", value_parser = config::duration, conflicts_with = "max_attempts")]
    retry_for: Option<Duration>,
    /// Expire the job if no worker claims it within this time from now, which includes its delay.
    #[arg(long, value_name = "DURATION", value_parser = config::duration)]
    expires_in: Option<Duration>,
    /// Run at most one job of this group at a time.
    #[arg(long, value_name = "NAME", value_parser = GroupName::parse)]
    group: Option<GroupName>,
    /// Add a tag to filter by; may be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = input::tag)]
    tag: Vec<(String, String)>,
    /// Require a resource of the worker: `cores=4`, `gpu=a100`; may be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = needs::need)]
    need: Vec<(String, Need)>,
    /// Time out each attempt after this long, even if its worker keeps extending the lease.
    #[arg(long, value_name = "DURATION", value_parser = config::duration)]
    run_max: Option<Duration>,
    /// Set the job's share (tenant key), such as `alice` or `tenant:7`. Shares take turns, however many jobs each has,
    /// and the queue can limit each share.
    #[arg(long, value_name = "NAME", value_parser = ShareName::parse)]
    share: Option<ShareName>,
    /// Count each start of the job this many times towards the rates of its queue and its share, for example once per
    /// token [default: 1].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(RATE_MAX)))]
    cost: Option<u32>,
}

/// What to do if an unfinished job has the same key.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum DuplicatePolicy {
    /// Add nothing.
    Skip,
    /// Add the job only if the existing job has started.
    Follow,
    /// Debounce: like `follow`, but a job that hasn't started gets this payload, cost and delay.
    Replace,
}

/// Add a job, or a file of jobs; prints the id.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct AddArgs {
    #[command(flatten)]
    words: AddWords,
    #[command(flatten)]
    job: JobArgs,
    /// Run the job at this time, such as `'2027-01-06 03:00'` or the next `03:00`, in this machine's time zone.
    #[arg(long, value_name = "TIME", value_parser = clock_time::future, conflicts_with = "delay")]
    at: Option<u64>,
    /// Use this job id, which makes the add idempotent [default: a new id].
    #[arg(long, value_name = "ID", value_parser = JobId::parse)]
    id: Option<JobId>,
    /// Deduplicate: if an unfinished job of this queue and type has this key, merge into that job and print its id.
    #[arg(long, value_name = "KEY", value_parser = unique_key, conflicts_with = "after")]
    unique: Option<String>,
    /// With `--unique`: choose what happens if an unfinished job has the key [default: skip].
    #[arg(long, value_enum, value_name = "MODE", requires = "unique", conflicts_with = "after")]
    on_duplicate: Option<DuplicatePolicy>,
    /// Start only after this job has completed; may be repeated.
    #[arg(long, value_name = "ID", value_parser = JobId::parse)]
    after: Vec<JobId>,
    /// With `--after`: start after this many of those jobs have completed [default: all].
    #[arg(long, value_name = "N", requires = "after")]
    after_min: Option<u32>,
    /// If this creates a queue, give its jobs only to workers that name it.
    #[arg(long)]
    private: bool,
    /// Wait until the job or batch has ended, and show it; `--wait=DURATION` limits the wait. Exit code 7 if the job
    /// didn't complete, 5 on timeout.
    #[arg(long, value_name = "DURATION", value_parser = config::duration,
          num_args = 0..=1, require_equals = true, default_missing_value = get::FOREVER)]
    wait: Option<Duration>,
    /// Add the jobs in this file (`-`: stdin): JSON objects with the fields of `POST /work/add`, or a table
    /// with a header (CSV, TSV). Checks the whole file first. Flags such as `--type` are defaults for its jobs.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["payload", "id", "unique", "on_duplicate"])]
    file: Option<PathBuf>,
    /// With `--file`: add the jobs as a batch with this id, which `--wait`, `--after`, `queue children`, `retry` and
    /// `cancel` treat as one job. Repeat the command to continue an interrupted add.
    #[arg(long, value_name = "ID", requires = "file", value_parser = JobId::parse,
          conflicts_with_all = ["import_id", "in_flight", "after", "after_min", "group"])]
    batch: Option<JobId>,
    /// With `--file`: give jobs without a `work_id` the id `IMPORT-LINE`. To continue an interrupted import
    /// without duplicates, repeat its import id [default: a new id].
    #[arg(long, value_name = "ID", requires = "file", value_parser = import::import_id)]
    import_id: Option<String>,
    /// With `--file`: send up to this many requests at once, 1 to 16. With 1, jobs of equal priority keep the
    /// order of the lines.
    #[arg(long, value_name = "N", requires = "file", default_value_t = 4,
          value_parser = clap::value_parser!(u8).range(1..=16))]
    in_flight: u8,
    #[command(flatten)]
    file_options: FileOptions,
}

fn unique_key(text: &str) -> Result<String, String> {
    if (1..=KEY_BYTES_MAX).contains(&text.len()) {
        return Ok(text.to_owned());
    }
    Err(format!("must have 1 to {KEY_BYTES_MAX} bytes"))
}

impl AddArgs {
    pub(crate) async fn run(mut self, session: &Session) -> Result<Exit, Failure> {
        if self.at.is_some_and(|at| at < now_ms()) {
            print_stderr("note: the time of --at has passed, so there is no delay\n");
        }
        if let Some(file) = self.file.clone() {
            let options = self.file_options.clone();
            let (batch, import_id) = (self.batch.take(), self.import_id.take());
            let (wait, in_flight) = (self.wait, usize::from(self.in_flight));
            let defaults = JobDefaults { retry_for: self.job.retry_for, job: self.request()? };
            if let Some(id) = batch {
                let items = ChildItems::read(&file, options, defaults, true).await?.into();
                return JobBatch { session, id, items }.run(wait).await;
            }
            if wait.is_some() {
                return Err(Failure::usage("to wait for the jobs of --file, add --batch ID"));
            }
            return import::Import::new(import_id, defaults, in_flight)
                .run(session, &file, options)
                .await;
        }
        // The parser waives `requires` if another flag conflicts with `--file`.
        if self.batch.is_some() {
            return Err(Failure::usage("--batch requires --file, whose rows are the jobs"));
        }
        if let Some(note) = self.missing_flag_note() {
            print_stderr(&note);
        }
        let wait = self.wait;
        let mut request = self.request()?;
        let work_id = request.work_id.get_or_insert_with(fresh_job_id).clone();
        let added = session.client.add(request).await.map_err(Failure::from);
        let response = added.map_err(|failure| with_retry_hint(failure, &work_id))?;
        if let Some(hint) = &response.value.hint {
            print_stderr(&format!("hint: {hint}\n"));
        }
        let job = &response.value.work_id;
        if *job != work_id
            && std::env::var("QUEUE_WORK_ID").is_ok_and(|running| running == job.as_str())
        {
            print_stderr(
                "hint: The add was merged into the job that made it, and added nothing. To run again, use `--on-duplicate follow`.\n",
            );
        }
        match wait {
            Some(_) => get::show(session, &response.value.work_id, wait).await,
            None => session.end(&report(&response, &work_id), Exit::OK),
        }
    }

    /// Returns a note if the queue has the name of a file in this folder: `--file` may be missing.
    fn missing_flag_note(&self) -> Option<String> {
        let name = self.words.lone_queue()?;
        let is_file = name.contains('.') && self.job.payload.is_none() && Path::new(name).is_file();
        is_file.then(|| {
            format!("note: this adds one job to the queue `{name}`. To add the jobs in the file `{name}`, run: queue add --file {name}\n")
        })
    }

    fn request(self) -> Result<AddRequest, Failure> {
        let file_flag = self.file.as_ref().map(|_| "--file");
        let payload_flag = self.job.payload.as_ref().map(|_| "--payload");
        let words = self.words.resolve(file_flag.or(payload_flag))?;

        let mut request = self.job.request(words.queue)?;
        if let Some(given) = &words.payload {
            check_not_a_wait(given, std::env::args_os())?;
            request.payload = Some(positional_payload(given)?);
        }
        request.work_id = self.id;
        request.run_at_ms = self.at;
        request.unique = self.unique;
        request.on_duplicate = self.on_duplicate.map(|mode| match mode {
            DuplicatePolicy::Skip => OnDuplicate::Skip,
            DuplicatePolicy::Follow => OnDuplicate::Follow,
            DuplicatePolicy::Replace => OnDuplicate::Replace,
        });
        request.depends_on = self.after;
        request.depends_min = self.after_min;
        request.private = self.private.then_some(true);
        if request.depends_min.is_some() || self.private {
            request.payload.get_or_insert_with(nothing);
        }
        Ok(request)
    }
}

impl JobArgs {
    /// Returns the request that adds a job with these options.
    pub(super) fn request(self, queue: Option<QueueName>) -> Result<AddRequest, Failure> {
        let read = |given: String| input::json("--payload", &given, PAYLOAD_BYTES_MAX);
        let mut payload = self.payload.map(read).transpose()?;
        let has_more = self.run_max.is_some() || self.share.is_some() || self.cost.is_some();
        if payload.is_none() && (has_more || !self.need.is_empty()) {
            // The API reads these fields only beside a `payload`.
            payload = Some(nothing());
        }
        let request = AddRequest {
            payload,
            queue,
            work_type: self.work_type,
            priority: self.priority,
            delay_ms: self.delay.map(input::milliseconds),
            lease_ms: self.lease.map(input::milliseconds),
            max_attempts: self.max_attempts,
            expires_in_ms: self.expires_in.map(input::milliseconds),
            group: self.group,
            tags: self.tag.into_iter().collect::<BTreeMap<_, _>>(),
            needs: needs::needs(self.need),
            run_max_ms: self.run_max.map(input::milliseconds),
            share: self.share,
            cost: self.cost,
            ..AddRequest::default()
        };
        Ok(self.retry_for.into_iter().fold(request, AddRequest::retry_for))
    }
}

/// Reads the payload argument. If it names a file, that may be a file of many jobs.
fn positional_payload(given: &str) -> Result<Box<RawValue>, Failure> {
    input::json("the payload", given, PAYLOAD_BYTES_MAX).map_err(|failure| {
        let file = given.strip_prefix('@').unwrap_or(given);
        if file != "-" && !Path::new(file).is_file() {
            return failure;
        }
        failure.map_message(|why| format!("{why}. To add many jobs, use --file {file}"))
    })
}

fn nothing() -> Box<RawValue> {
    RawValue::from_string("{}".to_owned()).expect("it is JSON")
}

/// Adds to a failure of unknown outcome how to retry: with the job's id, which only this process knows.
fn with_retry_hint(failure: Failure, work_id: &JobId) -> Failure {
    if !failure.is_unknown() {
        return failure;
    }
    failure
        .map_message(|why| format!("{why}. To retry without adding a duplicate, run the same command with --id {work_id}"))
        .with("work_id", work_id.as_str())
}

/// Reports the response to the add of the job `sent`.
fn report(response: &Answer<AddResponse>, sent: &JobId) -> CommandOutput {
    let job = &response.value;
    let mut pairs: Vec<(&'static str, Cell)> = vec![
        ("work_id", (&job.work_id).into()),
        ("state", Cell::state(job.state)),
        ("queue", (&job.queue).into()),
        ("work_type", (&job.work_type).into()),
        ("priority", job.priority.into()),
    ];
    if job.work_id != *sent {
        pairs.push(("duplicate", "yes: merged into this job, which has the same key".into()));
    } else if job.duplicate {
        pairs.push(("duplicate", "yes: the job already existed".into()));
    }
    pairs.push(("rev", job.rev.0.into()));
    CommandOutput {
        json: Bytes::clone(&response.body),
        items: None,
        plain: vec![job.work_id.to_string()],
        table: Table::from_pairs(pairs),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use quorate_client::ClientError;

    use super::*;
    use crate::cli::args::{Cli, Command};

    fn parse(words: &[&str]) -> Result<AddArgs, clap::Error> {
        let cli = Cli::try_parse_from(["queue", "add"].iter().chain(words))?;
        let Command::Add(args) = cli.command else { panic!("it is an add") };
        Ok(args)
    }

    #[test]
    fn flags_become_the_request_that_the_server_would_read() {
        let words =
            ["mail", "--payload", "{\"b\": 1}", "--type", "t", "--priority", "7", "--delay", "5s"];
        let more = ["--after", "x", "--after", "y", "--tag", "k=v=w", "--max-attempts", "2"];
        let request = parse(&[&words[..], &more[..]].concat()).unwrap().request().unwrap();
        let json = serde_json::to_string(&request).unwrap();
        let golden = r#"{"payload":{"b": 1},"queue":"mail","work_type":"t","priority":7,"delay_ms":5000,"max_attempts":2,"depends_on":["x","y"],"tags":{"k":"v=w"}}"#;
        assert_eq!(json, golden);
        assert!(AddRequest::parse(json.as_bytes()).is_ok());
    }

    #[test]
    fn retry_for_gives_enough_attempts() {
        for (duration, attempts, max_ms) in
            [("3s", 3, 300_000), ("1h", 21, 300_000), ("5d", 730, 600_000)]
        {
            let job = parse(&["--retry-for", duration]).unwrap().request().unwrap();
            assert_eq!((job.max_attempts, job.backoff.unwrap().max_ms), (Some(attempts), max_ms));
        }
    }

    #[test]
    fn waiting_takes_no_value_or_one_after_an_equals_sign() {
        assert_eq!(parse(&["--wait=2s", "mail"]).unwrap().wait, Some(Duration::from_secs(2)));
        let waits_forever = parse(&["--wait", "mail"]).unwrap();
        assert!(waits_forever.wait > Some(Duration::from_hours(1000)));
        assert_eq!(waits_forever.words.lone_queue(), Some("mail"));
    }

    #[test]
    fn the_queue_may_be_named_as_other_commands_have_it() {
        let request = parse(&["--queue", "mail"]).unwrap().request().unwrap();
        assert_eq!(request.queue.unwrap().as_str(), "mail");
        assert!(parse(&["letters", "--queue", "mail"]).unwrap().request().is_err());
    }

    #[test]
    fn a_payload_argument_makes_the_same_request_as_the_flag() {
        let json =
            |words| serde_json::to_string(&parse(words).unwrap().request().unwrap()).unwrap();
        assert_eq!(
            json(&["mail", "{\"b\": 1}", "--share", "s"]),
            json(&["mail", "--payload", "{\"b\": 1}", "--share", "s"])
        );
    }

    #[test]
    fn a_wrong_payload_argument_is_refused_with_the_fix() {
        for (words, fix) in [
            (&["mail", "{to:a}"][..], "single quotes"),
            (&["mail", "hello"], "JSON quotes"),
            (&["mail", "Cargo.toml"], "--file Cargo.toml"),
            (&["mail", "1", "--payload", "2"], "with --payload"),
            (&["mail", "1", "--file", "x"], "with --file"),
        ] {
            let failure = parse(words).unwrap().request().unwrap_err();
            assert!(failure.message().contains(fix), "{failure:?}");
        }
    }

    #[test]
    fn what_cannot_be_right_is_refused_before_anything_is_sent() {
        for words in [
            &["--priority", "101"][..],
            &["--cost", "0"],
            &["a/b"],
            &["--delay", "5"],
            &["--tag", "k"],
            &["--file", "x", "--payload", "1"],
            &["--unique", ""],
            &["--unique", &"é".repeat(2049)],
            &["--unique", "k", "--after", "a"],
            &["--unique", "k", "--on-duplicate", "keep"],
            &["--on-duplicate", "skip"],
            &["--on-duplicate", "skip", "--after", "a"],
            &["--file", "x", "--unique", "k"],
            &["--file", "x", "--on-duplicate", "skip"],
            &["--import-id", "x"],
            &["--at", "03:00", "--delay", "1s"],
            &["--payload-only"],
            &["--file", "x", "--skip", "0"],
            &["--file", "x", "--skip", "5-2"],
            &["--file", "x", "--separator", ",;"],
            &["--batch", "b"],
            &["--file", "x", "--batch", "b", "--import-id", "x"],
            &["--in-flight", "0", "--file", "x"],
        ] {
            assert_eq!(parse(words).unwrap_err().exit_code(), 2, "{words:?}");
        }
    }

    #[test]
    fn an_add_of_unknown_outcome_says_how_to_repeat_it() {
        let id = JobId::parse("a").unwrap();
        let unknown = Failure::from(ClientError::Unknown { reason: "it is gone".into() });
        let failure = with_retry_hint(unknown, &id);
        assert!(failure.render(false).contains("with --id a"), "{failure:?}");
        assert!(failure.render(true).contains(r#""work_id":"a""#), "{failure:?}");
        let certain = Failure::usage("no");
        assert_eq!(with_retry_hint(certain.clone(), &id), certain);
    }

    #[test]
    fn plain_is_the_bare_id() {
        let body = r#"{"status":"added","work_id":"a","queue":"q","work_type":"t","priority":50,
            "state":"pending","duplicate":true,"rev":3}"#;
        let response = Answer { value: serde_json::from_str(body).unwrap(), body: body.into() };
        let report = report(&response, &JobId::parse("a").unwrap());
        assert_eq!(report.plain, ["a"]);
        assert!(format!("{:?}", report.table).contains("already existed"));
    }
}
