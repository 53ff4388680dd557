//! `run`: clients work while one fault follows another, and every promise is judged.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use jepsen_like::watch::{Drained, Record};
use serde_json::Value;

use super::{
    RunArgs, attached,
    play::{conclude, play},
};
use crate::{
    client::{Crowd, Questions, Scene},
    cluster::{Cluster, Victim},
    exit::Failure,
    monitor::{Processes, Sampler, Tenant, Timetable, audited, record_last_samples, revoked},
    nemesis::{self, Choice, Class, Nemesis, Site},
    recorder::Recorder,
    report::Results,
    setup::{Setup, tell},
};

/// How long the clients work before the first fault.
pub(super) const BASELINE: Duration = Duration::from_secs(3);
/// How long a job may stay leased after every client has stopped: longer than any lease of theirs.
const DRAINING: Duration = Duration::from_secs(30);

/// The exit code.
pub(crate) fn run(arguments: &RunArgs) -> Result<u8, Failure> {
    if !arguments.attach.addr.is_empty() {
        return attached::run(arguments);
    }
    let arguments = &arguments.with_server()?;
    let way = nemesis::way(&arguments.faults, arguments.proxies)?;
    let setup = Setup::begin("run", &arguments.cluster, way)?;
    let mut site = Site::new(setup.plan.nodes, setup.plan.way, arguments.test_build.is_some());
    let choice = if arguments.faults.is_empty() {
        site.choose(arguments.time, setup.seed)
    } else {
        site.choose_named(&arguments.faults)?
    };
    let results = play(&setup, &setup.folder, |cluster, recorder| {
        work(cluster, recorder, (arguments, &choice), setup.seed)
    })?;
    Ok(conclude(&results, arguments.cluster.output))
}

fn work(
    cluster: &mut Cluster,
    recorder: &Arc<Recorder>,
    (arguments, choice): (&RunArgs, &Choice),
    seed: u64,
) -> Result<Results, Failure> {
    let scene = Arc::new(Scene {
        workload: arguments.workload,
        knows_next: true,
        // Otherwise they would claim the jobs of the agents.
        is_alone: !choice.classes.contains(&Class::Worker),
        ..Scene::new(recorder, cluster.addressed(0..cluster.nodes.len()), seed)
    });
    let sampler = Sampler::start(cluster, recorder)?;
    let crowd = Crowd::start(&scene, Crowd::SIZE, arguments.rate)?;
    std::thread::sleep(BASELINE);
    // The answers so far have shown that the cluster is new (S14). From now on others may use it.
    let timetable = Timetable::start(cluster)?;
    // Releases without schedules can't reserve a worker.
    let tenant = timetable.as_ref().map(|_| Tenant::start(cluster)).transpose()?;
    let has_tokens = revoked::begin(cluster)?;
    let audit = has_tokens.then(|| audited::begin(cluster, revoked::NAMES[0])).transpose()?;
    let first_term = cluster.greatest_term();
    let mut processes = Processes::default();
    let mut nemesis = Nemesis::new(&choice.classes, seed, recorder, arguments.cluster.verbose);
    let end = recorder.begun() + BASELINE + arguments.time;
    go_wrong(cluster, &mut nemesis, &mut processes, (recorder, end))?;
    let happened = nemesis.happened;
    let seconds = recorder.begun().elapsed().as_secs_f64();
    cluster.wait_ready("all nodes are ready once everything is healed")?;
    let asked = recorder.now();
    drop(crowd);
    if let Some(tenant) = tenant {
        tenant.finish(recorder);
    }
    drain(cluster, recorder, asked, None)?;
    let terms_begun = cluster.greatest_term().saturating_sub(first_term);
    tell(
        "all faults are healed; final read: starting a new term, writing through each node, then reading every job from each node",
    );
    begin_a_term(cluster)?;
    if let Some(timetable) = timetable {
        timetable.finish(cluster, recorder)?;
    }
    if has_tokens {
        revoked::finish(cluster, recorder)?;
    }
    if let Some(audit) = audit {
        audited::finish(cluster, recorder, &audit)?;
    }
    let mut questions = Questions::new(&scene)?;
    questions.write_through_each()?;
    questions.read_each()?;
    sampler.finish();
    record_last_samples(cluster, recorder);
    processes.look(cluster, recorder)?;
    Ok(Results { terms_begun, seconds, ..Results::judged_of(recorder, choice, happened)? })
}

/// Injects faults until the time is over or a promise is broken. Each fault is healed before the next.
fn go_wrong(
    cluster: &mut Cluster,
    nemesis: &mut Nemesis<'_>,
    processes: &mut Processes,
    (recorder, end): (&Recorder, Instant),
) -> Result<(), Failure> {
    while Instant::now() < end || nemesis.repeats() {
        if recorder.is_violated() {
            tell("a promise is broken: no more faults");
            break;
        }
        // A fault on a node that is still starting would test nothing.
        cluster.wait_up("every node serves before the next fault")?;
        let rest = nemesis.next(cluster, None)?;
        std::thread::sleep(rest);
        processes.look(cluster, recorder)?;
    }
    Ok(())
}

/// Waits until no job is leased, after all clients have stopped. Skips the queues that start with `others`.
pub(super) fn drain(
    cluster: &Cluster,
    recorder: &Recorder,
    asked: u64,
    others: Option<&str>,
) -> Result<(), Failure> {
    let (t, begun) = (recorder.now(), Instant::now());
    loop {
        let leased = cluster.eventually("the jobs are counted", || {
            Some(leased(&cluster.control.get(cluster.nodes[0].http, "/work/status")?, others))
        })?;
        if leased == 0 || begun.elapsed() > DRAINING {
            recorder.watch(|until| Some(Record::Drained(Drained { asked, t, until, leased })));
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Counts the leased jobs in an answer of `GET /work/status`.
fn leased(status: &Value, others: Option<&str>) -> u64 {
    let is_own = |name: &str| others.is_none_or(|others| !name.starts_with(others));
    let queues = status["queues"].as_object().into_iter().flatten();
    let own = queues.filter(|(name, _)| is_own(name)).map(|(_, counts)| counts);
    own.flat_map(|counts| [&counts["claimed"], &counts["running"]]).filter_map(Value::as_u64).sum()
}

/// Kills the leader. Entries of the old term then commit before the next write, or never.
pub(super) fn begin_a_term(cluster: &mut Cluster) -> Result<(), Failure> {
    let leader = cluster.eventually("all nodes know the leader", || cluster.leader())?;
    let term = cluster.greatest_term();
    let leader = Victim::Node(leader);
    cluster.process_of(leader)?.signal(rustix::process::Signal::KILL)?;
    cluster.restart(leader)?;
    cluster.wait_ready("all nodes are ready in a new term")?;
    cluster.eventually("a new term has a leader", || {
        let is_new = cluster.greatest_term() > term;
        cluster.leader().filter(|_| is_new)
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn leases_of_others_are_not_waited_for() {
        let status = json!({"queues": {
            "load-a": {"claimed": 2, "running": 1, "pending": 9, "paused": false},
            "stock-a": {"claimed": 50},
        }});
        assert_eq!(leased(&status, None), 53);
        assert_eq!(leased(&status, Some("stock-")), 3);
        assert_eq!(leased(&json!({"queues": {}}), None), 0);
    }
}
