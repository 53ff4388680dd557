//! What the node reports: its status, metrics and problems, and its events.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use state::{QueueName, WorkerId};

use super::Handle;
use crate::node::{
    common::{NotAppliedReason, Unavailable},
    events::{EventId, Listener},
    health::Pressure,
    leases::{DisconnectReason, LeaseWatch},
    peers::{FitnessReporter, QuorumContact, Request, Response, ServerFitness},
    report::{DiskShortage, JobAndWorkerAges, MemoryShortage, Metrics, Overview, Problem, Status},
    routing::Route,
};

/// How long the leader may take to report its contact with the voters.
const CONTACT_WITHIN: Duration = Duration::from_secs(1);
/// How long a server may take to report its fitness.
const FITNESS_WITHIN: Duration = Duration::from_millis(500);

impl Handle {
    /// The status of this node.
    pub fn status(&self) -> Status {
        Status::from_node(self.node())
    }

    /// The metrics of this node.
    pub fn metrics(&self) -> Metrics {
        Metrics::from_node(self.node())
    }

    /// The ages of jobs and of workers now.
    pub fn ages(&self) -> JobAndWorkerAges {
        JobAndWorkerAges::from_node(self.node())
    }

    /// All problems that this node knows, the most urgent first.
    pub fn problems(&self) -> Vec<Problem> {
        self.overview().problems
    }

    /// The state of the cluster in two lines, and all problems that this node knows.
    pub fn overview(&self) -> Overview {
        Overview::new(self.node(), &self.shutdown_guard.start_times)
    }

    /// The problems with jobs, as if these were the only queues.
    pub fn problems_of_queues(&self, is_wanted: impl Fn(&QueueName) -> bool) -> Vec<Problem> {
        Overview::problems_of_queues(self.node(), &self.shutdown_guard.start_times, is_wanted)
    }

    /// The free disk space of this node and of the voters that respond, bytes, by their names.
    pub fn free_bytes(&self) -> BTreeMap<String, u64> {
        let health = &self.node().health;
        let me = self.shared().replica.status().borrow().me.label.clone();
        let others = self.shared().peers.voters().into_iter();
        let others =
            others.filter_map(|voter| Some((voter.label, health.get(voter.id)?.recent_report()?)));
        let all = others.chain([(me, health.own())]);
        all.filter_map(|(label, report)| Some((label, report.free_bytes?))).collect()
    }

    /// The most that this node's next snapshot takes, and the length of its long payloads, bytes.
    pub fn state_bytes(&self) -> (u64, u64) {
        let state = self.node().health.footprint();
        (state.snapshot_bytes, state.payload_bytes)
    }

    /// The lack of disk space that makes the cluster refuse adds, as far as this node knows.
    pub fn shortage(&self) -> Option<DiskShortage> {
        DiskShortage::from_node(self.node())
    }

    /// The shortage of memory that makes the cluster refuse adds, as far as this node knows.
    pub fn memory_shortage(&self) -> Option<MemoryShortage> {
        MemoryShortage::from_node(self.node())
    }

    /// The shortage of disk or memory that makes the cluster refuse claims, as text for people.
    pub fn shortage_for_claims(&self) -> Option<String> {
        let health = &self.node().health;
        let disk = self.shortage().filter(|_| health.disk_pressure(0) >= Pressure::NoClaims);
        let memory =
            self.memory_shortage().filter(|_| health.memory_pressure() >= Pressure::NoClaims);
        disk.map(|disk| disk.to_string()).or_else(|| memory.map(|memory| memory.to_string()))
    }

    /// This node's contact with the other voters.
    pub fn contact(&self) -> QuorumContact {
        QuorumContact::from_node(self.node())
    }

    /// The leader's contact with the other voters. Returns this node's if no leader responds, or the leader's version is too
    /// old for the question.
    pub async fn contact_of_leader(&self) -> QuorumContact {
        if let Route::There { leader, .. } = self.node().routing.route() {
            let request = self.shared().peers.send_request(
                &leader,
                Request::Contact.encode(),
                CONTACT_WITHIN,
            );
            if let Ok(Response::Contact(contact)) = request.await
                && contact.is_leader
            {
                return contact;
            }
        }
        self.contact()
    }

    /// The fitness of this server and of the others, by their names. Leaves out servers that don't respond, or whose version is
    /// too old for the question.
    pub(crate) async fn fitness_of_servers(&self) -> BTreeMap<String, ServerFitness> {
        let peers = &self.shared().peers;
        let mut requests =
            peers.request_from_each(peers.all(), &Request::Fitness.encode(), FITNESS_WITHIN);
        let me = self.shared().replica.status().borrow().me.label.clone();
        let mut all = BTreeMap::from([(me, ServerFitness::from_node(self.node()))]);
        while let Some(Ok((peer, response))) = requests.join_next().await {
            if let Ok(Response::Fitness(fitness)) = response {
                all.insert(peer.label, fitness);
            }
        }
        all
    }

    /// Names the process that serves this node's clients. Only the first call counts.
    pub(crate) fn set_fitness_reporter(&self, process: Weak<dyn FitnessReporter>) {
        drop(self.node().process.set(process));
    }

    /// Listens to events from now on. With `after`, continues after that event, or reports a gap and continues with
    /// the events that are left. Each node only reports what it sees itself.
    ///
    /// # Errors
    /// [`NotAppliedReason::TooManyWaiters`] if all slots are taken, [`NotAppliedReason::ShuttingDown`] if this node is about to stop.
    pub fn listen(&self, after: Option<EventId>) -> Result<Listener, Unavailable> {
        if self.is_leaving() {
            return Err(Unavailable::NotApplied(NotAppliedReason::ShuttingDown));
        }
        let listener = Listener::begin(self.shared(), &self.node().events, after);
        listener.map_err(Unavailable::NotApplied)
    }

    /// Notes that the server keeps a caller waiting. For a while, no silent worker then counts as gone.
    pub fn record_busy(&self) {
        self.node().suspect_workers.local_health.record_busy();
    }

    /// Watches over the jobs that a worker holds now and claims later. Takes one of the slots for waiting heartbeats.
    /// If the connection ends, `end` says why, unless the worker closed it.
    ///
    /// # Errors
    /// If all slots are taken, or this node is stopping.
    pub fn watch_leases(
        &self,
        worker: &WorkerId,
        end: Arc<OnceLock<DisconnectReason>>,
    ) -> Result<LeaseWatch, Unavailable> {
        self.require_running()?;
        let (node, slots) = (self.node(), self.node().requests.admission().limits().heartbeats);
        let watch = LeaseWatch::begin(&node.shared, &node.suspect_workers, worker, slots, end);
        watch.map_err(Unavailable::NotApplied)
    }
}
