//! The times at which a producer's requests are due.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// Sends requests at regular intervals, or each after the response to the last.
#[derive(Debug, Clone, Copy)]
pub(super) struct Throttle {
    /// The time at which the next request is due, and the interval to the request after it.
    schedule: Option<(Instant, Duration)>,
}

impl Throttle {
    /// The throttle of the `number`th of `callers`, which together send `per_second` requests. `None`: each request
    /// follows the response to the last.
    pub(super) fn new(
        begun: Instant,
        (number, callers): (usize, usize),
        per_second: Option<f64>,
    ) -> Self {
        let schedule = per_second.map(|per_second| {
            let between = Duration::from_secs_f64(1.0 / per_second);
            let offset_of = |number: usize| between * u32::try_from(number).unwrap_or(u32::MAX);
            (begun + offset_of(number), offset_of(callers))
        });
        Self { schedule }
    }

    /// Waits until the next request is due, and returns that time. After a slow response the time is in the past, so
    /// the request's latency includes the time that a user would have waited (this avoids "coordinated omission").
    pub(super) async fn next(&mut self) -> Instant {
        let Some((due, between)) = &mut self.schedule else { return Instant::now() };
        let this = *due;
        *due += *between;
        sleep_until(this).await;
        this
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn callers_take_turns_and_what_a_slow_answer_held_up_was_due_before() {
        let (begun, ms) = (Instant::now(), Duration::from_millis);
        let mut second_of_four = Throttle::new(begun, (1, 4), Some(1000.0));
        assert_eq!(second_of_four.next().await, begun + ms(1));
        assert_eq!(second_of_four.next().await, begun + ms(5));
        tokio::time::advance(ms(20)).await;
        assert_eq!(second_of_four.next().await, begun + ms(9));
        let mut at_once = Throttle::new(begun, (1, 4), None);
        assert_eq!(at_once.next().await, Instant::now());
    }
}
