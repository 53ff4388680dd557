//! S28 while a changed `share_max_leased` reaches many shares. The histories can't show that: they have one share, and finish all
//! background work after each step.

use std::collections::{BTreeMap, BTreeSet};

use state::{
    Action, AddWithConditions, Claim, ClaimedJob, ClockMs, Command, CommandReply, Conditions,
    ConfigureQueue, Entry, Limits, NewJob, Operation, Patch, QueueName, RequestId, SetQueue,
    SetShareLimits, Stamp, State, Version, WallMs,
};

const SHARES: usize = 9;
const JOBS_PER_SHARE: u64 = 4;
const LIMITS: [Option<u64>; 4] = [Some(1), Some(2), Some(3), None];

struct Tenants {
    state: State,
    queue: QueueName,
    requests: u64,
    limit: Option<u64>,
    leased: BTreeMap<String, u64>,
}

impl Tenants {
    fn new() -> Self {
        let mut tenants = Self {
            state: State::with_limits(Limits { steps_max: 2, ..Limits::default() }),
            queue: "q".parse().unwrap(),
            requests: 0,
            limit: None,
            leased: BTreeMap::new(),
        };
        tenants.apply(Command::SwitchVersion(Version(state::VERSION)));

        for (share, nth) in
            (0..SHARES).flat_map(|number| (0..JOBS_PER_SHARE).map(move |n| (number, n)))
        {
            let id = format!("{share}-{nth}").parse().unwrap();
            let jobs = vec![NewJob { queue: tenants.queue.clone(), ..NewJob::plain(id) }];
            let share = share.to_string().parse().ok();
            let conditions = vec![Conditions { share, ..Conditions::default() }];
            let private_queues = BTreeSet::new();
            tenants.apply(Command::AddWithConditions(AddWithConditions {
                jobs,
                conditions,
                private_queues,
            }));
        }
        tenants
    }

    fn apply(&mut self, command: Command) -> CommandReply {
        let stamp = Stamp { clock: ClockMs(1), wall: WallMs(1) };
        let mut applied = self.state.apply(Entry { stamp, commands: vec![command] });
        applied.outcomes.remove(0).result.unwrap()
    }

    fn request_id(&mut self) -> RequestId {
        self.requests += 1;
        self.requests.to_string().parse().unwrap()
    }

    fn set_limit(&mut self, limit: Option<u64>) {
        self.limit = limit;
        let max_leased = limit.map_or(Patch::Clear, Patch::Set);
        let shares = SetShareLimits { max_leased, ..SetShareLimits::default() };
        let configure = ConfigureQueue { shares, ..SetQueue::unchanged(self.queue.clone()).into() };
        let action = Action::ConfigureQueue(Box::new(configure));
        let request_id = self.request_id();
        self.apply(Command::Operate(Operation { request_id, action }));
    }

    /// Claims jobs, and checks each against the last acknowledged limit.
    fn claim(&mut self, max: u32) {
        let claim = Claim {
            worker: "worker".parse().unwrap(),
            session: None,
            queues: Vec::new(),
            work_types: Vec::new(),
            max,
            lease_ms: None,
            request_id: self.request_id(),
            labels: BTreeMap::new(),
        };
        let CommandReply::Claimed(jobs) = self.apply(Command::Claim(claim)) else {
            panic!("a claim got another reply")
        };

        for job in jobs {
            let ClaimedJob::Granted(grant) = job else { panic!("a new claim got {job:?}") };
            let (share, _) = grant.job.as_str().split_once('-').unwrap();
            let leased = self.leased.entry(share.to_owned()).or_default();
            *leased += 1;
            assert!(self.limit.is_none_or(|limit| *leased <= limit), "{} exceeds it", grant.job);
        }
    }
}

#[test]
fn no_pair_of_limit_changes_lets_a_share_exceed_its_limit_or_leaves_a_slot_unused() {
    for (first, second) in LIMITS.into_iter().flat_map(|number| LIMITS.map(|other| (number, other)))
    {
        for before in LIMITS {
            let mut tenants = Tenants::new();
            tenants.set_limit(before);
            tenants.claim(SHARES.try_into().unwrap());

            for limit in [first, second] {
                tenants.set_limit(limit);
                tenants.claim(1);
            }
            assert_eq!(tenants.state.deadlines().is_behind, before != first || first != second);
            for _ in 0..2 * SHARES {
                tenants.claim(100);
            }

            assert!(!tenants.state.deadlines().is_behind);
            let slots = second.unwrap_or(JOBS_PER_SHARE);
            assert!(tenants.leased.values().all(|leased| *leased >= slots), "{:?}", tenants.leased);
        }
    }
}
