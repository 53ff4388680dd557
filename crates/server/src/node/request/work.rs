//! Encoded commands on their way into the log, and their cost there.

use std::{
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    sync::Arc,
};

use bytes::Bytes;
use state::{
    Action, AttemptMark, Claim, Command, DiscardJobs, NewJobs, Patch, RetryJobs, ScheduleName,
};

use super::{
    admission::{Admission, Permit, PriorityLane},
    command_list::CommandList,
    demand,
    guard::InFlightBytesGuard,
};
use crate::node::{
    common::{
        NotAppliedReason,
        codec::{self, CodecError},
    },
    health::Pressure,
};

/// The size limit of a batch, bytes. Only a batch of a single request may exceed it (guarantees,
/// rule 9).
pub(super) const BATCH_BYTES: usize = 4 << 20;
/// The limit of steps on jobs in a batch. Only a batch of a single request may exceed it
/// (guarantees, rule 9).
pub(super) const BATCH_STEPS: usize = 2_000;
/// Work with more bytes is bulk work, and so are adds with more steps. Work of one or two steps may
/// have four times the bytes.
pub(super) const BULK_BYTES: usize = 64 << 10;
pub(super) const BULK_STEPS: usize = 256;
/// Searching the names of a job that has saved the most, and freeing its values, cost about as much
/// as this many jobs.
const STEPS_TO_SAVE: usize = 4;
const STEPS_TO_FORGET: usize = 50;
/// A new `share_max_leased` visits up to 600 shares at once.
const STEPS_TO_LIMIT_SHARES: usize = 100;
/// This many look-ups of a work type in a queue cost a claim about as much as one job.
const READS_PER_STEP: usize = 50;

/// Commands that travel together. They are encoded only once, so cloning is cheap.
#[derive(Debug, Clone)]
pub(crate) struct EncodedCommands {
    pub(super) list: Arc<CommandList>,
    /// The total size of the commands.
    pub(crate) bytes: usize,
    /// How many jobs the commands may change or look up.
    pub(crate) steps: usize,
    /// The part of `steps` that visits the dependencies of ending jobs. Only the state knows it,
    /// and it adds no bytes.
    pub(super) steps_to_end: usize,
    /// Whether a command is a claim.
    pub(super) has_claims: bool,
    /// A 64-bit hash mask of the queues to which the commands add a job with a group or a unique
    /// key.
    pub(super) ordered_queues: u64,
    /// The lane of the least urgent command.
    pub(crate) lane: PriorityLane,
    /// The lowest resource pressure at which one of the commands is refused.
    pub(super) refused_from: Pressure,
    /// Whether a command has a long error or progress text, which may be shortened or dropped.
    pub(super) has_texts: bool,
    /// Whether a command is a save, a wait, a signal, a message, a restart or a page of children.
    pub(super) has_saves: bool,
    /// The bytes that the commands copy into jobs, in addition to the commands' own size.
    pub(super) copied_bytes: usize,
    /// The schedules whose jobs the commands add, and how often. `copied_bytes` doesn't count them
    /// yet.
    pub(super) schedules: Vec<(ScheduleName, usize)>,
    /// Counts this work as on its way into the state, at the leader.
    pub(super) in_flight_guard: Option<Arc<InFlightBytesGuard>>,
    /// The permit that counts this work as in progress. It belongs to the work, not to the caller,
    /// so that work in a queue still counts after its caller has gone.
    pub(super) permit: Option<Arc<Permit>>,
}

impl EncodedCommands {
    /// Work without commands: an entry that only advances the clock.
    pub(crate) fn tick() -> Self {
        Self {
            list: Arc::default(),
            bytes: 0,
            steps: 0,
            steps_to_end: 0,
            has_claims: false,
            ordered_queues: 0,
            lane: PriorityLane::Holder,
            refused_from: Pressure::Full,
            has_texts: false,
            has_saves: false,
            copied_bytes: 0,
            schedules: Vec::new(),
            in_flight_guard: None,
            permit: None,
        }
    }

    /// Work with a single command.
    pub(crate) fn one(command: &Command) -> Self {
        let mut work = Self::tick();
        work.push(command, codec::command_bytes(command));
        work
    }

    /// Splits a list of commands into pieces that each fit into one batch. Keeps their order.
    pub(crate) fn cut(commands: &[Command]) -> Vec<Self> {
        Self::cut_with(commands, &[])
    }

    /// Like [`Self::cut`], with each command's [`Self::steps_to_end`]. Missing numbers are 0.
    pub(super) fn cut_with(commands: &[Command], steps_to_end: &[usize]) -> Vec<Self> {
        let mut pieces: Vec<Self> = Vec::with_capacity(1);
        for (index, command) in commands.iter().enumerate() {
            let encoded_bytes = codec::command_bytes(command);
            let extra_steps = steps_to_end.get(index).copied().unwrap_or(0);
            let has_capacity = |piece: &Self| {
                let bytes = encoded_bytes + demand::copied_bytes(command);
                piece.has_capacity(steps(command) + extra_steps, bytes)
            };

            if !pieces.last().is_some_and(has_capacity) {
                pieces.push(Self::tick());
            }
            if let Some(piece) = pieces.last_mut() {
                piece.push(command, encoded_bytes);
                piece.add_steps_to_end(extra_steps);
            }
        }
        pieces
    }

    /// Work from a peer. Decodes each command, because a command that this version can't read would
    /// stop every replica once it is in the log.
    pub(crate) fn received(commands: &[Bytes]) -> Result<Self, CodecError> {
        let mut work = Self::tick();
        for encoded in commands {
            let command = codec::decode_command(encoded)?;
            work.push(&command, codec::command_bytes(&command));
        }
        Ok(work)
    }

    /// The same work with short errors and without progress.
    pub(super) fn with_short_texts(self) -> Self {
        let mut work = Self { permit: self.permit.clone(), ..Self::tick() };
        for mut command in self.decoded() {
            demand::shorten(&mut command);
            work.push(&command, codec::command_bytes(&command));
        }
        work.add_steps_to_end(self.steps_to_end);
        work
    }

    pub(super) fn add_steps_to_end(&mut self, steps: usize) {
        self.steps += steps;
        self.steps_to_end += steps;
    }

    pub(super) fn decoded(&self) -> impl Iterator<Item = Command> {
        self.list.iter().map(|command| {
            codec::decode_command(command).expect("it was encoded or decoded before")
        })
    }

    /// The claims among the commands.
    pub(super) fn claims(&self) -> Vec<Claim> {
        self.decoded().filter_map(|command| command.claim().cloned()).collect()
    }

    /// Counts the work as in progress until its last clone is dropped.
    pub(crate) fn admit(&mut self, admission: &Arc<Admission>) -> Result<(), NotAppliedReason> {
        if self.bytes > codec::COMMAND_BYTES_MAX {
            return Err(NotAppliedReason::TooLarge {
                bytes: self.bytes,
                bytes_max: codec::COMMAND_BYTES_MAX,
            });
        }

        let permit = admission.admit(self.lane, self.list.len(), self.bytes)?;
        self.permit = Some(Arc::new(permit));
        Ok(())
    }

    fn push(&mut self, command: &Command, encoded_bytes: usize) {
        self.bytes += encoded_bytes;
        self.steps += steps(command);
        self.has_claims |= command.claim().is_some();
        self.ordered_queues |= ordered_queues(command);
        self.lane = self.lane.max(PriorityLane::from_command(command));
        self.refused_from = self.refused_from.min(demand::refused_from(command));
        self.has_texts |= demand::has_texts(command);
        self.has_saves |= demand::may_save(command);
        self.copied_bytes += demand::copied_bytes(command);
        self.schedules.extend(demand::scheduled(command));
        Arc::make_mut(&mut self.list).push(command, encoded_bytes);
    }

    /// Whether this work is so large that it yields to all other work.
    pub(super) fn is_bulk(&self) -> bool {
        let bytes_max = if self.steps > 2 { BULK_BYTES } else { 4 * BULK_BYTES };
        self.bytes > bytes_max || self.lane == PriorityLane::Add && self.steps > BULK_STEPS
    }

    /// The lane in which this work waits for a batch. Saves and signals take turns with adds,
    /// because any number of them may come.
    pub(super) fn waiting_lane(&self) -> PriorityLane {
        if self.has_saves && self.lane == PriorityLane::Claim {
            PriorityLane::Add
        } else {
            self.lane
        }
    }

    /// Whether a batch with this work has space for this many more steps and bytes.
    pub(super) fn has_capacity(&self, steps: usize, bytes: usize) -> bool {
        self.steps + steps <= BATCH_STEPS && self.bytes + self.copied_bytes + bytes <= BATCH_BYTES
    }
}

fn ordered_queues(command: &Command) -> u64 {
    let Some(NewJobs { jobs, modes, .. }) = command.added() else { return 0 };
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let ordered = jobs.iter().filter(|job| modes.is_some() || job.group.is_some());
    ordered.fold(0, |bits, job| bits | 1 << (hasher.hash_one(&job.queue) % 64))
}

/// How many jobs a command may change or look up.
fn steps(command: &Command) -> usize {
    let NewJobs { jobs, modes, .. } = command.new_jobs();
    // Each dependency counts like a job, because looking it up and recording it costs about as
    // much.
    let steps_to_add = || {
        jobs.iter().map(|job| 1 + job.depends_on.len()).sum::<usize>() + modes.map_or(0, <[_]>::len)
    };

    match command {
        Command::Add(_)
        | Command::AddWithConditions(_)
        | Command::AddUnique(_)
        | Command::AddToExistingQueue(_) => steps_to_add(),
        Command::AddChildren(_) => STEPS_TO_SAVE + steps_to_add(),
        Command::Claim(_) | Command::ClaimWithCapacity(_) => {
            command.claim().map_or(1, steps_to_claim)
        }
        Command::Heartbeat(heartbeat) => heartbeat.items.len(),
        Command::Complete(_) | Command::CompleteWithConditions(_) | Command::CompleteUnique(_) => {
            1 + steps_to_add()
        }
        Command::Operate(operation) => steps_of_action(&operation.action),
        Command::OperateIf(operation, _) => steps_of_action(&operation.action),
        Command::Start(_)
        | Command::MarkAttempt(_, AttemptMark::Unsaved(_))
        | Command::Fail(_)
        | Command::Release(_)
        | Command::ReleaseWithDetails(_)
        | Command::SetShortage(_)
        | Command::PauseShare(_)
        | Command::PauseQueue(_)
        | Command::SetLease(_)
        | Command::Cancel(_)
        | Command::CancelByToken(_)
        | Command::Announce(_)
        | Command::EvictRows(_)
        | Command::WorkerDown(_)
        | Command::SwitchVersion(_)
        | Command::BeginTerm(_) => 1,
        Command::Save(_)
        | Command::Wait(_)
        | Command::Signal(_)
        | Command::SignalWithDigest { .. }
        | Command::WorkflowWait(_)
        | Command::SendMessage(_) => STEPS_TO_SAVE,
        Command::Restart(_) => STEPS_TO_FORGET,
        Command::MarkAttempt(_, AttemptMark::Forget(names)) => STEPS_TO_SAVE + names.len() / 10,
        Command::Proceed(proceed) => {
            let changed = proceed.report.as_ref().map(|report| report.changed.len());
            // Each changed name is compared with all saved ones.
            changed.map_or(STEPS_TO_SAVE, |count| STEPS_TO_FORGET + count * STEPS_TO_SAVE)
        }
        Command::Restricted(restricted) if visits_all_parents(&restricted.command) => BATCH_STEPS,
        Command::Restricted(restricted) => steps(&restricted.command),
        Command::FireSchedule(fire) => fire.times.len().max(1),
        Command::EvictFinishedJobs(eviction) => {
            usize::try_from(eviction.max_jobs).unwrap_or(usize::MAX)
        }
    }
}

/// Whether a command that is restricted to some queues must check that no parent has children in
/// other queues.
fn visits_all_parents(command: &Command) -> bool {
    let action = match command {
        Command::Operate(operation) => &operation.action,
        Command::OperateIf(operation, _) => &operation.action,
        _ => return false,
    };
    matches!(action, Action::PurgeQueue(_) | Action::DeleteQueue(_))
}

fn steps_of_action(action: &Action) -> usize {
    match action {
        Action::RetryJobs(RetryJobs { limit, .. })
        | Action::DiscardJobs(DiscardJobs { limit, .. }) => {
            usize::try_from(*limit).unwrap_or(usize::MAX)
        }
        Action::Bulk(bulk) => bulk.jobs.len().max(1),
        Action::EraseArchived(erase) => erase.jobs.len().max(1),
        Action::ConfigureQueue(configure) | Action::ConfigureQueueWithPeriod(configure, _)
            if configure.shares.max_leased != Patch::Keep =>
        {
            STEPS_TO_LIMIT_SHARES
        }
        Action::RetryFrom { .. } => STEPS_TO_FORGET,
        Action::RetryOnly { names, .. } => STEPS_TO_FORGET + names.len() * STEPS_TO_SAVE,
        _ => 1,
    }
}

/// A claim looks for each of its work types in each of its queues.
fn steps_to_claim(claim: &Claim) -> usize {
    let lookups = claim.queues.len().max(1) * claim.work_types.len().max(1);
    usize::try_from(claim.max).unwrap_or(usize::MAX).saturating_add(lookups / READS_PER_STEP)
}

#[cfg(test)]
mod tests {
    use state::{Add, Complete, NewJob};

    use super::*;
    use crate::node::samples;

    #[test]
    fn a_long_list_of_commands_is_cut_into_batches() {
        let jobs = |count: usize| (0..count).map(|n| samples::new_job(&format!("j{n}"))).collect();
        let commands = [900, 900, 900].map(|count| Command::Add(Add { jobs: jobs(count) }));
        let pieces = EncodedCommands::cut(&commands);
        assert_eq!(pieces.iter().map(|piece| piece.steps).collect::<Vec<_>>(), [1800, 900]);
        let claim = Claim { max: 1000, ..samples::claim("w", "r") };
        let mixed = [samples::heartbeat("j", 1), Command::Claim(claim)];
        let [piece] = &EncodedCommands::cut(&mixed)[..] else { panic!("they fit in one batch") };
        assert_eq!((piece.steps, piece.lane), (1001, PriorityLane::Claim));
        assert!(EncodedCommands::cut(&[]).is_empty());
    }

    // Situation: few jobs with very many dependencies each, and claims of few jobs that name very
    // many queues and work types. Claim: the look-ups count as steps, so such commands don't all go
    // into one entry.
    #[test]
    fn what_a_command_has_looked_up_counts_as_its_work() {
        let waiting =
            || NewJob { depends_on: vec![samples::id("other"); 999], ..samples::new_job("j") };
        let add = Command::Add(Add { jobs: vec![waiting()] });
        let Command::Complete(complete) = samples::complete("j", 1) else { panic!("it is one") };
        let complete = Command::Complete(Complete { follow_ups: vec![waiting()], ..complete });
        let pieces = EncodedCommands::cut(&[add.clone(), add, complete]);
        assert_eq!(pieces.iter().map(|piece| piece.steps).collect::<Vec<_>>(), [2000, 1001]);

        let queues = (0..100).map(|number| samples::queue(&format!("q{number}"))).collect();
        let work_types = (0..100).map(|number| samples::work_type(&format!("t{number}"))).collect();
        let wide = Command::Claim(Claim { queues, work_types, ..samples::claim("w", "r") });
        let narrow = Command::Claim(samples::claim("w", "r"));
        assert_eq!([narrow, wide].map(|claim| EncodedCommands::one(&claim).steps), [1, 201]);
    }

    #[test]
    fn the_dependencies_of_ending_jobs_count_as_steps_but_not_as_bytes() {
        let commands = vec![samples::complete("j", 1); 3];
        let pieces = EncodedCommands::cut_with(&commands, &[999, 999, 9]);
        let [full, last] = &pieces[..] else { panic!("only two fit in one batch") };
        assert_eq!((full.steps, full.clone().with_short_texts().steps), (2000, 2000));
        assert_eq!(last.max_growth_bytes(), EncodedCommands::one(&commands[0]).max_growth_bytes());
    }

    #[test]
    fn a_peers_commands_are_read_before_they_are_logged() {
        let good = codec::encode_command(&samples::add("a"));
        assert_eq!(
            EncodedCommands::received(std::slice::from_ref(&good)).unwrap().lane,
            PriorityLane::Add
        );
        assert!(
            EncodedCommands::received(&[good, Bytes::from_static(b"\xff\xff\xff\xff")]).is_err()
        );
    }
}
