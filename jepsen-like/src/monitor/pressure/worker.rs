//! A worker that claims many jobs at once, and notes when it asked for each and when it paused a share.

use std::{collections::BTreeMap, time::Duration};

use jepsen_like::random::SeededRng;
use serde_json::{Value, json};

use super::SHARES;
use crate::monitor::failover_client::{FailoverClient, now_ms};

/// A grant whose response is lost comes back after this time.
const LEASE_MS: u64 = 10_000;
/// How long it holds the jobs of a claim, and how long it pauses a share.
const HOLD_MS: [u64; 3] = [20, 50, 100];
const PAUSE_MS: [u64; 3] = [300, 700, 1_500];
/// The backoff of a failed job with a key.
const RETRY_MS: [u64; 2] = [0, 300];

/// The ways to end an attempt without completing its job.
enum Interruption {
    /// Fails or releases the job, and pauses its share.
    Pause,
    /// Releases the job, as unstarted if the cluster knows that.
    Release,
    Fail,
}

/// The grants of jobs with a share, by token.
pub(super) type ShareGrantsByToken = BTreeMap<u64, GrantInfo>;

/// The worker's side of a grant. Times are ms since the Unix epoch.
pub(super) struct GrantInfo {
    pub(super) share: String,
    /// When the claim was first sent.
    pub(super) asked_ms: u64,
    /// The earliest end of the pause that the worker set.
    pub(super) pause_until_ms: Option<u64>,
    /// Whether the worker sent an unstarted release.
    pub(super) is_unstarted: bool,
}

/// A worker that claims jobs in batches.
pub(super) struct Worker {
    pub(super) api: FailoverClient,
    pub(super) grants: ShareGrantsByToken,
    name: String,
    random: SeededRng,
    claims: u64,
}

impl Worker {
    pub(super) fn new(api: FailoverClient, number: usize, random: SeededRng) -> Self {
        Self {
            api,
            grants: ShareGrantsByToken::new(),
            name: format!("presser-{number}"),
            random,
            claims: 0,
        }
    }

    /// Claims up to `max` jobs, holds them for a moment, and ends them. Returns their ids.
    pub(super) fn round(&mut self, queue: &str, max: usize) -> Vec<String> {
        self.claims += 1;
        let claim = json!({"node_id": self.name, "queues": [queue], "max": max, "lease_ms": LEASE_MS,
            "request_id": format!("{}-{}", self.name, self.claims)});
        let asked_ms = now_ms();
        let (_, response) = self.api.ask("/work/claim_batch", &claim).unwrap_or_default();
        std::thread::sleep(Duration::from_millis(*self.random.one_of(&HOLD_MS)));
        let jobs = response["items"].as_array().map_or(&[][..], Vec::as_slice);
        let (mut completed, mut interruptions) = (vec![], vec![]);
        for job in jobs {
            let Some(token) = job["token"].as_u64() else { continue };
            let holding = json!({"work_id": job["work_id"], "token": token});
            if queue == SHARES {
                let share = job["payload"].as_str().unwrap_or_default().to_owned();
                self.grants.insert(
                    token,
                    GrantInfo { share, asked_ms, pause_until_ms: None, is_unstarted: false },
                );
            }
            match (queue == SHARES, self.random.below(16)) {
                (true, 0) => interruptions.push((Interruption::Pause, token, holding)),
                (true, 1) | (false, 0 | 1) => {
                    interruptions.push((Interruption::Release, token, holding));
                }
                (false, 2 | 3) => interruptions.push((Interruption::Fail, token, holding)),
                _ => completed.push(holding),
            }
        }
        if !completed.is_empty() {
            self.api.ask("/work/complete_batch", &json!({"items": completed}));
        }
        for (interruption, token, holding) in interruptions {
            match interruption {
                Interruption::Pause => self.pause(token, holding),
                Interruption::Release => self.release(token, holding),
                Interruption::Fail => self.fail(holding),
            }
        }
        jobs.iter().filter_map(|job| job["work_id"].as_str().map(str::to_owned)).collect()
    }

    fn release(&mut self, token: u64, mut holding: Value) {
        holding["unstarted"] = true.into();
        self.grants.entry(token).and_modify(|grant| grant.is_unstarted = true);
        self.api.ask("/work/release", &holding);
    }

    fn fail(&mut self, mut holding: Value) {
        holding["retry_in_ms"] = (*self.random.one_of(&RETRY_MS)).into();
        self.api.ask("/work/fail", &holding);
    }

    fn pause(&mut self, token: u64, mut holding: Value) {
        let ms = *self.random.one_of(&PAUSE_MS);
        holding["pause_share_ms"] = ms.into();
        let path = if self.random.below(2) == 0 {
            holding["retry_in_ms"] = 0.into();
            "/work/fail"
        } else {
            "/work/release"
        };
        let until_ms = now_ms() + ms;
        if let Some((true, _)) = self.api.ask(path, &holding) {
            self.grants.entry(token).and_modify(|grant| grant.pause_until_ms = Some(until_ms));
        }
    }
}
