//! The timer of a connection's HTTP/2 pings. It stands still while the connection carries a backup.
//!
//! A client that is blocked on its output, such as `curl | upload`, responds to no ping. hyper can't change the timeout of a running
//! connection, but it takes its timer from us.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use hyper::rt::{Sleep, Timer};
use tokio::time::Instant;

use crate::http::connection::Activity;

/// How long a timer that expires during a backup is postponed each time.
const POSTPONED_BY: Duration = Duration::from_secs(20);

/// The timer of the connection with this activity.
#[derive(Debug)]
pub(super) struct PingTimer(pub(super) Arc<Activity>);

impl Timer for PingTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: std::time::Instant) -> Pin<Box<dyn Sleep>> {
        let sleep = Box::pin(tokio::time::sleep_until(deadline.into()));
        Box::pin(PingSleep { sleep, activity: Arc::clone(&self.0) })
    }

    fn now(&self) -> std::time::Instant {
        Instant::now().into()
    }
}

struct PingSleep {
    sleep: Pin<Box<tokio::time::Sleep>>,
    activity: Arc<Activity>,
}

impl Sleep for PingSleep {}

impl Future for PingSleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.sleep.as_mut().poll(context));
            if self.activity.backup_pause().is_none() {
                return Poll::Ready(());
            }
            self.sleep.as_mut().reset(Instant::now() + POSTPONED_BY);
        }
    }
}
