//! `queue set-queue`: sets a queue's limits.

use std::{fmt::Display, ops::RangeInclusive, str::FromStr};

use clap::Args;
use quorate_client::Answer;
use state::{
    MAX_AGE_MS_MAX, MAX_AGE_MS_MIN, MAX_ATTEMPTS_MAX, Patch, QueueName, RATE_MAX,
    RATE_PERIOD_MS_DEFAULT, RATE_PERIOD_MS_MAX, RATE_PERIOD_MS_MIN,
};
use wire::{SetQueueRequest, SetQueueResponse};

use super::queues;
use crate::{
    cli::{
        base::{Exit, Failure},
        input,
        output::report::{CommandOutput, Table, serde_name},
        session::Session,
    },
    config,
};

/// The largest count that the API accepts.
const COUNT_MAX: u64 = (1 << 53) - 1;

const EXAMPLES: &str = "\
Examples:
  queue set-queue mail --max-jobs 100000 --rate 50
  queue set-queue mail --rate 500/1m               500 jobs within any minute
  queue set-queue mail --share-rate 100/1m         100 jobs per minute for each tenant
  queue set-queue mail --max-age 4d --dead-letters-to mail-dead --dead-letters-after 10
  queue set-queue mail --max-jobs none             remove the limit
  queue set-queue mail                             create the queue if it doesn't exist

Other settings stay unchanged.";

/// Set a queue's limits; creates the queue if needed.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct SetQueueArgs {
    /// Name of the queue.
    #[arg(value_name = "QUEUE", value_parser = QueueName::parse)]
    queue: QueueName,
    /// Reject new jobs while the queue has this many unfinished jobs.
    #[arg(long, value_name = "N|none", value_parser = count)]
    max_jobs: Option<ClearableValue<u64>>,
    /// Reject new jobs while the payloads of unfinished jobs total this many bytes.
    #[arg(long, value_name = "N|none", value_parser = count)]
    max_bytes: Option<ClearableValue<u64>>,
    /// Limit concurrency: run at most this many jobs of the queue at once.
    #[arg(long, value_name = "N|none", value_parser = count)]
    max_leased: Option<ClearableValue<u64>>,
    /// Limit the rate: start at most this many jobs of the queue per second (`50`), or within any period of 100ms to 1d
    /// (`500/1m`). A job counts as often as its `--cost` says.
    #[arg(long, value_name = "N[/DURATION]|none", value_parser = rate)]
    rate: Option<ClearableValue<Rate>>,
    /// Limit concurrency per share (tenant key): run at most this many of its jobs at once.
    #[arg(long, value_name = "N|none", value_parser = count)]
    share_max_leased: Option<ClearableValue<u64>>,
    /// Limit the rate of each share, in the same way as `--rate`.
    #[arg(long, value_name = "N[/DURATION]|none", value_parser = rate)]
    share_rate: Option<ClearableValue<Rate>>,
    /// Set the lease (visibility timeout) of jobs that don't set their own; `none` is 30s.
    #[arg(long, value_name = "DURATION|none", value_parser = lease)]
    default_lease: Option<ClearableValue<u64>>,
    /// Give jobs only to workers that name this queue.
    #[arg(long, value_name = "true|false")]
    private: Option<bool>,
    /// Let smaller jobs overtake a job that waits for resources for at most this long.
    #[arg(long, value_name = "DURATION|none", value_parser = lease)]
    reserve_after: Option<ClearableValue<u64>>,
    /// Set the maximum attempts of jobs that don't set their own, 1 to 1000; `none` is 25.
    #[arg(long, value_name = "N|none", value_parser = attempts)]
    max_attempts: Option<ClearableValue<u32>>,
    /// Instead of counting attempts, try jobs until they are this old; then they expire.
    #[arg(long, value_name = "DURATION|none", value_parser = age)]
    max_age: Option<ClearableValue<u64>>,
    /// Move jobs to this dead-letter queue instead of failing them. It must be private, and is created if needed.
    #[arg(long, value_name = "QUEUE|none", value_parser = target)]
    dead_letters_to: Option<ClearableValue<QueueName>>,
    /// Move jobs to the dead-letter queue after this many attempts, even if they have attempts left.
    #[arg(long, value_name = "N|none", value_parser = attempts)]
    dead_letters_after: Option<ClearableValue<u32>>,
}

/// The new value of a setting; `None` clears it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ClearableValue<T>(Option<T>);

/// The value of `--rate` or `--share-rate`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Rate {
    starts: u32,
    /// `None` is the default, one second.
    period_ms: Option<u64>,
}

impl SetQueueArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let queue = self.queue.clone();
        let response = session.client.set_queue(&queue, self.request()).await?;
        session.end(&report(&response), Exit::OK)
    }

    fn request(self) -> SetQueueRequest {
        let share_rate = self.share_rate.map(|ClearableValue(rate)| rate);
        let mut change = SetQueueRequest {
            max_jobs: patch(self.max_jobs),
            max_bytes: patch(self.max_bytes),
            max_leased: patch(self.max_leased),
            default_lease_ms: patch(self.default_lease),
            max_attempts: patch(self.max_attempts),
            private: self.private.map_or(Patch::Keep, Patch::Set),
            reserve_after_ms: patch(self.reserve_after),
            share_max_leased: patch(self.share_max_leased),
            share_rate: patch(share_rate.map(|rate| ClearableValue(rate.map(|rate| rate.starts)))),
            share_rate_period_ms: patch(
                share_rate.map(|rate| ClearableValue(rate.and_then(|rate| rate.period_ms))),
            ),
            max_age_ms: patch(self.max_age),
            dead_letters_to: patch(self.dead_letters_to),
            dead_letters_after: patch(self.dead_letters_after),
            ..SetQueueRequest::default()
        };

        // `rate_per_second` also works before log version 10, and resets the period.
        match patch(self.rate) {
            Patch::Keep => {}
            Patch::Clear => change.rate_per_second = Patch::Clear,
            Patch::Set(Rate { starts, period_ms: None | Some(RATE_PERIOD_MS_DEFAULT) }) => {
                change.rate_per_second = Patch::Set(starts);
            }
            Patch::Set(Rate { starts, period_ms: Some(period_ms) }) => {
                change.rate = Patch::Set(starts);
                change.rate_period_ms = Patch::Set(period_ms);
            }
        }
        change
    }
}

fn patch<T>(setting: Option<ClearableValue<T>>) -> Patch<T> {
    match setting {
        None => Patch::Keep,
        Some(ClearableValue(None)) => Patch::Clear,
        Some(ClearableValue(Some(value))) => Patch::Set(value),
    }
}

/// Reads `none`, or a value with `read`.
fn setting<T>(
    text: &str,
    read: impl FnOnce(&str) -> Result<T, String>,
) -> Result<ClearableValue<T>, String> {
    if text == "none" {
        Ok(ClearableValue(None))
    } else {
        read(text).map(|value| ClearableValue(Some(value)))
    }
}

fn count(text: &str) -> Result<ClearableValue<u64>, String> {
    setting(text, |text| number_in_range(text, 1..=COUNT_MAX))
}

fn rate(text: &str) -> Result<ClearableValue<Rate>, String> {
    setting(text, |text| {
        let (starts, period) = text.split_once('/').unzip();
        let starts = starts.unwrap_or(text);
        if starts.contains('.') && starts.parse::<f64>().is_ok() {
            return Err("must be a whole number; name a longer period instead, such as `30/1m` for 0.5 per second".to_owned());
        }

        let starts = number_in_range(starts, 1..=RATE_MAX)?;
        Ok(Rate { starts, period_ms: period.map(period_ms).transpose()? })
    })
}

/// Reads the period of a rate. A unit alone, as in `100/h`, means one of it.
fn period_ms(text: &str) -> Result<u64, String> {
    let period = match text {
        "" => return Err("needs a period after the `/`, as in `100/1m`".to_owned()),
        "s" | "m" | "h" | "d" => format!("1{text}"),
        _ => text.to_owned(),
    };
    let period = input::duration_within(&period, RATE_PERIOD_MS_MIN..=RATE_PERIOD_MS_MAX);
    period.map(input::milliseconds).map_err(|error| format!("the period {error}"))
}

fn attempts(text: &str) -> Result<ClearableValue<u32>, String> {
    setting(text, |text| number_in_range(text, 1..=MAX_ATTEMPTS_MAX))
}

fn age(text: &str) -> Result<ClearableValue<u64>, String> {
    setting(text, |text| {
        input::duration_within(text, MAX_AGE_MS_MIN..=MAX_AGE_MS_MAX).map(input::milliseconds)
    })
}

fn target(text: &str) -> Result<ClearableValue<QueueName>, String> {
    setting(text, |text| QueueName::parse(text).map_err(|error| error.to_string()))
}

fn lease(text: &str) -> Result<ClearableValue<u64>, String> {
    setting(text, |text| config::duration(text).map(input::milliseconds))
}

fn number_in_range<T>(text: &str, range: RangeInclusive<T>) -> Result<T, String>
where
    T: FromStr + PartialOrd + Display,
{
    let number = text.parse().ok().filter(|number| range.contains(number));
    number.ok_or_else(|| format!("must be {} to {}, or `none`", range.start(), range.end()))
}

fn report(response: &Answer<SetQueueResponse>) -> CommandOutput {
    let done = serde_name(&response.value.status);
    let mut pairs = queues::pairs(&response.value.queue);
    pairs.insert(1, ("status".into(), done.clone()));
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: vec![done],
        table: Table {
            header: vec![],
            rows: pairs.iter().map(|(name, value)| vec![name.into(), value.into()]).collect(),
        },
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::args::{Cli, Command};

    #[test]
    fn a_setting_is_a_value_or_none_or_stays() {
        assert_eq!(patch(Some(count("5").unwrap())), Patch::Set(5));
        assert_eq!(patch(Some(count("none").unwrap())), Patch::Clear);
        assert_eq!(patch(Some(lease("1m").unwrap())), Patch::Set(60_000));
        assert_eq!(patch::<u64>(None), Patch::Keep);
    }

    #[test]
    fn a_rate_is_for_a_second_or_a_period() {
        for (text, period_ms) in [("5", None), ("5/90s", Some(90_000)), ("5/h", Some(3_600_000))] {
            assert_eq!(rate(text), Ok(ClearableValue(Some(Rate { starts: 5, period_ms }))));
        }
        assert_eq!(rate("none"), Ok(ClearableValue(None)));
    }

    #[test]
    fn only_a_rate_with_another_period_needs_the_newer_fields() {
        for (text, body) in [
            ("50", r#"{"rate_per_second":50}"#),
            ("50/1s", r#"{"rate_per_second":50}"#),
            ("none", r#"{"rate_per_second":null}"#),
            ("500/1m", r#"{"rate":500,"rate_period_ms":60000}"#),
        ] {
            let cli = Cli::try_parse_from(["queue", "set-queue", "q", "--rate", text]).unwrap();
            let Command::SetQueue(args) = cli.command else { panic!("it is a set-queue") };
            assert_eq!(serde_json::to_string(&args.request()).unwrap(), body);
        }
    }

    #[test]
    fn a_setting_out_of_its_range_is_usage_with_the_range() {
        for (words, hint) in [
            (["--max-jobs", "0"], "must be 1 to 9007199254740991, or `none`"),
            (["--rate", "0.5"], "such as `30/1m` for 0.5 per second"),
            (["--rate", "0"], "must be 1 to 1000000000, or `none`"),
            (["--rate", "5/25h"], "the period must be 100ms to 1d"),
            (["--max-attempts", "1001"], "must be 1 to 1000, or `none`"),
            (["--default-lease", "60"], "has no unit"),
            (["--share-rate", "0/1m"], "must be 1 to 1000000000, or `none`"),
            (["--share-rate", "5/60"], "the period `60` has no unit"),
            (["--share-rate", "5/"], "needs a period"),
            (["--share-rate", "5/99ms"], "the period must be 100ms to 1d"),
            (["--share-rate", "5/25h"], "the period must be 100ms to 1d"),
        ] {
            let error = Cli::try_parse_from([&["queue", "set-queue", "q"], &words[..]].concat());
            let error = error.unwrap_err().to_string();
            assert!(error.contains(hint), "{words:?}: {error}");
        }
    }
}
