//! Advances the model from revision to revision, and checks each response against it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde_json::Value;

use super::{
    holds::Aftermath,
    input::{Claim, LeaseHolderCall, ReplayChecker, claim_filter},
    job::{JobFacts, JobTimeline, PurgeRevisions},
    names::NameInterner,
    pause_state::PauseState,
    queue::{Job, JobAttributes, QueueModel},
    states::PossibleJobStates,
};
use crate::{
    checker::{CheckerResult, CheckerResultBuilder, Promise},
    final_read::{FinalRead, JobView},
    history::{Event, Operation},
};

/// A change at some revision.
#[derive(Debug, Clone, Copy)]
enum Change {
    Job(u32, PossibleJobStates),
    Queue(u32, PauseState),
}

/// A grant that is known. Names are numbers.
#[derive(Debug, Clone, Copy)]
struct Grant {
    job: u32,
    token: u64,
    /// Its claim, if that got a response.
    claim: Option<usize>,
    worker: Option<u32>,
    aftermath: Aftermath,
}

/// A check of the queue after some revision.
#[derive(Debug, Clone, Copy)]
enum PendingCheck {
    /// That this is granted next.
    Grant(Grant),
    /// That there is nothing for this claim.
    Nothing(usize),
    /// These counts.
    Counts(usize),
}

pub(super) fn judge(mut replay: ReplayChecker, read: &FinalRead) -> Vec<CheckerResult> {
    // One of several equal reads is enough. S13 checks that they are equal.
    let logs: Vec<Option<&JobView>> = (0..replay.jobs.len())
        .map(|number| {
            let name = replay.names.name(u32::try_from(number).expect("it is a number of a name"));
            read.nodes.values().find_map(|node| node.jobs.get(name).map(|job| &**job))
        })
        .collect();
    let grants = grants(&replay.claims, &logs, &mut replay.labels.workers);
    let holders = judge_holders(&replay.uses, &grants, &replay);
    let (changes, jobs, Uncertainties { impossible, is_unclear }) = changes(&mut replay, &logs);
    let has_strangers = read.jobs().any(|(_, job)| replay.names.known(&job.work_id).is_none())
        || replay.has_past && replay.counts_others;
    let mut sweep = Replayer {
        queue: QueueModel::new(jobs),
        replay,
        order: CheckerResultBuilder::default(),
        counts: CheckerResultBuilder::default(),
    };
    sweep.queue.line.is_unclear = is_unclear;
    sweep.run(&changes, &grants);
    let Replayer { replay, order, counts, .. } = sweep;
    let untested = impossible.map_or_else(
        || (order.counts.get("chosen") == 0).then(|| "no claim had a choice".to_owned()),
        |job| {
            let name = replay.names.name(job);
            Some(format!("what was answered about {name} fits no order of its revisions"))
        },
    );
    let mut findings = vec![holders, order.close(Promise::S11, untested)];
    // Without a read of the counts the promise isn't tested.
    if !replay.counts.is_empty() {
        let untested = has_strangers.then(|| "it has jobs that are not in the history".to_owned());
        findings.push(counts.close(Promise::S14, untested));
    }
    findings
}

/// Every grant that is known, by job and token.
fn grants(claims: &[Claim], logs: &[Option<&JobView>], workers: &mut NameInterner) -> Vec<Grant> {
    let mut grants = Vec::new();
    for (place, claim) in claims.iter().enumerate() {
        let Some(job) = claim.job else { continue };
        let worker = claim.operation.invoke.args["node_id"].as_str();
        let worker = worker.map(|worker| workers.number(worker));
        let aftermath = aftermath(logs[job as usize], claim.rev);
        grants.push(Grant { job, token: claim.rev, claim: Some(place), worker, aftermath });
    }
    for (job, log) in (0..).zip(logs) {
        for attempt in log.iter().flat_map(|log| &log.attempts) {
            let worker = Some(workers.number(&attempt.node_id));
            let aftermath = aftermath(*log, attempt.token);
            grants.push(Grant { job, token: attempt.token, claim: None, worker, aftermath });
        }
    }
    // The first response of a claim comes before its repeats, and a response before the log.
    grants.sort_by_key(|grant| (grant.job, grant.token, grant.claim.is_none(), grant.claim));
    grants.dedup_by_key(|grant| (grant.job, grant.token));
    grants
}

/// The aftermath of the attempt with this token. A job whose log lacks it is never certainly ready.
fn aftermath(log: Option<&JobView>, token: u64) -> Aftermath {
    let attempts = log.map_or(&[][..], |log| &log.attempts);
    let place = attempts.iter().position(|attempt| attempt.token == token);
    place.map(|place| Aftermath::of(&attempts[..=place])).unwrap_or_default()
}

/// S7: no call was accepted under a token after the next grant of its job.
fn judge_holders(
    uses: &[LeaseHolderCall],
    grants: &[Grant],
    replay: &ReplayChecker,
) -> CheckerResult {
    let mut finding = CheckerResultBuilder::default();
    for LeaseHolderCall { job, token, rev, operation } in uses {
        let next = grants.partition_point(|grant| (grant.job, grant.token) <= (*job, *token));
        let next = grants.get(next).filter(|grant| grant.job == *job);
        let Some(Grant { token: newer, claim, .. }) = next else { continue };
        finding.counts.add("leased_again");
        if newer <= rev {
            let (name, f) = (replay.names.name(*job), operation.invoke.f);
            let grant = claim.map(|claim| &replay.claims[claim].operation.completion);
            let events = [Some(&operation.invoke), Some(&operation.completion), grant];
            finding.violate(
                &events.into_iter().flatten().collect::<Vec<&Arc<_>>>(),
                format!(
                    "{name} had two holders: {f} under token {token} was accepted at revision \
                     {rev}, and it had been granted under token {newer}"
                ),
            );
        }
    }
    let untested = (finding.counts.get("leased_again") == 0)
        .then(|| "no job was leased again after its holder had used its lease".to_owned());
    finding.close(Promise::S7, untested)
}

/// The facts that the history leaves open.
struct Uncertainties {
    /// A job whose responses fit no order.
    impossible: Option<u32>,
    /// Whether grants may be missing that decide the turns of shares or the free cores of workers.
    is_unclear: bool,
}

/// All changes in the order of their revisions, the jobs, none of which exists yet, and the open facts.
fn changes(
    replay: &mut ReplayChecker,
    logs: &[Option<&JobView>],
) -> (Vec<(u64, Change)>, Vec<Job>, Uncertainties) {
    let mut changes: Vec<(u64, Change)> = Vec::new();
    let mut jobs = Vec::with_capacity(logs.len());
    let (mut impossible, mut is_unclear) = (None, false);
    let traits = replay.jobs.iter().map(JobFacts::traits).filter(|traits| traits.share.is_some());
    let sharing: BTreeSet<Option<u32>> = traits.map(|traits| traits.queue).collect();
    let is_placed = |traits: &JobAttributes| {
        let may_share = traits.queue.is_none() && !sharing.is_empty();
        traits.needs.cores > 0 || may_share || sharing.contains(&traits.queue)
    };
    let purges: BTreeMap<u32, (Vec<u64>, bool)> = replay
        .queues
        .iter()
        .map(|(queue, calls)| (*queue, (calls.purges(), calls.has_unobserved_purge())))
        .collect();
    let nowhere = (vec![], false);
    let anywhere = (vec![], !purges.is_empty());
    for ((number, notes), log) in (0..).zip(std::mem::take(&mut replay.jobs)).zip(logs) {
        let traits = notes.traits();
        let (told, is_unobserved) =
            traits.queue.map_or(&anywhere, |queue| purges.get(&queue).unwrap_or(&nowhere));
        jobs.push(Job {
            traits,
            added: notes.added(),
            is_purged: *is_unobserved || !told.is_empty(),
            states: PossibleJobStates::ABSENT,
            ready_since: 0,
        });
        match notes.life(*log, &PurgeRevisions { told, is_unobserved: *is_unobserved }) {
            JobTimeline::Known(spans) => changes
                .extend(spans.iter().map(|span| (span.from, Change::Job(number, span.states)))),
            JobTimeline::Unclear => {
                is_unclear |= is_placed(&traits);
                changes.push((0, Change::Job(number, PossibleJobStates::ANY)));
            }
            JobTimeline::Impossible => {
                is_unclear |= is_placed(&traits);
                impossible = impossible.or(Some(number));
                changes.push((0, Change::Job(number, PossibleJobStates::ANY)));
            }
        }
    }
    for (queue, calls) in &replay.queues {
        let pause_state = calls.changes().into_iter();
        changes
            .extend(pause_state.map(|(at, pause_state)| (at, Change::Queue(*queue, pause_state))));
    }
    // Stable: of several changes at one revision the last one counts.
    changes.sort_by_key(|(at, _)| *at);
    (changes, jobs, Uncertainties { impossible, is_unclear })
}

/// The state of a running replay.
struct Replayer {
    replay: ReplayChecker,
    queue: QueueModel,
    order: CheckerResultBuilder,
    counts: CheckerResultBuilder,
}

impl Replayer {
    fn run(&mut self, changes: &[(u64, Change)], grants: &[Grant]) {
        let granted =
            grants.iter().map(|grant| (grant.token.saturating_sub(1), PendingCheck::Grant(*grant)));
        let nothing =
            self.replay.claims.iter().enumerate().filter(|(_, claim)| claim.job.is_none());
        let nothing = nothing.map(|(place, claim)| (claim.rev, PendingCheck::Nothing(place)));
        let counts = self.replay.counts.iter().enumerate();
        let counts = counts.map(|(place, (rev, _))| (*rev, PendingCheck::Counts(place)));
        // Stable: a grant ends holds, so it comes after the reads of the revision before it.
        let mut checks: Vec<(u64, PendingCheck)> = nothing.chain(counts).chain(granted).collect();
        checks.sort_by_key(|(at, _)| *at);
        let mut changes = changes.iter().peekable();
        for (at, check) in checks {
            while let Some((from, change)) = changes.next_if(|(from, _)| *from <= at) {
                self.queue.now = *from;
                match *change {
                    Change::Job(job, states) => self.queue.set_job(job, states),
                    Change::Queue(queue, pause_state) => {
                        self.queue.set_pause_state(queue, pause_state);
                    }
                }
            }
            match check {
                PendingCheck::Grant(Grant { job, token, claim, worker, aftermath }) => {
                    self.judge_group(job, claim);
                    if let Some(claim) = claim {
                        self.judge_choice(job, claim);
                    }
                    self.queue.note_grant(job, worker, token);
                    self.note_holds(job, token, aftermath);
                }
                PendingCheck::Nothing(claim) => self.judge_nothing(claim),
                PendingCheck::Counts(place) => self.judge_counts(place),
            }
        }
    }

    fn note_holds(&mut self, job: u32, token: u64, aftermath: Aftermath) {
        let Job { traits, is_purged, .. } = self.queue.jobs[job as usize];
        // A purged job becomes a cancelled run only when it is cleared, which may be after the report.
        let reported = self.replay.stale_reports.get(&token).copied().filter(|_| !is_purged);
        self.queue.holds.note_grant((job, traits.group), aftermath, reported);
    }

    fn judge_group(&mut self, job: u32, claim: Option<usize>) {
        let Some(group) = self.queue.group_of(job) else { return };
        self.order.counts.add("in_groups");
        let name = |job: u32| self.replay.names.name(job);
        let sentence = if let Some(other) = group.leased_beside(job) {
            format!("{} was handed out while {} of its group was leased", name(job), name(other))
        } else if let Some(other) = group.unfinished_before(job) {
            format!("{} was handed out before {} of its group", name(job), name(other))
        } else {
            return;
        };
        self.order.violate(&events(&self.replay.claims, claim), sentence);
    }

    fn judge_choice(&mut self, job: u32, claim: usize) {
        let filter = claim_filter(&self.replay.claims[claim], &mut self.replay.labels);
        if self.queue.lacks_needs(&filter, job) {
            let name = self.replay.names.name(job);
            let sentence = format!("{name} was handed out to a worker that lacks what it needs");
            self.order.violate(&events(&self.replay.claims, Some(claim)), sentence);
        }
        let mut others = self.queue.ready_for(&filter).filter(|(_, rank)| rank.job != job);
        if others.next().is_none() {
            return;
        }
        self.order.counts.add("chosen");
        if let Some(other) = self.queue.passed_over(&filter, job) {
            let name = |job: u32| self.replay.names.name(job);
            let sentence =
                format!("{} was handed out, and {} was before it", name(job), name(other));
            self.order.violate(&events(&self.replay.claims, Some(claim)), sentence);
        }
    }

    fn judge_nothing(&mut self, claim: usize) {
        let filter = claim_filter(&self.replay.claims[claim], &mut self.replay.labels);
        self.order.counts.add("empty");
        let ready = self.queue.ready_for(&filter).next();
        if let Some((_, rank)) = ready {
            let (name, rev) = (self.replay.names.name(rank.job), self.replay.claims[claim].rev);
            let sentence =
                format!("a claim was told that nothing is ready at revision {rev}: {name} was");
            self.order.violate(&events(&self.replay.claims, Some(claim)), sentence);
        }
    }

    fn judge_counts(&mut self, place: usize) {
        let (rev, operation) = &self.replay.counts[place];
        self.counts.counts.add("read");
        if let Some(wrong) = self.wrong_count(&operation.completion.res) {
            let sentence = format!("at revision {rev} it counted {wrong}");
            self.counts.violate(&[&operation.invoke, &operation.completion], sentence);
        }
    }

    /// The error in a response of `GET /work/status`, if any.
    fn wrong_count(&self, res: &Value) -> Option<String> {
        let (queue, labels) = (&self.queue, &self.replay.labels);
        let number = |value: &Value| value.as_u64().unwrap_or(0);
        let all = || queue.all.judge(&res["by_status"]);
        let total = || queue.all.judge_total(number(&res["total_items"]));
        let by_type = || {
            queue.by_type.iter().find_map(|(work_type, tally)| {
                let name = labels.work_types.name(*work_type);
                let wrong = tally.judge_total(number(&res["by_type"][name]))?;
                Some(format!("{wrong} of type {name}"))
            })
        };
        let by_queue = || {
            queue.by_name.iter().find_map(|(queue, tally)| {
                let name = labels.queues.name((*queue)?);
                let wrong = tally.judge(&res["queues"][name])?;
                Some(format!("{wrong} in {name}"))
            })
        };
        // A job of no known queue may be in any of them.
        let has_lost = queue.by_name.contains_key(&None);
        all().or_else(total).or_else(by_type).or_else(|| by_queue().filter(|_| !has_lost))
    }
}

/// The events of a claim, if it got a response.
fn events(claims: &[Claim], claim: Option<usize>) -> Vec<&Arc<Event>> {
    let operation = claim.map(|claim| &claims[claim].operation);
    operation.map_or_else(Vec::new, |Operation { invoke, completion }| vec![invoke, completion])
}
