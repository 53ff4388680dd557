//! Conditions, capacities and private queues.

use std::sync::Arc;

use state::{
    Action, Add, AddWithConditions, Capacity, ClaimWithCapacity, Command, CompleteWithConditions,
    Conditions, Need, NewJob, Operation, Patch, RequestId, Resource, SetPlacement, SetQueue,
    ShareName,
};

use super::Generator;

impl Generator {
    /// What came with the third version of the rules, in the place of what was there.
    pub(super) fn add_conditions(&mut self, commands: &mut Vec<Command>) {
        for command in commands.iter_mut() {
            if let Command::Add(Add { jobs }) = command
                && let [first, others @ ..] = &mut jobs[..]
                && others.len() > 1
                && self.one_in(2)
            {
                first.depends_on = others.iter().take(2).map(|job| job.id.clone()).collect();
            }
            let other = match command {
                Command::Add(Add { jobs }) => Command::AddWithConditions(AddWithConditions {
                    conditions: self.conditions_of(jobs),
                    jobs: std::mem::take(jobs),
                    private_queues: self.one_in(3).then(|| self.queue()).into_iter().collect(),
                }),
                Command::Complete(complete) if !complete.follow_ups.is_empty() => {
                    let conditions = self.conditions_of(&complete.follow_ups);
                    let complete = complete.clone();
                    Command::CompleteWithConditions(Box::new(CompleteWithConditions {
                        complete,
                        conditions,
                    }))
                }
                Command::Claim(claim) if !self.one_in(4) => {
                    let (claim, capacity) = (claim.clone(), self.capacity());
                    Command::ClaimWithCapacity(Box::new(ClaimWithCapacity { claim, capacity }))
                }
                _ => continue,
            };
            *command = other;
        }
        if self.one_in(6) {
            let request_id = format!("hide-{}", self.below(1_000_000));
            let set =
                if self.one_in(3) { self.set_queue() } else { SetQueue::unchanged(self.queue()) };
            let placement = SetPlacement {
                is_private: (!self.one_in(3)).then(|| self.one_in(3)),
                reserve_after_ms: match self.below(4) {
                    0 => Patch::Keep,
                    1 if self.one_in(4) => Patch::Clear,
                    _ => Patch::Set(u64::from(self.below(2)) * 50),
                },
            };
            let action = Action::PlaceQueue { set, placement };
            let request_id = RequestId::parse(&request_id).unwrap();
            commands.push(Command::Operate(Operation { request_id, action }));
        }
    }

    fn conditions_of(&mut self, jobs: &[NewJob]) -> Vec<Conditions> {
        jobs.iter().map(|job| self.conditions(job)).collect()
    }

    /// Nearly always the same for one job: else it would be another under its id.
    fn conditions(&mut self, job: &NewJob) -> Conditions {
        let id = job.id.as_str();
        let number: u32 = id[id.rfind('-').unwrap() + 1..].parse().unwrap();
        // Where there are two jobs alone, they are to be granted as often as possible.
        let first = if self.profile.ids == 2 { 6 } else { 0 };
        let kind = if self.one_in(60) { self.below(8) } else { first + number % 8 };
        let of = |name: &str, need| [(Arc::from(name), need)].into();
        let needs = match kind {
            0 | 1 | 4 | 5 => of("cores", Need::Amount([1, 3][kind as usize % 2])),
            2 => of("zone", Need::Kind("a".into())),
            _ => state::Needs::new(),
        };
        let least = if job.depends_on.len() > 1 { 2 } else { 1 };
        Conditions {
            needs,
            depends_min: (kind < 6 && !job.depends_on.is_empty() || kind == 3 && number > 12)
                .then_some(if kind % 4 < 3 && kind > 0 { 1 } else { least }),
            share: (!number.is_multiple_of(3) && kind != 6)
                .then(|| ShareName::parse(["s", "t"][(number % 2) as usize]).unwrap()),
            run_max_ms: match kind {
                1 | 4 => Some(150),
                7 if number > 12 => Some(99),
                _ => None,
            },
        }
    }

    fn capacity(&mut self) -> Capacity {
        let mut capacity = Capacity::new();
        if !self.one_in(4) {
            let cores = if self.one_in(2) { 3 } else { u64::from(self.below(5)) };
            capacity.insert("cores".into(), Resource::Amount(cores));
        }
        if !self.one_in(3) {
            let zones = if self.one_in(3) { ["b", "c"] } else { ["a", "b"] };
            capacity.insert("zone".into(), Resource::Kinds(zones.map(Arc::from).into()));
        }
        capacity
    }
}
