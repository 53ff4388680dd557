//! Polls every node ten times per second, while clients work and faults are injected.

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use hyper::Method;
use jepsen_like::watch::{AlarmCode, AlarmRecord, Record, StatusSample};
use serde::Deserialize as _;
use serde_json::Value;
use tokio::{
    sync::mpsc::{UnboundedSender, unbounded_channel},
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{coverage::ConditionSamples, elections::ElectionTracker, members::MembershipTracker};
use crate::{
    background::BackgroundThread,
    cluster::{Cluster, Incarnation, Node},
    exit::RunError,
    http::Connection,
    recorder::Recorder,
};

/// The interval between two polls of a node. Its responses include what happened in between.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A node that does not respond within this is asked anew.
const LIMIT: Duration = Duration::from_secs(1);
/// How long replicas may differ after the last write.
const AGREEMENT: Duration = Duration::from_secs(20);

/// A running sampler. Its samples go into the history, and are counted here.
pub(crate) struct StatusSampler {
    seen: Arc<Mutex<Observations>>,
    nodes: UnboundedSender<SampledNode>,
    background: BackgroundThread,
}

/// The observations of all nodes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Observations {
    pub(crate) elections: ElectionTracker,
    /// The nodes' views of each other, if requested.
    pub(crate) members: MembershipTracker,
    /// The nodes that responded.
    pub(crate) answered: ConditionSamples,
    /// The nodes that saw all nodes alive.
    pub(crate) whole_views: ConditionSamples,
}

/// A node that is polled.
struct SampledNode {
    label: String,
    address: SocketAddr,
    lives: Arc<Incarnation>,
    /// The members that must be alive in its view, if requested.
    members: Vec<String>,
}

impl StatusSampler {
    /// Polls all current nodes.
    pub(crate) fn start(cluster: &Cluster, recorder: &Arc<Recorder>) -> Result<Self, RunError> {
        Self::of(cluster, recorder, &[])
    }

    /// Also polls the nodes' views of each other. Returns after the first poll, and counts changes from then on.
    pub(crate) fn with_members(
        cluster: &Cluster,
        recorder: &Arc<Recorder>,
    ) -> Result<Self, RunError> {
        let sampler = Self::of(cluster, recorder, &cluster.labels())?;
        cluster.eventually("every node answers before the run", || {
            sampler.so_far().answered.covers(&cluster.labels()).then_some(())
        })?;
        let mut seen = sampler.seen.lock().expect("nobody panics under this lock");
        seen.elections.begin();
        seen.members.begin();
        (seen.answered, seen.whole_views) = Default::default();
        drop(seen);
        Ok(sampler)
    }

    fn of(
        cluster: &Cluster,
        recorder: &Arc<Recorder>,
        members: &[String],
    ) -> Result<Self, RunError> {
        let (nodes, mut come) = unbounded_channel();
        let seen = Arc::<Mutex<Observations>>::default();
        let (recorder, counted) = (Arc::clone(recorder), Arc::clone(&seen));
        let background = BackgroundThread::start_async("sampler", move |is_over| async move {
            let mut looking = JoinSet::new();
            while let Some(node) = come.recv().await {
                let (recorder, counted) = (Arc::clone(&recorder), Arc::clone(&counted));
                looking.spawn_local(poll_node(node, recorder, counted, Arc::clone(&is_over)));
            }
            while looking.join_next().await.is_some() {}
        })?;
        let sampler = Self { seen, nodes, background };
        cluster.nodes.iter().for_each(|node| sampler.add(node, members));
        Ok(sampler)
    }

    fn add(&self, Node { label, http, lives, .. }: &Node, members: &[String]) {
        let (label, lives, members) = (label.clone(), Arc::clone(lives), members.to_vec());
        // The thread ends only when it is told to.
        drop(self.nodes.send(SampledNode { label, address: *http, lives, members }));
    }

    /// The observations so far.
    pub(crate) fn so_far(&self) -> Observations {
        self.seen.lock().expect("nobody panics under this lock").clone()
    }

    /// Polls once more, and returns all observations.
    pub(crate) fn finish(self) -> Observations {
        let Self { seen, nodes, background } = self;
        drop(nodes);
        background.finish();
        std::mem::take(&mut seen.lock().expect("nobody panics under this lock"))
    }
}

async fn poll_node(
    node: SampledNode,
    recorder: Arc<Recorder>,
    seen: Arc<Mutex<Observations>>,
    is_over: Arc<AtomicBool>,
) {
    let SampledNode { label, address, lives, members } = node;
    let mut kept = None;
    loop {
        let is_last = is_over.load(Ordering::Relaxed);
        let (begun, life) = (Instant::now(), lives.now());
        let status = get(&mut kept, address, "/status").await;
        // A process that was replaced meanwhile is not the one that responded, or may not be.
        if let Some(status) = status.as_ref().filter(|_| life == lives.now()) {
            recorder.watch(|t| sample(status, t, &label, life).map(Record::Sample));
        }
        for (code, subject) in status.iter().flat_map(alarms_of) {
            let (node, subject) = (label.clone(), subject.to_owned());
            recorder.watch(|t| Some(Record::Alarm(AlarmRecord { t, node, code, subject })));
        }
        let peers = if members.is_empty() { None } else { get(&mut kept, address, "/peers").await };
        let lasted = begun.elapsed() + POLL_INTERVAL;
        {
            let mut seen = seen.lock().expect("nobody panics under this lock");
            seen.answered.on_sample(&label, lasted, status.is_some());
            seen.elections.on_status(&status.unwrap_or_default());
            let is_whole = seen.members.on_peers(&label, &peers.unwrap_or_default(), &members);
            seen.whole_views.on_sample(&label, lasted, is_whole);
        }
        if is_last {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn get(kept: &mut Option<Connection>, address: SocketAddr, path: &str) -> Option<Value> {
    let asked = async {
        let mut connection = match kept.take() {
            Some(connection) => connection,
            None => Connection::open(address).await.ok()?,
        };
        let response = connection.call(Method::GET, path, Bytes::new(), LIMIT).await.ok()?;
        *kept = Some(connection);
        response.is_ok().then(|| response.json())
    };
    timeout(LIMIT, asked).await.ok().flatten()
}

/// The alarms in a response of `GET /status`, each with its subject.
pub(crate) fn alarms_of(status: &Value) -> impl Iterator<Item = (AlarmCode, &str)> {
    status["troubles"].as_array().into_iter().flatten().filter_map(|problem| {
        let code = AlarmCode::deserialize(&problem["code"]).ok()?;
        Some((code, problem["subject"].as_str().unwrap_or_default()))
    })
}

/// Reads a response of `GET /status`; `None` if a field is missing.
fn sample(status: &Value, t: u64, node: &str, (home, life): (u32, u32)) -> Option<StatusSample> {
    Some(StatusSample {
        t,
        node: node.to_owned(),
        home,
        life,
        term: status["term"].as_u64()?,
        leader: status["leader_id"].as_str().filter(|id| !id.is_empty()).map(str::to_owned),
        commit: status["commit_index"].as_u64()?,
        applied: status["applied_index"].as_u64()?,
        hash: status["state_hash"].as_str()?.to_owned(),
        log_version: status["log_version"]["in_force"].as_u64(),
        is_final: false,
    })
}

/// Asks all nodes until they have applied the same or the time is over, and records their last samples. No other thread
/// may sample meanwhile.
pub(crate) fn record_last_samples(cluster: &Cluster, recorder: &Recorder) {
    let begun = Instant::now();
    loop {
        let last = cluster.nodes.iter().filter_map(|node| {
            let status = cluster.control.get(node.http, "/status")?;
            sample(&status, 0, &node.label, node.lives.now())
        });
        let last: Vec<StatusSample> = last.collect();
        let is_same = |pair: &[StatusSample]| {
            (pair[0].applied, &pair[0].hash) == (pair[1].applied, &pair[1].hash)
        };
        let agree = last.len() == cluster.nodes.len() && last.windows(2).all(is_same);
        if agree || begun.elapsed() > AGREEMENT {
            for sample in last {
                recorder
                    .watch(|t| Some(Record::Sample(StatusSample { t, is_final: true, ..sample })));
            }
            return;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_status_is_a_sample_when_all_is_there() {
        let status = json!({"term": 3, "leader_id": "", "commit_index": 7, "applied_index": 6,
                            "state_hash": "ab"});
        let seen = sample(&status, 9, "n1", (1, 2)).expect("it is whole");
        assert_eq!((seen.t, seen.life, seen.term, seen.leader), (9, 2, 3, None));
        assert_eq!(sample(&json!({"term": 3}), 9, "n1", (1, 1)), None);
    }
}
