//! Renders the screen of `queue dev` as text. Does nothing else.

use wire::{LeaderChange, NodeStatus};

use super::load::LoadStats;
use crate::cli::{
    cluster::local_cluster::ProcessState,
    output::{
        report::{for_people, state_name},
        screen::Colorizer,
    },
};

/// How many job states fit on one line.
const STATES_A_LINE: usize = 4;

/// Everything that the screen shows.
#[derive(Debug, Clone)]
pub(super) struct ClusterView {
    pub(super) voters: Vec<ServerView>,
    pub(super) work: LoadStats,
    /// Whether the next digit freezes or wakes a server.
    pub(super) is_freezing: bool,
}

/// A server: the state of its process, and its own response.
#[derive(Debug, Clone)]
pub(super) struct ServerView {
    pub(super) name: String,
    pub(super) address: String,
    pub(super) state: ProcessState,
    /// `None` while it doesn't respond.
    pub(super) reported: Option<ServerStatus>,
}

/// The response of a server about itself.
#[derive(Debug, Clone)]
pub(super) struct ServerStatus {
    pub(super) status: NodeStatus,
    /// The last change of leader that it saw.
    pub(super) last_change: Option<LeaderChange>,
}

impl ServerView {
    /// Returns its response, unless the process was killed or frozen since.
    fn reported(&self) -> Option<&ServerStatus> {
        self.reported.as_ref().filter(|_| self.state == ProcessState::Runs)
    }

    /// Whether it responds.
    pub(super) fn is_responding(&self) -> bool {
        self.reported().is_some()
    }
}

impl ClusterView {
    /// Returns the leader's index and response. A leader that was frozen takes a moment to learn that another was
    /// elected.
    pub(super) fn leader(&self) -> Option<(usize, &ServerStatus)> {
        let reported = self.voters.iter().enumerate();
        let reported = reported.filter_map(|(position, voter)| Some((position, voter.reported()?)));
        let leaders = reported.filter(|(_, reported)| reported.status.role == "leader");
        leaders.max_by_key(|(_, reported)| reported.status.term)
    }

    /// Renders everything, each line within 80 columns.
    pub(super) fn draw(&self, is_colored: bool) -> String {
        let paint = Colorizer { is_colored };
        let mut lines = vec![paint.bold(" KEY  NODE  ROLE         TERM   APPLIED  ADDRESS")];
        let voters = self.voters.iter().zip(1..);
        lines.extend(voters.map(|(voter, key)| format!("  {key}   {}", line(voter, paint))));
        lines.extend([
            String::new(),
            format!(" leader  {}", self.leadership(paint)),
            format!(" jobs    {}", self.jobs()),
            format!(" work    {}", self.proof(paint)),
            String::new(),
            format!(" {}", self.keys()),
        ]);
        lines.join("\n") + "\n"
    }

    fn leadership(&self, paint: Colorizer) -> String {
        let all = self.voters.len();
        let alive = self.voters.iter().filter(|voter| voter.state == ProcessState::Runs).count();
        let majority = all / 2 + 1;
        if alive < majority {
            let needed =
                format!("none: {alive} of {all} servers run, {majority} are needed; calls wait");
            return paint.bad(&needed);
        }
        let Some((position, reported)) = self.leader() else {
            return paint.busy("none yet");
        };
        let name = &self.voters[position].name;
        let change = reported.last_change.as_ref().filter(|change| change.leader_id == *name);
        let how = change.map_or_else(String::new, |change| match change.cause.as_str() {
            "start" => ", since the start".to_owned(),
            cause => {
                let gap = for_people(change.gap_ms);
                format!(", after {gap} without a leader (cause: {cause})")
            }
        });
        format!("{name}{how}")
    }

    /// Returns the leader's job counts. Other servers may lag behind, which would look like lost jobs.
    fn jobs(&self) -> String {
        let Some((_, reported)) = self.leader() else {
            return "unknown without a leader".to_owned();
        };
        let counts = reported.status.work.by_status.iter().filter(|(_, count)| **count > 0);
        let counts: Vec<String> =
            counts.map(|(state, count)| format!("{count} {}", state_name(*state))).collect();
        if counts.is_empty() {
            return "none".to_owned();
        }
        let lines = counts.chunks(STATES_A_LINE).map(|some| some.join(", "));
        lines.collect::<Vec<_>>().join(",\n         ")
    }

    /// Shows how the callers of the cluster fare: jobs, failed calls and the slowest call.
    fn proof(&self, paint: Colorizer) -> String {
        let LoadStats { is_on, jobs, jobs_a_second, calls, failed, slowest } = self.work;
        if !is_on && calls == 0 {
            return "off: press `w` to add, claim and complete jobs through all servers".to_owned();
        }
        let failures = format!("{failed} of {calls} calls failed");
        let failures = if failed == 0 { paint.good(&failures) } else { paint.bad(&failures) };
        if !is_on {
            return format!("off, {jobs} jobs done, {failures}");
        }
        let slowest = for_people(u64::try_from(slowest.as_millis()).unwrap_or(u64::MAX));
        format!(
            "{jobs_a_second} jobs per second, {jobs} done, {failures}\n         \
             slowest call since the last key: {slowest}"
        )
    }

    fn keys(&self) -> String {
        let digits = match self.voters.len() {
            1 => "1".to_owned(),
            all => format!("1-{all}"),
        };
        if self.is_freezing {
            return format!("{digits} freeze or wake that server");
        }
        format!("{digits} kill or start   l kill the leader   f freeze or wake   w work   q quit")
    }
}

fn line(voter: &ServerView, paint: Colorizer) -> String {
    let ServerView { name, address, state, .. } = voter;
    let (role, term, applied) = match (state, voter.reported()) {
        (ProcessState::Dead, _) => (paint.bad("killed    "), String::new(), String::new()),
        (ProcessState::Frozen, _) => (paint.bad("frozen    "), String::new(), String::new()),
        (ProcessState::Runs, None) => (paint.busy("no answer "), String::new(), String::new()),
        (ProcessState::Runs, Some(ServerStatus { status, .. })) => {
            let role = format!("{:<10}", status.role);
            let role = if status.role == "leader" { paint.good(&role) } else { role };
            (role, status.term.to_string(), status.applied_index.to_string())
        }
    };
    format!("{name:<4}  {role}  {term:>5}  {applied:>8}  {address}")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn reported(name: &str, role: &str, term: u64) -> ServerStatus {
        let status = serde_json::json!({
            "node_id": name, "role": role, "leader_id": null, "term": term, "alive_peers": 1, "voters": [],
            "learners": [], "commit_index": 5, "applied_index": 12_345_678, "rev": 3, "state_hash": "",
            "uptime_ms": 1, "version": "0", "headline": "", "summary": "", "scopes": [], "troubles": [],
            "log_version": {"in_force": 9, "known": 9},
            "archive": {"available": true, "jobs": 0, "bytes": 0, "written": 0, "dropped": 0, "unreadable": 0, "detail": ""},
            "work": {"total_items": 2, "by_status": {"scheduled": 123_456, "blocked": 123_456, "pending": 123_456,
                "claimed": 123_456, "running": 123_456, "completed": 1_234_567, "failed": 0, "cancelled": 1,
                "expired": 123_456}, "by_type": {}, "queues": {}, "is_leader": false, "leader_id": null, "rev": 3}
        });
        let last_change = LeaderChange {
            term,
            leader_id: name.into(),
            at_ms: 0,
            gap_ms: 19,
            cause: "crash".into(),
        };
        ServerStatus {
            status: serde_json::from_value(status).unwrap(),
            last_change: Some(last_change),
        }
    }

    /// `n1` led until it was killed or frozen, `n2` does now.
    fn picture(first: ProcessState, voters: usize) -> ClusterView {
        let seen = |position| {
            let name = format!("n{}", position + 1);
            let (role, term) = match position {
                0 => ("leader", 1),
                1 => ("leader", 2),
                _ => ("follower", 2),
            };
            ServerView {
                address: format!("http://127.0.0.1:{}", 60_000 + position),
                state: if position == 0 { first } else { ProcessState::Runs },
                reported: Some(reported(&name, role, term)),
                name,
            }
        };
        let work = LoadStats {
            is_on: true,
            jobs: 1_234_567,
            jobs_a_second: 110,
            calls: 12_345_678,
            failed: 0,
            slowest: Duration::from_millis(31),
        };
        ClusterView { voters: (0..voters).map(seen).collect(), work, is_freezing: false }
    }

    #[test]
    fn the_largest_cluster_fits_a_terminal_of_80_columns_and_24_lines() {
        let text = picture(ProcessState::Dead, 7).draw(false);
        assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
        // The title takes five.
        assert!(text.lines().count() + 5 < 24, "{text}");
        assert!(!text.contains('\x1b'), "{text:?}");
        assert!(picture(ProcessState::Dead, 7).draw(true).contains('\x1b'));
    }

    // Situation: the first leader is killed, or hangs, and said last that it leads. Claim: what it said is not shown.
    #[test]
    fn the_picture_shows_who_leads_now_and_what_the_change_took() {
        for (state, word) in [(ProcessState::Dead, "killed"), (ProcessState::Frozen, "frozen")] {
            let text = picture(state, 3).draw(false);
            assert!(text.contains(&format!("1   n1    {word} ")), "{text}");
            assert_eq!(text.matches("  leader   ").count(), 1, "{text}");
            let line = " leader  n2, after 19 ms without a leader (cause: crash)\n";
            assert!(text.contains(line), "{text}");
            assert!(text.contains("0 of 12345678 calls failed\n"), "{text}");
        }
    }

    #[test]
    fn a_lost_majority_is_called_that_whatever_the_rest_believes() {
        let mut picture = picture(ProcessState::Frozen, 3);
        picture.voters[2].state = ProcessState::Dead;
        let text = picture.draw(false);
        assert!(text.contains("1 of 3 servers run, 2 are needed"), "{text}");
    }
}
