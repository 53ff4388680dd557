//! Activates the new log version, optionally while one voter is down.

use std::time::{Duration, Instant};

use serde_json::json;

use super::{
    build::StoppedNode,
    log_version::LogVersionStatus,
    steps::{StepResult, UpgradeContext},
};
use crate::exit::RunError;

/// The environment variable that holds the upgrade back.
pub(super) const HOLD: (&str, &str) = ("QUEUE_HOLD_UPGRADE", "true");
/// The history's word for a voter that is away.
const AWAY: &str = "away";
/// How long the new log version may take to come into force.
const TIMEOUT: Duration = Duration::from_mins(1);
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The leader uses a voter's last response. After this time, a voter that no longer holds the upgrade has reported
/// that.
const HEARD: Duration = Duration::from_secs(5);

impl UpgradeContext<'_> {
    /// Lets each node switch to the newest log version as soon as all can, and waits until they do. With `is_away` the
    /// first voter is down at that moment.
    pub(super) fn release(
        &mut self,
        held: u64,
        newest: u64,
        is_away: bool,
    ) -> Result<StepResult, RunError> {
        // Whoever starts again from now on holds nothing back.
        self.cluster.variables.remove(HOLD.0);
        let last = self.cluster.nodes.len() - 1;
        for index in 0..last {
            self.release_one(index)?;
        }
        if let StepResult::Wrong(stray) = self.unless_strayed(String::new(), held)? {
            return Ok(StepResult::Wrong(stray));
        }
        let gone = if is_away {
            std::thread::sleep(HEARD);
            Some(self.stop(0)?)
        } else {
            None
        };
        self.release_one(last)?;
        let released = Instant::now();
        if gone.is_none() && self.nemesis.is_wanted() {
            self.go_on()?;
        }
        let mut there = usize::from(is_away)..=last;
        let late = there.find_map(|index| self.wait_for_rules(index, newest, released));
        let took = released.elapsed().as_secs_f64();
        // If the others didn't switch, the voter has nothing to catch up with.
        let ahead = if late.is_some() { held } else { newest };
        let back = gone.map(|gone| self.catch_up(gone, ahead)).transpose()?;
        let done = format!("rules {newest} are in force after {took:.1} s, and were {held}");
        Ok(match (late, back) {
            (Some(late), _) | (None, Some(StepResult::Wrong(late))) => StepResult::Wrong(late),
            (None, Some(StepResult::Done(back))) => StepResult::Done(format!("{done}; {back}")),
            (None, None) => StepResult::Done(done),
        })
    }

    fn release_one(&self, index: usize) -> Result<(), RunError> {
        self.cluster.change("/admin/config", &json!({"hold_upgrade": "false"}), index)
    }

    /// Starts a voter that was down while the others switched to this log version.
    fn catch_up(&mut self, gone: StoppedNode, ahead: u64) -> Result<StepResult, RunError> {
        let (index, label) = (gone.index, self.cluster.nodes[gone.index].label.clone());
        let (away, _) = self.bring_back(gone, "NEW", AWAY, false)?;
        let back = Instant::now();
        let late = self.wait_for_rules(index, ahead, back);
        let (away, took) = (away.as_secs_f64(), back.elapsed().as_secs_f64());
        Ok(late.map_or_else(
            || {
                StepResult::Done(format!(
                    "{label}, away for {away:.1} s, followed {took:.1} s after it was back"
                ))
            },
            StepResult::Wrong,
        ))
    }

    /// Waits until a node follows this log version. Returns the reason if it doesn't in time.
    fn wait_for_rules(&self, index: usize, newest: u64, since: Instant) -> Option<String> {
        let node = &self.cluster.nodes[index];
        loop {
            let status = self.cluster.control.get(node.http, "/status");
            let lack = status.map_or_else(
                || Some("does not answer".to_owned()),
                |status| LogVersionStatus::of(&status).lack(newest),
            )?;
            if since.elapsed() > TIMEOUT {
                return Some(format!("{} {lack}, after {} s", node.label, TIMEOUT.as_secs()));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
