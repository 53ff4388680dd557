//! The filler's calls. Each keeps the ledger up to date.

use hyper::Method;
use jepsen_like::random::SeededRng;
use serde_json::{Map, Value, json};

use super::{
    filler::{FillingClient, Reply},
    ledger::ExpectedState,
};
use crate::{
    exit::RunError,
    scenario::conditions::CoverageCondition,
    texts::{self, StampedText, any_length},
};

/// The payloads of these two queues alternate in the files. The first has two thirds of them.
pub(super) const LARGE: &str = "fill-large";
pub(super) const SMALL: &str = "fill-small";
/// The jobs that are changed in bulk, and those that are worked on.
pub(super) const BULK: &str = "fill-bulk";
pub(super) const WORK: &str = "fill-work";
/// The queues whose jobs the ledger has.
pub(super) const QUEUES: [&str; 4] = [LARGE, SMALL, BULK, WORK];
/// The name of the schedule and of its queue, and that of the worker.
pub(super) const TIMED: &str = "fill-timed";
pub(super) const WORKER: &str = "filler";

/// The length of a text that no limit refuses.
pub(super) const SHORT: usize = 20;
/// Longer than a run.
pub(super) const LEASE_MS: u64 = 12 * 3_600_000;
/// About how many bytes one step of growth adds.
const STEP_BYTES: usize = 1 << 20;

/// A job that the filler holds.
#[derive(Debug, Clone)]
pub(super) struct LeasedJob {
    pub(super) id: String,
    pub(super) token: u64,
}

impl LeasedJob {
    /// The body of a holder's call with these further fields.
    pub(super) fn with(&self, mut fields: Value) -> Value {
        (fields["work_id"], fields["token"]) = (self.id.as_str().into(), self.token.into());
        fields
    }
}

/// The ways to make a cluster's data grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GrowthMethod {
    Payloads,
    Tags,
    Change,
    BulkPayloads,
    BulkTags,
    Schedule,
    Results,
    Then,
    Progress,
    Errors,
    Saves,
}

impl GrowthMethod {
    pub(super) const ALL: [Self; 11] = [
        Self::Payloads,
        Self::Tags,
        Self::Change,
        Self::BulkPayloads,
        Self::BulkTags,
        Self::Schedule,
        Self::Results,
        Self::Then,
        Self::Progress,
        Self::Errors,
        Self::Saves,
    ];

    /// The limit of its texts, bytes.
    pub(super) const fn len_max(self) -> usize {
        match self {
            Self::Tags | Self::BulkTags => texts::TAG_MAX,
            Self::Results | Self::Saves => texts::RESULT_MAX,
            Self::Progress => texts::PROGRESS_MAX,
            Self::Errors => texts::ERROR_MAX,
            _ => texts::PAYLOAD_MAX,
        }
    }

    /// A length up to that limit.
    pub(super) fn any_len(self, random: &mut SeededRng) -> usize {
        any_length((self.len_max() / 1_024).max(1), self.len_max(), random)
    }
}

impl FillingClient<'_> {
    /// Adds up to about a MiB in one way, with texts of this length. Returns whether the cluster accepted that.
    pub(super) fn grow(&mut self, growth: GrowthMethod, len: usize) -> Result<bool, RunError> {
        let count = (STEP_BYTES / len).clamp(1, 100);
        match growth {
            GrowthMethod::Payloads => Ok(self.add_payloads(count, len)?.is_done()),
            GrowthMethod::Tags => {
                let mut jobs = self.jobs(&[SMALL; 20], SHORT);
                for job in &mut jobs {
                    job["tags"] = self.tags(len);
                }
                let is_done = self.add(&jobs)?.is_done();
                Ok(self.note_longest("tags", len * texts::TAGS_MAX, is_done))
            }
            GrowthMethod::Change => self.change(len),
            GrowthMethod::BulkPayloads => self.change_payloads(count, len),
            GrowthMethod::BulkTags => {
                let tags = self.tags(len);
                let change =
                    json!({"do": "change", "where": {"queue": BULK}, "change": {"tags": tags}});
                let changed = self.bulk("bulk change", change)?;
                self.added_bytes += (changed.unwrap_or(0) * len * texts::TAGS_MAX) as u64;
                Ok(changed.is_some())
            }
            GrowthMethod::Schedule => self.run_schedule(len),
            GrowthMethod::Results => {
                self.with_jobs(count.min(4), |filler, held| filler.complete_all(held, len))
            }
            GrowthMethod::Then => self.with_jobs(1, |filler, held| {
                let then = filler.jobs(&vec![LARGE; count], len);
                filler.complete(&held[0], SHORT, &then)
            }),
            GrowthMethod::Progress => self
                .with_jobs(count.min(4), |filler, held| Ok(filler.heartbeat(held, len)?.is_done())),
            GrowthMethod::Saves => self.with_jobs(1, |filler, held| filler.save(&held[0], len)),
            GrowthMethod::Errors => self.with_jobs(1, |filler, held| {
                Ok(filler.fail(&held[0], len, json!({"retry_in_ms": 0}))?.is_done())
            }),
        }
    }

    /// Claims up to `count` jobs for `work`. Returns `false` if it gets none.
    fn with_jobs(
        &mut self,
        count: usize,
        work: impl FnOnce(&mut Self, &[LeasedJob]) -> Result<bool, RunError>,
    ) -> Result<bool, RunError> {
        let held = self.hold(count)?;
        if held.is_empty() { Ok(false) } else { work(self, &held) }
    }

    fn note_longest(&mut self, field: &'static str, len: usize, is_accepted: bool) -> bool {
        self.conditions
            .met(CoverageCondition::Longest(field), if is_accepted { len as u64 } else { 0 });
        is_accepted
    }

    fn tags(&mut self, len: usize) -> Value {
        let tag = |number| (format!("tag{number}"), StampedText::of(len, &mut self.random).json());
        (0..texts::TAGS_MAX).map(tag).collect::<Map<_, _>>().into()
    }

    /// Makes a job for each of these queues, with a payload of this length.
    pub(super) fn jobs(&mut self, queues: &[&'static str], len: usize) -> Vec<Value> {
        let job = |queue: &&'static str| {
            let (id, payload) = (self.fresh(), StampedText::of(len, &mut self.random));
            self.ledger.on_add(&id, queue, payload);
            json!({"work_id": id, "queue": queue, "payload": payload.json(), "max_attempts": 1000})
        };
        queues.iter().map(job).collect()
    }

    /// Adds jobs in one call.
    pub(super) fn add(&mut self, jobs: &[Value]) -> Result<Reply, RunError> {
        let reply = match jobs {
            [job] => self.post("add", "/work/add", job)?,
            _ => self.post("add_batch", "/work/add_batch", &json!({"items": jobs}))?,
        };
        if reply.is_done() {
            self.on_added(jobs);
        }
        Ok(reply)
    }

    fn on_added(&mut self, jobs: &[Value]) {
        for job in jobs {
            self.set_expected(job["work_id"].as_str().unwrap_or_default(), ExpectedState::Open);
            self.note_longest("payload", job["payload"].as_str().map_or(0, str::len), true);
        }
    }

    pub(super) fn set_expected(&mut self, id: &str, expected: ExpectedState) {
        self.ledger.update(id, |job| job.expected = expected);
    }

    /// Adds jobs that stay until a purge.
    pub(super) fn add_payloads(&mut self, count: usize, len: usize) -> Result<Reply, RunError> {
        let queues: Vec<_> =
            (0..count).map(|_| *self.random.one_of(&[LARGE, LARGE, SMALL])).collect();
        let jobs = self.jobs(&queues, len);
        self.add(&jobs)
    }

    /// Claims up to `count` jobs to work on.
    pub(super) fn hold(&mut self, count: usize) -> Result<Vec<LeasedJob>, RunError> {
        self.claim(WORK, count, LEASE_MS)
    }

    /// Claims up to `count` jobs of a queue, and checks their payloads.
    pub(super) fn claim(
        &mut self,
        queue: &str,
        count: usize,
        lease_ms: u64,
    ) -> Result<Vec<LeasedJob>, RunError> {
        let mut claim = json!({"node_id": WORKER, "queues": [queue], "lease_ms": lease_ms,
            "request_id": self.fresh()});
        let reply = if count == 1 {
            self.post("claim", "/work/claim", &claim)?
        } else {
            claim["max"] = count.into();
            self.post("claim_batch", "/work/claim_batch", &claim)?
        };
        let Reply::Done(response) = reply else { return Ok(vec![]) };
        let jobs = response["items"].as_array().into_iter().flatten().chain([&response["work"]]);
        let granted =
            jobs.filter_map(|job| Some((job, job["work_id"].as_str()?, job["token"].as_u64()?)));
        let held = granted.map(|(job, id, token)| {
            self.ledger
                .check(job)
                .map_err(|why| RunError::Cluster(format!("in a claim, {why}")))?;
            Ok(LeasedJob { id: id.to_owned(), token })
        });
        held.collect()
    }

    /// Reports a progress of this length for each job.
    pub(super) fn heartbeat(&mut self, held: &[LeasedJob], len: usize) -> Result<Reply, RunError> {
        let item = |job: &LeasedJob| {
            job.with(json!({"progress": StampedText::of(len, &mut self.random).json()}))
        };
        let beat = json!({"node_id": WORKER, "items": held.iter().map(item).collect::<Vec<_>>()});
        let reply = self.post("heartbeat", "/work/heartbeat", &beat)?;
        self.note_longest("progress", len, reply.is_done());
        Ok(reply)
    }

    /// Fails a job with an error of this length, and these further fields.
    pub(super) fn fail(
        &mut self,
        job: &LeasedJob,
        len: usize,
        mut fields: Value,
    ) -> Result<Reply, RunError> {
        if fields["retry"] == false {
            self.set_expected(&job.id, ExpectedState::Unsure);
        }
        fields["error"] = StampedText::of(len, &mut self.random).json();
        let reply = self.post("fail", "/work/fail", &job.with(fields))?;
        self.note_longest("error", len, reply.is_done());
        Ok(reply)
    }

    /// Gives a job two steps, a message and a restart's state of this length. Returns whether the first step was accepted.
    fn save(&mut self, job: &LeasedJob, len: usize) -> Result<bool, RunError> {
        let (name, value) = (self.fresh(), StampedText::of(len, &mut self.random).json());
        let step = job.with(json!({"step": name, "value": value}));
        let is_done = self.post("save", "/work/save", &step)?.is_done();
        let second_step = json!({"step": self.fresh(), "value": value});
        for (kind, body) in [
            ("proceed", job.with(json!({"caught_up": true, "save": second_step}))),
            ("send", json!({"work_id": job.id, "topic": name, "key": name, "value": value})),
            ("restart", job.with(json!({"value": value}))),
        ] {
            self.post(kind, &format!("/work/{kind}"), &body)?;
        }
        // The restart has released the job. Further rounds with it would exceed its limits.
        self.hold(1)?;
        Ok(self.note_longest("saved", len, is_done))
    }

    fn completion(&mut self, job: &LeasedJob, len: usize) -> Value {
        let result = StampedText::of(len, &mut self.random);
        self.ledger.update(&job.id, |job| {
            job.expected = ExpectedState::Unsure;
            job.results.push(result);
        });
        job.with(json!({"result": result.json()}))
    }

    /// Completes a job with a result of this length. If that is refused for lack of space, it returns `false`, and a
    /// short result must pass.
    pub(super) fn complete(
        &mut self,
        job: &LeasedJob,
        len: usize,
        then: &[Value],
    ) -> Result<bool, RunError> {
        let mut completion = self.completion(job, len);
        let kind = if then.is_empty() { "complete" } else { "complete with then" };
        if !then.is_empty() {
            completion["then"] = then.into();
        }
        let is_done = self.post(kind, "/work/complete", &completion)?.is_done();
        if is_done {
            self.on_added(then);
        } else {
            let short = self.completion(job, SHORT);
            let reply = self.post("complete", "/work/complete", &short)?;
            self.must_pass("a short completion", &reply)?;
        }
        self.set_expected(&job.id, ExpectedState::Ended);
        Ok(self.note_longest("result", len, is_done))
    }

    /// Completes jobs in one call. Returns whether each result was accepted.
    fn complete_all(&mut self, held: &[LeasedJob], len: usize) -> Result<bool, RunError> {
        let items: Vec<Value> = held.iter().map(|job| self.completion(job, len)).collect();
        let reply =
            self.post("complete_batch", "/work/complete_batch", &json!({"items": items}))?;
        let response = if let Reply::Done(response) = reply { response } else { Value::Null };
        let mut are_accepted = true;
        for (place, job) in held.iter().enumerate() {
            if response["items"][place]["status"] == "completed" {
                self.set_expected(&job.id, ExpectedState::Ended);
            } else {
                are_accepted &= self.complete(job, len, &[])?;
            }
        }
        Ok(self.note_longest("result", len, are_accepted))
    }

    /// Gives one job a new payload of this length.
    fn change(&mut self, len: usize) -> Result<bool, RunError> {
        let ids = self.some_bulk_jobs(1);
        let Some(id) = ids.first() else { return Ok(false) };
        let (payload, request) = (StampedText::of(len, &mut self.random), self.fresh());
        let change = json!({"work_id": id, "payload": payload.json(), "request_id": request});
        let is_done = self.post("change", "/work/change", &change)?.is_done();
        self.on_changed(&ids, payload, is_done);
        Ok(is_done)
    }

    /// Gives up to `count` jobs a new payload of this length with one command.
    pub(super) fn change_payloads(&mut self, count: usize, len: usize) -> Result<bool, RunError> {
        let (ids, payload) = (self.some_bulk_jobs(count), StampedText::of(len, &mut self.random));
        if ids.is_empty() {
            return Ok(false);
        }
        let change = json!({"do": "change", "where": {"work_ids": ids}, "change": {"payload": payload.json()}});
        let changed = self.bulk("bulk change", change)?;
        self.added_bytes += (changed.unwrap_or(0) * len) as u64;
        self.on_changed(&ids, payload, changed == Some(ids.len()));
        Ok(changed.is_some())
    }

    fn some_bulk_jobs(&mut self, count: usize) -> Vec<String> {
        let mut ids = self.ledger.open_in(BULK);
        let first = self.random.below(ids.len().max(1) as u64);
        ids.rotate_left(usize::try_from(first).expect("below a length"));
        ids.truncate(count);
        ids
    }

    fn on_changed(&mut self, ids: &[String], payload: StampedText, is_certain: bool) {
        for id in ids {
            self.ledger.update(id, |job| {
                job.payloads.retain(|_| !is_certain);
                job.payloads.push(payload);
            });
        }
    }

    /// Sends a bulk command and its continuations. Returns the number of jobs; `None` after a refusal.
    pub(super) fn bulk(
        &mut self,
        kind: &'static str,
        mut body: Value,
    ) -> Result<Option<usize>, RunError> {
        let mut count = 0;
        loop {
            body["request_id"] = self.fresh().into();
            let Reply::Done(mut response) = self.post(kind, "/work/bulk", &body)? else {
                return Ok(None);
            };
            count +=
                response["count"].as_u64().and_then(|count| count.try_into().ok()).unwrap_or(0);
            if response["next"].is_null() {
                return Ok(Some(count));
            }
            if !response["stopped"].is_null() || response["next"] == body["after"] {
                return Ok(None);
            }
            body["after"] = response["next"].take();
        }
    }

    /// Sets a schedule whose job has a payload of this length, and runs it once.
    fn run_schedule(&mut self, len: usize) -> Result<bool, RunError> {
        let path = format!("/schedules/{TIMED}");
        let job = json!({"queue": TIMED, "payload": StampedText::of(len, &mut self.random).json()});
        let set = json!({"cron": "@yearly", "job": job});
        let is_set = self.call("set schedule", (Method::PUT, &path), &set)?.is_done();
        Ok(self.order("run schedule", &format!("{path}/run"))?.is_done() && is_set)
    }

    /// Sends a command that needs nothing but its path.
    pub(super) fn order(&mut self, kind: &'static str, path: &str) -> Result<Reply, RunError> {
        let body = json!({"request_id": self.fresh()});
        self.post(kind, path, &body)
    }

    /// Purges a queue, which must always pass.
    pub(super) fn purge(&mut self, queue: &str) -> Result<(), RunError> {
        let reply = self.order("purge queue", &format!("/queues/{queue}/purge"))?;
        self.must_pass("a purge", &reply)?;
        self.ledger
            .open_in(queue)
            .iter()
            .for_each(|id| self.set_expected(id, ExpectedState::Ended));
        Ok(())
    }
}
