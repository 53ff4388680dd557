//! Polls a future only after it was woken itself.
//!
//! A task that is woken polls all its futures. A connection's task is woken twice for each request, and its futures that wait
//! for a shutdown, a deadline or a revoked token would cost as much as parsing the request.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

/// The waker of one future of a task.
struct FutureWaker {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for FutureWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

/// Waits for a future that is rarely woken.
pub(super) async fn when_woken<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    let mut last_waker: Option<Arc<FutureWaker>> = None;

    poll_fn(|context| {
        let waker = match &last_waker {
            Some(waker) if waker.task.will_wake(context.waker()) => waker,
            _ => {
                let task = context.waker().clone();
                last_waker.insert(Arc::new(FutureWaker { is_woken: AtomicBool::new(true), task }))
            }
        };
        if !waker.is_woken.swap(false, Ordering::Acquire) {
            return Poll::Pending;
        }

        let waker = Waker::from(Arc::clone(waker));
        future.as_mut().poll(&mut Context::from_waker(&waker))
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, time::Duration};

    use tokio::{task::yield_now, time::sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn other_futures_of_the_task_cause_no_poll() {
        let polls = Cell::new(0);
        let mut timer = pin!(sleep(Duration::from_secs(1)));
        let counted = poll_fn(|context| {
            polls.set(polls.get() + 1);
            timer.as_mut().poll(context)
        });
        let busy = async {
            for _ in 0..100 {
                yield_now().await;
            }
        };

        tokio::join!(when_woken(counted), busy);
        assert_eq!(polls.get(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn the_future_may_move_to_another_task() {
        let mut waiting = Box::pin(when_woken(sleep(Duration::from_secs(1))));
        assert!(waiting.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());

        let moved = tokio::time::timeout(Duration::from_secs(2), tokio::spawn(waiting));
        moved.await.unwrap().unwrap();
    }
}
