//! Finds problems of the jobs: failed jobs, queues whose jobs fail, queues without a worker, and late
//! schedules.

use std::{cmp::Reverse, collections::BTreeSet, time::Duration};

use state::{DeadLettersView, LIMIT_MAX, QueueName, WallMs};

use super::{
    observations::{LateSchedule, Observations},
    problem::{Problem, ProblemCode, Severity, is_recent},
    text::{bytes, count, quoted, short, span},
};
use crate::node::{
    common::RemedyCommand,
    local_state::{MissingTask, QueueActivity, QueueAttemptFailureStreak},
};

/// This many failed attempts without a success suggest a broken worker, not broken jobs.
const FAILURES_MIN: u64 = 5;
/// If the last failure is older than this, the problem is no longer reported, because no attempts are
/// made any more, ms.
const FAILURES_WITHIN_MS: u64 = 600_000;
/// A queue without a worker is reported when it has stood still for this long, ms, and this node has seen that for
/// `STILL_MIN`.
const WAIT_MIN_MS: u64 = 60_000;
const STILL_MIN: Duration = Duration::from_secs(5);
/// The maximum number of queues that are listed separately for one type of problem.
const NAMED_MAX: usize = 5;

pub(super) fn problems(observations: &Observations) -> Vec<Problem> {
    let dead_letter_problems =
        [dead_letters_dropped(observations), dead_letters(observations)].concat();
    [
        super::stopped::problems(observations),
        failing(observations),
        missing_tasks(observations),
        unattended(observations),
        super::queue_settings::problems(observations),
        super::overfull::problems(observations),
        late(observations),
        dead_letter_problems,
    ]
    .concat()
}

/// The oldest failed jobs are being deleted, or soon will be, because there are too many.
fn dead_letters_dropped(observations: &Observations) -> Vec<Problem> {
    let Some(DeadLettersView { bounds, jobs, bytes: used, dropped }) = observations.dead_letters
    else {
        return vec![];
    };
    let is_near = |used: u64, max: u64| used > 0 && used >= max - max / 10;
    if !is_near(jobs, bounds.jobs_max) && !is_near(used, bounds.bytes_max) {
        return vec![];
    }

    let jobs = match bounds.jobs_max {
        LIMIT_MAX => jobs.to_string(),
        limit => format!("{jobs} of {limit}"),
    };
    let size = match bounds.bytes_max {
        LIMIT_MAX => bytes(used),
        limit => format!("{} of {}", bytes(used), bytes(limit)),
    };
    vec![Problem::new(
        ProblemCode::DeadLetters,
        Severity::Warning,
        "",
        "The failed jobs are at their limit, or close to it",
        format!(
            "Failed jobs older than an hour: {jobs} kept ({size}). Beyond that the oldest are deleted; {dropped} so far."
        ),
        "`queue discard --queue QUEUE --all` deletes those of a queue. `queue dead-letters` shows the limits, and its options change them."
            .to_owned(),
    )]
}

fn dead_letters(observations: &Observations) -> Vec<Problem> {
    let mut queues: Vec<_> =
        observations.queues.iter().filter(|(_, queue)| queue.failed > 0).collect();
    let times = |queue: &QueueActivity| {
        queue.failures.map(|failure_times| (failure_times.first, failure_times.last)).unzip()
    };
    queues.sort_by_key(|(_, queue)| {
        Reverse((is_recent(times(queue).1, observations.now), queue.failed))
    });
    let problem = |(name, queue): &&(QueueName, QueueActivity)| {
        let jobs = count(queue.failed, "job");
        Problem::new(
            ProblemCode::DeadLetters,
            Severity::Warning,
            name.as_str(),
            &format!(
                "{jobs} of queue {} {} failed",
                short(name.as_str()),
                verb(queue.failed, "has", "have")
            ),
            format!(
                "{jobs} of queue {name} failed and won't run again until you retry {}.",
                verb(queue.failed, "it", "them")
            ),
            format!(
                "{} shows their errors, {} runs them again, and {} deletes them.",
                RemedyCommand::on("errors", name),
                RemedyCommand::new("retry").option("--queue", name).flag("--all"),
                RemedyCommand::new("discard").option("--queue", name).flag("--all")
            ),
        )
    };
    let rest = |jobs: String, queues: String| format!("{jobs} in {queues} failed, too.");
    let jobs = queues.iter().skip(NAMED_MAX).map(|(_, queue)| queue.failed).sum();
    named(ProblemCode::DeadLetters, &queues, problem, times, jobs, rest)
}

fn failing(observations: &Observations) -> Vec<Problem> {
    let goes_on = |run: &QueueAttemptFailureStreak| {
        run.attempts >= FAILURES_MIN
            && observations.now.0.saturating_sub(run.at.0) < FAILURES_WITHIN_MS
    };
    let mut runs: Vec<_> = observations.failing.iter().filter(|(_, run)| goes_on(run)).collect();
    runs.sort_by_key(|(_, run)| Reverse(run.attempts));
    let problem = |(name, run): &&(QueueName, QueueAttemptFailureStreak)| {
        let error = run.error.as_deref().map(quoted).filter(|error| !error.is_empty());
        let error =
            error.map_or_else(String::new, |error| format!(", the last with the error: {error}"));
        Problem::new(
            ProblemCode::JobsFailing,
            Severity::Warning,
            name.as_str(),
            &format!("Jobs of queue {} keep failing", short(name.as_str())),
            format!("Jobs of queue {name} keep failing: {} attempts in a row{error}", run.attempts),
            format!(
                "{} shows the last job's attempts. {} keeps further jobs from failing while you fix the worker; then run {}.",
                RemedyCommand::on("get", &run.job),
                RemedyCommand::on("pause", name),
                RemedyCommand::on("resume", name)
            ),
        )
    };
    let rest = |attempts: String, queues: String| format!("{attempts} in {queues} failed, too.");
    let attempts = runs.iter().skip(NAMED_MAX).map(|(_, run)| run.attempts).sum();
    let times = |run: &QueueAttemptFailureStreak| (Some(run.since), Some(run.at));
    named(ProblemCode::JobsFailing, &runs, problem, times, attempts, rest)
}

fn unattended(observations: &Observations) -> Vec<Problem> {
    // Without a leader no worker can get jobs, and another problem reports that.
    let waited = |queue: &QueueActivity| {
        queue.oldest.map_or(0, |since| observations.now.0.saturating_sub(since.0))
    };
    let is_left = |queue: &QueueActivity| {
        observations.leader.is_some()
            && queue.still_since.is_some_and(|since| since.elapsed() >= STILL_MIN)
            && waited(queue) >= WAIT_MIN_MS
    };
    let targets: BTreeSet<_> = observations
        .queues
        .iter()
        .filter_map(|(_, queue)| queue.dead_letters_to.as_ref())
        .collect();
    let mut queues: Vec<_> = observations
        .queues
        .iter()
        .filter(|(name, queue)| is_left(queue) && !targets.contains(name))
        .collect();
    let times = |queue: &QueueActivity| (queue.oldest, queue.grew_at);
    queues.sort_by_key(|(_, queue)| {
        Reverse((is_recent(queue.oldest.max(queue.grew_at), observations.now), waited(queue)))
    });
    let problem = |(name, queue): &&(QueueName, QueueActivity)| {
        let (jobs, verb) = (count(queue.pending, "job"), verb(queue.pending, "waits", "wait"));
        let oldest = span(Duration::from_millis(waited(queue)));
        Problem::new(
            ProblemCode::QueueUnattended,
            Severity::Warning,
            name.as_str(),
            &format!("No worker takes {jobs} of queue {}", short(name.as_str())),
            format!(
                "No worker takes jobs from queue {name}: {jobs} {verb}, the oldest for {oldest}."
            ),
            format!(
                "Start your application's worker for this queue, or {} if its jobs are for a command. If `queue workers` lists one, \
                 check that it has the jobs' tasks.",
                worker_for(name)
            ),
        )
    };
    let rest = |jobs: String, queues: String| format!("No worker takes {jobs} in {queues} either.");
    let jobs = queues.iter().skip(NAMED_MAX).map(|(_, queue)| queue.pending).sum();
    named(ProblemCode::QueueUnattended, &queues, problem, times, jobs, rest)
}

/// Queues whose workers keep releasing jobs, for example after a task was renamed.
fn missing_tasks(observations: &Observations) -> Vec<Problem> {
    let lasting =
        observations.missing_tasks.iter().filter(|(_, task)| task.is_lasting(observations.now));
    let problem = |(queue, MissingTask { work_type, since, at, .. }): &(QueueName, MissingTask)| {
        let list = RemedyCommand::new("list").option("--queue", queue).option("--type", work_type);
        Problem::new(
            ProblemCode::QueueUnattended,
            Severity::Warning,
            queue.as_str(),
            &format!("Workers lack the task {work_type}"),
            format!("Workers keep releasing jobs of queue {queue}, because they have no task {work_type}."),
            format!("Deploy a worker that has the task under this name, or cancel its jobs. {list} shows them."),
        )
        .dated(Some(*since), Some(*at))
    };
    lasting.take(NAMED_MAX).map(problem).collect()
}

fn worker_for(queue: &QueueName) -> RemedyCommand {
    // `--` can't protect such a name here, because it starts the worker's command.
    let worker = if queue.as_str().starts_with('-') {
        RemedyCommand::new("worker").option("--queue", queue)
    } else {
        RemedyCommand::on("worker", queue)
    };
    worker.flag("-- CMD")
}

/// Schedules whose jobs are refused. Without a leader no schedule can add jobs, and another problem
/// reports that.
fn late(observations: &Observations) -> Vec<Problem> {
    let Some(first) = observations.late.first().filter(|_| observations.leader.is_some()) else {
        return vec![];
    };
    let LateSchedule { schedule, queue, since } = first;
    let wait = span(Duration::from_millis(observations.now.0.saturating_sub(since.0)));
    let others = match observations.late.len() as u64 - 1 {
        0 => String::new(),
        others => format!(", and {} as well", count(others, "other schedule")),
    };
    let problem = Problem::new(
        ProblemCode::ScheduleLate,
        Severity::Warning,
        schedule.as_str(),
        &format!("Schedule {} can't add its job", short(schedule.as_str())),
        format!(
            "Schedule {schedule} has been waiting for {wait} to add its job to queue {queue}{others}."
        ),
        format!(
            "{} shows whether the queue is full. The leader's log says why the job is refused.",
            RemedyCommand::on("queues", queue)
        ),
    );
    vec![problem.dated(Some(*since), None)]
}

/// Reports the first queues separately, and summarises the others in one sentence. `times` says when a queue's problem
/// began and when it last grew.
fn named<T>(
    code: ProblemCode,
    queues: &[&(QueueName, T)],
    problem: impl Fn(&&(QueueName, T)) -> Problem,
    times: impl Fn(&T) -> (Option<WallMs>, Option<WallMs>),
    of_others: u64,
    rest: impl Fn(String, String) -> String,
) -> Vec<Problem> {
    let dated = |queue: &&(QueueName, T)| {
        let (since, grew_at) = times(&queue.1);
        problem(queue).dated(since, grew_at)
    };
    let mut problems: Vec<_> = queues.iter().take(NAMED_MAX).map(dated).collect();
    let others = queues.len().saturating_sub(NAMED_MAX) as u64;
    if others > 0 {
        let what = if code == ProblemCode::JobsFailing { "attempt" } else { "job" };
        let text = rest(count(of_others, what), count(others, "further queue"));
        let remedy = "`queue queues` shows all queues.".to_owned();
        let headline = text.trim_end_matches('.').to_owned();
        let times = || queues.iter().skip(NAMED_MAX).map(|queue| times(&queue.1));
        let since = times().filter_map(|(since, _)| since).min();
        let grew_at = times().filter_map(|(since, grew_at)| since.max(grew_at)).max();
        let problem = Problem::new(code, Severity::Warning, "", &headline, text, remedy);
        problems.push(problem.dated(since, grew_at));
    }
    problems
}

fn verb(number: u64, of_one: &'static str, of_many: &'static str) -> &'static str {
    if number == 1 { of_one } else { of_many }
}

#[cfg(test)]
mod tests {
    use state::{DeadLetterBounds, JobNumber, ScheduleName};
    use tokio::time::Instant;

    use super::{super::observations::tests::seen_by, *};
    use crate::node::samples::{id, queue};

    fn with(queues: Vec<(QueueName, QueueActivity)>) -> Observations {
        Observations { queues, ..seen_by("n1", ["n1"]) }
    }

    fn texts(observations: &Observations) -> Vec<String> {
        problems(observations).into_iter().map(|problem| problem.text).collect()
    }

    #[test]
    fn dead_letters_are_told_with_the_command_to_retry_them() {
        let failed = |name: &str, failed| {
            (queue(name), QueueActivity { failed, ..QueueActivity::default() })
        };
        let two = with(vec![failed("a", 1), failed("b", 0), failed("c", 200)]);
        let expected = [
            "200 jobs of queue c failed and won't run again until you retry them.",
            "1 job of queue a failed and won't run again until you retry it.",
        ];
        assert_eq!(texts(&two), expected);
        let remedy = &problems(&two)[0].remedy;
        assert!(remedy.contains("`queue retry --queue c --all`"), "{remedy}");
        let many = with((0..9).map(|number| failed(&format!("q{number}"), 10)).collect());
        let texts = texts(&many);
        assert_eq!(texts.len(), NAMED_MAX + 1);
        assert_eq!(texts[NAMED_MAX], "40 jobs in 4 further queues failed, too.");
    }

    #[test]
    fn dead_letters_near_their_limit_are_reported_before_they_are_dropped() {
        let with = |jobs, jobs_max| {
            let bounds = DeadLetterBounds { jobs_max, bytes_max: 2 << 20 };
            let dead_letters = DeadLettersView { bounds, jobs, bytes: 1 << 20, dropped: 3 };
            texts(&Observations { dead_letters: Some(dead_letters), ..seen_by("n1", ["n1"]) })
        };
        let expected = "Failed jobs older than an hour: 90 of 100 kept (1.0 MB of 2.0 MB). Beyond that the oldest are deleted; 3 so far.";
        assert_eq!([with(90, 100), with(89, 100)], [vec![expected.to_owned()], vec![]]);
    }

    #[test]
    fn only_the_limits_that_are_set_for_dead_letters_are_reported() {
        let with = |jobs_max, bytes_max| {
            let bounds = DeadLetterBounds { jobs_max, bytes_max };
            let dead_letters = DeadLettersView { bounds, jobs: 90, bytes: 1 << 20, dropped: 0 };
            texts(&Observations { dead_letters: Some(dead_letters), ..seen_by("n1", ["n1"]) })
                .concat()
        };
        assert_eq!(with(LIMIT_MAX, LIMIT_MAX), "");
        assert!(with(100, LIMIT_MAX).contains(": 90 of 100 kept (1.0 MB)."));
        assert!(with(LIMIT_MAX, 1 << 20).contains(": 90 kept (1.0 MB of 1.0 MB)."));
    }

    #[test]
    fn a_run_of_failures_is_told_with_the_last_error() {
        let run = |attempts, age_ms| QueueAttemptFailureStreak {
            attempts,
            job: id("j"),
            number: JobNumber(1),
            error: Some("no such\nhost".to_owned()),
            since: WallMs(0),
            at: WallMs(1_000_000_000 - age_ms),
        };
        let of = |run| {
            texts(&Observations { failing: vec![(queue("q"), run)], ..seen_by("n1", ["n1"]) })
        };
        let expected = "Jobs of queue q keep failing: 5 attempts in a row, the last with the error: no such host";
        assert_eq!(of(run(5, 0)), [expected]);
        assert_eq!([of(run(4, 0)), of(run(9, FAILURES_WITHIN_MS))], [[""; 0], [""; 0]]);
    }

    #[test]
    fn a_schedule_that_cannot_add_its_job_is_told_once_for_all() {
        let late = |name: &str| LateSchedule {
            schedule: ScheduleName::parse(name).unwrap(),
            queue: queue("q"),
            since: WallMs(1_000_000_000 - 300_000),
        };
        let observations = |late| Observations { late, ..seen_by("n1", ["n1"]) };
        let expected = "Schedule a has been waiting for 5 min to add its job to queue q";
        assert_eq!(texts(&observations(vec![late("a")])), [format!("{expected}.")]);
        let two = format!("{expected}, and 1 other schedule as well.");
        assert_eq!(texts(&observations(vec![late("a"), late("b")])), [two]);
        assert_eq!(texts(&Observations { leader: None, ..observations(vec![late("a")]) }), [""; 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_queue_is_unattended_after_a_minute() {
        let still_since = Some(Instant::now());
        let waits = |age_ms: u64| {
            let oldest = Some(WallMs(1_000_000_000 - age_ms));
            with(vec![(
                queue("q"),
                QueueActivity { pending: 2, oldest, still_since, ..QueueActivity::default() },
            )])
        };
        assert_eq!(texts(&waits(77_000)), [""; 0], "somebody may just have been between two jobs");
        tokio::time::advance(STILL_MIN).await;
        let expected = "No worker takes jobs from queue q: 2 jobs wait, the oldest for 77 s.";
        assert_eq!(texts(&waits(77_000)), [expected]);
        assert_eq!(texts(&waits(5_000)), [""; 0]);
        assert_eq!(texts(&Observations { leader: None, ..waits(77_000) }), [""; 0], "nobody can");
    }
}
