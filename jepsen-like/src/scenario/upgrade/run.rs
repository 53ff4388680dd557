//! An upgrade from its first job to its verdict.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    UpgradeArgs,
    activation::HOLD,
    build::Build,
    carry_over,
    fill::fill,
    fixture::PREFIX,
    inventory,
    steps::{StepResult, UpgradeContext},
};
use crate::{
    client::{ClientContext, ClientPool, FinalReader, Upgrade},
    cluster::{Cluster, ServerBinary},
    exit::RunError,
    monitor::{ExitAndLogMonitor, StatusSampler, record_last_samples},
    nemesis::{EnabledFaultClasses, FaultSelector, Nemesis},
    recorder::Recorder,
    report::Results,
    scenario::{
        run::{BASELINE, begin_a_term, drain},
        runner::{conclude, run_scenario},
    },
    setup::{RunEnvironment, RunSetup, print_progress},
    verdict::GoalVerdict,
};
use jepsen_like::random::SeededRng;

/// Before the name of everything that the clients make.
const CLIENTS: &str = "load-";
/// The number of faults or pauses after the last change to NEW.
const AFTERWARDS: usize = 4;
/// After this no unanswered request can still take effect: nodes hold a request for 5 s.
const HELD: Duration = Duration::from_secs(6);

/// The exit code.
pub(crate) fn upgrade(arguments: &UpgradeArgs) -> Result<u8, RunError> {
    let setup = RunSetup::begin("upgrade", &arguments.cluster_on_old(), arguments.network_mode()?)?;
    let new = Build { word: "NEW", binary: ServerBinary::find(Some(&arguments.to))? };
    let old = Build { word: "OLD", binary: setup.plan.binary.clone() };
    for Build { word, binary } in [&old, &new] {
        print_progress(&format!("{word} is {}: {}", binary.path.display(), binary.version));
    }
    let mut site = FaultSelector::new(setup.plan.nodes, setup.plan.network_mode, false);
    let choice = site.choose_named(&arguments.classes()?)?;
    let results = run_scenario(&setup, &setup.folder, |cluster, recorder| {
        let results = work(cluster, recorder, (arguments, &choice), (&old, &new), setup.seed)?;
        let binary = format!("{}, then {}", old.binary.version, new.binary.version);
        let circumstances = Some(RunEnvironment { binary, ..setup.circumstances() });
        Ok(Results { circumstances, ..results })
    })?;
    let code = conclude(&results, arguments.cluster.output);
    print_progress(&recommendation(&results));
    Ok(code)
}

/// Says whether to make this upgrade.
fn recommendation(results: &Results) -> String {
    let verdict = results.verdict;
    let told = match verdict {
        GoalVerdict::Met => return "the upgrade works".to_owned(),
        GoalVerdict::Unknown => "nothing was broken, but not everything was tested",
        GoalVerdict::Missed => "do not make this upgrade yet",
    };
    let promises = results.promises.iter().filter(|promise| promise.verdict == verdict);
    let promises = promises.map(|promise| format!("{}: {}", promise.sentence, promise.why));
    let steps = results.steps.iter().filter(|step| step.verdict == verdict);
    let steps = steps.map(|step| format!("{}: {}", step.name, step.note));
    let reasons: Vec<String> = steps.chain(promises).map(|why| format!("\n  {why}")).collect();
    format!("{told}{}", reasons.concat())
}

fn work(
    cluster: &mut Cluster,
    recorder: &Arc<Recorder>,
    (arguments, choice): (&UpgradeArgs, &EnabledFaultClasses),
    builds: (&Build, &Build),
    seed: u64,
) -> Result<Results, RunError> {
    // The clients don't touch the jobs of the fixture.
    let nodes = cluster.addressed(0..cluster.nodes.len());
    let context = ClientContext::new(recorder, nodes, seed);
    let context = Arc::new(ClientContext {
        prefix: CLIENTS.to_owned(),
        is_alone: false,
        upgrade: Some(if arguments.full_stop { Upgrade::FullStop } else { Upgrade::Rolling }),
        ..context
    });
    let first_term = cluster.greatest_term();
    let sampler = StatusSampler::start(cluster, recorder)?;
    let mut stage = UpgradeContext {
        cluster,
        recorder,
        begun: recorder.begun(),
        nemesis: Nemesis::new(&choice.classes, seed, recorder, arguments.cluster.verbose),
        processes: ExitAndLogMonitor::default(),
        random: SeededRng::of(seed.wrapping_add(1)),
        has_clients: false,
        steps: vec![],
    };
    let played = go_through(&mut stage, &context, arguments, builds);
    let seconds = recorder.begun().elapsed().as_secs_f64();
    sampler.finish();
    match played {
        Ok(()) => {
            record_last_samples(stage.cluster, recorder);
            stage.processes.inspect(stage.cluster, recorder)?;
        }
        // Its step has the reason, and the report has everything up to then.
        Err(RunError::Cluster(why)) => print_progress(&why),
        Err(failure) => return Err(failure),
    }
    let terms_begun = stage.cluster.greatest_term().saturating_sub(first_term);
    let UpgradeContext { steps, nemesis, .. } = stage;
    let judged = Results::judged_of(recorder, choice, nemesis.happened)?;
    Ok(Results { terms_begun, seconds, steps, ..judged })
}

/// All steps, from the first job to the last read.
fn go_through(
    stage: &mut UpgradeContext<'_>,
    context: &Arc<ClientContext>,
    arguments: &UpgradeArgs,
    builds: (&Build, &Build),
) -> Result<(), RunError> {
    stage.step("fill a cluster on OLD", |stage| fill(stage.cluster, arguments.jobs))?;
    let filled = Instant::now();
    let pool = ClientPool::start(context, arguments.clients, arguments.rate)?;
    let mut reader = FinalReader::new(context)?;
    let first = (0, context.nodes[0].0.as_str());
    let known = inventory::take(&mut reader, stage.recorder, first, None)?;
    std::thread::sleep(BASELINE);
    stage.has_clients = true;
    if arguments.full_stop {
        stage.restart_all(builds.1, arguments.away)?;
    } else {
        roll(stage, arguments.away, builds)?;
    }
    stage.step_if_sound("go on with NEW", |stage| {
        for _ in 0..AFTERWARDS {
            stage.go_on()?;
        }
        Ok(StepResult::Done("clients kept working".to_owned()))
    })?;
    stage.has_clients = false;
    stage.step("read every node whole", |stage| {
        finish(stage, pool)?;
        reader.write_through_each()?;
        reader.read_each()?;
        for (node, (label, _)) in context.nodes.iter().enumerate() {
            inventory::take(&mut reader, stage.recorder, (node, label), Some(&known))?;
        }
        carry_over::try_all(stage.cluster, stage.recorder, filled)?;
        Ok(StepResult::Done(format!("{} jobs from before, at each node", known.len())))
    })
}

/// The steps in which the nodes change, one after the other.
fn roll(
    stage: &mut UpgradeContext<'_>,
    is_away: bool,
    (old, new): (&Build, &Build),
) -> Result<(), RunError> {
    let held = stage.rules()?.iter().map(|rules| rules.in_force).max().unwrap_or(1);
    stage.cluster.variables.extend([HOLD]);
    for (name, to, class) in [
        ("change each node to NEW, the rules of OLD held", new, "upgrade"),
        ("change each node back to OLD", old, "downgrade"),
        ("change each node to NEW for good", new, "upgrade"),
    ] {
        stage.step_if_sound(name, |stage| {
            let done = stage.change_each(to, class)?;
            stage.unless_strayed(done, held)
        })?;
    }
    let release = "release the rules of NEW";
    let newest = stage.rules()?.iter().map(|rules| rules.known).min().unwrap_or(1);
    if newest > held {
        stage.step_if_sound(release, |stage| stage.release(held, newest, is_away))?;
    } else {
        let why = format!("NEW knows no later rules than OLD, which follows {held}");
        stage.leave_out(release, &why, GoalVerdict::Met);
    }
    Ok(())
}

/// Stops the clients, and waits for their open work.
fn finish(stage: &mut UpgradeContext<'_>, pool: ClientPool) -> Result<(), RunError> {
    stage.cluster.wait_ready("all nodes are ready once everything is done")?;
    let asked = stage.recorder.now();
    drop(pool);
    drain(stage.cluster, stage.recorder, asked, Some(PREFIX))?;
    if stage.nemesis.is_wanted() {
        begin_a_term(stage.cluster)
    } else {
        std::thread::sleep(HELD);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recommendation_gives_the_reason() {
        let results = serde_json::json!({
            "verdict": "missed",
            "promises": [{
                "verdict": "missed",
                "sentence": "everything from before the upgrade is still there",
                "why": "n2 has stock-7 no more",
            }],
            "steps": [{"name": "go on with NEW", "verdict": "met"}],
        });
        let results: Results = serde_json::from_value(results).unwrap();
        let expected = "do not make this upgrade yet\n  \
                        everything from before the upgrade is still there: n2 has stock-7 no more";
        assert_eq!(recommendation(&results), expected);
        let results = Results { verdict: GoalVerdict::Met, ..results };
        assert_eq!(recommendation(&results), "the upgrade works");
    }
}
