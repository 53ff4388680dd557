//! The timeline: who led, which faults were in force, how long operations took, and how many ended per second.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    html::{each, escape},
    results::{FaultReport, Results},
    trace::{Operation, Outcome},
};
use crate::measure::as_number;

/// Sizes in pixels on a large screen.
const WIDTH: f64 = 1_100.0;
const LEFT: f64 = 84.0;
const LANE: f64 = 14.0;
const LATENCY: f64 = 280.0;
const RATE: f64 = 110.0;
const SPACE: f64 = 14.0;
/// Seconds between two marks of the time axis.
const MARKS: [f64; 9] = [1.0, 5.0, 10.0, 30.0, 60.0, 300.0, 600.0, 1_800.0, 7_200.0];
const MARKS_MAX: f64 = 14.0;
/// How many steps the curves of rates have at most.
const STEPS_MAX: f64 = 500.0;

/// The picture, and boxes that hide its points.
pub(super) fn draw(results: &Results, operations: &[Operation]) -> String {
    if operations.is_empty() {
        return String::new();
    }
    let ends = operations.iter().map(|operation| operation.ended);
    let healed = results.faults.iter().map(|fault| as_number(fault.until_ms));
    let time = TimeAxis { total: ends.chain(healed).fold(1.0, f64::max) };
    let classes: BTreeSet<&str> = results.faults.iter().map(|fault| &*fault.class).collect();
    let lanes = LANE * as_number(1 + classes.len() as u64);
    let longest = operations.iter().map(Operation::took).fold(10.0, f64::max);
    let latency = LogScalePlot { top: lanes + SPACE, height: LATENCY, greatest: longest };
    let top = latency.top + LATENCY + SPACE;
    let bottom = top + RATE;
    let points = points(operations, time, &latency);

    let marks = time.marks(bottom);
    let leaders = leaders(results, time);
    let faults = each((1..).zip(&classes), |(lane, class)| {
        let faults = results.faults.iter().filter(|fault| fault.class == **class);
        let y = LANE * as_number(lane);
        label(y + 11.0, class) + &each(faults, |fault| band(fault, time, y, (lanes, bottom)))
    });
    let scale = latency
        .scale(|ms| if ms < 1_000.0 { format!("{ms} ms") } else { format!("{} s", ms / 1_000.0) });
    let drawn = each(&points, |((outcome, function), points)| {
        let places = each(points, String::clone);
        format!(r#"<path class="point {} f-{function}" d="{places}"/>"#, outcome.name())
    });
    let rates = rates(operations, time, top);
    let (boxes, height) = (boxes(points.keys()), bottom + 20.0);
    let (count, all) = (points.values().map(BTreeSet::len).sum::<usize>(), operations.len());
    format!(
        r#"{boxes}<div class="wide"><svg viewBox="0 0 {WIDTH} {height}" role="img"><title>Leaders, faults, latency and rate of operations over time</title>{marks}{leaders}{faults}{scale}{drawn}{rates}</svg></div>
<p class="small">{count} points for {all} operations: where points of one kind would touch, there is one. Refused: the queue's rules forbid it, as with a stale token. Failed: no node took it.</p>"#
    )
}

/// The hue of a class of faults, in degrees; the same on every page.
pub(super) fn hue(class: &str) -> u32 {
    class.bytes().fold(0, |hue, byte| (hue * 31 + u32::from(byte)) % 360)
}

/// The time axis.
#[derive(Clone, Copy)]
struct TimeAxis {
    /// The length of the run, ms.
    total: f64,
}

impl TimeAxis {
    fn x(self, ms: f64) -> f64 {
        LEFT + ms / self.total * (WIDTH - LEFT)
    }

    /// The position and width of a period.
    fn span(self, from_ms: u64, until_ms: u64) -> (f64, f64) {
        let x = self.x(as_number(from_ms));
        (x, (self.x(as_number(until_ms)) - x).max(1.0))
    }

    fn marks(self, bottom: f64) -> String {
        let is_enough = |step: &f64| step * MARKS_MAX * 1_000.0 >= self.total;
        let step = MARKS.into_iter().find(is_enough).unwrap_or(86_400.0);
        let seconds = (0..).map(|mark| as_number(mark) * step);
        each(seconds.take_while(|seconds| seconds * 1_000.0 <= self.total), |seconds| {
            let (x, y) = (self.x(seconds * 1_000.0), bottom + 14.0);
            let (minutes, seconds) = ((seconds / 60.0).floor(), seconds % 60.0);
            format!(
                r#"<path class="grid" d="M{x:.1} 0V{bottom}"/><text x="{x:.1}" y="{y}" text-anchor="middle">{minutes}:{seconds:02}</text>"#
            )
        })
    }
}

/// A plot with a logarithmic scale, whose foot is 0.1.
struct LogScalePlot {
    top: f64,
    height: f64,
    greatest: f64,
}

impl LogScalePlot {
    fn y(&self, value: f64) -> f64 {
        let decades = self.greatest.log10().ceil();
        self.top + self.height * (decades - value.max(0.1).log10()) / (decades + 1.0)
    }

    /// A line for each power of ten.
    fn scale(&self, name: impl Fn(f64) -> String) -> String {
        let values = (0..).map(|decade| 10_f64.powi(decade));
        each(values.take_while(|value| *value < self.greatest * 10.0), |value| {
            let y = self.y(value);
            let name = label(y + 4.0, &name(value));
            format!(r#"<path class="grid" d="M{LEFT} {y:.1}H{WIDTH}"/>{name}"#)
        })
    }
}

/// Names what is to the right of it.
fn label(y: f64, name: &str) -> String {
    let x = LEFT - 6.0;
    format!(r#"<text x="{x}" y="{y:.1}" text-anchor="end">{}</text>"#, escape(name))
}

fn leaders(results: &Results, time: TimeAxis) -> String {
    let bars = each(&results.leaders, |reign| {
        let (x, width) = time.span(reign.from_ms, reign.until_ms);
        let (name, term) = (escape(&reign.leader), reign.term);
        let shown = if width > 20.0 { &*name } else { "" };
        let [from, until] = [reign.from_ms, reign.until_ms].map(|ms| as_number(ms) / 1_000.0);
        format!(
            r#"<g><title>{name} led term {term}, {from:.1} to {until:.1} s</title><rect class="reign" x="{x:.1}" width="{width:.1}" height="13"/><text x="{:.1}" y="11">{shown}</text></g>"#,
            x + 3.0
        )
    });
    if bars.is_empty() { bars } else { label(11.0, "leader") + &bars }
}

/// A fault in its lane at `y`, and its shade over the plots.
fn band(fault: &FaultReport, time: TimeAxis, y: f64, (top, bottom): (f64, f64)) -> String {
    let (x, width) = time.span(fault.from_ms, fault.until_ms);
    let (hue, title, height) = (hue(&fault.class), escape(fault), bottom - top);
    let (class, shade) = if fault.in_force { ("fault", "shade") } else { ("fault idle", "none") };
    format!(
        r#"<g style="--h:{hue}"><title>{title}</title><rect class="{class}" x="{x:.1}" y="{:.1}" width="{width:.1}" height="11"/><rect class="{shade}" x="{x:.1}" y="{top}" width="{width:.1}" height="{height}"/></g>"#,
        y + 1.0
    )
}

/// The points of the latencies, by outcome and function. Points that would touch are one.
fn points(
    operations: &[Operation],
    time: TimeAxis,
    plot: &LogScalePlot,
) -> BTreeMap<(Outcome, String), BTreeSet<String>> {
    let mut points: BTreeMap<_, BTreeSet<String>> = BTreeMap::new();
    for operation in operations {
        let [x, y] = [time.x(operation.sent), plot.y(operation.took())]
            .map(|place| (place / 2.0).round() * 2.0);
        let kind = (operation.outcome, operation.f.to_string());
        points.entry(kind).or_default().insert(format!("M{x} {y}h2"));
    }
    points
}

/// Boxes that hide points. The style sheet does it, because the page has no script.
fn boxes<'a>(kinds: impl Iterator<Item = &'a (Outcome, String)>) -> String {
    let functions: BTreeSet<_> = kinds.map(|(_, function)| function).collect();
    let outcomes = Outcome::ALL.map(|outcome| (outcome.name().to_owned(), outcome.name()));
    let functions = functions.into_iter().map(|name| (format!("f-{name}"), &**name));
    let boxes = each(outcomes.into_iter().chain(functions), |(class, name)| {
        format!(
            r#"<label class="{class}"><input type="checkbox" id="see-{class}" checked> {name}</label> <style>body:has(#see-{class}:not(:checked)) .point.{class}{{display:none}}</style>"#
        )
    });
    format!(r#"<p class="boxes">{boxes}</p>"#)
}

/// How many operations ended per second: a curve for each outcome.
fn rates(operations: &[Operation], time: TimeAxis, top: f64) -> String {
    let step = (time.total / STEPS_MAX).max(1_000.0);
    let steps = (0..).map(|number| as_number(number) * step);
    let steps: Vec<f64> = steps.take_while(|from| *from < time.total).collect();
    let curves = Outcome::ALL.map(|outcome| {
        let ended = operations.iter().filter(|operation| operation.outcome == outcome);
        let mut ended: Vec<f64> = ended.map(|operation| operation.ended).collect();
        ended.sort_by(f64::total_cmp);
        let before = |ms: f64| ended.partition_point(|ended| *ended < ms) as u64;
        let rate = |from: &f64| as_number(before(from + step) - before(*from)) * 1_000.0 / step;
        steps.iter().map(rate).collect::<Vec<f64>>()
    });
    let greatest = curves.iter().flatten().copied().fold(10.0, f64::max);
    let plot = LogScalePlot { top, height: RATE, greatest };
    let curves = each(Outcome::ALL.iter().zip(&curves), |(outcome, rates)| {
        let path = each(steps.iter().zip(rates), |(from, rate)| {
            format!("V{:.1}H{:.1}", plot.y(*rate), time.x((from + step).min(time.total)))
        });
        format!(r#"<path class="line {}" d="M{LEFT} {}{path}"/>"#, outcome.name(), top + RATE)
    });
    plot.scale(|rate| format!("{rate}/s")) + &curves
}

#[cfg(test)]
mod tests {
    use jepsen_like::history::OperationKind;

    use super::*;

    fn operation(outcome: Outcome, sent: f64, took: f64) -> Operation {
        Operation { f: OperationKind::Add, outcome, sent, ended: sent + took }
    }

    // Situation: 10,000 adds of 5 ms at the same time, and single ones that were slow, failed or are unknown. Claim: the
    // 10,000 are one point, and every other add has its own.
    #[test]
    fn points_that_would_touch_are_one_and_no_other_is_left_out() {
        let mut operations = vec![operation(Outcome::Ok, 30_000.0, 5.0); 10_000];
        operations.push(operation(Outcome::Ok, 30_000.0, 900.0));
        operations.push(operation(Outcome::Failed, 30_000.0, 5.0));
        operations.push(operation(Outcome::Unknown, 30_000.0, 5.0));
        let page = draw(&Results::default(), &operations);
        assert!(page.contains("4 points for 10003 operations"), "{page}");
    }

    #[test]
    fn a_run_of_any_length_has_a_few_marks() {
        for seconds in [0.4, 7.0, 33.0, 604.0, 7_200.0, 90_000.0] {
            let marks = TimeAxis { total: seconds * 1_000.0 }.marks(0.0).matches("<text").count();
            assert!((1..=15).contains(&marks), "{marks} marks for {seconds} s");
        }
    }
}
