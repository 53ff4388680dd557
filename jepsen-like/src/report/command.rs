//! Writes `results.json` and `report.html`, and makes the page of a stored run again.

use std::{
    error::Error,
    fs::{self, File},
    io::{self, BufReader},
    path::Path,
};

use jepsen_like::judge_history;

use super::{
    count, page,
    results::{PromiseReport, Results, VERSION},
    trace::{self, HistorySummary},
    violation,
};
use crate::{
    exit::{self, RunError},
    setup::print_progress,
    verdict::GoalVerdict,
};

/// The files in the folder of a run.
pub(crate) const HISTORY: &str = "history.ndjson";
const RESULTS: &str = "results.json";
pub(crate) const PAGE: &str = "report.html";

/// Completes the results from the history in `folder`, and writes `results.json` and `report.html` there.
pub(crate) fn write(folder: &Path, results: &mut Results) -> Result<(), RunError> {
    let history = folder.join(HISTORY);
    let trace = complete(results, &history)?;
    let text = serde_json::to_string_pretty(results).expect("results serialize");
    put(&folder.join(RESULTS), &text)?;
    draw(&history, results, &trace, &folder.join(PAGE))
}

/// `jepsen-like report PATH`: makes the page of a stored run again, or judges a bare history and makes its page.
pub(crate) fn report(path: &Path) -> Result<u8, RunError> {
    let is_folder = path.is_dir();
    let (history, file) = if is_folder {
        (path.join(HISTORY), path.join(PAGE))
    } else {
        (path.to_owned(), path.with_extension("html"))
    };
    let stored = path.join(RESULTS);
    let mut results = if is_folder && stored.exists() {
        let text = fs::read_to_string(&stored).map_err(named(&stored))?;
        serde_json::from_str(&text).map_err(named(&stored))?
    } else {
        let findings = judge_history(open(&history)?).map_err(named(&history))?;
        let promises = findings.iter().map(PromiseReport::from).collect();
        let results = Results { promises, ..Results::default() };
        Results { verdict: results.judged(), ..results }
    };
    let trace = complete(&mut results, &history)?;
    draw(&history, &results, &trace, &file)?;
    print_progress(&format!("{}: {}", file.display(), page::headline(&results)));
    Ok(exit::VALID)
}

/// Adds to the results what only the history has.
fn complete(results: &mut Results, history: &Path) -> Result<HistorySummary, RunError> {
    let trace = trace::read(open(history)?).map_err(named(history))?;
    results.version = VERSION;
    count::add(results, &trace);
    Ok(trace)
}

fn draw(
    history: &Path,
    results: &Results,
    trace: &HistorySummary,
    file: &Path,
) -> Result<(), RunError> {
    let broken = results.promises.iter().filter(|promise| promise.verdict == GoalVerdict::Missed);
    let draw =
        |promise| violation::draw(promise, &results.faults, open(history)?).map_err(named(history));
    let violations = broken.map(draw).collect::<Result<Vec<_>, _>>()?;
    put(file, &page::page(results, &trace.operations, &violations))
}

fn open(path: &Path) -> Result<BufReader<File>, RunError> {
    File::open(path).map(BufReader::new).map_err(named(path))
}

fn put(path: &Path, text: &str) -> Result<(), RunError> {
    fs::write(path, text).map_err(named(path))
}

/// For `map_err`: adds the path to an error.
fn named<E: Into<Box<dyn Error + Send + Sync>>>(path: &Path) -> impl FnOnce(E) -> RunError {
    let path = path.display().to_string();
    move |error| RunError::harness(path)(io::Error::other(error))
}
