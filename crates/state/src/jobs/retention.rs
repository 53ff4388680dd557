//! How long finished jobs and their ids stay, and changes of that setting.
//!
//! Jobs and results store the end of the *default* retention, and the setting shifts all these times alike. So a change costs
//! nothing per job, and evictions, the history and the archive still see jobs in the order in which they ended. A tombstone stores
//! its real deadline.

use serde::{Deserialize, Serialize};

use crate::{
    CallEffect, ClockMs, CommandReply, RETENTION_MS_MAX, RETENTION_MS_MIN, Rejection, SetRetention,
    State, Version,
    model::{
        job::{EndState, JobEnd},
        tombstone::TombstoneNumber,
    },
};

/// Beyond this many earlier periods, the last one is extended to later jobs.
const EARLIER_MAX: usize = 16;

/// The retention setting, and what earlier settings have left. Opaque to other crates.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetentionRecord {
    /// The retention minus [`crate::Limits::retention_ms`].
    pub(crate) shift_ms: i64,
    /// The times at which the retention was shortened, each with how long ids stayed until then, ms. The periods decrease.
    earlier: Vec<(ClockMs, u64)>,
    /// After [`SetRetention::shortens_ids`]: the latest deadline of the tombstones below this number.
    cutoff: Option<(ClockMs, TombstoneNumber)>,
}

/// The retention, and the tombstones that it keeps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RetentionView {
    /// How long a finished job stays, ms.
    pub retention_ms: u64,
    /// How long after its end a job's id stays, ms.
    pub id_retention_ms: u64,
    /// The number of tombstones.
    pub tombstones: u64,
    /// Their part of [`State::weight`], bytes.
    pub tombstone_bytes: u64,
    /// Whether a change could make ids leave sooner.
    pub can_shorten: bool,
}

impl RetentionRecord {
    /// Converts the end of the default retention to the end of the current one.
    pub(crate) fn shifted(&self, default_end: ClockMs) -> ClockMs {
        ClockMs(default_end.0.saturating_add_signed(self.shift_ms))
    }
}

impl State {
    /// Returns the retention, and the tombstones that it keeps.
    pub fn retention(&self) -> RetentionView {
        let applies = |(changed_at, ms): &(ClockMs, u64)| changed_at.after(*ms) > self.clock;
        // Such as those of failed jobs.
        let has_longer_ids =
            self.tombstones.latest_run_at() > Some(self.clock.after(self.id_retention_ms()));
        RetentionView {
            retention_ms: self.retention_ms(),
            id_retention_ms: self.id_retention_ms(),
            tombstones: self.tombstones.len() as u64,
            tombstone_bytes: self.tombstones.size().memory as u64,
            can_shorten: self.version >= Version::EIGHTH
                && (self.retention_ms() > RETENTION_MS_MIN
                    || self.retention.earlier.iter().any(applies)
                    || has_longer_ids && !self.has_cutoff()),
        }
    }

    /// Whether any tombstone is left that [`SetRetention::shortens_ids`] applies to.
    fn has_cutoff(&self) -> bool {
        let oldest = self.tombstones.oldest().zip(self.retention.cutoff);
        oldest.is_some_and(|((_, oldest), (_, below))| oldest < below)
    }

    fn retention_ms(&self) -> u64 {
        self.limits.retention_ms.saturating_add_signed(self.retention.shift_ms)
    }

    fn id_retention_ms(&self) -> u64 {
        self.limits.id_retention_ms(self.retention_ms())
    }

    pub(crate) fn set_retention(&mut self, set: SetRetention) -> Result<CommandReply, Rejection> {
        // `RETENTION_MS_MIN`, except in tests with a shorter default.
        let least_ms = self.limits.retention_ms.div_ceil(12);
        if !(least_ms..=RETENTION_MS_MAX).contains(&set.retention_ms) {
            let reason = format!("must be {least_ms} to {RETENTION_MS_MAX}").into();
            return Err(Rejection::Invalid { index: 0, field: "retention_ms".into(), reason });
        }
        let (now, before_ms) = (self.clock, self.id_retention_ms());
        self.retention.shift_ms =
            set.retention_ms.wrapping_sub(self.limits.retention_ms).cast_signed();
        let (ids_ms, has_cutoff) = (self.id_retention_ms(), self.has_cutoff());
        let RetentionRecord { earlier, cutoff, .. } = &mut self.retention;
        if ids_ms > before_ms {
            *cutoff = None;
        }
        if set.shortens_ids {
            // Repeating the command must not postpone its effect.
            if !has_cutoff || ids_ms != before_ms || !earlier.is_empty() {
                *cutoff = Some((now.after(ids_ms), self.tombstones.next()));
            }
            earlier.clear();
        } else if ids_ms < before_ms {
            earlier.retain(|(changed_at, ms)| *ms > before_ms && changed_at.after(*ms) > now);
            match earlier.get_mut(EARLIER_MAX - 1) {
                Some(last) => last.0 = now,
                None => earlier.push((now, before_ms)),
            }
        }
        self.rev.0 += u64::from(set.shortens_ids || ids_ms != before_ms);
        Ok(CommandReply::RetentionSet(CallEffect::First))
    }

    /// When a finished job's retention ends, and how long its tombstone then stays, ms. Failed jobs always have the default
    /// periods; after them, the limits for dead letters apply.
    pub(crate) fn periods_of(&self, ending: JobEnd) -> (ClockMs, u64) {
        if ending.end_state == EndState::Failed {
            return (ending.retained_until(), self.limits.tombstone_ms(self.limits.retention_ms));
        }
        (self.retention.shifted(ending.reap_at), self.limits.tombstone_ms(self.retention_ms()))
    }

    /// Until when a finished job's id must stay: for the longest period that has applied since its end.
    pub(crate) fn id_deadline(&self, ending: JobEnd) -> ClockMs {
        let ended_at = ClockMs(ending.retained_until().0.saturating_sub(self.limits.retention_ms));
        let earlier = self.retention.earlier.iter().find(|(changed_at, _)| ended_at <= *changed_at);
        let longest_ms = earlier.map_or(0, |entry| entry.1).max(self.id_retention_ms());
        let (retained_until, tombstone_ms) = self.periods_of(ending);
        ended_at.after(longest_ms).max(retained_until.after(tombstone_ms))
    }

    /// The tombstone to remove now, if any. Before version 8, each also waits for all older ones.
    #[inline]
    pub(crate) fn due_tombstone(&self) -> Option<TombstoneNumber> {
        let if_due = |(until, number)| (until <= self.clock).then_some(number);
        let earliest = if_due(self.tombstones.earliest()?);
        let oldest = || self.tombstones.oldest();
        if self.version < Version::EIGHTH {
            return earliest.and_then(|_| if_due(oldest()?));
        }
        earliest.or_else(|| {
            let below = if_due(self.retention.cutoff?)?;
            Some(oldest()?.1).filter(|oldest| *oldest < below)
        })
    }
}
