//! Counts over time: `GET /rates` and `GET /usage`.

use std::fmt::Write as _;

use hyper::header::{CONTENT_DISPOSITION, HeaderValue};
use jiff::Timestamp;
use state::{QueueName, WallMs};
use wire::{
    ApiError, CountingGap, Freshness, Percentiles, Rates, RatesQuery, RatesResponse, Usage,
    UsageBy, UsageFormat, UsageQuery, UsageResponse, UsageRow, UsageStep, for_people,
};

use crate::{
    http::{
        call::{Call, consistency},
        reply::{self, Failure, Reply, Response},
    },
    node::{
        self, Consistency, DurationHistogram, Series, TimeCoverage, UsageDimension,
        ValueAtRevision, Window,
    },
};

const CSV: &str = "text/csv; charset=utf-8";

/// `GET /rates`. It needs no leader, because charts matter most while there is none.
pub(super) async fn rates(call: Call) -> Result<Reply, Failure> {
    let RatesQuery { steps, step_ms, queue } = RatesQuery::parse(call.query.as_deref())?;
    for name in &queue {
        call.filters_within(Some(name))?;
    }

    let handle = &call.server.handle;
    let ValueAtRevision { value: all, rev } =
        handle.statistics(Consistency::Stale, call.hold).await?;
    let not_kept = || ApiError::invalid("step_ms", "must be a multiple of 5000");
    let series = all.rates(step_ms).ok_or_else(not_kept)?;
    let now = WallMs(handle.wall_ms());
    let window = window(now, step_ms, steps, series.span_ms())?;

    let total = if call.limits().is_some() {
        let is_own = |name: &str| call.may_see_queue(QueueName::parse(name).ok().as_ref());
        rates_of(|period| series.sum_where(is_own, period), window)
    } else {
        rates_of(|period| series.sum_of(None, period), window)
    };
    let queues = queue.into_iter().map(|name| {
        let rates = rates_of(|period| series.sum_of(Some(name.as_str()), period), window);
        (name, rates)
    });
    let body = RatesResponse {
        from_ms: window.from.0,
        step_ms,
        total,
        queues: queues.collect(),
        since_ms: all.coverage().rates_since.unwrap_or(now).0,
        gaps: gaps(all.coverage(), window),
        rev,
    };
    Ok(Reply::ok(&body).at(rev).seen(Freshness::Stale))
}

/// `GET /usage`.
pub(super) async fn usage(call: Call) -> Result<Response, Failure> {
    let query = UsageQuery::parse(call.query.as_deref())?;
    let handle = &call.server.handle;
    let ValueAtRevision { value: all, rev } =
        handle.statistics(consistency(query.freshness), call.hold).await?;
    let key = match query.by {
        UsageBy::Queue => UsageDimension::Queue,
        UsageBy::Type => UsageDimension::WorkType,
        UsageBy::Share => UsageDimension::Share,
    };
    let series = all.usage(key, query.step.ms()).expect("hours and days are kept");
    let now = WallMs(handle.wall_ms());
    let until = query.until_ms.map_or(now, |until_ms| now.min(WallMs(until_ms)));
    let skipped_steps = now.0 / query.step.ms() - until.0 / query.step.ms();
    let reach_ms = series.span_ms().saturating_sub(skipped_steps * query.step.ms());
    let window = window(until, query.step.ms(), query.periods(), reach_ms)?;
    if query.format == UsageFormat::Csv {
        let mut response = reply::text(CSV, csv(series, &query, window));
        let file = HeaderValue::from_static("attachment; filename=\"usage.csv\"");
        response.headers_mut().insert(CONTENT_DISPOSITION, file);
        return Ok(response);
    }
    let sum = series.sum(window);
    let row =
        |(name, usage): (&str, &_)| UsageRow { name: name.to_owned(), usage: present(*usage) };
    let period = |period| present(series.sum_of(query.name.as_deref(), period));
    let body = UsageResponse {
        by: query.by,
        step: query.step,
        from_ms: window.from.0,
        step_ms: window.step_ms,
        rows: sum.largest_first().into_iter().map(row).collect(),
        other: present(sum.total.without(sum.rows.values())),
        periods: window.each_step().map(period).collect(),
        since_ms: all.coverage().usage_since.unwrap_or(now).0,
        gaps: gaps(all.coverage(), window),
        rev,
    };
    Ok(Reply::ok(&body).at(rev).seen(query.freshness).into())
}

/// The steps until now. Fails if they reach back farther than the counts, which would look like a time without jobs.
fn window(now: WallMs, step_ms: u64, steps: u64, reach_ms: u64) -> Result<Window, ApiError> {
    if steps * step_ms <= reach_ms {
        return Ok(Window::until(now, step_ms, steps));
    }
    let (most, step, reach) = (reach_ms / step_ms, for_people(step_ms), for_people(reach_ms));
    let reason = format!("must be at most {most}, because steps of {step} reach back {reach}");
    Err(ApiError::invalid("steps", reason))
}

fn gaps(coverage: &TimeCoverage, window: Window) -> Vec<CountingGap> {
    let within =
        coverage.gaps.iter().filter(|(from, to)| *from < window.end() && *to > window.from);
    within.map(|(from, to)| CountingGap { from_ms: from.0, to_ms: to.0 }).collect()
}

fn rates_of(sum: impl Fn(Window) -> node::JobThroughput, window: Window) -> Rates {
    let steps: Vec<_> = window.each_step().map(&sum).collect();
    let each = |count: fn(&node::JobThroughput) -> u32| steps.iter().map(count).collect();
    let percentiles = |durations: &DurationHistogram| {
        Some(Percentiles { p50: durations.percentile_ms(50)?, p95: durations.percentile_ms(95)? })
    };
    let all = sum(window);
    Rates {
        added: each(|step| step.added),
        completed: each(|step| step.completed),
        retried: each(|step| step.retried),
        failed: each(|step| step.failed),
        wait_ms: percentiles(&all.waited),
        run_ms: percentiles(&all.ran),
    }
}

fn present(node::JobRunTotals { jobs, failed, run_ms }: node::JobRunTotals) -> Usage {
    Usage { jobs, failed, run_ms }
}

/// A line for each period and name.
fn csv(series: &Series<node::JobRunTotals>, query: &UsageQuery, window: Window) -> String {
    let format = if query.step == UsageStep::Hour { "%F %R" } else { "%F" };
    let mut text =
        format!("{}_utc,{},jobs,failed,run_ms\r\n", query.step.as_str(), query.by.as_str());
    for period in window.each_step() {
        let from = i64::try_from(period.from.0).ok();
        let from =
            from.and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or(Timestamp::MAX);
        let (from, sum) = (from.strftime(format).to_string(), series.sum(period));
        let other = sum.total.without(sum.rows.values());
        let other = (other != node::JobRunTotals::default()).then_some(("(other)", &other));
        let rows = sum.largest_first().into_iter().chain(other);
        for (name, usage) in rows.filter(|row| query.name.as_ref().is_none_or(|name| name == row.0))
        {
            let node::JobRunTotals { jobs, failed, run_ms } = usage;
            _ = write!(text, "{from},{},{jobs},{failed},{run_ms}\r\n", cell(name));
        }
    }
    text
}

/// A name as text for a spreadsheet, which would calculate a cell that begins with one of these signs.
fn cell(name: &str) -> String {
    if name.is_empty() {
        return "(none)".to_owned();
    }
    let guard = if name.trim_start().starts_with(['=', '+', '-', '@']) { "'" } else { "" };
    if name.contains([',', ';', '"']) {
        format!("\"{guard}{}\"", name.replace('"', "\"\""))
    } else {
        format!("{guard}{name}")
    }
}

#[cfg(test)]
mod tests {
    use super::cell;

    #[test]
    fn a_share_stays_text_in_one_cell() {
        assert_eq!(
            ["a,=1+1", "=\"a\"", " =1", "ann@example.org"].map(cell),
            [r#""a,=1+1""#, r#""'=""a""""#, "' =1", "ann@example.org"]
        );
    }
}
