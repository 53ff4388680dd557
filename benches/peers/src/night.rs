//! The clients of `backlog_comparison.sh`, which add a backlog, and small jobs meanwhile.

use std::{cell::Cell, rc::Rc, time::Duration};

use anyhow::{Context as _, Result};
use tokio::{
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval, timeout},
};

use crate::{PAYLOAD, Peer, Producer};

/// The number of connections that `queue bench fill` has.
const CONNECTIONS: usize = 8;
/// The shortest time from one small job to the next.
const BETWEEN: Duration = Duration::from_millis(20);
/// The longest time for the answer to a job.
pub(crate) const TIMEOUT: Duration = Duration::from_mins(1);

/// Adds the jobs. Each connection has up to `at_once` unconfirmed jobs.
pub(crate) async fn fill(peer: impl Peer, jobs: u32, bytes: usize, at_once: usize) -> Result<()> {
    let payload: &[u8] = vec![b'x'; bytes].leak();
    let left = Rc::new(Cell::new(jobs));
    let mut adding = JoinSet::new();
    for _ in 0..CONNECTIONS {
        let producer = Rc::new(peer.producer().await?);
        for _ in 0..at_once {
            let (producer, left) = (Rc::clone(&producer), Rc::clone(&left));
            adding.spawn_local(async move {
                while let Some(others) = left.get().checked_sub(1) {
                    left.set(others);
                    timeout(TIMEOUT, producer.add(payload)).await.context("no answer")??;
                }
                anyhow::Ok(())
            });
        }
    }
    while let Some(added) = adding.join_next().await {
        added??;
    }
    Ok(())
}

/// Adds small jobs, one after the other, until the script ends the process. Prints the milliseconds that each job took.
pub(crate) async fn add_small(producer: impl Producer) -> Result<()> {
    let mut ticks = interval(BETWEEN);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let begun = Instant::now();
        timeout(TIMEOUT, producer.add(&PAYLOAD)).await.context("no answer")??;
        println!("{:.2}", begun.elapsed().as_secs_f64() * 1e3);
    }
}
