//! Everything that this node does in the background while it leads, from the start of its term to
//! the end.

use std::sync::Arc;

use raft::Role;
use tokio::task::JoinSet;

use super::{DeadWorkerReaper, FinishedJobEvictor, StepDown, TermStart, TickProposer};
use crate::node::{
    routing::{Route, Routing},
    schedules::Scheduler,
};

/// Runs the leader's background tasks whenever this node is elected.
#[derive(Debug)]
pub(in crate::node) struct LeaderDuties {
    pub(in crate::node) routing: Arc<Routing>,
    pub(in crate::node) term_start: Arc<TermStart>,
    pub(in crate::node) ticks: Arc<TickProposer>,
    pub(in crate::node) evictor: Arc<FinishedJobEvictor>,
    pub(in crate::node) scheduler: Arc<Scheduler>,
    pub(in crate::node) step_down: Arc<StepDown>,
    /// `None` without gossip.
    pub(in crate::node) dead_workers: Option<Arc<DeadWorkerReaper>>,
}

impl LeaderDuties {
    /// Leads one term after the other, until the future is dropped.
    pub(in crate::node) async fn run(self) {
        let mut view = self.routing.view();
        loop {
            let elected = view.wait_for(|view| view.role == Role::Leader).await;
            let Ok(term) = elected.map(|view| view.term) else { return };

            tokio::select! {
                biased;
                _ = view.wait_for(|view| !view.leads(term)) => {}
                () = self.lead(term) => {}
                // A leader can stall before its term has started.
                () = self.step_down.watch_stall() => {}
            }
        }
    }

    /// Leads in this term. Must be dropped when the term is over.
    async fn lead(&self, term: u64) {
        self.term_start.begin(term).await;
        self.routing.open(term);

        let mut view = self.routing.view();
        // A leader whose quorum is silent for a moment remains the leader, but its tasks stop
        // meanwhile.
        while view.wait_for(|view| view.route() == Route::Here { term }).await.is_ok() {
            // Dropping the set aborts all of its tasks.
            let mut tasks = JoinSet::new();
            tasks.spawn(Arc::clone(&self.ticks).run(term));
            tasks.spawn(Arc::clone(&self.evictor).run());
            tasks.spawn(Arc::clone(&self.scheduler).run());
            tasks.spawn(Arc::clone(&self.term_start).keep_up_to_date());
            tasks.spawn(Arc::clone(&self.step_down).watch_disk());
            tasks.spawn(Arc::clone(&self.step_down).watch_clock());
            if let Some(dead_workers) = &self.dead_workers {
                tasks.spawn(Arc::clone(dead_workers).run());
            }

            let _ = view.wait_for(|view| view.route() != Route::Here { term }).await;
        }
    }
}
