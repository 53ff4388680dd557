//! Kills or stops command workers that hold a job. The job must move to another worker (L5).

use super::{
    ActiveFault, FaultEvidence, FaultParams, InjectedFault, NodeOrWorkerFault, StartedFault,
    command_workers,
};
use crate::{
    cluster::{Cluster, FaultTarget, holder_of},
    exit::RunError,
};

/// The command worker that holds a job is killed, or hung, and another one waits for work.
pub(super) fn begin(cluster: &mut Cluster, params: &FaultParams) -> Result<StartedFault, RunError> {
    if cluster.workers.is_empty() {
        command_workers::start(cluster)?;
    }
    let job = format!("agents-{:016x}", params.number);
    cluster.add_jobs(command_workers::QUEUE, std::slice::from_ref(&job))?;
    cluster.wait_gossip()?;
    let holder = cluster.eventually("an agent holds a job", || {
        let holder = holder_of(&cluster.job(0, &job))?;
        cluster.workers.iter().position(|worker| worker.name == holder)
    })?;
    let way = if params.hits_leader { NodeOrWorkerFault::Kill } else { NodeOrWorkerFault::Stop };
    let injected = way.inject(cluster, FaultTarget::Worker(holder), params.epoch)?;
    let handed_on = command_workers::next_holder(cluster, 0, &job, params.epoch + injected.begun);
    let nodes = vec![cluster.workers[holder].name.clone()];
    let fault = Box::new(WorkerFault { injected, job, is_handed_on: handed_on.is_some() });
    Ok(StartedFault { nodes, fault, took: handed_on.map(|(took, _)| took) })
}

struct WorkerFault {
    injected: InjectedFault,
    job: String,
    is_handed_on: bool,
}

impl ActiveFault for WorkerFault {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<FaultEvidence, RunError> {
        let evidence = self.injected.evidence(cluster)?;
        command_workers::finish(cluster, &self.job)?;
        self.injected.heal(cluster)?;
        if !self.is_handed_on {
            let (job, limit) = (&self.job, command_workers::LIMIT.as_secs());
            let why = format!("no other agent got {job} within {limit} s");
            return Ok(FaultEvidence::Misbehaved(why));
        }
        let job = cluster.await_completion(0, &self.job)?;
        Ok(match command_workers::completions(&job) {
            1 => evidence,
            count => FaultEvidence::Misbehaved(format!("{} was completed {count} times", self.job)),
        })
    }
}
