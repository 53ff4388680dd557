//! A run against a cluster that already runs.
//!
//! The only faults are the user's own commands. All names of the run start with a prefix, so it never touches other
//! jobs. At the end it cancels its unfinished jobs.

use std::{
    process::{Command, Stdio},
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use hyper::Method;
use jepsen_like::random::SeededRng;

use super::{
    RunArgs,
    run::BASELINE,
    runner::{conclude, keep},
};
use crate::{
    client::{ClientContext, ClientPool, FinalReader},
    exit::RunError,
    measure::MachineInfo,
    nemesis::EnabledFaultClasses,
    recorder::Recorder,
    report::{FaultReport, Results},
    setup::{RunEnvironment, folder, fresh_seed, print_progress, reproduce},
};

/// The time limit for a command.
const COMMAND_LIMIT: Duration = Duration::from_mins(1);
/// How long a fault lasts, and the pause after it, ms.
const LASTS_MS: [u64; 4] = [1_000, 2_000, 3_000, 5_000];
/// After this no unanswered request can still take effect: nodes hold a request for 5 s.
const HELD: Duration = Duration::from_secs(6);

/// The exit code.
pub(super) fn run(arguments: &RunArgs) -> Result<u8, RunError> {
    let attach = &arguments.attach;
    if attach.heal_cmd.len() > 1 && attach.heal_cmd.len() != attach.fault_cmd.len() {
        let complaint = "give --heal-cmd once, or as often as --fault-cmd";
        return Err(RunError::Unable(complaint.to_owned()));
    }
    let seed = arguments.cluster.seed.unwrap_or_else(fresh_seed);
    let folder = folder(&arguments.cluster.store, "run", seed);
    let begun = Instant::now();
    let recorder = Arc::new(Recorder::new(&folder, begun)?);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let nodes = attach.addr.iter().map(|node| (node.name.clone(), node.address));
    let context = Arc::new(ClientContext {
        token: attach.token()?,
        workload: arguments.workload,
        prefix: format!("jepsen-{:x}-", now.as_millis()),
        is_alone: false,
        ..ClientContext::new(&recorder, nodes, seed)
    });
    let mut reader = FinalReader::new(&context)?;
    let version = reader.ask(0, "/status")?["version"].as_str().unwrap_or("?").to_owned();
    let first_term = greatest_term(&context, &mut reader)?;
    print_progress(&format!(
        "queue {version}; all names of this run start with {}",
        context.prefix
    ));
    let pool = ClientPool::start(&context, ClientPool::SIZE, arguments.rate)?;
    let happened = inject_faults(arguments, seed, begun);
    let seconds = begun.elapsed().as_secs_f64();
    drop(pool);
    std::thread::sleep(HELD);
    print_progress(
        "final read: writing through each node, then reading every job of this run from each node",
    );
    let result = reader.write_through_each().and_then(|()| reader.read_each());
    leave_nothing(&context, &mut reader);
    result?;
    let terms_begun = greatest_term(&context, &mut reader)?.saturating_sub(first_term);
    let circumstances = RunEnvironment {
        seed,
        nodes: u8::try_from(context.nodes.len()).unwrap_or(u8::MAX),
        binary: format!("queue {version}"),
        machine: MachineInfo::inspect(&folder)?,
        network: "a cluster that already ran".to_owned(),
        reproduce: reproduce(seed),
    };
    let results = Results {
        terms_begun,
        seconds,
        gaps: vec![],
        circumstances: Some(circumstances),
        ..Results::judged_of(&recorder, &EnabledFaultClasses::default(), happened)?
    };
    Ok(conclude(&keep(results, &folder)?, arguments.cluster.output))
}

fn greatest_term(context: &ClientContext, reader: &mut FinalReader) -> Result<u64, RunError> {
    let mut greatest = 0;
    for node in 0..context.nodes.len() {
        let election = reader.ask(node, "/election/status")?;
        greatest = greatest.max(election["term"].as_u64().unwrap_or(0));
    }
    Ok(greatest)
}

/// Runs the user's commands in turn until the time is over, and undoes each before the next.
fn inject_faults(arguments: &RunArgs, seed: u64, begun: Instant) -> Vec<FaultReport> {
    let end = BASELINE + arguments.time;
    let (faults, heals) = (&arguments.attach.fault_cmd, &arguments.attach.heal_cmd);
    let (mut random, mut happened) = (SeededRng::of(seed), vec![]);
    std::thread::sleep(BASELINE);
    for turn in (0..faults.len()).cycle() {
        if begun.elapsed() >= end {
            break;
        }
        let from = begun.elapsed();
        let failure = call(&faults[turn]);
        std::thread::sleep(Duration::from_millis(*random.one_of(&LASTS_MS)));
        // One command may heal all faults.
        let heal = heals.get(turn).or(heals.first());
        let unhealed = heal.and_then(|heal| Some(format!("{heal}: {}", call(heal)?)));
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        happened.push(FaultReport {
            class: faults[turn].clone(),
            nodes: vec!["the cluster".to_owned()],
            from_ms: ms(from),
            until_ms: ms(begun.elapsed()),
            in_force: failure.is_none(),
            misbehaved: false,
            note: failure.or(unhealed),
        });
        std::thread::sleep(Duration::from_millis(*random.one_of(&LASTS_MS)));
    }
    std::thread::sleep(end.saturating_sub(begun.elapsed()));
    happened
}

/// Runs a command of the user. Returns the reason if it fails.
fn call(command: &str) -> Option<String> {
    let begun = Instant::now();
    let shell = Command::new("sh")
        .args(["-c", command])
        .stdin(Stdio::null())
        // Only the report goes there.
        .stdout(Stdio::null())
        .spawn();
    let mut shell = match shell {
        Ok(shell) => shell,
        Err(error) => return Some(error.to_string()),
    };
    loop {
        match shell.try_wait() {
            Ok(Some(status)) if status.success() => return None,
            Ok(Some(status)) => return Some(status.to_string()),
            Ok(None) if begun.elapsed() < COMMAND_LIMIT => {
                std::thread::sleep(Duration::from_millis(20));
            }
            Ok(None) => {
                // The command may have ended by now.
                drop(shell.kill());
                drop(shell.wait());
                return Some(format!("took longer than {} s", COMMAND_LIMIT.as_secs()));
            }
            Err(error) => return Some(error.to_string()),
        }
    }
}

/// Cancels the run's unfinished jobs, and deletes its queues.
fn leave_nothing(context: &ClientContext, reader: &mut FinalReader) {
    for queue in context.queues() {
        let purged = reader.call(0, Method::POST, &format!("/queues/{queue}/purge"));
        let is_left =
            !matches!(&purged, Ok(response) if response.is_ok() || response.status == 404);
        if is_left {
            print_progress(&format!("can't empty the queue {queue}: it may still have jobs"));
        }
        // A queue that can't be deleted is at least empty.
        drop(reader.call(0, Method::DELETE, &format!("/queues/{queue}")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exit_status_of_a_command_is_its_evidence() {
        assert_eq!(call("true"), None);
        assert_eq!(call("exit 3").as_deref(), Some("exit status: 3"));
    }
}
