//! Random histories of what users do. A step names jobs and leases by position, so any part of a history is a history, too.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use state::OnDuplicate;

use crate::features::{ALL, Feature, Pair};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Queue {
    A,
    B,
    Dead,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Step {
    Set(Queue, Setting),
    Add(Queue, Vec<JobOption>),
    /// Adds two local jobs of one group in one batch, to the queues `A` and `B`. The job in `A` depends on the later one, which
    /// takes the first position.
    AddCrossed,
    /// Pauses or resumes all queues. As the first step, it finds that they don't exist yet.
    PauseAll(bool),
    /// Retries all blocked jobs with a filter, ignoring their dependencies.
    Unblock,
    /// Claims a job and calls its handler.
    Run(Queue),
    /// The same on a worker without a GPU.
    RunWithoutGpu(Queue),
    /// Claims two jobs. Their handlers are called when they end, unless they are released as unstarted.
    Prefetch(Queue),
    /// Ends one of the current leases.
    End(usize, End),
    /// Deletes an SQS message with the handle of any earlier receive.
    Delete(usize),
    /// Saves a step or the checkpoint under one of the current leases.
    Save(usize, &'static str),
    /// The same under a lease that has ended.
    SaveLate(usize, &'static str),
    /// Waits for a signal under one of the current leases, with this timeout.
    WaitFor(usize, &'static str, u64),
    Signal(usize, &'static str),
    /// Sends each waiting job its signal or a message.
    SignalAll,
    /// Saves a step's error under one of the current leases.
    SaveError(usize, &'static str, AfterError),
    /// Waits for a message under one of the current leases, with this name and timeout.
    Receive(usize, &'static str, u64),
    /// Sends a job a message with this topic.
    Send(usize, &'static str),
    /// Restarts the job of one of the current leases.
    Restart(usize),
    /// Asks under one of the current leases to start a step with this many attempts, or to end.
    Proceed(usize, Option<(&'static str, u32)>, Code),
    /// Adds a set of children under one of the current leases, and waits for it with this name and timeout.
    Gather(usize, &'static str, Items, u64, AfterChildren),
    StartBatch(Items),
    /// Repeats the add of each batch that lacks items.
    ContinueBatches,
    /// Evicts the completed rows of the newest set.
    EvictRows,
    OnJob(usize, JobAction),
    /// The same for one of the parents and batches, or for one of the children.
    OnMember(Member, usize, JobAction),
    Purge(Queue),
    PauseShare(Queue, u64),
    /// Pauses a queue for a time; with 0, resumes it.
    PauseQueue(Queue, u64),
    /// Discards one of the finished jobs. A history with this step discards all others at its end.
    Erase(usize),
    Shortage(bool),
    /// Sets the retention to this many times the shortest, with or without `shortens_ids`.
    Retention(u64, bool),
    Wait(u64),
    /// Waits until this many ms after the next deadline.
    WaitForDeadline(i64),
    /// Repeats a recent call.
    Repeat(usize),
    /// Compares the future with and without a claim that is released as unstarted.
    Probe(Queue),
    Restore,
    Upgrade,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Setting {
    MaxAge(Option<u64>),
    /// With `dead_letters_after`.
    DeadLetters(Option<u32>),
    /// With its period.
    ShareRate(Option<(u32, u64)>),
    Rate(Option<u32>),
    /// With its period.
    RatePer(u32, u64),
    Paused(bool),
    MaxJobs(Option<u64>),
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum JobOption {
    Delay(u64),
    ExpiresIn(u64),
    Attempts(u32),
    RunMax,
    After(usize),
    AfterAny,
    RunAnyway,
    Group,
    Unique(OnDuplicate),
    Share,
    Cost(u32),
    Gpu,
    LongPayload,
    Private,
    BySchedule,
    ByToken,
    BySqs,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum End {
    Complete,
    Fail,
    FailForGood,
    Snooze(u64),
    /// A release or a failure with a delay and `pause_share_ms`.
    RetryAfter {
        ms: u64,
        counts: bool,
    },
    /// A release or a failure with `pause_queue_ms`.
    Outage {
        ms: u64,
        counts: bool,
    },
    Unstarted,
    /// Sets the visibility timeout to 0.
    Reveal,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum JobAction {
    Cancel,
    Discard,
    Retry,
    RetryIgnoringDependencies,
    RetryFrom(Option<&'static str>),
    RetryOnly(&'static str),
    Move(Queue),
    MoveBack,
    Delay(u64),
    Priority(u8),
}

/// What a workflow does about the error of a step.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum AfterError {
    /// Releases the job for the step's backoff.
    Retry(u64),
    Handle,
    /// Fails the job, and lists the step in `forget`.
    Raise,
    /// Handles the error with a step that it can't save, and then ends the attempt.
    LoseHandler(End),
}

/// The code of a run, compared with that of the job's earlier runs.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Code {
    /// It replays all their calls.
    Same,
    /// It makes none of their calls.
    Other,
    /// The same, but it lists all names as changed.
    Declared,
}

/// The children of a set. A replay sends those of the first run.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Items {
    pub(crate) total: u32,
    pub(crate) queue: Queue,
    pub(crate) options: Vec<JobOption>,
    /// Whether their adder stops after the first page.
    pub(crate) crashes: bool,
}

/// What a workflow does about a timeout or unsuccessful children.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum AfterChildren {
    Handle,
    /// Fails the job, and lists the set in `forget`.
    Raise,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Member {
    Parent,
    Child,
}

pub(crate) const BATCH_SET: &str = "items";
const SET_NAMES: [&str; 3] = ["frames", "frames", "pages"];
/// The only topic that jobs receive.
pub(crate) const TOPIC: &str = "chat";
pub(crate) const RECEIVE_NAMES: [&str; 3] = ["question", "reply", "thanks"];
const FAILING_NAMES: [&str; 2] = ["charge", "ship"];
/// The name that stands for a job's checkpoint.
pub(crate) const CHECKPOINT: &str = "checkpoint";
const STEP_NAMES: [&str; 3] = ["download", "publish", CHECKPOINT];
pub(crate) const SIGNAL_NAMES: [&str; 2] = ["approval", "payment"];
/// The steps that ask before they start. Only the last ever gets an outcome.
const STARTED_NAMES: [&str; 3] = ["pack", "pack", FAILING_NAMES[1]];

const STEPS: usize = 60;
const JOBS_MAX: usize = 7;

/// A history with this pair of features and two others. If it has an upgrade, it begins on log version 6.
pub(crate) fn generate(seed: u64, pair: Pair) -> Vec<Step> {
    let mut random = Generator(StdRng::seed_from_u64(seed));
    let features = [pair.0, pair.1, random.pick(ALL), random.pick(ALL)];
    let mut steps: Vec<Step> = features.iter().flat_map(|feature| random.setup(*feature)).collect();
    let mut jobs = 0;
    while steps.len() < STEPS {
        let (queue, position) = (random.any_queue(), random.position());
        let step = match random.0.random_range(0..20) {
            roll if jobs < 2 || roll < 3 && jobs < JOBS_MAX => {
                jobs += 1;
                let options =
                    features.iter().flat_map(|feature| random.options(*feature)).collect();
                Step::Add(random.queue(), options)
            }
            0..6 => Step::Run(queue),
            6..9 => Step::End(
                position,
                random.pick(&[End::Complete, End::Fail, End::Fail, End::FailForGood]),
            ),
            9 => Step::Wait(random.pick(&[50, 300, 300, 700, 700, 1500, 1500, 13_000])),
            10 => Step::WaitForDeadline(random.pick(&[-1, 0, 1])),
            11 => random.pick(&[Step::Repeat(0), Step::Repeat(position), Step::Restore]),
            _ => {
                let feature = random.pick(&features);
                let Some(step) = random.step(feature, &features) else { continue };
                step
            }
        };
        let has_prefetched = matches!(step, Step::Prefetch(_));
        steps.push(step);
        if has_prefetched && random.0.random() {
            steps.push(Step::End(position, End::Unstarted));
        }
    }
    if random.0.random_ratio(1, 8) {
        steps.insert(random.0.random_range(0..STEPS / 2), Step::Upgrade);
    }
    steps
}

/// A sequence of steps that a rule requires, and that random steps would rarely form.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Scenario {
    /// The queues are paused before they exist, and some adds ask for a private queue.
    EarlyPause,
    /// A retry leaves a job blocked, and a filter unblocks it.
    Unblocking,
    /// A job, perhaps a cancelled one, and its later dependency are moved into one queue.
    DeadlockingMove,
}

impl Scenario {
    pub(crate) const ALL: [Self; 3] = [Self::EarlyPause, Self::Unblocking, Self::DeadlockingMove];

    /// Inserts the scenario into a generated history. Removes its upgrade, because log version 6 lacks these rules.
    pub(crate) fn insert(self, seed: u64, mut steps: Vec<Step>) -> Vec<Step> {
        let mut random = Generator(StdRng::seed_from_u64(!seed));
        steps.retain(|step| *step != Step::Upgrade);
        let first_add = steps.iter().position(|step| matches!(step, Step::Add(..))).unwrap();
        let rest = steps.split_off(first_add + random.0.random_range(1..12_usize));
        let (cancel, retry) = (Step::OnJob(1, JobAction::Cancel), Step::OnJob(1, JobAction::Retry));
        match self {
            Self::EarlyPause => {
                for step in &mut steps {
                    if let Step::Add(_, options) = step {
                        options.extend(random.0.random_ratio(1, 3).then_some(JobOption::Private));
                    }
                }
                steps.insert(0, Step::PauseAll(true));
                steps.push(Step::PauseAll(false));
            }
            Self::Unblocking => {
                if let Step::Add(_, options) = &mut steps[first_add] {
                    options.retain(|option| *option != JobOption::BySchedule);
                    options.insert(0, JobOption::After(0));
                }
                let (parent, child) = (Step::Add(Queue::B, vec![]), steps[first_add].clone());
                steps.splice(first_add..=first_add, [parent, child, cancel, retry]);
                steps.push(Step::Unblock);
            }
            Self::DeadlockingMove => {
                steps.insert(first_add, Step::AddCrossed);
                let (job, queue) = random.pick(&[(0, Queue::A), (1, Queue::B)]);
                let moved = Step::OnJob(job, JobAction::Move(queue));
                steps.extend(random.pick(&[vec![moved.clone()], vec![cancel, moved, retry]]));
            }
        }
        steps.extend(rest);
        steps
    }
}

struct Generator(StdRng);

impl Generator {
    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.0.random_range(0..choices.len())].clone()
    }

    fn queue(&mut self) -> Queue {
        if self.0.random_ratio(1, 6) { Queue::B } else { Queue::A }
    }

    fn any_queue(&mut self) -> Queue {
        if self.0.random_ratio(1, 6) { Queue::Dead } else { self.queue() }
    }

    fn position(&mut self) -> usize {
        self.0.random_range(0..JOBS_MAX)
    }

    fn ms(&mut self) -> u64 {
        self.pick(&[400, 900, 2000])
    }

    fn setup(&mut self, feature: Feature) -> Vec<Step> {
        let set = |setting| vec![Step::Set(Queue::A, setting)];
        match feature {
            Feature::MaxAge => [Queue::A, Queue::Dead]
                .map(|queue| Step::Set(queue, Setting::MaxAge(Some(self.ms()))))
                .into(),
            Feature::DeadLetters => set(Setting::DeadLetters(self.pick(&[None, Some(1), Some(2)]))),
            Feature::Rates => set(Setting::ShareRate(Some((self.pick(&[1, 2]), self.ms())))),
            Feature::Costs => set(Setting::RatePer(self.pick(&[4, 6]), self.ms())),
            _ => vec![],
        }
    }

    fn options(&mut self, feature: Feature) -> Vec<JobOption> {
        use JobOption::{After, AfterAny, RunAnyway};
        use OnDuplicate::{Follow, Replace, Skip};
        if self.0.random_ratio(1, 3) {
            return vec![];
        }
        vec![match feature {
            Feature::Delay => JobOption::Delay(self.ms()),
            Feature::Expiry => JobOption::ExpiresIn(self.ms()),
            Feature::Attempts => JobOption::Attempts(self.pick(&[1, 2, 5])),
            Feature::RunMax => JobOption::RunMax,
            Feature::Dependencies => {
                let (one, other) = (After(self.position()), After(self.position()));
                return self.pick(&[
                    vec![one],
                    vec![one],
                    vec![one, other],
                    vec![one, other, AfterAny],
                    vec![one, RunAnyway],
                ]);
            }
            Feature::Groups => JobOption::Group,
            Feature::Unique => JobOption::Unique(self.pick(&[Skip, Follow, Replace, Replace])),
            // A job with its own attempts or expiry has no maximum age. The share links it to jobs that have.
            Feature::Rates | Feature::Pauses | Feature::QueuePauses | Feature::MaxAge => {
                JobOption::Share
            }
            Feature::Costs => {
                let cost = JobOption::Cost(self.pick(&[2, 2, 3]));
                return self.pick(&[vec![cost], vec![cost, JobOption::Share]]);
            }
            Feature::Schedules => JobOption::BySchedule,
            Feature::Tokens => JobOption::ByToken,
            Feature::Sqs => JobOption::BySqs,
            Feature::Needs => JobOption::Gpu,
            Feature::LongPayloads => JobOption::LongPayload,
            Feature::Snooze
            | Feature::Prefetch
            | Feature::LostLeases
            | Feature::DeadLetters
            | Feature::Retry
            | Feature::Change
            | Feature::Purge
            | Feature::Saves
            | Feature::Waits
            | Feature::StepErrors
            | Feature::Messages
            | Feature::Restarts
            | Feature::Retention
            | Feature::Children
            | Feature::Path
            | Feature::Erase
            | Feature::Shortage => return vec![],
        }]
    }

    fn costs(&mut self, queue: Queue, ms: u64) -> Vec<Step> {
        let rate = self.pick(&[2, 3, 4, 6]);
        let setting =
            self.pick(&[Setting::RatePer(rate, ms), Setting::ShareRate(Some((rate, ms)))]);
        vec![Step::Set(queue, setting), Step::Run(queue), Step::Run(queue)]
    }

    fn saves(&mut self, position: usize) -> Vec<Step> {
        let name = self.pick(&STEP_NAMES);
        let retry = JobAction::RetryFrom(self.pick(&[None, Some(name), Some(name)]));
        let others = [Step::SaveLate(position, name), Step::OnJob(position, retry)];
        STEP_NAMES
            .into_iter()
            .map(|name| Step::Save(position, name))
            .chain([self.pick(&others)])
            .collect()
    }

    fn waits(&mut self, position: usize, ms: u64) -> Vec<Step> {
        let name = self.pick(&SIGNAL_NAMES);
        vec![
            Step::WaitFor(position, name, ms),
            Step::WaitFor(position, name, self.pick(&[0, ms, 3_600_000])),
            Step::Signal(position, name),
            self.pick(&[Step::SignalAll, Step::OnJob(position, JobAction::RetryFrom(Some(name)))]),
        ]
    }

    fn step_errors(&mut self, position: usize, ms: u64) -> Vec<Step> {
        let name = self.pick(&FAILING_NAMES);
        let lose = AfterError::LoseHandler(self.pick(&[End::Fail, End::Snooze(0), End::Reveal]));
        let retry = self.pick(&[
            JobAction::Retry,
            JobAction::RetryFrom(Some(name)),
            JobAction::RetryOnly(name),
        ]);
        [AfterError::Retry(ms), AfterError::Handle, self.pick(&[AfterError::Raise, lose])]
            .into_iter()
            .map(|after| Step::SaveError(position, name, after))
            .chain([Step::OnJob(position, retry)])
            .collect()
    }

    fn messages(&mut self, position: usize, ms: u64) -> Vec<Step> {
        let name = self.pick(&RECEIVE_NAMES);
        let retry = JobAction::RetryFrom(self.pick(&[None, Some(name)]));
        vec![
            Step::Receive(position, name, ms),
            Step::Receive(position, name, self.pick(&[0, 3_600_000])),
            Step::Send(position, TOPIC),
            Step::Send(position, self.pick(&[TOPIC, "other"])),
            self.pick(&[Step::SignalAll, Step::OnJob(position, retry)]),
        ]
    }

    fn path(&mut self, position: usize) -> Vec<Step> {
        let step = Some((self.pick(&STARTED_NAMES), self.pick(&[1, 1, 3])));
        let new_call = self.pick(&[Some(("refund", 3)), None]);
        let retry = self.pick(&[JobAction::Retry, JobAction::Retry, JobAction::RetryFrom(None)]);
        vec![
            Step::Proceed(position, step, Code::Same),
            Step::Proceed(position, step, self.pick(&[Code::Same, Code::Other, Code::Declared])),
            Step::Proceed(position, new_call, Code::Other),
            Step::Proceed(position, new_call, self.pick(&[Code::Other, Code::Declared])),
            self.pick(&[Step::End(position, End::Snooze(0)), Step::OnJob(position, retry)]),
        ]
    }

    /// Children get the options of the history's features, as far as children may have them.
    fn children(&mut self, position: usize, ms: u64, features: &[Feature]) -> Vec<Step> {
        use JobAction::{Cancel, Discard, Retry, RetryFrom, RetryOnly};
        let mut options: Vec<_> =
            features.iter().flat_map(|feature| self.options(*feature)).collect();
        options.retain(|job_option| {
            !matches!(job_option, JobOption::Group | JobOption::Unique(_) | JobOption::BySchedule)
        });
        let (total, crashes) = (self.pick(&[0, 1, 1, 1, 2, 2, 3]), self.0.random_ratio(1, 3));
        let items = Items { total, queue: self.queue(), options, crashes };
        let (name, timeout_ms) = (self.pick(&SET_NAMES), self.pick(&[0, ms, 3_600_000, 3_600_000]));
        let gather = |after| Step::Gather(position, name, items.clone(), timeout_ms, after);
        let from = RetryFrom(self.pick(&[None, Some(name)]));
        vec![
            gather(AfterChildren::Handle),
            gather(AfterChildren::Raise),
            gather(AfterChildren::Raise),
            self.pick(&[
                Step::StartBatch(items.clone()),
                Step::StartBatch(items.clone()),
                Step::ContinueBatches,
            ]),
            Step::OnMember(Member::Parent, position, self.pick(&[Retry, Retry, RetryOnly(name)])),
            Step::OnMember(Member::Parent, position, self.pick(&[Cancel, Cancel, Discard, from])),
            Step::OnMember(Member::Child, position, self.pick(&[Cancel, Retry, Retry])),
        ]
    }

    /// A step of one of the history's features.
    fn step(&mut self, feature: Feature, features: &[Feature]) -> Option<Step> {
        let (queue, position, ms, counts) =
            (self.queue(), self.position(), self.ms(), self.0.random());
        let set = |setting| Step::Set(queue, setting);
        let end = |end| Step::End(position, end);
        let on_job = |action| Step::OnJob(position, action);
        let choices = match feature {
            Feature::MaxAge => {
                vec![set(Setting::MaxAge(self.pick(&[None, Some(ms), Some(ms)]))), Step::Wait(300)]
            }
            Feature::Attempts => vec![Step::Run(queue), end(End::Fail)],
            Feature::Snooze => vec![end(End::Snooze(0)), end(End::Snooze(ms))],
            Feature::Prefetch => vec![
                Step::Prefetch(queue),
                Step::Prefetch(queue),
                end(End::Unstarted),
                end(End::Unstarted),
                Step::Probe(queue),
            ],
            Feature::LostLeases => vec![Step::WaitForDeadline(0)],
            Feature::Rates => {
                let rate = self.pick(&[None, Some(1), Some(1), Some(3)]);
                vec![
                    set(Setting::ShareRate(rate.map(|rate| (rate, ms)))),
                    set(Setting::Rate(rate)),
                    Step::Run(queue),
                ]
            }
            Feature::Pauses => vec![
                end(End::RetryAfter { ms, counts }),
                Step::PauseShare(queue, self.pick(&[0, ms])),
                set(Setting::Paused(self.0.random_ratio(1, 4))),
            ],
            Feature::Costs => self.costs(queue, ms),
            Feature::QueuePauses => {
                vec![end(End::Outage { ms, counts }), Step::PauseQueue(queue, self.pick(&[0, ms]))]
            }
            Feature::Erase => vec![Step::Erase(position)],
            Feature::DeadLetters => vec![
                on_job(JobAction::MoveBack),
                on_job(JobAction::Move(queue)),
                Step::Run(Queue::Dead),
                end(End::FailForGood),
            ],
            Feature::Retry if self.0.random_ratio(1, 10) => {
                vec![on_job(JobAction::RetryIgnoringDependencies)]
            }
            Feature::Retry => vec![on_job(JobAction::Retry)],
            Feature::Change => vec![
                on_job(JobAction::Move(self.pick(&[Queue::A, Queue::B]))),
                on_job(JobAction::Delay(self.pick(&[0, ms]))),
                on_job(JobAction::Priority(self.pick(&[10, 90]))),
            ],
            Feature::Purge => vec![
                Step::Purge(self.any_queue()),
                on_job(JobAction::Cancel),
                on_job(JobAction::Discard),
            ],
            Feature::Schedules => vec![set(Setting::MaxJobs(self.pick(&[None, None, Some(2)])))],
            Feature::Tokens => vec![Step::Repeat(0), Step::Repeat(position)],
            Feature::Sqs => vec![Step::Delete(position), end(End::Reveal)],
            Feature::Saves => self.saves(position),
            Feature::Waits => self.waits(position, ms),
            Feature::StepErrors => self.step_errors(position, ms),
            Feature::Path => self.path(position),
            Feature::Messages => self.messages(position, ms),
            Feature::Restarts if self.0.random_ratio(1, 5) => {
                vec![on_job(JobAction::RetryFrom(None))]
            }
            Feature::Restarts => vec![Step::Restart(position)],
            Feature::Retention => {
                vec![Step::Retention(self.pick(&[1, 1, 4]), self.0.random_ratio(1, 3))]
            }
            Feature::Children => self.children(position, ms, features),
            Feature::Shortage if features.contains(&Feature::Children) && counts => {
                vec![Step::EvictRows]
            }
            Feature::Needs => vec![Step::RunWithoutGpu(queue)],
            Feature::Shortage => vec![Step::Shortage(self.0.random_ratio(3, 4))],
            Feature::Delay
            | Feature::Expiry
            | Feature::RunMax
            | Feature::Dependencies
            | Feature::Groups
            | Feature::Unique
            | Feature::LongPayloads => return None,
        };
        Some(self.pick(&choices))
    }
}

/// Removes steps and options for as long as the history still fails.
pub(crate) fn shrink(mut steps: Vec<Step>, fails: impl Fn(&[Step]) -> bool) -> Vec<Step> {
    loop {
        let smaller = (0..steps.len())
            .rev()
            .flat_map(|at| simplifications(&steps, at))
            .find(|steps| fails(steps));
        let Some(smaller) = smaller else { return steps };
        steps = smaller;
    }
}

fn simplifications(steps: &[Step], at: usize) -> Vec<Vec<Step>> {
    let ends = [steps.len(), (at + 2).min(steps.len()), at + 1];
    let mut all: Vec<_> = ends.map(|end| [&steps[..at], &steps[end..]].concat()).into();
    if let Step::Add(queue, options) = &steps[at] {
        all.extend((0..options.len()).map(|option| {
            let add = Step::Add(*queue, [&options[..option], &options[option + 1..]].concat());
            [&steps[..at], &[add], &steps[at + 1..]].concat()
        }));
    }
    all
}
