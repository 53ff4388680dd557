//! Why a job waits, as far as a signal, its queue, its share and its turn are the reason.

use state::{ClockMs, QueueName, WaitReason, WallMs};

use super::{Model, windows::Window};

impl Model {
    /// The obstacles of a job, without its delay, its dependencies and its group.
    pub(crate) fn why(&mut self, at: usize) -> Vec<WaitReason> {
        let job = &self.jobs[at];
        if !job.is_unfinished() {
            return vec![WaitReason::Ended];
        }
        if job.is_leased() {
            let attempt = job.attempts.last().unwrap();
            let (worker, since) = (attempt.claim.worker.clone(), WallMs(attempt.claimed_at));
            return vec![WaitReason::Leased { worker, since }];
        }
        let wait = self.obstacle_of_set(at).or_else(|| self.obstacle_of_wait(job));
        let mut obstacles: Vec<_> = wait.into_iter().collect();
        if job.is_batch {
            return obstacles;
        }
        obstacles.extend(self.obstacles_of_queue(at));
        obstacles.extend(self.obstacles_of_share(at));
        if obstacles.is_empty() && self.is_ready(at) {
            obstacles.extend(self.obstacle_of_cost(at).or_else(|| self.turn_before(at)));
        }
        for obstacle in &obstacles {
            match obstacle {
                WaitReason::ShareLeases { .. } => self.encounter("why: share_max_leased"),
                WaitReason::ShareRate { .. } => self.encounter("why: share_rate"),
                WaitReason::SharePaused { .. } => self.encounter("why: share_paused"),
                WaitReason::PausedUntil { .. } => self.encounter("why: timed pause"),
                WaitReason::Rate { needed: 2.., .. } => self.encounter("why: awaited cost"),
                WaitReason::Signal { .. } => self.encounter("why: signal"),
                WaitReason::Children { .. } => self.encounter("why: children"),
                _ => {}
            }
        }
        obstacles
    }

    fn obstacles_of_queue(&self, at: usize) -> Vec<WaitReason> {
        let queue = self.record(&self.jobs[at].new.queue).unwrap();
        let settings = &queue.settings;
        let leased = self.unfinished_in(&queue.name).filter(|job| job.is_leased()).count() as u64;
        let is_full = settings.max_leased.is_some_and(|limit| leased >= limit);
        let obstacles = [
            settings.is_paused.then_some(WaitReason::Paused),
            queue.throttle.paused_until.map(|at| WaitReason::PausedUntil { until: ClockMs(at) }),
            is_full.then_some(WaitReason::Leases { leased }),
            queue.rate().zip(queue.full_until()).map(|(rate, until)| WaitReason::Rate {
                rate,
                needed: queue.throttle.window.needed(rate),
                until: ClockMs(until),
            }),
        ];
        obstacles.into_iter().flatten().collect()
    }

    /// The rate that a claim would find too small for this job.
    fn obstacle_of_cost(&self, at: usize) -> Option<WaitReason> {
        let cost = Some(self.cost_of(at)).filter(|cost| *cost > 1)?;
        let wait = |mut window: Window, rate| {
            window.awaited = Some(cost);
            Some((window.needed(rate), ClockMs(window.full_until(rate)?)))
        };

        let of_share = self.window_of_share(at).and_then(|((_, share), rate, window)| {
            let (needed, until) = wait(window, rate)?;
            Some(WaitReason::ShareRate { share, needed, until })
        });
        of_share.or_else(|| {
            let queue = self.record(&self.jobs[at].new.queue)?;
            let rate = queue.rate()?;
            let (needed, until) = wait(queue.throttle.window_at(rate, self.clock), rate)?;
            Some(WaitReason::Rate { rate, needed, until })
        })
    }

    /// The reason why a job waits that claims could get. The jobs of closed shares are never before it.
    fn turn_before(&self, at: usize) -> Option<WaitReason> {
        if let Some(worker) = self.worker_kept_free_for(at) {
            return Some(WaitReason::Reserved { worker: worker.clone() });
        }
        let next = self.next_in(&self.jobs[at].new.queue)?;
        (next != at).then(|| WaitReason::Turn { next: self.jobs[next].new.id.clone() })
    }

    /// The job that a queue would hand out next, if it were open.
    pub(super) fn next_in(&self, queue: &QueueName) -> Option<usize> {
        let can_start = |at: &usize| {
            self.jobs[*at].new.queue == *queue && self.is_ready(*at) && self.has_open_share(*at)
        };
        self.next_of(&(0..self.jobs.len()).filter(can_start).collect::<Vec<_>>())
    }
}
