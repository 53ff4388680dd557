//! Faults that stop a leader's progress while its heartbeats go on: a hung fsync, and the loss of large packets. Slow
//! disks must not stop it.

use std::{
    fs,
    process::Command,
    time::{Duration, Instant},
};

use jepsen_like::{random::SeededRng, watch::AlarmCode::Stalled};
use serde_json::json;

use super::{
    FaultEvidence, FaultParams, StartedFault,
    scripted::{self, LARGE_BYTES, holds_by, is_ready, reports, require, try_add},
};
use crate::{
    cluster::{Cluster, FaultSetting, FaultTarget},
    exit::RunError,
    network::{Impairment, Rule, RuleAction},
};

/// The deadlines for the alarm and for the first write under another leader, from the start of the fault.
const ALARM_TIMEOUT: Duration = Duration::from_secs(15);
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
const SLOW_SYNC: Duration = Duration::from_millis(400);
/// The largest packet that passes, bytes.
const PACKET_BYTES_MAX: usize = 1_400;

/// A library for `LD_PRELOAD`. While the file `hang-sync` exists, it blocks each fsync and creates `sync-hung`. While
/// `slow-sync` exists, each fsync takes [`SLOW_SYNC`].
const HANGING_FSYNC: &str = r#"
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>
static void hang(void) {
  char setting[4096], evidence[4096];
  snprintf(setting, sizeof setting, "%s/hang-sync", getenv("QUORATE_FAULTS"));
  snprintf(evidence, sizeof evidence, "%s/sync-hung", getenv("QUORATE_FAULTS"));
  if (!access(setting, F_OK)) close(creat(evidence, 0600));
  while (!access(setting, F_OK)) usleep(20000);
  snprintf(setting, sizeof setting, "%s/slow-sync", getenv("QUORATE_FAULTS"));
  if (!access(setting, F_OK)) { close(creat(evidence, 0600)); usleep(400000); }
}
int fdatasync(int fd) { hang(); return syscall(SYS_fdatasync, fd); }
int fsync(int fd) { hang(); return syscall(SYS_fsync, fd); }
"#;

/// The leader's fsyncs don't return.
pub(super) fn hang_fsync(
    cluster: &mut Cluster,
    params: &FaultParams,
) -> Result<StartedFault, RunError> {
    let victim = params.any_of(cluster);
    build_library(cluster)?;
    cluster.restart(FaultTarget::Node(victim))?;
    if scripted::prepare(cluster)? != victim {
        cluster.change(
            "/election/transfer",
            &json!({"to": cluster.nodes[victim].label}),
            victim,
        )?;
    }
    cluster.order(victim, FaultSetting::HangSync, 1)?;
    let result = expect_stall(cluster, params, victim, || {
        (0..cluster.nodes.len()).all(|node| reports(cluster, node, Stalled) == Some(true))
            && !is_ready(cluster, victim)
    });
    cluster.withdraw(victim, FaultSetting::HangSync);
    let result = if fs::remove_file(cluster.fault_folder_of(victim).join("sync-hung")).is_ok() {
        result.and_then(|()| recover(cluster))
    } else {
        Ok(FaultEvidence::None("no fsync hung: a static binary ignores LD_PRELOAD".to_owned()))
    };
    scripted::finish(cluster, &[victim], result)
}

/// Slows down the disk of one follower, of all followers, or of all nodes.
pub(super) fn slow_disks(
    cluster: &mut Cluster,
    params: &FaultParams,
) -> Result<StartedFault, RunError> {
    build_library(cluster)?;
    let count = cluster.nodes.len();
    for node in 0..count {
        cluster.wait_ready("all nodes are ready before one loads the library")?;
        cluster.restart(FaultTarget::Node(node))?;
    }
    let leader = scripted::prepare(cluster)?;
    let slow = *SeededRng::of(params.number).one_of(&[1, count - 1, count]);
    let victims: Vec<usize> = (1..=slow).map(|distance| (leader + distance) % count).collect();
    victims.iter().try_for_each(|node| cluster.order(*node, FaultSetting::SlowSync, 1))?;
    let mut result = expect_progress(cluster, params, leader).map(|()| FaultEvidence::InForce);
    for node in &victims {
        cluster.withdraw(*node, FaultSetting::SlowSync);
        if fs::remove_file(cluster.fault_folder_of(*node).join("sync-hung")).is_err() {
            result = result.and(Ok(FaultEvidence::None("no fsync was slow".to_owned())));
        }
    }
    scripted::finish(cluster, &victims, result)
}

/// Requires that the leader keeps its term, and that a write takes at most a second and ten fsyncs, also when it is killed.
fn expect_progress(
    cluster: &mut Cluster,
    params: &FaultParams,
    leader: usize,
) -> Result<(), RunError> {
    let (id, other) = (params.epoch.elapsed().as_millis(), (leader + 1) % cluster.nodes.len());
    let term = || cluster.election(leader).map(|election| election["term"].clone());
    let before = term();
    // The harness's segments are short, and a new one takes four fsyncs.
    let limit = Duration::from_secs(1) + 10 * SLOW_SYNC;
    let add = |it| scripted::add_within(cluster, leader, &format!("slow-{id}-{it}"), 1, limit);
    require((0..8).all(add), || format!("an add failed, or took over {limit:?}"))?;
    require(before.is_some() && term() == before, || "slow disks caused an election".to_owned())?;
    cluster.kill_node(leader)?;
    let writes = || try_add(cluster, other, &format!("slow-{id}"), 1);
    require(holds_by(Instant::now() + limit, writes), || {
        format!("no write within {limit:?} after the leader's death")
    })
}

/// Compiles the library, unless it exists. Nodes load it from their next start on.
fn build_library(cluster: &Cluster) -> Result<(), RunError> {
    let library = cluster.preload_library();
    if library.exists() {
        return Ok(());
    }
    let source = library.with_extension("c");
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-o"]).arg(&library).arg(&source);
    let status = fs::write(&source, HANGING_FSYNC).and_then(|()| compiler.status());
    if status.map_err(RunError::harness("running cc"))?.success() {
        Ok(())
    } else {
        Err(RunError::Unable("`cc` can't build the library that blocks fsync".to_owned()))
    }
}

/// The large packets that the leader sends are lost, as with a wrong MTU. Half of the time, so are those that it receives.
pub(super) fn lose_large_packets(
    cluster: &mut Cluster,
    params: &FaultParams,
) -> Result<StartedFault, RunError> {
    let victim = scripted::prepare(cluster)?;
    let (address, others) = cluster.sides(FaultTarget::Node(victim));
    let mut rules = Rule::between(&[address], &others, RuleAction::Drop);
    if params.coin() {
        rules.extend(Rule::between(&others, &[address], RuleAction::Drop));
    }
    let impairment = Impairment { bytes_max: Some(PACKET_BYTES_MAX), ..Impairment::default() };
    cluster.network.impair(rules, impairment, params.number)?;
    // The stall ends with the handover, so not every node has to see it. An election without a stall is right too.
    let mut has_stalled = false;
    let result = expect_stall(cluster, params, victim, || {
        has_stalled =
            (0..cluster.nodes.len()).any(|it| reports(cluster, it, Stalled) == Some(true));
        has_stalled || is_replaced(cluster, victim)
    });
    let lost = cluster.network.handled().oversized;
    cluster.network.heal()?;
    let result = result.and_then(|()| recover(cluster)).map(|evidence| match (lost, has_stalled) {
        (0, _) => FaultEvidence::None("no large packet was lost".to_owned()),
        (_, false) => FaultEvidence::None("the leader was replaced before it stalled".to_owned()),
        _ => evidence,
    });
    scripted::finish(cluster, &[victim], result)
}

/// Gives the leader a large job. Requires the alarm in time, and then a write under another leader if the others are a
/// majority.
fn expect_stall(
    cluster: &Cluster,
    params: &FaultParams,
    victim: usize,
    is_noticed: impl FnMut() -> bool,
) -> Result<(), RunError> {
    let (begun, count) = (Instant::now(), cluster.nodes.len());
    let (id, label) = (params.epoch.elapsed().as_millis(), &cluster.nodes[victim].label);
    try_add(cluster, victim, &format!("stalled-{id}"), LARGE_BYTES);
    require(holds_by(begun + ALARM_TIMEOUT, is_noticed), || {
        format!("{label} wasn't reported as `{Stalled}` within {ALARM_TIMEOUT:?}")
    })?;
    let writes = || {
        is_replaced(cluster, victim)
            && try_add(cluster, (victim + 1) % count, &format!("resumed-{id}"), LARGE_BYTES)
    };
    require(count < 3 || holds_by(begun + WRITE_TIMEOUT, writes), || {
        format!("no other leader than {label} took a write within {WRITE_TIMEOUT:?}")
    })
}

/// Whether the other nodes agree on another leader.
fn is_replaced(cluster: &Cluster, victim: usize) -> bool {
    let others: Vec<usize> = (0..cluster.nodes.len()).filter(|node| *node != victim).collect();
    cluster.leader_among(&others).is_some_and(|leader| leader != victim)
}

fn recover(cluster: &Cluster) -> Result<FaultEvidence, RunError> {
    scripted::wait_cleared(cluster, Stalled).map(|()| FaultEvidence::InForce)
}
