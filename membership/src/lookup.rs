//! Resolves the addresses of the seeds repeatedly.

use std::{
    future::{pending, poll_fn},
    net::SocketAddr,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use tokio::time::{Instant, timeout_at};

use crate::{DatagramNet, ResolveFuture};

/// The most seeds that are kept; further seeds are ignored.
pub(crate) const SEEDS_MAX: usize = 64;

/// The most addresses that are used per seed.
const ADDRESSES_MAX: usize = 8;

/// The time between the starts of two rounds, while this member is alone and otherwise.
const ALONE_EVERY: Duration = Duration::from_secs(2);
const COMPANY_EVERY: Duration = Duration::from_mins(1);

/// Looks up all seeds at once, round after round. A look-up has no timeout, so a slow resolver still succeeds, and a
/// seed has one look-up at a time. If a look-up fails, the seed keeps its previous addresses.
pub(crate) struct SeedResolver {
    net: Arc<dyn DatagramNet>,
    seeds: Vec<Seed>,
    /// When the last round began. `None` if the next one is due at once.
    began: Option<Instant>,
}

struct Seed {
    name: String,
    addresses: Vec<SocketAddr>,
    look_up: Option<ResolveFuture>,
}

impl SeedResolver {
    pub(crate) fn new(net: Arc<dyn DatagramNet>, seeds: Vec<String>) -> Self {
        let mut lookup = Self { net, seeds: Vec::new(), began: None };
        lookup.add(seeds);
        lookup
    }

    /// Adds seeds and starts a new round at once.
    pub(crate) fn add(&mut self, seeds: Vec<String>) {
        for name in seeds {
            let is_known = self.seeds.iter().any(|known| known.name == name);
            if !is_known && self.seeds.len() < SEEDS_MAX {
                self.seeds.push(Seed { name, addresses: Vec::new(), look_up: None });
                self.began = None;
            }
        }
    }

    /// Returns the addresses that the last look-up of a seed found.
    pub(crate) fn found(&self, seed: &str) -> &[SocketAddr] {
        let known = self.seeds.iter().find(|known| known.name == seed);
        known.map_or(&[], |known| &known.addresses)
    }

    /// Waits until a look-up ends, then returns all known addresses. If the future is dropped while it waits,
    /// the next call continues the same look-ups.
    pub(crate) async fn next(&mut self, is_alone: bool) -> Vec<SocketAddr> {
        if self.seeds.is_empty() {
            return pending().await;
        }
        let interval = if is_alone { ALONE_EVERY } else { COMPANY_EVERY };
        loop {
            let current = self.began.filter(|began| began.elapsed() < interval);
            let due = current.unwrap_or_else(|| self.begin_round()) + interval;
            if timeout_at(due, poll_fn(|context| self.poll_seeds(context))).await.is_ok() {
                return self.seeds.iter().flat_map(|seed| &seed.addresses).copied().collect();
            }
        }
    }

    fn begin_round(&mut self) -> Instant {
        for seed in self.seeds.iter_mut().filter(|seed| seed.look_up.is_none()) {
            seed.look_up = Some(self.net.resolve(seed.name.clone()));
        }
        *self.began.insert(Instant::now())
    }

    /// Takes the results of the look-ups that have ended. Ready if there was one.
    fn poll_seeds(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut ended = Poll::Pending;
        for seed in &mut self.seeds {
            let Some(look_up) = &mut seed.look_up else { continue };
            let Poll::Ready(found) = look_up.as_mut().poll(context) else { continue };
            (seed.look_up, ended) = (None, Poll::Ready(()));
            match found {
                Ok(found) => seed.addresses = found.into_iter().take(ADDRESSES_MAX).collect(),
                Err(error) => tracing::debug!(seed = seed.name, %error, "cannot resolve a seed"),
            }
        }
        ended
    }
}

#[cfg(test)]
mod tests {
    use std::{io, sync::Mutex};

    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::DatagramSocket;

    /// A resolver that takes as many ms as the host's name says, and fails for names that aren't numbers.
    #[derive(Debug, Default)]
    struct SlowResolver {
        lookups: Mutex<Vec<String>>,
    }

    impl DatagramNet for SlowResolver {
        fn bind(&self, _listen: SocketAddr) -> io::Result<Arc<dyn DatagramSocket>> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn resolve(&self, host_and_port: String) -> ResolveFuture {
            self.lookups.lock().unwrap().push(host_and_port.clone());
            Box::pin(async move {
                let (host, port) = host_and_port.split_once(':').unwrap();
                let took_ms = host.parse().map_err(|_| io::ErrorKind::NotFound)?;
                sleep(Duration::from_millis(took_ms)).await;
                Ok(vec![SocketAddr::from(([10, 0, 0, 1], port.parse().unwrap()))])
            })
        }
    }

    fn lookup(seeds: &[&str]) -> (SeedResolver, Arc<SlowResolver>) {
        let net = Arc::new(SlowResolver::default());
        let seeds = seeds.iter().copied().map(str::to_owned).collect();
        (SeedResolver::new(net.clone(), seeds), net)
    }

    fn ports(addresses: &[SocketAddr]) -> Vec<u16> {
        addresses.iter().map(SocketAddr::port).collect()
    }

    // A member's task drops this future at every turn.
    #[tokio::test(start_paused = true)]
    async fn a_slow_answer_is_awaited_across_turns() {
        let (mut lookup, net) = lookup(&["500:1"]);
        for _ in 0..49 {
            assert!(timeout(Duration::from_millis(10), lookup.next(true)).await.is_err());
        }
        let addresses = timeout(Duration::from_millis(20), lookup.next(true)).await.unwrap();
        assert_eq!(ports(&addresses), [1]);
        assert_eq!(net.lookups.lock().unwrap().len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_look_up_that_takes_several_rounds_runs_once_and_succeeds() {
        let (mut lookup, net) = lookup(&["9000:1"]);
        assert_eq!(ports(&lookup.next(true).await), [1]);
        assert_eq!(net.lookups.lock().unwrap().len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn one_dead_resolver_or_unknown_name_does_not_keep_the_others_out() {
        let (mut lookup, _net) = lookup(&["999999:1", "nowhere:2", "5:3"]);
        let start = Instant::now();
        let mut addresses = Vec::new();
        for _ in 0..3 {
            addresses = lookup.next(true).await;
        }
        assert_eq!(ports(&addresses), [3]);
        assert!(start.elapsed() < Duration::from_secs(3));
    }

    #[tokio::test(start_paused = true)]
    async fn rounds_are_frequent_while_alone_and_a_new_seed_begins_one() {
        let (mut lookup, net) = lookup(&["1:1"]);
        for (is_alone, pause) in [(true, ALONE_EVERY), (false, COMPANY_EVERY)] {
            lookup.next(is_alone).await;
            let start = Instant::now();
            lookup.next(is_alone).await;
            assert!(start.elapsed() >= pause);
        }
        let start = Instant::now();
        lookup.add(vec!["1:2".into(), "1:1".into()]);
        let addresses = lookup.next(false).await;
        assert_eq!(ports(&addresses), [1, 2]);
        assert!(start.elapsed() < ALONE_EVERY);
        lookup.add((0..100).map(|port| format!("1:{port}")).collect());
        assert_eq!(lookup.seeds.len(), SEEDS_MAX);
        assert!(net.lookups.lock().unwrap().len() <= 6);
    }
}
