//! Hedged requests: sends one request to several servers. The next server is asked as soon as the last has refused,
//! failed, or been silent for too long. Servers that were asked earlier may still respond.
//!
//! Every request is safe to repeat, so the first response is as good as any other. All requests that are still in
//! flight are then dropped.

use std::{future::poll_fn, pin::Pin, task::Poll, vec};

use tokio::sync::Notify;

/// One attempt at one server.
pub(super) type AttemptFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The attempts at one round of servers.
pub(super) struct HedgedRequest<'a, T> {
    /// The indexes of the servers to ask next.
    left: vec::IntoIter<usize>,
    /// The attempts in flight, in the order in which they began.
    under_way: Vec<(usize, AttemptFuture<'a, T>)>,
    /// Notified by the last attempt when its server has been silent for too long.
    hedge_signal: &'a Notify,
}

/// A finished attempt.
pub(super) struct FinishedAttempt<T> {
    pub(super) server_index: usize,
    pub(super) outcome: T,
    /// The servers that had been silent for too long before this server was asked, and haven't responded yet.
    pub(super) late: Vec<usize>,
}

impl<'a, T> HedgedRequest<'a, T> {
    pub(super) fn new(server_indexes: Vec<usize>, hedge_signal: &'a Notify) -> Self {
        Self { left: server_indexes.into_iter(), under_way: Vec::new(), hedge_signal }
    }

    /// Whether any server may still respond.
    pub(super) fn is_under_way(&self) -> bool {
        !self.under_way.is_empty()
    }

    /// Waits for the next attempt to end. `None` if no attempt is in flight and `begin` starts no further
    /// attempt.
    pub(super) async fn next(
        &mut self,
        begin: impl Fn(usize) -> Option<AttemptFuture<'a, T>>,
    ) -> Option<FinishedAttempt<T>> {
        loop {
            if self.under_way.is_empty() && !self.try_another_server(&begin) {
                return None;
            }
            let has_another = self.left.len() > 0;
            tokio::select! {
                biased;
                ended = first_to_end(&mut self.under_way) => return Some(ended),
                () = self.hedge_signal.notified(), if has_another => {
                    self.try_another_server(&begin);
                }
            }
        }
    }

    fn try_another_server(
        &mut self,
        begin: impl Fn(usize) -> Option<AttemptFuture<'a, T>>,
    ) -> bool {
        let attempt =
            self.left.next().and_then(|server_index| Some((server_index, begin(server_index)?)));
        let has_begun = attempt.is_some();
        self.under_way.extend(attempt);
        has_begun
    }
}

async fn first_to_end<T>(under_way: &mut Vec<(usize, AttemptFuture<'_, T>)>) -> FinishedAttempt<T> {
    poll_fn(|context| {
        for index in 0..under_way.len() {
            let (server_index, attempt) = &mut under_way[index];
            let server_index = *server_index;
            if let Poll::Ready(outcome) = attempt.as_mut().poll(context) {
                drop(under_way.remove(index));
                let late =
                    under_way[..index].iter().map(|(server_index, _)| *server_index).collect();
                return Poll::Ready(FinishedAttempt { server_index, outcome, late });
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
    fn responds<'a>(server_index: usize) -> Option<AttemptFuture<'a, usize>> {
        Some(Box::pin(ready(server_index * 10)))
    }

    #[tokio::test]
    async fn servers_are_asked_one_after_the_other() {
        let hedge_signal = Notify::new();
        let mut race = HedgedRequest::new(vec![2, 0], &hedge_signal);
        for server_index in [2, 0] {
            let ended = race.next(responds).await.unwrap();
            assert_eq!(
                (ended.server_index, ended.outcome, ended.late),
                (server_index, server_index * 10, vec![])
            );
        }
        assert!(race.next(responds).await.is_none());
    }

    // Situation: the first server is silent for too long. Claim: the next server is asked, too, its response
    // counts, and the first server is known to be late.
    #[tokio::test]
    async fn a_server_that_calls_for_help_is_not_waited_for() {
        let hedge_signal = Notify::new();
        let mut race = HedgedRequest::new(vec![0, 1], &hedge_signal);
        let silent_or_not = |server_index| match server_index {
            0 => {
                hedge_signal.notify_one();
                Some(Box::pin(pending()) as AttemptFuture<'_, usize>)
            }
            _ => responds(server_index),
        };
        let ended = race.next(silent_or_not).await.unwrap();
        assert_eq!((ended.outcome, ended.late), (10, vec![0]));
        assert!(race.is_under_way());
    }

    #[tokio::test]
    async fn nobody_is_asked_when_time_is_up() {
        let hedge_signal = Notify::new();
        let mut race = HedgedRequest::<()>::new(vec![0, 1], &hedge_signal);
        assert!(race.next(|_| None).await.is_none());
    }
}
