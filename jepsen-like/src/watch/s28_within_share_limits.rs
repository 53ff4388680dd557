//! S28: no grant exceeds the limits of its share or falls into its pause, and a closed share opens again.
//!
//! The grants are those that the cluster lists as the attempts of its jobs. Times are ms since the Unix epoch, on the
//! wall clock of the one machine that the nodes and the workers run on.
//!
//! Periods and pauses go by the cluster clock, which no response shows. It may stand still, but never runs faster than
//! the wall clock. So the grants must split into periods of at most `rate` grants whose first grants are a period
//! apart:
//!
//! ```text
//!   rate 3   │x x  x        │x   x       │x x x
//!            │◀─ ≥ period ─▶│◀ ≥ period ▶│
//! ```
//!
//! A refunded grant doesn't count, but it may have begun the period of other grants.
//!
//! Since log version 10, the period slides: no `rate` + 1 grants may fall within one period, wherever it begins.

use serde::{Deserialize, Serialize};

use crate::checker::{CheckerResult, CheckerResultBuilder, Promise};

/// How much too short a period or a pause may seem, ms, because three clocks count whole ms.
const ROUNDING_MS: u64 = 5;

const AT_MAX_LEASED: &str = "times held back by share max leased";
const AT_RATE: &str = "times held back by share rate";
const PAUSED: &str = "times held back by a pause";

/// The limits of one share, and all its grants after workers have claimed all that they could.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareRecord {
    /// When the jobs were listed, ns on the clock of the events.
    pub t: u64,
    /// Its name.
    pub share: String,
    /// The queue's `share_max_leased`.
    pub max_leased: usize,
    /// The queue's `share_rate`.
    pub rate: usize,
    /// The queue's `share_rate_period_ms`.
    pub period_ms: u64,
    /// Whether log version 10 was in force before the first grant.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_sliding: bool,
    /// The grants, in the order of their tokens.
    pub grants: Vec<ShareGrant>,
    /// How many grants workers got that the cluster doesn't list.
    #[serde(default)]
    pub unlisted: u64,
    /// How many jobs were never granted.
    #[serde(default)]
    pub unstarted: u64,
}

/// One attempt of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareGrant {
    /// Its token.
    pub token: u64,
    /// When its job was added.
    pub added_ms: u64,
    /// When its claim was first sent; 0 if no worker got the response.
    #[serde(default)]
    pub asked_ms: u64,
    /// When it was granted.
    pub claimed_ms: u64,
    /// When it ended; `None`: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<u64>,
    /// If an acknowledged call ended it with `pause_share_ms`: that time after the call was first sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_until_ms: Option<u64>,
    /// Whether its worker or the server released it as unstarted. Since log version 7, that refunds the rate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_refunded: bool,
}

impl ShareRecord {
    /// Whether the job of the grant after this one was already waiting at this time.
    fn has_waiting(&self, place: usize, at_ms: u64) -> bool {
        self.grants.get(place + 1).is_some_and(|next| next.added_ms <= at_ms)
    }
}

/// Checks S28.
#[derive(Debug, Default)]
pub(super) struct ShareLimitChecker {
    finding: CheckerResultBuilder,
    is_shown: bool,
}

impl ShareLimitChecker {
    pub(super) fn on_share(&mut self, share: &ShareRecord) {
        self.is_shown = true;
        self.finding.counts.add("shares");
        share.grants.iter().for_each(|_| self.finding.counts.add("grants"));
        let ShareRecord { unlisted, unstarted, .. } = share;
        if *unlisted > 0 {
            self.violate(share, &format!("the cluster doesn't list {unlisted} grants"));
        }
        if *unstarted > 0 {
            self.violate(share, &format!("{unstarted} jobs never started"));
        }
        self.judge_leases(share);
        self.judge_periods(share);
        if share.is_sliding {
            self.judge_sliding_periods(share);
        }
        self.count_full_periods(share);
        self.judge_pauses(share);
    }

    fn judge_leases(&mut self, share: &ShareRecord) {
        let mut leased: Vec<&ShareGrant> = vec![];
        for (place, grant) in share.grants.iter().enumerate() {
            // A lease that ended in the same ms may have ended first.
            leased.retain(|older| older.ended_ms.is_none_or(|ended| ended > grant.claimed_ms));
            leased.push(grant);
            if leased.len() > share.max_leased {
                let tokens: Vec<u64> = leased.iter().map(|grant| grant.token).collect();
                self.violate(share, &format!("the tokens {tokens:?} held leases at once"));
            } else if leased.len() == share.max_leased && share.has_waiting(place, grant.claimed_ms)
            {
                self.finding.counts.add(AT_MAX_LEASED);
            }
        }
    }

    fn judge_periods(&mut self, share: &ShareRecord) {
        // Each period that may be the current one: its earliest end, and the grants that it has left.
        let mut periods = vec![(0_u64, 0_usize)];
        for grant in &share.grants {
            let free_ms = periods.iter().map(|(end_ms, _)| *end_ms).min().unwrap_or(0);
            if free_ms <= grant.claimed_ms + ROUNDING_MS {
                let begin = grant.asked_ms.max(free_ms.saturating_sub(ROUNDING_MS));
                periods.push((begin + share.period_ms, share.rate));
            }
            if grant.is_refunded {
                self.finding.counts.add("refunded");
                continue;
            }
            periods.retain(|(_, left)| *left > 0);
            for (_, left) in &mut periods {
                *left -= 1;
            }
            if periods.is_empty() {
                let (token, early) = (grant.token, free_ms.saturating_sub(grant.claimed_ms));
                let sentence = format!("token {token} came {early} ms before a full period ended");
                return self.violate(share, &sentence);
            }
        }
    }

    fn judge_sliding_periods(&mut self, share: &ShareRecord) {
        let counted: Vec<&ShareGrant> =
            share.grants.iter().filter(|grant| !grant.is_refunded).collect();
        for (first, excess) in counted.iter().zip(counted.iter().skip(share.rate)) {
            let free_ms = first.asked_ms + share.period_ms;
            if excess.claimed_ms + ROUNDING_MS < free_ms {
                let sentence = format!(
                    "token {} came {} ms before token {} stopped counting towards the rate",
                    excess.token,
                    free_ms - excess.claimed_ms,
                    first.token
                );
                return self.violate(share, &sentence);
            }
        }
    }

    /// Counts by the wall clock, which is close enough for a measurement.
    fn count_full_periods(&mut self, share: &ShareRecord) {
        let (mut end_ms, mut count) = (0, 0);
        for (place, grant) in share.grants.iter().enumerate().filter(|(_, it)| !it.is_refunded) {
            if grant.claimed_ms + ROUNDING_MS >= end_ms {
                (end_ms, count) = (grant.claimed_ms + share.period_ms, 0);
            }
            count += 1;
            if count == share.rate && share.has_waiting(place, grant.claimed_ms) {
                self.finding.counts.add(AT_RATE);
            }
        }
    }

    fn judge_pauses(&mut self, share: &ShareRecord) {
        for (place, pausing) in share.grants.iter().enumerate() {
            let Some((from_ms, until_ms)) = pausing.ended_ms.zip(pausing.pause_until_ms) else {
                continue;
            };
            let Some(next) = share.grants[place..].iter().find(|next| next.claimed_ms > from_ms)
            else {
                continue;
            };
            if next.claimed_ms + ROUNDING_MS < until_ms {
                let (token, early, by) = (next.token, until_ms - next.claimed_ms, pausing.token);
                let sentence =
                    format!("token {token} came {early} ms before the pause of {by} ended");
                self.violate(share, &sentence);
            } else if next.added_ms <= from_ms {
                self.finding.counts.add(PAUSED);
            }
        }
    }

    fn violate(&mut self, share: &ShareRecord, sentence: &str) {
        self.finding.violate(&[], format!("share {}: {sentence}", share.share));
    }

    /// Returns `None` for a history without shares.
    pub(super) fn finish(self) -> Option<CheckerResult> {
        let mut limits = [AT_MAX_LEASED, AT_RATE, PAUSED].into_iter();
        let untested = limits.find(|limit| self.finding.counts.get(limit) == 0);
        let untested = untested.map(|limit| format!("0 {limit}"));
        self.is_shown.then(|| self.finding.close(Promise::S28, untested))
    }
}
