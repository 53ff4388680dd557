use state::{
    self, Action, Conditions, MissedRunPolicy, Operation, OverlapPolicy, Recurrence, RequestId,
    ScheduleName, SetSchedule,
};

use super::{super::*, cluster::*};
use crate::node::samples::new_job;

/// Sets a schedule whose first time has come.
fn due(name: &str, times: Recurrence) -> Command {
    with_next_run(name, times, 1)
}

fn with_next_run(name: &str, recurrence: Recurrence, next_ms: u64) -> Command {
    let set = SetSchedule {
        schedule: ScheduleName::parse(name).unwrap(),
        recurrence,
        job: new_job(name),
        conditions: Conditions::default(),
        missed: MissedRunPolicy::Last,
        overlap: OverlapPolicy::Add,
        is_paused: None,
        next: Some(state::WallMs(next_ms)),
    };
    let action = Action::SetSchedule(Box::new(set));
    Command::Operate(Operation { request_id: RequestId::parse(name).unwrap(), action })
}

// Situation: a schedule is due, and the leader doesn't know its time zone. Claim: the schedule pauses, so the leader
// reports it once, and other schedules continue.
#[tokio::test]
async fn a_schedule_in_an_unknown_time_zone_pauses_alone() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish();
    let _logging = tracing::subscriber::set_default(subscriber);
    let cluster = Cluster::from_voters(1).await;
    let node = cluster.node(0);
    let follows = async || node.log_version().in_force == state::VERSION;
    eventually("it follows the newest version", follows).await;
    let unknown =
        Recurrence::Cron { expression: "* * * * *".into(), time_zone: "Nowhere/Land".into() };
    submit(node, due("unknown", unknown)).await.result.unwrap();
    submit(node, due("often", Recurrence::Every(20))).await.result.unwrap();
    let often = ScheduleName::parse("often").unwrap();
    eventually("the other schedule adds jobs", async || {
        let added = |state: &State| state.schedule(&often).map(|schedule| schedule.added);
        node.read(Consistency::Stale, HOLD, added).await.unwrap().value >= Some(5)
    })
    .await;
    let log = std::fs::read_to_string(log.path()).unwrap();
    assert_eq!(log.matches("cannot compute the times of a schedule").count(), 1, "{log}");
    cluster.end().await;
}

#[tokio::test]
async fn a_schedule_recovers_from_a_next_run_that_a_wrong_clock_has_set() {
    let cluster = Cluster::from_voters(1).await;
    let node = cluster.node(0);
    let tomorrow_ms = node.wall_ms() + 86_400_000;
    submit(node, with_next_run("often", Recurrence::Every(20), tomorrow_ms)).await.result.unwrap();

    let often = ScheduleName::parse("often").unwrap();
    eventually("the schedule adds a job", async || {
        let added = |state: &State| state.schedule(&often).map(|schedule| schedule.added);
        node.read(Consistency::Stale, HOLD, added).await.unwrap().value > Some(0)
    })
    .await;
    cluster.end().await;
}
