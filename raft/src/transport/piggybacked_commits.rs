//! Sends the news of a commit together with the next entries instead of separately.
//!
//! openraft reports every commit to each follower at once, in a request without entries if there
//! are none to send. Under load, the next entries follow within a fraction of a millisecond and
//! include the same information. Without this module, each entry would cause two rounds of
//! messages.

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{Stream, StreamExt, stream::Fuse};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::consensus::types::AppendRequest;

/// The time that a commit waits for the next entries. A read on a follower waits for earlier
/// commits, so it is delayed by at most this time.
const LINGER: Duration = Duration::from_millis(1);

/// A stream of the requests from `input`. A request without entries is held for a moment, and
/// dropped if another request follows in that time. Nothing is held once `input` has ended.
pub(crate) struct CommitCoalescingStream<S> {
    input: Fuse<S>,
    held: Option<(AppendRequest, Instant)>,
    /// The timer for the held request. It is set at most once per [`LINGER`] and never cancelled,
    /// because cancelling would cost more than it saves.
    alarm: Option<Pin<Box<Sleep>>>,
}

impl<S: Stream> CommitCoalescingStream<S> {
    pub(crate) fn new(input: S) -> Self {
        Self { input: input.fuse(), held: None, alarm: None }
    }
}

impl<S: Stream<Item = AppendRequest> + Unpin> Stream for CommitCoalescingStream<S> {
    type Item = AppendRequest;

    fn poll_next(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<AppendRequest>> {
        let this = &mut *self;
        while let Poll::Ready(next) = Pin::new(&mut this.input).poll_next(context) {
            let held = this.held.take();
            match next {
                Some(request) if request.entries.is_empty() => {
                    let until = held.map_or_else(|| Instant::now() + LINGER, |(_, until)| until);
                    this.held = Some((request, until));
                }
                Some(request) => return Poll::Ready(Some(request)),
                None => return Poll::Ready(held.map(|(request, _)| request)),
            }
        }
        while let Some((_, until)) = this.held {
            let alarm = this.alarm.get_or_insert_with(|| Box::pin(sleep_until(until)));
            if alarm.as_mut().poll(context).is_pending() {
                return Poll::Pending;
            }
            this.alarm = None;
            if until <= Instant::now() {
                return Poll::Ready(this.held.take().map(|(request, _)| request));
            }
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use openraft::{entry::RaftEntry as _, vote::RaftLeaderId as _};
    use tokio::sync::mpsc;

    use super::*;
    use crate::consensus::types::{Entry, LogId, Vote};

    fn log_id(index: u64) -> LogId {
        LogId::new(Vote::new(1, 1).leader_id.to_committed(), index)
    }

    /// Returns a request that reports commits up to `committed`, with one entry after them if
    /// `entry` is set.
    fn request(committed: u64, entry: Option<u64>) -> AppendRequest {
        AppendRequest {
            vote: Vote::new(1, 1),
            prev_log_id: Some(log_id(committed)),
            entries: entry.map(|index| Entry::new_blank(log_id(index))).into_iter().collect(),
            leader_commit: Some(log_id(committed)),
        }
    }

    fn committed(request: Option<AppendRequest>) -> Option<u64> {
        request.and_then(|request| request.leader_commit).map(|log_id| log_id.index)
    }

    /// Returns a sender for requests, the stream under test, and the start time.
    fn riding() -> (
        mpsc::UnboundedSender<AppendRequest>,
        CommitCoalescingStream<impl Stream<Item = AppendRequest> + Unpin>,
        Instant,
    ) {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let input = stream::poll_fn(move |context| receiver.poll_recv(context));
        (sender, CommitCoalescingStream::new(input), Instant::now())
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_rides_with_the_entries_that_follow_it() {
        let (sender, mut requests, began) = riding();
        for request in [request(1, None), request(2, None), request(2, Some(3))] {
            sender.send(request).unwrap();
        }
        let next = requests.next().await.unwrap();
        assert_eq!((next.entries.len(), committed(Some(next))), (1, Some(2)));
        assert_eq!(began.elapsed(), Duration::ZERO);
        assert!(tokio::time::timeout(LINGER * 5, requests.next()).await.is_err(), "it came again");
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_that_nothing_follows_goes_by_itself_in_time() {
        let (sender, mut requests, began) = riding();
        for commit in 1..5 {
            sender.send(request(commit, None)).unwrap();
            assert_eq!(committed(requests.next().await), Some(commit));
            assert!(began.elapsed() <= LINGER * 2 * u32::try_from(commit).unwrap());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn commits_that_go_on_coming_hold_none_back_for_longer() {
        let (sender, mut requests, began) = riding();
        tokio::spawn(async move {
            for commit in 1.. {
                if sender.send(request(commit, None)).is_err() {
                    break;
                }
                tokio::time::sleep(LINGER / 4).await;
            }
        });
        assert!(committed(requests.next().await).is_some());
        assert!(began.elapsed() <= LINGER * 2);
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_held_once_there_is_no_more() {
        let (sender, mut requests, began) = riding();
        sender.send(request(1, None)).unwrap();
        drop(sender);
        assert_eq!(committed(requests.next().await), Some(1));
        assert_eq!(committed(requests.next().await), None);
        assert_eq!(began.elapsed(), Duration::ZERO);
    }
}
