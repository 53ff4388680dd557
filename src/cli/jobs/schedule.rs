//! `queue schedule`: adds jobs regularly, like cron.

use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use jiff::tz::TimeZone;
use quorate_client::Answer;
use serde_json::json;
use state::{QueueName, ScheduleName};
use wire::{
    AddRequest, MissedTimes, Overlapping, Schedule, ScheduleOperated, ScheduleResponse,
    SchedulesResponse, SetScheduleRequest,
};

use super::add::JobArgs;
use crate::{
    cli::{
        base::{Exit, Failure},
        input,
        output::{
            pages::{PagePrinter, items_of},
            report::{
                Cell, CommandOutput, StdoutState, Table, for_people, print_stderr, serde_name,
                shortened,
            },
            times::{from_now, in_zone, now_ms},
        },
        session::Session,
    },
    config,
};

const EXAMPLES: &str = "\
Examples:
  queue schedule set nightly --cron '0 3 * * *' --time-zone Europe/Berlin --payload '{\"n\": 1}'
  queue schedule set poll feeds --every 5m --overlap skip
  queue schedule next nightly

Each run adds exactly one job, even after failures. Its id is like `nightly:2026-12-22T02:00:00Z`,
its tag `schedule=nightly`.";

/// Manage cron and interval schedules.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ScheduleArgs {
    #[command(subcommand)]
    verb: ScheduleCommand,
}

#[derive(Debug, Subcommand)]
enum ScheduleCommand {
    /// Create or replace a schedule.
    Set(Box<SetArgs>),
    /// List all schedules; prints the names.
    List,
    /// Show a schedule.
    Show(NameArg),
    /// Show the next runs of a schedule.
    Next(NextArgs),
    /// Pause a schedule: it adds no more jobs.
    Pause(NameArg),
    /// Resume a paused schedule from its next run.
    Resume(NameArg),
    /// Run a schedule now, in addition to its regular runs; prints the job's id.
    Run(NameArg),
    /// Delete a schedule, but not its jobs.
    Delete(NameArg),
}

#[derive(Debug, Args)]
struct NameArg {
    /// Name of the schedule.
    #[arg(value_name = "NAME", value_parser = ScheduleName::parse)]
    schedule: ScheduleName,
}

#[derive(Debug, Args)]
struct NextArgs {
    #[command(flatten)]
    of: NameArg,
    /// Show this many runs, 1 to 100.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=100))]
    limit: u32,
}

/// Choose what happens to runs that were missed while the cluster had no quorum.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum MissedRunPolicy {
    /// Skip them.
    None,
    /// Run the latest one.
    Last,
    /// Run all, up to the latest `--missed-max`.
    All,
}

/// Choose what happens if the previous job is still unfinished.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum OverlapPolicy {
    /// Add the job anyway.
    Add,
    /// Skip this run.
    Skip,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("times").args(["cron", "every"]).required(true))]
struct SetArgs {
    #[command(flatten)]
    of: NameArg,
    /// Queue to add the jobs to [default: default].
    #[arg(value_name = "QUEUE", value_parser = QueueName::parse)]
    queue: Option<QueueName>,
    /// Run on this cron expression, `minute hour day month weekday`, or `@daily` and the like.
    #[arg(long, value_name = "EXPRESSION")]
    cron: Option<String>,
    /// Time zone of `--cron`, such as Europe/Berlin [default: UTC].
    #[arg(long, value_name = "ZONE", conflicts_with = "every")]
    time_zone: Option<String>,
    /// Run at this interval; `1h` runs at each full hour.
    #[arg(long, value_name = "DURATION", value_parser = config::duration)]
    every: Option<Duration>,
    /// Choose what happens to runs that were missed while the cluster had no quorum.
    #[arg(long, value_enum, default_value_t = MissedRunPolicy::Last)]
    missed: MissedRunPolicy,
    /// With `--missed all`: catch up on at most this many runs, 1 to 1000.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    missed_max: u32,
    /// Choose what happens if the previous job is still unfinished.
    #[arg(long, value_enum, default_value_t = OverlapPolicy::Add)]
    overlap: OverlapPolicy,
    /// Create the schedule paused. A schedule that is already paused stays paused in any case.
    #[arg(long)]
    paused: bool,
    #[command(flatten)]
    job: JobArgs,
    /// Options of `queue add` that are only here to be refused with advice.
    #[arg(long, alias = "on-duplicate", hide = true)]
    unique: Vec<String>,
}

impl ScheduleArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let client = &session.client;
        let operated = match self.verb {
            ScheduleCommand::Set(args) => return args.run(session).await,
            ScheduleCommand::List => return list(session).await,
            ScheduleCommand::Show(NameArg { schedule }) => {
                let response = client.schedule(&schedule, 1).await?;
                return session.end(&full_output(&response), Exit::OK);
            }
            ScheduleCommand::Next(NextArgs { of, limit }) => {
                let response = client.schedule(&of.schedule, limit).await?;
                return session.end(&times(&response), Exit::OK);
            }
            ScheduleCommand::Pause(NameArg { schedule }) => {
                client.pause_schedule(&schedule).await?
            }
            ScheduleCommand::Resume(NameArg { schedule }) => {
                client.resume_schedule(&schedule).await?
            }
            ScheduleCommand::Run(NameArg { schedule }) => client.run_schedule(&schedule).await?,
            ScheduleCommand::Delete(NameArg { schedule }) => {
                client.delete_schedule(&schedule).await?
            }
        };
        session.end(&done(&operated), Exit::OK)
    }
}

impl SetArgs {
    async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let schedule = self.of.schedule.clone();
        let response = session.client.set_schedule(&schedule, self.request()?).await?;
        if let Some(hint) = &response.value.hint {
            print_stderr(&format!("hint: {hint}\n"));
        }
        session.end(&full_output(&response), Exit::OK)
    }

    fn request(self) -> Result<SetScheduleRequest, Failure> {
        if !self.unique.is_empty() {
            return Err(Failure::usage(
                "a schedule takes neither --unique nor --on-duplicate: to add no job while the previous one is unfinished, \
                 use --overlap skip",
            ));
        }
        let job: AddRequest = self.job.request(self.queue)?;
        Ok(SetScheduleRequest {
            cron: self.cron,
            time_zone: self.time_zone,
            every_ms: self.every.map(input::milliseconds),
            job,
            missed: match self.missed {
                MissedRunPolicy::None => MissedTimes::None,
                MissedRunPolicy::Last => MissedTimes::Last,
                MissedRunPolicy::All => MissedTimes::All,
            },
            missed_max: self.missed_max,
            overlap: match self.overlap {
                OverlapPolicy::Add => Overlapping::Add,
                OverlapPolicy::Skip => Overlapping::Skip,
            },
            paused: self.paused.then_some(true),
            request_id: None,
        })
    }
}

async fn list(session: &Session) -> Result<Exit, Failure> {
    let mut pages = PagePrinter::new(session.style, "schedules");
    let mut count = 0;
    let mut after: Option<ScheduleName> = None;
    loop {
        let response = session.client.schedules(after.as_ref()).await?;
        let list = &response.value;
        count += list.schedules.len();
        if list.next.is_none() {
            let rest = json!({"count": count, "next": null, "rev": list.rev});
            let note = (count == 0).then_some("no schedules");
            pages.finish(&report(&response), &rest, note)?;
            return Ok(Exit::OK);
        }
        if pages.print(&report(&response))? == StdoutState::Gone {
            return Ok(Exit::OK);
        }
        after = response.value.next;
    }
}

fn report(response: &Answer<SchedulesResponse>) -> CommandOutput {
    let (schedules, now_ms) = (&response.value.schedules, now_ms());
    CommandOutput {
        json: response.body.clone(),
        items: Some(items_of(&response.body, "schedules")),
        plain: schedules.iter().map(|schedule| schedule.schedule.to_string()).collect(),
        table: Table::list(
            ["SCHEDULE", "TIMES", "NEXT", "LAST JOB", "ADDED", "SKIPPED"],
            schedules.iter().map(|schedule| row(schedule, now_ms)),
        ),
    }
}

fn row(schedule: &Schedule, now_ms: u64) -> [Cell; 6] {
    [
        (&schedule.schedule).into(),
        shortened(&describe(schedule), 60).into(),
        next(schedule, now_ms).into(),
        schedule.last_work_id.as_ref().map_or_else(String::new, ToString::to_string).into(),
        schedule.added.into(),
        schedule.skipped.into(),
    ]
}

/// Describes when it runs: `0 3 * * * Europe/Berlin`, `every 5 min 0 s`.
fn describe(schedule: &Schedule) -> String {
    match (&schedule.cron, schedule.every_ms) {
        (Some(cron), _) => format!("{cron} {}", schedule.time_zone.as_deref().unwrap_or("UTC")),
        (None, every_ms) => format!("every {}", for_people(every_ms.unwrap_or_default())),
    }
}

fn next(schedule: &Schedule, now_ms: u64) -> String {
    match schedule.times_ms.first() {
        _ if schedule.paused => "paused".to_owned(),
        Some(next) => format!("{} ({})", in_its_zone(schedule, *next), from_now(*next, now_ms)),
        None => "never".to_owned(),
    }
}

/// Formats a time in the schedule's time zone: `2026-12-22T03:00:00+01:00`.
fn in_its_zone(schedule: &Schedule, at_ms: u64) -> String {
    let zone = schedule.time_zone.as_deref().and_then(|zone| TimeZone::get(zone).ok());
    let at = in_zone(at_ms, zone.unwrap_or(TimeZone::UTC));
    at.map_or_else(|| at_ms.to_string(), |at| at.strftime("%FT%T%:z").to_string())
}

fn times(response: &Answer<ScheduleResponse>) -> CommandOutput {
    let (schedule, now_ms) = (&response.value.schedule, now_ms());
    let at = |at: &u64| in_its_zone(schedule, *at);
    let weekday = |at: &u64| {
        let zone = schedule.time_zone.as_deref().and_then(|zone| TimeZone::get(zone).ok());
        in_zone(*at, zone.unwrap_or(TimeZone::UTC)).map(|at| at.strftime("%a").to_string())
    };
    let row = |time: &u64| {
        [at(time).into(), weekday(time).unwrap_or_default().into(), from_now(*time, now_ms).into()]
    };
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: schedule.times_ms.iter().map(at).collect(),
        table: Table::list(["TIME", "DAY", "FROM NOW"], schedule.times_ms.iter().map(row)),
    }
}

fn full_output(response: &Answer<ScheduleResponse>) -> CommandOutput {
    let (schedule, now_ms) = (&response.value.schedule, now_ms());
    let done = response.value.status.as_ref().map(serde_name);
    let missed = match schedule.missed_max {
        Some(most) => format!("{}, at most {most}", serde_name(&schedule.missed)),
        None => serde_name(&schedule.missed),
    };
    let mut pairs: Vec<(&'static str, Cell)> = vec![("schedule", (&schedule.schedule).into())];
    pairs.extend(done.as_ref().map(|done| ("status", done.into())));
    pairs.extend([
        ("times", Cell::from(describe(schedule))),
        ("next", next(schedule, now_ms).into()),
        ("job", shortened(schedule.job.get(), 200).into()),
        ("missed times", missed.into()),
        ("overlap", serde_name(&schedule.overlap).into()),
        ("jobs added", schedule.added.into()),
        ("times skipped", schedule.skipped.into()),
    ]);
    pairs.extend(schedule.last_work_id.as_ref().map(|job| ("last job", job.into())));
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: vec![
            done.unwrap_or_else(|| format!("{} {}", schedule.schedule, describe(schedule))),
        ],
        table: Table::from_pairs(pairs),
    }
}

fn done(response: &Answer<ScheduleOperated>) -> CommandOutput {
    let ScheduleOperated { status, schedule, work_id, duplicate, rev } = &response.value;
    let done = serde_name(status);
    let mut pairs: Vec<(&'static str, Cell)> =
        vec![("schedule", schedule.into()), ("status", done.as_str().into())];
    pairs.extend(work_id.as_ref().map(|job| ("work_id", job.into())));
    if *duplicate {
        pairs.push(("duplicate", "yes: it was already done".into()));
    }
    pairs.push(("rev", rev.0.into()));
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: vec![work_id.as_ref().map_or(done, ToString::to_string)],
        table: Table::from_pairs(pairs),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BODY: &str = r#"{"status":"created","schedule":{"schedule":"nightly","cron":"0 3 * * *",
        "time_zone":"Europe/Berlin","job":{"payload":{}},"missed":"last","overlap":"add","paused":false,
        "times_ms":[1797904800000,1797991200000],"last_work_id":null,"added":3,"skipped":0},"rev":2}"#;

    #[test]
    fn coming_times_are_shown_in_the_schedules_zone() {
        let response = Answer { value: serde_json::from_str(BODY).unwrap(), body: BODY.into() };
        let report = times(&response);
        assert_eq!(report.plain, ["2026-12-22T03:00:00+01:00", "2026-12-23T03:00:00+01:00"]);
        assert_eq!(full_output(&response).plain, ["created"]);
        let rows = format!("{:?}", full_output(&response).table.rows);
        assert!(rows.contains("0 3 * * * Europe/Berlin"), "{rows}");
    }
}
