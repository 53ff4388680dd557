//! Finds steps that the function keeps but no longer polls, as after `select!` on `&mut step`. They must not prevent a release.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicU8, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    task,
    time::{Instant, sleep},
};

use super::{run::RunState, turn::after};
use crate::{Claimed, wire::queue::OutcomeKind};

/// How often a step is checked. A step that is polled shows that several times in between.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// More than one, because a blocked thread delays a step and the check alike.
const MISSED_CHECKS: u8 = 3;

/// A pending step.
pub(super) struct Watched {
    name: String,
    task: Option<task::Id>,
    /// The number of checks since it was last polled.
    missed: Weak<AtomicU8>,
    checked_at: Instant,
}

impl Watched {
    fn is_parked(&self) -> bool {
        self.missed.upgrade().is_some_and(|missed| missed.load(Relaxed) >= MISSED_CHECKS)
    }
}

impl RunState {
    /// The number of parked steps that count as working.
    pub(super) fn parked(&self) -> usize {
        self.parked_steps().count()
    }

    /// Like [`RunState::parked`], without the steps that the servers hold.
    pub(super) fn parked_unheld(&self) -> usize {
        let is_held = |step: &Watched| {
            self.held
                .iter()
                .any(|(kind, name)| *kind == OutcomeKind::Step && name.as_str() == step.name)
        };
        self.parked_steps().filter(|step| !is_held(step)).count()
    }

    fn parked_steps(&self) -> impl Iterator<Item = &Watched> {
        let is_idle = |step: &Watched| self.retries.keys().any(|name| name.as_str() == step.name);
        self.watched.iter().filter(move |step| step.is_parked() && !is_idle(step))
    }
}

impl Claimed {
    /// Runs a step, and keeps showing that it is polled.
    pub(super) async fn watched<T>(&self, name: &str, step: impl Future<Output = T>) -> T {
        let missed = Arc::new(AtomicU8::new(0));
        let watched = Watched {
            name: name.to_owned(),
            task: task::try_id(),
            missed: Arc::downgrade(&missed),
            checked_at: Instant::now(),
        };
        self.change(|state| state.watched.push(watched));
        let mut step = std::pin::pin!(step);
        loop {
            tokio::select! {
                biased;
                () = sleep(CHECK_INTERVAL / 4) => missed.store(0, Relaxed),
                outcome = &mut step => return outcome,
            }
        }
    }

    /// Checks the steps that are due. A step in another task may only be blocked, so it never counts.
    pub(super) fn check_for_parked_steps(&self) {
        self.change(|state| {
            let is_due = |step: &&mut Watched| {
                step.task == task::try_id() && step.checked_at.elapsed() >= CHECK_INTERVAL
            };
            for step in state.watched.iter_mut().filter(is_due) {
                step.checked_at = Instant::now();
                if let Some(missed) = step.missed.upgrade() {
                    missed.store(missed.load(Relaxed).saturating_add(1), Relaxed);
                }
                for (name, retry) in &mut state.retries {
                    if step.is_parked() && name.as_str() == step.name && !retry.is_snooze {
                        retry.at = after(Duration::MAX);
                    }
                }
            }
        });
    }
}
