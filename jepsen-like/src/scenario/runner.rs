//! The runner of all scenarios: it starts a cluster, stores the run's artifacts, and reports.

use std::{fs, path::Path, sync::Arc, time::Instant};

use crate::{
    arguments::Format,
    cluster::Cluster,
    exit::RunError,
    recorder::Recorder,
    report::{self, Results},
    setup::{RunSetup, print, print_progress},
};

/// The context of a scenario that measures, besides its cluster.
pub(super) struct ScenarioContext {
    pub(super) recorder: Arc<Recorder>,
    pub(super) seed: u64,
    pub(super) is_verbose: bool,
}

/// Starts a cluster for `act`. Its history, logs, results and page stay in `folder`.
pub(super) fn run_scenario(
    setup: &RunSetup,
    folder: &Path,
    act: impl FnOnce(&mut Cluster, &Arc<Recorder>) -> Result<Results, RunError>,
) -> Result<Results, RunError> {
    let results = setup.with_cluster(|cluster| {
        let recorder = Arc::new(Recorder::new(folder, Instant::now())?);
        let result = act(cluster, &recorder);
        for (name, log) in cluster.logs() {
            // The verdict stands without the logs.
            drop(fs::copy(log, folder.join(format!("{name}.log"))));
        }
        result
    })?;
    let circumstances = results.circumstances.or_else(|| Some(setup.circumstances()));
    keep(Results { circumstances, ..results }, folder)
}

/// Like [`run_scenario`], for a scenario that has measurements and no verdict on the promises.
pub(super) fn measure(
    setup: &RunSetup,
    folder: &Path,
    act: impl FnOnce(&mut Cluster, &ScenarioContext) -> Result<Results, RunError>,
) -> Result<Results, RunError> {
    run_scenario(setup, folder, |cluster, recorder| {
        let recorder = Arc::clone(recorder);
        let stage = ScenarioContext { recorder, seed: setup.seed, is_verbose: setup.is_verbose };
        let results = act(cluster, &stage)?;
        Ok(Results { gaps: Results::observed(&stage.recorder)?.gaps, ..results })
    })
}

/// Stores the results and their page.
pub(super) fn keep(mut results: Results, folder: &Path) -> Result<Results, RunError> {
    results.verdict = results.judged();
    report::write(folder, &mut results)?;
    print_progress(&format!("kept: {}", folder.join(report::PAGE).display()));
    Ok(results)
}

/// Prints the results; the exit code.
pub(super) fn conclude(results: &Results, output: Format) -> u8 {
    print(results, || report::text(results), output);
    results.verdict.code()
}
