//! Has RabbitMQ or NATS do what `queue bench` has `queue` do: jobs are added, claimed and completed, all at once, and
//! what was added is then finished. `throughput_comparison.sh` beside this starts the servers.
//!
//! Adds are confirmed, and nobody waits for an acknowledgement. Either each caller has a connection of its own and is handed
//! one job at a time, or all share a few clients, which are handed as many jobs as they have callers. The clock stops when
//! the server has nothing left.
//!
//! `backlog_comparison.sh` uses this program, too: see `night.rs`.

mod nats;
mod night;
mod queue;
mod rabbitmq;

use std::{
    cell::Cell,
    rc::Rc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use tokio::{
    task::{JoinSet, LocalSet},
    time::sleep,
};

use rabbitmq::RabbitMq;

/// The bytes of a job's payload, as `queue bench` has them.
const PAYLOAD: [u8; 128] = [b'x'; 128];
/// How many clients the callers of one side share, where they do.
const SHARED_CLIENTS: usize = 8;
/// How long the server may take to finish what was added.
const TIMEOUT: Duration = Duration::from_mins(2);

/// A system with an empty queue of its own.
trait Peer: 'static {
    type Producer: Producer;
    type Consumer: Consumer;

    /// One with a connection of its own.
    async fn producer(&self) -> Result<Self::Producer>;
    /// One with a connection of its own, that is handed at most `held` jobs before it has acknowledged any.
    async fn consumer(&self, held: usize) -> Result<Self::Consumer>;
    /// How many jobs wait at the server.
    async fn left(&self) -> Result<u64>;
}

trait Producer: 'static {
    /// Returns when the server has confirmed the job.
    async fn add(&self, payload: &'static [u8]) -> Result<()>;
}

trait Consumer: 'static {
    /// Waits for a job and acknowledges it.
    async fn complete_next(&mut self) -> Result<()>;
}

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // What is left of the clients when they are dropped wants a runtime to be there.
    let _here = runtime.enter();
    LocalSet::new().block_on(&runtime, async {
        match arguments[..] {
            ["fill", jobs, bytes, at_once] => {
                let peer = RabbitMq::with_an_empty_queue("night").await?;
                night::fill(peer, jobs.parse()?, bytes.parse()?, at_once.parse()?).await
            }
            ["small", "queue", port] => {
                night::add_small(queue::Small::to(port.parse()?)?).await
            }
            ["small", "rabbitmq"] => {
                let peer = RabbitMq::with_an_empty_queue("small").await?;
                night::add_small(peer.producer().await?).await
            }
            ["count", port] => {
                println!("{}", rabbitmq::count(port.parse()?, "night").await?);
                Ok(())
            }
            [system, clients, callers, seconds] => load(system, clients, callers, seconds).await,
            _ => bail!(
                "usage: peers rabbitmq|nats own|shared CALLERS SECONDS, with the servers of `throughput_comparison.sh` \
                 up; `backlog_comparison.sh` shows the other uses"
            ),
        }
    })
}

/// Prints the jobs a second.
async fn load(system: &str, clients: &str, callers: &str, seconds: &str) -> Result<()> {
    let callers: usize = callers.parse().context("CALLERS is a number")?;
    let clients = match clients {
        "own" => callers,
        "shared" => SHARED_CLIENTS.min(callers),
        _ => bail!("{clients}: the callers have their `own` clients, or `shared` ones"),
    };
    let lasts = Duration::from_secs(seconds.parse().context("SECONDS is a number")?);
    let rate = match system {
        "rabbitmq" => {
            cycle(RabbitMq::with_an_empty_queue("jobs").await?, clients, callers, lasts).await?
        }
        "nats" => cycle(nats::Nats::with_an_empty_stream().await?, clients, callers, lasts).await?,
        _ => bail!("{system}: only rabbitmq and nats are known here"),
    };
    println!("{rate:.0}");
    Ok(())
}

/// Jobs a second, from the first that is added to the last that is finished.
async fn cycle(peer: impl Peer, clients: usize, callers: usize, lasts: Duration) -> Result<f64> {
    let (added, completed) = (Rc::new(Cell::new(0_u32)), Rc::new(Cell::new(0_u32)));
    let (mut producing, mut consuming) = (JoinSet::new(), JoinSet::new());
    let mut connected = Vec::with_capacity(clients);
    for _ in 0..clients {
        connected.push((peer.producer().await?, peer.consumer(callers.div_ceil(clients)).await?));
    }
    let begun = Instant::now();
    for (client, (producer, mut consumer)) in connected.into_iter().enumerate() {
        let completed = Rc::clone(&completed);
        consuming.spawn_local(async move {
            loop {
                consumer.complete_next().await?;
                completed.set(completed.get() + 1);
            }
            #[expect(unreachable_code, reason = "gives the loop its type")]
            anyhow::Ok(())
        });
        let producer = Rc::new(producer);
        for _ in (client..callers).step_by(clients) {
            let (producer, added) = (Rc::clone(&producer), Rc::clone(&added));
            producing.spawn_local(async move {
                while begun.elapsed() < lasts {
                    producer.add(&PAYLOAD).await?;
                    added.set(added.get() + 1);
                }
                anyhow::Ok(())
            });
        }
    }
    while let Some(produced) = producing.join_next().await {
        produced??;
    }
    let give_up_at = Instant::now() + TIMEOUT;
    while completed.get() < added.get() || peer.left().await? > 0 {
        if let Some(ended) = consuming.try_join_next() {
            ended??;
        }
        if Instant::now() > give_up_at {
            bail!("the server did not finish what it had within {TIMEOUT:?}");
        }
        sleep(Duration::from_millis(10)).await;
    }
    Ok(f64::from(added.get()) / begun.elapsed().as_secs_f64())
}
