//! Hedged requests: sends one request to several servers. The next server is asked as soon as the last has refused,
//! failed, or been silent for too long. Servers that were asked earlier may still respond.
//!
//! Every request is safe to repeat, so the first response is as good as any other. All requests that are still in
//! flight are then dropped.

use std::{future::poll_fn, pin::Pin, task::Poll, vec};

use tokio::sync::Notify;

/// One attempt at one server.
pub(super) type Attempting<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The attempts at one round of servers.
pub(super) struct Race<'a, T> {
    /// The indexes of the servers to ask next.
    left: vec::IntoIter<usize>,
    /// The attempts in flight, in the order in which they began.
    under_way: Vec<(usize, Attempting<'a, T>)>,
    /// Notified by the last attempt when its server has been silent for too long.
    help: &'a Notify,
}

/// A finished attempt.
pub(super) struct Ended<T> {
    pub(super) place: usize,
    pub(super) outcome: T,
    /// The servers that had been silent for too long before this server was asked, and haven't responded yet.
    pub(super) late: Vec<usize>,
}

impl<'a, T> Race<'a, T> {
    pub(super) fn new(places: Vec<usize>, help: &'a Notify) -> Self {
        Self { left: places.into_iter(), under_way: Vec::new(), help }
    }

    /// Whether any server may still respond.
    pub(super) fn is_under_way(&self) -> bool {
        !self.under_way.is_empty()
    }

    /// Waits for the next attempt to end. `None` if no attempt is in flight and `begin` starts no further
    /// attempt.
    pub(super) async fn next(
        &mut self,
        begin: impl Fn(usize) -> Option<Attempting<'a, T>>,
    ) -> Option<Ended<T>> {
        loop {
            if self.under_way.is_empty() && !self.ask_another(&begin) {
                return None;
            }
            let has_another = self.left.len() > 0;
            tokio::select! {
                biased;
                ended = first_to_end(&mut self.under_way) => return Some(ended),
                () = self.help.notified(), if has_another => {
                    self.ask_another(&begin);
                }
            }
        }
    }

    fn ask_another(&mut self, begin: impl Fn(usize) -> Option<Attempting<'a, T>>) -> bool {
        let attempt = self.left.next().and_then(|place| Some((place, begin(place)?)));
        let has_begun = attempt.is_some();
        self.under_way.extend(attempt);
        has_begun
    }
}

async fn first_to_end<T>(under_way: &mut Vec<(usize, Attempting<'_, T>)>) -> Ended<T> {
    poll_fn(|context| {
        for index in 0..under_way.len() {
            let (place, attempt) = &mut under_way[index];
            let place = *place;
            if let Poll::Ready(outcome) = attempt.as_mut().poll(context) {
                drop(under_way.remove(index));
                let late = under_way[..index].iter().map(|(place, _)| *place).collect();
                return Poll::Ready(Ended { place, outcome, late });
            }
        }
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[expect(clippy::unnecessary_wraps, reason = "some places have nobody to ask")]
    fn answers<'a>(place: usize) -> Option<Attempting<'a, usize>> {
        Some(Box::pin(ready(place * 10)))
    }

    #[tokio::test]
    async fn servers_are_asked_one_after_the_other() {
        let help = Notify::new();
        let mut race = Race::new(vec![2, 0], &help);
        for place in [2, 0] {
            let ended = race.next(answers).await.unwrap();
            assert_eq!((ended.place, ended.outcome, ended.late), (place, place * 10, vec![]));
        }
        assert!(race.next(answers).await.is_none());
    }

    // Situation: the first server is silent for too long. Claim: the next server is asked, too, its response
    // counts, and the first server is known to be late.
    #[tokio::test]
    async fn a_server_that_calls_for_help_is_not_waited_for() {
        let help = Notify::new();
        let mut race = Race::new(vec![0, 1], &help);
        let silent_or_not = |place| match place {
            0 => {
                help.notify_one();
                Some(Box::pin(pending()) as Attempting<'_, usize>)
            }
            _ => answers(place),
        };
        let ended = race.next(silent_or_not).await.unwrap();
        assert_eq!((ended.outcome, ended.late), (10, vec![0]));
        assert!(race.is_under_way());
    }

    #[tokio::test]
    async fn nobody_is_asked_when_time_is_up() {
        let help = Notify::new();
        let mut race = Race::<()>::new(vec![0, 1], &help);
        assert!(race.next(|_| None).await.is_none());
    }
}
