//! Schedules, and times that come once, twice or never.

use state::{
    Action, Command, Conditions, FireSchedule, JobId, MissedRunPolicy, OverlapPolicy, Recurrence,
    ScheduleName, SetSchedule, WallMs,
};

use super::Generator;

impl Generator {
    /// What came with the fourth version of the rules for jobs that come again.
    pub(super) fn add_schedules(&mut self, commands: &mut Vec<Command>) {
        let number = self.below(4);
        let schedule = ScheduleName::parse(&format!("s{number}")).unwrap();
        let id = |at: u64| JobId::parse(&format!("s{number}:{}", at % 60)).unwrap();
        let next = self.wall + u64::from(self.below(300));
        match self.below(24) {
            0..=2 => {
                let mut job = self.new_job(500 + number);
                if !self.one_in(20) {
                    job.depends_on.clear();
                }
                job.lease_ms = None;
                job.max_attempts = Some(2);
                self.record_next(number, next);
                let set = SetSchedule {
                    schedule,
                    recurrence: Recurrence::Every(if self.one_in(4) { 2_000 } else { 1_000 }),
                    job,
                    conditions: Conditions::default(),
                    missed: MissedRunPolicy::Last,
                    overlap: if self.one_in(2) { OverlapPolicy::Add } else { OverlapPolicy::Skip },
                    is_paused: self.one_in(4).then(|| self.one_in(2)),
                    next: Some(WallMs(next)),
                };
                self.operate(commands, Action::SetSchedule(Box::new(set)));
            }
            3 => {
                self.record_next(number, next);
                let (is_paused, next) = (self.one_in(3), Some(WallMs(next)));
                self.operate(commands, Action::PauseSchedule { schedule, is_paused, next });
            }
            4 if self.one_in(3) => {
                self.operate(commands, Action::DeleteSchedule(schedule));
            }
            5 => {
                let job = id(next);
                self.operate(commands, Action::RunSchedule { schedule, job });
            }
            6..=16 => {
                let known = self.times.get(&number).copied().unwrap_or_default();
                let from = known[usize::from(self.one_in(3))];
                // The awaited time itself may be among the missed ones.
                let first = from + u64::from(self.profile.version >= 7 && self.one_in(2));
                let times = (0..self.below(4)).map(|nth| first + u64::from(nth));
                let times = times.map(|at| (WallMs(at), id(at))).collect();
                let next = from + 10 + u64::from(self.below(90));
                self.record_next(number, next);
                let (from, next) = (WallMs(from), Some(WallMs(next)));
                let missed = u64::from(self.below(2));
                let fire = FireSchedule { schedule, from, times, missed, next };
                commands.push(Command::FireSchedule(Box::new(fire)));
            }
            _ => {}
        }
    }

    fn record_next(&mut self, number: u32, next: u64) {
        let known = self.times.entry(number).or_default();
        *known = [next, known[0]];
    }
}
