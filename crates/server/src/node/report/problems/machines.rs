//! Finds problems of the machines: disks, memory, clocks, DNS and the archive.

use state::{JobId, PinnedJobs};

use super::{
    observations::{Observations, VoterStatus},
    problem::{MemoryShortage, Problem, ProblemCode, Severity},
    retention::FORGET_IDS,
    text::{bytes, count, names, quoted, short, span},
    voters::stale_backup,
};
use crate::node::{common::RemedyCommand, health::Pressure};

/// Wall clocks that differ by more than this are reported, ms.
const APART_MS: u64 = 1_000;
/// A shortage names a job whose finished dependencies take more than one part in this many of the memory or the disk. The part is
/// small because results that have just arrived are in the log's cache and in snapshots, too.
const PINNED_PART: u64 = 16;

pub(super) fn problems(observations: &Observations) -> Vec<Problem> {
    let disks = observations.voters.iter().filter_map(|voter| disk(observations, voter));
    let clocks = observations.voters.iter().filter_map(clock);
    let clocks: Vec<_> = clocks.collect();
    let apart = if clocks.is_empty() { clocks_apart(observations) } else { None };
    let alone = log(observations)
        .into_iter()
        .chain(slow_disks(observations))
        .chain(archive(observations))
        .chain(apart)
        .chain(dns(observations))
        .chain(damaged_payloads(observations));
    let memory = observations.voters.iter().filter_map(|voter| memory(observations, voter));
    disks.chain(memory).chain(clocks).chain(alone).collect()
}

fn log(observations: &Observations) -> Option<Problem> {
    let failure = observations.failure.as_ref()?;
    let me = &observations.me.label;
    let text = format!("{me} has stopped because it can't write its log: {failure}.");
    let remedy = format!("Check the disk of {me}, then start {me} again.");
    let headline = format!("{} can't write its log", short(me));
    Some(Problem::new(ProblemCode::LogFailed, Severity::Critical, me, &headline, text, remedy))
}

fn disk(observations: &Observations, voter: &VoterStatus) -> Option<Problem> {
    let (shortage, is_counted) = voter.disk_lack.as_ref()?;
    let label = &voter.label;
    let has_room = |other: &VoterStatus| {
        other.report.and_then(|report| report.has_disk_headroom()) == Some(true)
    };
    let hands_over = observations.leader.as_ref() == Some(label)
        && shortage.disk_space.is_crowded()
        && observations.voters.iter().any(has_room);
    let so = match shortage.pressure {
        _ if !is_counted => {
            "The others go on without it, and it falls behind when the disk is full."
        }
        _ if hands_over => {
            "It leads and will hand over to a voter with enough space. New jobs wait until then."
        }
        Pressure::Full => "All changes are refused.",
        Pressure::NoClaims => "New jobs, long results and claims are refused.",
        Pressure::NoResults => "New jobs and long results are refused.",
        Pressure::NoSaves | Pressure::NoWakeUps => "New jobs and saves are refused.",
        Pressure::None | Pressure::Evicting | Pressure::NoAdds => "New jobs are refused.",
    };
    let severity = if *is_counted { Severity::Critical } else { Severity::Warning };
    let text = format!("{shortage}. {so}").replacen("the disk", "The disk", 1);
    let headline = if shortage.free_bytes < shortage.wanted_bytes {
        format!("The disk of {} has only {} free", short(label), bytes(shortage.free_bytes))
    } else {
        format!("{} has no room for more data", short(label))
    };
    // The disk must hold three snapshots, in which an id takes twice its memory.
    let remedy = match observations.dominant_id_bytes.map(|bytes| 6 * bytes) {
        _ if observations.leader.is_none() => shortage.local_remedy(),
        Some(bytes) if bytes > shortage.disk_space.total_bytes / 3 => {
            format!("{FORGET_IDS}, or enlarge the disk.")
        }
        _ if shortage.disk_space.is_crowded() => shortage.remedy(),
        _ => with_failed_jobs(observations, shortage.remedy()),
    };
    let problem = Problem::new(ProblemCode::DiskShort, severity, label, &headline, text, remedy);
    let is_cause = |pins: &&PinnedJobs| {
        let needed_bytes = 3 * pins.memory_bytes + 2 * pins.stored_bytes;
        needed_bytes > shortage.disk_space.total_bytes / PINNED_PART
            && !shortage.disk_space.is_crowded()
    };
    Some(
        match observations.pins.as_ref().filter(is_cause).filter(|_| observations.leader.is_some())
        {
            Some(pins) => {
                let way_out = format!("Give {label} more disk space");
                with_pins(problem, pins, pins.bytes(), &way_out)
            }
            None => problem,
        },
    )
}

/// Puts a discard before the usual remedy if failed jobs outnumber unfinished jobs. Neither workers nor a purge remove them.
fn with_failed_jobs(observations: &Observations, remedy: String) -> String {
    let failed: u64 = observations.queues.iter().map(|(_, queue)| queue.failed).sum();
    let unfinished: u64 = observations.queues.iter().map(|(_, queue)| queue.unfinished).sum();
    let largest = observations.queues.iter().max_by_key(|(_, queue)| queue.failed);
    let is_cause = failed > unfinished && observations.dominant_id_bytes.is_none();
    let Some((name, _)) = largest.filter(|_| is_cause) else { return remedy };

    let discard = RemedyCommand::new("discard").option("--queue", name).flag("--all");
    let jobs = count(failed, "failed job");
    format!("The cluster keeps {jobs}: discard those that you won't retry ({discard}). {remedy}")
}

/// Names the job that causes a shortage. The usual remedies would miss it, because it may be the only job of its queue.
fn with_pins(problem: Problem, pins: &PinnedJobs, pinned_bytes: u64, way_out: &str) -> Problem {
    let (job, jobs, size) =
        (&pins.dependent, count(pins.count, "finished job"), bytes(pinned_bytes));
    let (cause, advice) = if pins.are_children {
        let state = if pins.has_failed { "has failed" } else { "waits for its children" };
        (format!("Job {job} {state}, and keeps {size} of results of {jobs}"), "")
    } else {
        (
            format!(
                "Job {job} depends on {jobs} with {size}, which can't be evicted until it ends"
            ),
            ", or use a batch, whose results are evicted if necessary",
        )
    };
    let text = format!("{} {cause}.", problem.text);
    let verb = if pins.has_failed { "discard" } else { "cancel" };
    let remedy = format!(
        "{way_out}, or {verb} job {job} ({}) to free those results. In future, store large results elsewhere{advice}.",
        RemedyCommand::on(verb, job)
    );
    Problem { text, remedy, ..problem }
}

fn damaged_payloads(observations: &Observations) -> Option<Problem> {
    let ((count, jobs), me) = (&observations.unrepaired, &observations.me.label);
    let first = jobs.first()?.as_str();
    let more = match count - jobs.len() {
        0 => String::new(),
        more => format!(", and {more} more"),
    };
    let named = names(jobs.iter().map(JobId::as_str));
    let (headline, payloads) = match count {
        1 => (
            format!("The payload of job {first} is damaged"),
            format!("The payload of job {named} is"),
        ),
        _ => (
            format!("The payloads of {count} jobs are damaged"),
            format!("The payloads of the jobs {named}{more} are"),
        ),
    };
    let text = format!(
        "{payloads} damaged on {me}, and no voter that answers has a good copy. Such a job can't run, and {me} can make no \
         backup and no copy for another server."
    );
    let otherwise = if observations.leader.is_some() {
        format!(
            "give each job its payload again ({}), or discard it once it has failed ({}). Until then, \
             `queue backup --skip-damaged FILE` saves the other jobs",
            RemedyCommand::on("change", first).flag("--payload @PAYLOAD"),
            RemedyCommand::on("discard", first)
        )
    } else {
        format!("save the other jobs with {}", stale_backup(observations))
    };
    let remedy = format!("Start the voters that are down. Or {otherwise}. Check the disk of {me}.");
    Some(Problem::new(ProblemCode::PayloadDamaged, Severity::Critical, me, &headline, text, remedy))
}

fn memory(observations: &Observations, voter: &VoterStatus) -> Option<Problem> {
    let is_only_voter = observations.voters.len() == 1;
    let shortage = MemoryShortage::from_voter(
        &voter.label,
        voter.memory_lack?,
        is_only_voter,
        observations.dominant_id_bytes,
    );
    let text = format!("{shortage}, so new jobs are refused.");
    let (code, severity) = (ProblemCode::MemoryShort, Severity::Critical);
    let headline = format!("{} is short of memory, so new jobs are refused", short(&voter.label));
    let remedy = if observations.leader.is_some() {
        with_failed_jobs(observations, shortage.remedy())
    } else {
        format!("Give {} more memory.", voter.label)
    };
    let problem = Problem::new(code, severity, &voter.label, &headline, text, remedy);
    let is_cause = |pins: &&PinnedJobs| pins.memory_bytes > shortage.used_bytes / PINNED_PART;
    Some(
        match observations.pins.as_ref().filter(is_cause).filter(|_| observations.leader.is_some())
        {
            Some(pins) => {
                let way_out = format!("Give {} more memory (`memory_max_bytes`)", voter.label);
                with_pins(problem, pins, pins.memory_bytes, &way_out)
            }
            None => problem,
        },
    )
}

/// Reports slow disks together, because their number matters: an entry needs the disks of a majority.
fn slow_disks(observations: &Observations) -> Option<Problem> {
    let slow = || observations.voters.iter().filter(|voter| voter.slow_sync_ms.is_some());
    let worst_ms = slow().filter_map(|voter| voter.slow_sync_ms).max()?;
    let labels = names(slow().map(|voter| voter.label.as_str()));
    let spared = (observations.voters.len() - 1) / 2;
    let (severity, so) = if slow().count() > spared {
        (Severity::Critical, "Every change waits for a slow disk.")
    } else {
        (Severity::Warning, "With more slow disks, every change will wait for them.")
    };
    let text = format!("Syncing the log takes up to {worst_ms} ms on {labels}. {so}");
    let remedy = format!(
        "Check the disk of {labels}: what else writes to it, and whether it is failing. Or move the data directory to a \
         faster disk."
    );
    let subject = if slow().count() == 1 { &*labels } else { "" };
    let headline = match slow().count() {
        1 => format!("The disk of {} is slow", short(&labels)),
        slow => format!("The disks of {slow} voters are slow"),
    };
    Some(Problem::new(ProblemCode::DiskSlow, severity, subject, &headline, text, remedy))
}

fn clock(voter: &VoterStatus) -> Option<Problem> {
    let report = voter.report.filter(|report| report.is_aside)?;
    let label = &voter.label;
    let off = report.ahead_ms.map_or_else(
        || "more than a second off".to_owned(),
        |ahead_ms| {
            let side = if ahead_ms < 0 { "behind" } else { "ahead of" };
            format!("{} {side} the other voters'", describe_offset(ahead_ms.unsigned_abs()))
        },
    );
    let text = format!("The wall clock of {label} is {off}, so {label} doesn't lead.");
    let remedy = format!("Correct the clock of {label}'s machine and synchronize it (NTP).");
    let headline = format!("The clock of {} is wrong", short(label));
    Some(Problem::new(ProblemCode::ClockOff, Severity::Warning, label, &headline, text, remedy))
}

/// Without a majority for either clock, nobody can tell which is wrong.
fn clocks_apart(observations: &Observations) -> Option<Problem> {
    let clocks =
        observations.voters.iter().filter_map(|voter| voter.clock_ms.map(|ms| (voter, ms)));
    let (off, agreeing): (Vec<_>, Vec<_>) = clocks
        .filter(|(voter, _)| !voter.is_me)
        .partition(|(_, offset_ms)| offset_ms.unsigned_abs() > APART_MS);
    let &(other, offset_ms) = off.first()?;
    if 2 * (agreeing.len() + 1) > observations.voters.len() {
        return None;
    }

    let between = describe_offset(offset_ms.unsigned_abs());
    let text = format!(
        "The wall clocks of {} and {} differ by {between}. Until a majority agrees, schedules and delayed jobs may be late.",
        observations.me.label, other.label
    );
    let remedy = "Correct the wrong clock and synchronize all machines (NTP).".to_owned();
    let headline = format!("The clocks of two voters differ by {between}");
    Some(Problem::new(ProblemCode::ClockOff, Severity::Warning, "", &headline, text, remedy))
}

fn describe_offset(ms: u64) -> String {
    span(std::time::Duration::from_millis(ms))
}

/// Reports the servers together, because they usually share a resolver.
fn dns(observations: &Observations) -> Option<Problem> {
    let (first, lookup) = observations.dns.first()?;
    let labels = names(observations.dns.iter().map(|(label, _)| label.as_str()));
    let host = lookup.name.rsplit_once(':').map_or(lookup.name.as_str(), |(host, _)| host);
    let example = match &lookup.error {
        Some(error) => format!("{first} can't resolve {host} ({})", quoted(error)),
        None => format!("{first} needs {} ms to resolve {host}", lookup.took_ms),
    };
    let text = format!(
        "DNS is slow or fails on {labels}: {example}. Servers use the last known addresses, so a changed address is \
         followed late or not at all."
    );
    let remedy = format!(
        "Check the DNS servers in /etc/resolv.conf of {labels}, and the record of {host}. Until then, don't move a server to \
         another IP address."
    );
    let (subject, location) = match observations.dns.len() {
        1 => (first.as_str(), short(first)),
        servers => ("", format!("{servers} servers")),
    };
    let headline = format!("DNS is slow or fails on {location}");
    Some(Problem::new(ProblemCode::DnsFailing, Severity::Warning, subject, &headline, text, remedy))
}

/// Reports the archive only after an error, not when it is turned off or still being opened.
fn archive(observations: &Observations) -> Option<Problem> {
    let status = &observations.archive;
    let is_fault = !status.is_available && status.detail.starts_with("the archive is off");
    let me = &observations.me.label;
    let text = format!(
        "{me} no longer archives finished jobs: {}. Nothing else depends on the archive.",
        status.detail
    );
    let remedy = format!("Fix that, then restart {me}.");
    let headline = format!("{} no longer archives finished jobs", short(me));
    is_fault.then(|| {
        Problem::new(ProblemCode::ArchiveOff, Severity::Warning, me, &headline, text, remedy)
    })
}

#[cfg(test)]
mod tests {
    use super::{super::observations::tests::seen_by, *};
    use crate::node::{
        DiskShortage,
        local_state::{ArchiveStatus, DiskFootprint, QueueActivity},
        peers::{LowMemory, MemorySeverity, VoterDiskAndClock, VoterDiskSpace},
        samples::queue,
    };

    fn texts(observations: &Observations) -> Vec<(Severity, String)> {
        problems(observations).into_iter().map(|problem| (problem.severity, problem.text)).collect()
    }

    /// The first voter leads. Each has a reserve of 300 MB, and this much free beside its own files of 100 MB.
    fn with_free(free_mb: [u64; 3], counted: usize) -> Observations {
        let mut observations = seen_by("n1", ["n1", "n2", "n3"]);
        let state = DiskFootprint {
            reserved_bytes: 0,
            drained_bytes: 0,
            snapshot_bytes: 0,
            payload_bytes: 100 << 20,
        };
        for (number, (voter, free_mb)) in observations.voters.iter_mut().zip(free_mb).enumerate() {
            let (free_bytes, total_bytes) = (free_mb << 20, (free_mb + 100) << 20);
            let disk_space = VoterDiskSpace {
                free_bytes,
                total_bytes,
                reserve_bytes: 300 << 20,
                ..VoterDiskSpace::default()
            };
            let (free_bytes, wanted_bytes) =
                (Some(free_bytes), disk_space.required_free_bytes(state));
            voter.report = Some(VoterDiskAndClock {
                free_bytes,
                wanted_bytes,
                ..VoterDiskAndClock::default()
            });
            voter.disk_lack = DiskShortage::from_voter(&voter.label, disk_space, state)
                .map(|lack| (lack, number == counted));
        }
        observations
    }

    #[test]
    fn a_voter_short_of_disk_is_named() {
        assert_eq!(texts(&with_free([440, 440, 440], 0)), []);
        let expected = "The disk of n2 has 380 MB free and needs 430 MB. New jobs are refused.";
        assert_eq!(
            texts(&with_free([2_000, 380, 2_000], 1)),
            [(Severity::Critical, expected.to_owned())]
        );
        let handing_over = &texts(&with_free([100, 440, 2_000], 0))[0];
        assert!(handing_over.1.ends_with("New jobs wait until then."), "{handing_over:?}");
        let follower = &texts(&with_free([2_000, 100, 2_000], 0))[0];
        assert_eq!(follower.0, Severity::Warning);
    }

    #[test]
    fn a_voter_short_of_memory_is_named_with_the_ways_out() {
        let mut observations = seen_by("n1", ["n1", "n2", "n3"]);
        let (used_bytes, max_bytes) = (512 << 20, 490 << 20);
        let lack = LowMemory {
            used_bytes,
            max_bytes,
            available_bytes: None,
            severity: MemorySeverity::Short,
        };
        observations.voters[1].memory_lack = Some(lack);
        let [problem] = &problems(&observations)[..] else { panic!("one") };
        let expected = "n2 uses 512 MB of memory and may use 490 MB, so new jobs are refused.";
        assert_eq!((problem.severity, problem.text.as_str()), (Severity::Critical, expected));
        assert!(problem.remedy.contains("`queue remove-voter n2`"), "{}", problem.remedy);
        let mut alone = seen_by("n1", ["n1"]);
        alone.voters[0].memory_lack = Some(LowMemory { available_bytes: Some(9 << 20), ..lack });
        let [problem] = &problems(&alone)[..] else { panic!("one") };
        assert!(problem.text.starts_with("n1's machine has only 9.0 MB"), "{}", problem.text);
        assert!(!problem.remedy.contains("remove-voter"), "{}", problem.remedy);
    }

    #[test]
    fn a_shortage_advises_a_discard_only_if_most_jobs_have_failed() {
        let mut observations = seen_by("n1", ["n1"]);
        observations.voters[0].memory_lack = Some(LowMemory {
            used_bytes: 512 << 20,
            max_bytes: 490 << 20,
            available_bytes: None,
            severity: MemorySeverity::Short,
        });
        for (failed, is_advised) in [(10, false), (11, true)] {
            let activity = QueueActivity { failed, unfinished: 10, ..QueueActivity::default() };
            observations.queues = vec![(queue("mail"), activity)];
            let [problem] = &problems(&observations)[..] else { panic!("one") };
            let names_discard = problem.remedy.contains("`queue discard --queue mail --all`");
            assert_eq!(names_discard, is_advised, "{}", problem.remedy);
        }
    }

    #[test]
    fn a_shortage_names_a_job_only_if_it_pins_a_large_part() {
        let mut observations = with_free([2_000, 380, 2_000], 1);
        observations.voters[2].memory_lack = Some(LowMemory {
            used_bytes: 160 << 20,
            max_bytes: 120 << 20,
            available_bytes: None,
            severity: MemorySeverity::Severe,
        });
        let mut named_by = |memory_mb: u64, stored_mb: u64| {
            let (memory_bytes, stored_bytes) = (memory_mb << 20, stored_mb << 20);
            let dependent = JobId::parse("-sum").unwrap();
            observations.pins = Some(PinnedJobs {
                dependent,
                are_children: false,
                has_failed: false,
                count: 200,
                memory_bytes,
                stored_bytes,
            });
            let problems = problems(&observations).into_iter();
            let naming =
                problems.filter(|problem| problem.remedy.contains("`queue cancel -- -sum`"));
            naming.map(|problem| problem.code).collect::<Vec<_>>()
        };
        assert_eq!(named_by(5, 0), []);
        assert_eq!(named_by(5, 40), [ProblemCode::DiskShort]);
        assert_eq!(named_by(40, 0), [ProblemCode::DiskShort, ProblemCode::MemoryShort]);
    }

    #[test]
    fn slow_disks_are_critical_once_no_majority_is_fast() {
        let mut observations = seen_by("n1", ["n1", "n2", "n3"]);
        observations.voters[1].slow_sync_ms = Some(450);
        let expected = "Syncing the log takes up to 450 ms on n2. With more slow disks, every change will wait for them.";
        assert_eq!(texts(&observations), [(Severity::Warning, expected.to_owned())]);
        observations.voters[2].slow_sync_ms = Some(900);
        let expected =
            "Syncing the log takes up to 900 ms on n2 and n3. Every change waits for a slow disk.";
        assert_eq!(texts(&observations), [(Severity::Critical, expected.to_owned())]);
        let alone = &mut seen_by("n1", ["n1"]);
        alone.voters[0].slow_sync_ms = Some(450);
        assert_eq!(texts(alone)[0].0, Severity::Critical);
    }

    #[test]
    fn a_wrong_clock_is_named() {
        let mut observations = seen_by("n1", ["n1", "n2", "n3"]);
        observations.voters[1].report = Some(VoterDiskAndClock {
            ahead_ms: Some(-61_000),
            is_aside: true,
            ..VoterDiskAndClock::default()
        });
        let expected = "The wall clock of n2 is 61 s behind the other voters', so n2 doesn't lead.";
        assert_eq!(texts(&observations), [(Severity::Warning, expected.to_owned())]);
        let mut two = seen_by("n1", ["n1", "n2"]);
        two.voters[1].clock_ms = Some(1_000);
        assert_eq!(texts(&two), []);
        two.voters[1].clock_ms = Some(-9_000);
        let [(_, text)] = &texts(&two)[..] else { panic!("one") };
        assert!(text.starts_with("The wall clocks of n1 and n2 differ by 9 s"), "{text}");
        let mut three = seen_by("n1", ["n1", "n2", "n3"]);
        three.voters[1].clock_ms = Some(-9_000);
        assert_eq!(texts(&three).len(), 1, "the third clock is unknown");
    }

    #[test]
    fn slow_and_failing_resolvers_are_one_warning() {
        let of = |label: &str, error: Option<&str>| {
            let (name, error) = ("n1.example:8771".to_owned(), error.map(str::to_owned));
            (label.to_owned(), raft::LookupStatus { name, took_ms: 600, error })
        };
        let mut observations = seen_by("n1", ["n1", "n2", "n3"]);
        observations.dns = vec![of("n3", None)];
        let [(Severity::Warning, text)] = &texts(&observations)[..] else { panic!("one warning") };
        assert!(text.contains("on n3: n3 needs 600 ms to resolve n1.example. "), "{text}");
        observations.dns.insert(0, of("n2", Some("try again")));
        let [(Severity::Warning, text)] = &texts(&observations)[..] else { panic!("one warning") };
        assert!(text.contains("on n2 and n3: n2 can't resolve n1.example (try again)"), "{text}");
    }

    #[test]
    fn only_an_error_makes_a_closed_archive_a_problem() {
        let of = |detail: &str| {
            let archive = ArchiveStatus { detail: detail.to_owned(), ..ArchiveStatus::default() };
            problems(&Observations { archive, ..seen_by("n1", ["n1"]) }).len()
        };
        assert_eq!(of("the archive is off: its files are damaged"), 1);
        assert_eq!([of("this node keeps no archive"), of("the archive is opening")], [0, 0]);
    }
}
