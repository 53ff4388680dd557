//! `queue gossip`: gossips for a worker in another language. Hidden, because the clients start it.

use std::{io, thread};

use clap::Args;
use state::WorkerId;
use tokio::sync::oneshot;

use super::gossiping::{GossipArgs, gossip_until};
use crate::cli::{
    base::{Exit, Failure},
    session::Session,
};

/// Gossip as a worker until stdin ends. Prints nothing.
#[derive(Debug, Args)]
pub(crate) struct GossipCommandArgs {
    /// The `node_id` under which the worker claims jobs.
    #[arg(long, value_name = "NAME", env = "QUEUE_WORKER", value_parser = WorkerId::parse)]
    worker: WorkerId,
    #[command(flatten)]
    gossip: GossipArgs,
}

impl GossipCommandArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let (end, ended) = oneshot::channel::<()>();
        // A separate thread: a read of stdin can't be cancelled, and must not keep the process alive.
        thread::spawn(move || {
            drop(io::copy(&mut io::stdin(), &mut io::sink()));
            drop(end);
        });
        let until = async { _ = ended.await };
        let has_gossiped = gossip_until(&self.gossip, &session.client, &self.worker, until).await?;
        Ok(if has_gossiped { Exit::OK } else { Exit::FAILED })
    }
}
