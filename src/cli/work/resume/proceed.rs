//! Keeps a script to the path of its job's earlier runs: a new step or wait needs the servers' permission.
//!
//! A call that comes too early is held, because a parallel branch may be about to replay the calls that it has overtaken.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use wire::ProceedStatus;

use super::{
    idle::until_script_is_idle,
    job::{CurrentJob, warn},
    pipes::{self, PIPELINE_TIMEOUT},
    stop::stopped,
};
use crate::{
    cli::base::Failure,
    worker::{
        Marker,
        script::{CallName, LockedFile, NextCall, PAUSE, POLL_INTERVAL, RunPath},
    },
};

/// How long no step must run and no call must begin before a held call lets the servers stop the job.
const QUIET_TIME: Duration = Duration::from_secs(1);

/// The reason why a held call asks again.
enum HoldEnd {
    /// Another branch has made a call.
    Progress,
    /// No other branch moves. The lock keeps further steps from starting.
    Standstill(Option<LockedFile>),
}

impl CurrentJob<'_> {
    /// Returns once the call may begin, and otherwise has the script stopped. The servers then count a step as started, so
    /// its caller holds the result of `begin_step` throughout: it passes that in as `running`, and gets it back.
    pub(super) async fn proceed(
        &self,
        call: &CallName,
        next: NextCall<'_>,
        mut running: LockedFile,
    ) -> Result<LockedFile, Failure> {
        loop {
            let path = self.calls(|calls| calls.path.clone())?;
            let is_free = path.is_caught_up && !matches!(next, NextCall::Step(..));
            if is_free || self.is_allowed(next, &path, true).await? {
                break;
            }

            self.calls(|calls| calls.set_held(call, true))?;
            drop(running);
            let is_allowed = match self.hold(&path).await? {
                HoldEnd::Progress => false,
                HoldEnd::Standstill(_no_steps) => self.is_allowed(next, &path, false).await?,
            };
            running = self.local.begin_step();
            if is_allowed {
                break;
            }
        }
        self.calls(|calls| calls.set_held(call, false))?;
        Ok(running)
    }

    /// Asks the servers once. Returns `false` if they hold the call.
    async fn is_allowed(
        &self,
        next: NextCall<'_>,
        path: &RunPath,
        keep_lease: bool,
    ) -> Result<bool, Failure> {
        if self.is_over() {
            return Err(stopped());
        }
        let response = self.request_proceed(next, path, keep_lease).await?;
        if response.status == ProceedStatus::Stopped {
            warn(&format!("job {}: {}", self.id, response.reason.unwrap_or_default()));
            return Err(self.until_stopped(Marker::Ended).await);
        }
        if response.caught_up && !path.is_caught_up {
            self.calls(|calls| calls.path.is_caught_up = true)?;
        }
        Ok(response.status == ProceedStatus::Allowed)
    }

    /// Waits until the run's path differs from `path`, or until a stop would lose no work.
    async fn hold(&self, path: &RunPath) -> Result<HoldEnd, Failure> {
        let has_progress = || self.calls(|calls| calls.path != *path);
        let (held_since, mut quiet_since) = (Instant::now(), Instant::now());
        let mut pause = POLL_INTERVAL;
        loop {
            sleep(pause).await;
            pause = (PAUSE / 5).min(pause * 2);
            if has_progress()? {
                return Ok(HoldEnd::Progress);
            }

            // A step that waits for this call's output would never end.
            let is_stuck = held_since.elapsed() > PIPELINE_TIMEOUT
                && self.calls(|calls| calls.has_piped_step())?
                && pipes::may_feed_step();
            if !is_stuck && self.calls(|calls| calls.has_running_step())? {
                quiet_since = Instant::now();
            }
            if quiet_since.elapsed() < QUIET_TIME {
                continue;
            }

            until_script_is_idle().await;
            let no_steps = self.local.exclude_steps();
            if (no_steps.is_some() || is_stuck) && self.save(None).await? && !has_progress()? {
                return Ok(HoldEnd::Standstill(no_steps));
            }
            quiet_since = Instant::now();
        }
    }
}
