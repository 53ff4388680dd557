use std::{sync::atomic::AtomicUsize, time::Duration};

use state::{CallEffect, CommandReply, Rev};

use super::*;
use crate::node::{
    request::{
        Limits,
        admission::Admission,
        work::{BATCH_BYTES, BATCH_STEPS},
    },
    samples::{self, SOON},
};

fn work_of(lane: PriorityLane, steps: usize, bytes: usize) -> EncodedCommands {
    let commands = EncodedCommands::one(&samples::heartbeat("j", 1)).list;
    EncodedCommands { list: commands, bytes, steps, lane, ..EncodedCommands::tick() }
}

/// Collects `works` into batches. Returns the (steps, bytes) of each submission, batch by batch.
fn batches(works: &[EncodedCommands]) -> Vec<Vec<(usize, usize)>> {
    let now = Instant::now();
    let mut waiting = SubmissionQueue::default();
    let mut responses = Vec::new();
    for work in works {
        let (submission, response) = Submission::new(work.clone(), now + SOON);
        waiting.push(submission);
        responses.push(response);
    }
    let mut batches = Vec::new();
    loop {
        let batch = waiting.take(now, false);
        if batch.is_empty() {
            return batches;
        }
        batches.push(
            batch
                .iter()
                .map(|submission| (submission.commands.steps, submission.commands.bytes))
                .collect(),
        );
    }
}

fn outcome(rev: u64) -> Outcome {
    Outcome { rev: Rev(rev), result: Ok(CommandReply::Failed(CallEffect::First)) }
}

#[tokio::test]
async fn a_batch_ends_before_either_bound() {
    let steps = work_of(PriorityLane::Add, 900, 1);
    assert_eq!(batches(&[steps.clone(), steps.clone(), steps]).len(), 2);
    let bytes = work_of(PriorityLane::Add, 1, BATCH_BYTES / 2);
    assert_eq!(batches(&[bytes.clone(), bytes.clone(), bytes]).len(), 2);
}

#[tokio::test]
async fn one_larger_request_goes_alone() {
    let small = work_of(PriorityLane::Add, 1, 1);
    let large = work_of(PriorityLane::Add, BATCH_STEPS + 1, BATCH_BYTES + 1);
    let taken = batches(&[small.clone(), large, small]);
    assert_eq!(taken, [vec![(1, 1)], vec![(BATCH_STEPS + 1, BATCH_BYTES + 1)], vec![(1, 1)]]);
}

#[tokio::test]
async fn holders_go_before_claims_and_claims_before_adds() {
    let works = [
        work_of(PriorityLane::Add, 1, 0),
        work_of(PriorityLane::Claim, 2, 0),
        work_of(PriorityLane::Add, 3, 0),
        work_of(PriorityLane::Holder, 4, 0),
    ];
    assert_eq!(batches(&works), [vec![(4, 0), (2, 0), (1, 0), (3, 0)]]);
}

#[tokio::test]
async fn what_is_past_its_deadline_or_abandoned_is_never_taken() {
    let now = Instant::now();
    let mut waiting = SubmissionQueue::default();
    let (late, mut response) = Submission::new(work_of(PriorityLane::Add, 1, 0), now);
    let (abandoned, gone) = Submission::new(work_of(PriorityLane::Add, 1, 0), now + SOON);
    drop(gone);
    waiting.push(late);
    waiting.push(abandoned);
    assert!(waiting.take(now, false).is_empty());
    assert_eq!(response.try_recv(), Ok(Err(AttemptError::NotProposed)));
}

#[tokio::test]
async fn each_submission_gets_its_own_outcomes() {
    let now = Instant::now();
    let two = EncodedCommands {
        list: EncodedCommands::cut(&[samples::add("a"), samples::add("b")]).remove(0).list,
        ..work_of(PriorityLane::Add, 2, 0)
    };
    let (first, mut first_answer) = Submission::new(two, now);
    let (tick, mut tick_answer) = Submission::new(EncodedCommands::tick(), now);
    let (second, mut second_answer) = Submission::new(work_of(PriorityLane::Add, 1, 0), now);
    hand_back(vec![first, tick, second], [1, 2, 3].map(outcome).into());
    assert_eq!(first_answer.try_recv(), Ok(Ok(vec![outcome(1), outcome(2)])));
    assert_eq!(tick_answer.try_recv(), Ok(Ok(vec![])));
    assert_eq!(second_answer.try_recv(), Ok(Ok(vec![outcome(3)])));
}

// Situation: clients add jobs faster than batches take them, for longer than a burst lasts. Claim: adds are refused
// only then, and one batch of them still waits. Requests that add few jobs still find space, and so do calls of lease
// holders. Some time after the last refusal, adds may wait again.
#[tokio::test(start_paused = true)]
async fn adds_are_refused_only_when_there_are_too_many() {
    let batcher = Batcher::shedding();
    let much_later = Instant::now() + Duration::from_hours(1);
    let add_jobs = |jobs| batcher.enqueue(work_of(PriorityLane::Add, jobs, 0), much_later);
    let add = || add_jobs(BATCH_STEPS);
    let is_refused = |pending: &mut PendingSubmission<'_>| {
        matches!(pending.reply.try_recv(), Ok(Err(AttemptError::Overloaded { .. })))
    };
    let take = || drop(batcher.bulk.lock().take(Instant::now(), false));
    let mut waiting: Vec<_> = (0..20).map(|_| add()).collect();
    take();
    tokio::time::sleep(Duration::from_mins(1)).await;
    waiting.push(add());
    assert!(
        !waiting.iter_mut().any(is_refused),
        "nothing was taken for a minute: that is no overload"
    );
    for _ in 0..12 {
        take();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(is_refused(&mut add()));
    let mut beat = batcher.enqueue(work_of(PriorityLane::Holder, 1, 0), much_later);
    assert!(!is_refused(&mut beat));
    while !batcher.bulk.lock().take(Instant::now(), false).is_empty() {}
    let mut next = [add(), add(), add_jobs(1)];
    assert_eq!(next.each_mut().map(is_refused), [false, true, false], "it is wary for a while");
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(!is_refused(&mut add()));
}

/// A running batcher. The test opens the gate to let a batch finish.
struct GatedBatcher {
    batcher: Arc<Batcher>,
    gate: Arc<tokio::sync::Semaphore>,
    carried: Arc<AtomicUsize>,
    runner: tokio::task::JoinHandle<()>,
}

fn gated(in_flight_max: usize) -> GatedBatcher {
    let batcher = Arc::new(Batcher::default());
    let gate = Arc::new(tokio::sync::Semaphore::new(0));
    let carried = Arc::new(AtomicUsize::new(0));
    let runner = tokio::spawn({
        let (batcher, gate, carried) =
            (Arc::clone(&batcher), Arc::clone(&gate), Arc::clone(&carried));
        async move {
            let carry = |batch: Vec<Submission>| {
                let (gate, carried) = (Arc::clone(&gate), Arc::clone(&carried));
                async move {
                    carried.fetch_add(1, Ordering::Relaxed);
                    gate.acquire().await.unwrap().forget();
                    let count = batch.iter().map(|submission| submission.commands.list.len()).sum();
                    hand_back(batch, vec![outcome(0); count]);
                }
            };
            batcher.run(in_flight_max, no_sync, carry).await;
        }
    });
    GatedBatcher { batcher, gate, carried, runner }
}

#[tokio::test(start_paused = true)]
async fn under_load_requests_share_a_batch() {
    let gated = gated(1);
    let submit = |work: EncodedCommands| {
        let batcher = Arc::clone(&gated.batcher);
        tokio::spawn(async move { batcher.submit(work, Instant::now() + SOON).await })
    };
    let first = submit(work_of(PriorityLane::Add, 1, 0));
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert_eq!(gated.carried.load(Ordering::Relaxed), 1);
    let others: Vec<_> = (0..10).map(|_| submit(work_of(PriorityLane::Add, 1, 0))).collect();
    tokio::time::sleep(Duration::from_millis(1)).await;
    gated.gate.add_permits(2);
    assert!(first.await.unwrap().is_ok());
    for other in others {
        assert!(other.await.unwrap().is_ok());
    }
    assert_eq!(gated.carried.load(Ordering::Relaxed), 2, "ten requests shared one batch");
    gated.runner.abort();
}

#[tokio::test(start_paused = true)]
async fn at_its_deadline_a_request_knows_whether_it_was_taken() {
    let gated = gated(1);
    let deadline = Instant::now() + LATE / 2;
    let taken = gated.batcher.enqueue(work_of(PriorityLane::Add, 1, 0), deadline);
    tokio::time::sleep(Duration::from_millis(1)).await;
    let waiting = gated.batcher.enqueue(work_of(PriorityLane::Add, 1, 0), deadline);
    assert_eq!(taken.outcome().await, Err(AttemptError::Unknown));
    assert_eq!(waiting.outcome().await, Err(AttemptError::NotProposed));
    gated.gate.add_permits(1);
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert_eq!(gated.carried.load(Ordering::Relaxed), 1, "what was too late is never carried");
    gated.runner.abort();
}

#[tokio::test]
async fn a_closed_batcher_refuses_what_waits_and_what_comes() {
    let batcher = Batcher::default();
    let waiting = batcher.enqueue(work_of(PriorityLane::Add, 1, 0), Instant::now() + SOON);
    batcher.close();
    assert_eq!(waiting.outcome().await, Err(AttemptError::NotProposed));
    let late = batcher.submit(work_of(PriorityLane::Add, 1, 0), Instant::now() + SOON).await;
    assert_eq!(late, Err(AttemptError::NotProposed));
}

#[tokio::test]
async fn abandoned_work_is_counted_until_it_has_left_the_queue() {
    let limits = Limits { lane_commands: 1, ..Limits::default() };
    let admission = Admission::new(limits);
    let batcher = Batcher::default();
    let mut work = EncodedCommands::one(&samples::add("a"));
    work.admit(&admission).unwrap();
    drop(batcher.enqueue(work, Instant::now() + SOON));
    assert!(EncodedCommands::one(&samples::add("b")).admit(&admission).is_err());
    batcher.close();
    assert!(EncodedCommands::one(&samples::add("b")).admit(&admission).is_ok());
}

fn hand_back(batch: Vec<Submission>, outcomes: Vec<Outcome>) {
    with_outcomes(batch, outcomes).for_each(|(submission, own)| submission.respond(Ok(own)));
}

impl GatedBatcher {
    async fn add(&self, bytes: usize) -> PendingSubmission<'_> {
        let pending = self.batcher.enqueue(
            work_of(PriorityLane::Add, 1, bytes),
            Instant::now() + Duration::from_hours(1),
        );
        tokio::time::sleep(Duration::from_millis(1)).await;
        pending
    }
}

fn is_sent(pending: &PendingSubmission<'_>) -> bool {
    pending.was_taken.load(Ordering::Relaxed)
}

#[tokio::test(start_paused = true)]
async fn a_slow_batch_holds_up_a_bounded_number_of_later_ones_only_briefly() {
    let gated = gated(1);
    for earlier in 0..=LATE_IN_FLIGHT_MAX {
        let pending = gated.add(0).await;
        tokio::time::sleep(LATE).await;
        assert_eq!(is_sent(&pending), earlier < LATE_IN_FLIGHT_MAX);
    }
}

#[tokio::test(start_paused = true)]
async fn bulk_adds_yield_only_while_other_work_arrives() {
    for (pause, yields) in [(Duration::ZERO, true), (YIELD_FOR, false)] {
        let gated = gated(2);
        gated.add(0).await;
        tokio::time::sleep(pause).await;
        let adds = [
            gated.add(2 << 20).await,
            gated.add(2 << 20).await,
            gated.add(2 << 20).await,
            gated.add(0).await,
        ];
        assert_eq!(adds.each_ref().map(is_sent), [true, !yields, false, true]);
        gated.gate.add_permits(5);
        for add in adds {
            add.outcome().await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn too_many_bulk_adds_get_no_small_add_refused() {
    let batcher = Batcher::shedding();
    let add = |steps, bytes| {
        batcher.enqueue(
            work_of(PriorityLane::Add, steps, bytes),
            Instant::now() + Duration::from_hours(1),
        )
    };
    let _waiting: Vec<_> = (0..20).map(|_| add(1000, 2 << 20)).collect();
    for _ in 0..2 {
        batcher.bulk.lock().take(Instant::now(), true);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert!(matches!(
        add(1000, 2 << 20).reply.try_recv(),
        Ok(Err(AttemptError::Overloaded { .. }))
    ));
    assert_eq!(add(1, 100).reply.try_recv(), Err(oneshot::error::TryRecvError::Empty));

    for (commands, bytes) in [(1, 2 << 20), (1000, 100_000)] {
        let admission = Admission::new(Limits::default());
        let _permits: Vec<_> =
            std::iter::from_fn(|| admission.admit(PriorityLane::Add, commands, bytes).ok())
                .collect();
        admission.admit(PriorityLane::Add, 1, 100).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn late_bulk_batches_are_bounded_in_bytes() {
    let gated = gated(2);
    let adds = [gated.add(2 << 20).await, gated.add(2 << 20).await, gated.add(2 << 20).await];
    tokio::time::sleep(Duration::from_mins(1)).await;
    assert_eq!(adds.each_ref().map(is_sent), [true, true, false]);
}

#[tokio::test]
async fn a_small_add_with_a_group_overtakes_no_bulk_add_with_groups_in_its_queue() {
    let batcher = Batcher::default();
    let add = |count, group: &str| {
        let job = state::NewJob { group: group.parse().ok(), ..samples::new_job("j") };
        let add = state::Command::Add(state::Add { jobs: vec![job; count] });
        batcher.enqueue(EncodedCommands::one(&add), Instant::now() + SOON)
    };
    let take = |pipeline: &Pipeline| {
        pipeline
            .lock()
            .take(Instant::now(), false)
            .iter()
            .map(|submission| submission.commands.steps)
            .collect::<Vec<_>>()
    };
    let _waiting = [add(300, "g"), add(1, "g"), add(2, "")];
    assert_eq!((take(&batcher.bulk), take(&batcher.small)), (vec![300, 1], vec![2]));
    let _later = add(1, "g");
    assert_eq!(take(&batcher.small), [1]);
}

#[tokio::test]
async fn saves_take_turns_with_adds_of_their_size() {
    let batcher = Batcher::default();
    for (pipeline, bytes) in [(&batcher.small, 60_000), (&batcher.bulk, 200_000)] {
        let save = EncodedCommands { has_saves: true, ..work_of(PriorityLane::Claim, 4, bytes) };
        let _waiting = [save.clone(), work_of(PriorityLane::Add, 4, bytes), save]
            .map(|work| batcher.enqueue(work, Instant::now() + SOON));
        let batch = pipeline.lock().take(Instant::now(), false);
        assert_eq!(
            batch.iter().map(|submission| submission.commands.has_saves).collect::<Vec<_>>(),
            [true, false, true]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn requests_during_an_fsync_share_the_batch_after_it() {
    let (batcher, synced, sizes) = (Batcher::default(), Notify::new(), Mutex::new(Vec::new()));
    let carry = |batch: Vec<Submission>| {
        sizes.lock().unwrap().push(batch.len());
        std::future::pending()
    };
    let sizes_after = async |time| {
        tokio::time::sleep(time).await;
        sizes.lock().unwrap().clone()
    };
    let enqueue = || batcher.enqueue(work_of(PriorityLane::Add, 1, 1), Instant::now() + SOON);
    let requests = async {
        let mut waiting = Vec::new();
        for _ in 0..4 {
            waiting.push(enqueue());
            assert_eq!(sizes_after(LATE / 20).await, [1]);
        }
        synced.notify_waiters();
        assert_eq!(sizes_after(LATE / 20).await, [1, 3], "it doesn't wait for the commit");
        waiting.push(enqueue());
        assert_eq!(sizes_after(LATE / 20).await, [1, 3]);
        assert_eq!(sizes_after(LATE).await, [1, 3, 1], "or for a slow disk");
    };
    tokio::select! {
        biased;
        () = batcher.run(3, || Some(synced.notified()), carry) => unreachable!(),
        () = requests => {}
    }
}
