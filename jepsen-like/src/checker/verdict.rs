//! Verdicts and findings of checkers.

use std::{collections::BTreeMap, fmt, sync::Arc};

use crate::history::Event;

/// A promise of `guarantees.md`, by its id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Promise {
    /// An acknowledged add is never lost.
    S1,
    /// Nothing comes out that was not put in.
    S2,
    /// Adding again under the same id gives the same job, once.
    S3,
    /// A job is recorded as completed at most once.
    S4,
    /// Tokens strictly grow, and none is issued twice.
    S5,
    /// Once a newer grant exists, nothing new succeeds under the older token.
    S6,
    /// Two workers never hold a valid lease on one job.
    S7,
    /// A lease is not taken before its time.
    S8,
    /// A delayed job is not handed out early.
    S9,
    /// Attempts are counted exactly, within their bound, and not before the backoff.
    S10,
    /// A claim returns the first job that is ready for it, and a group has one leased at a time.
    S11,
    /// Every operation and read on a job is linearizable, and revisions respect real time.
    S12,
    /// A job ends in one terminal state and stays there until a retry.
    S13,
    /// At every revision the counts add up.
    S14,
    /// After an acknowledged cancel, pause or purge no later claim returns the job.
    S15,
    /// Equal applied index means equal state on every replica.
    S16,
    /// One leader a term; nothing durable goes back.
    S17,
    /// No panic, no unexpected exit.
    S18,
    /// A downstream store that checks the token sees no stale write.
    S19,
    /// A job that waits for others is handed out after them, also once it was retried.
    S20,
    /// Each time of a schedule has exactly one job.
    S21,
    /// A job that waits for capacity gets it, and a job with a maximum run time is taken back in time.
    S22,
    /// No node accepts an access token that was revoked.
    S23,
    /// No node loses a call from the audit.
    S24,
    /// No accepted request stops a server or keeps it from starting.
    S25,
    /// An add with `unique` creates a job only if its mode finds none, and its repeat changes nothing.
    S27,
    /// No grant exceeds the limits of its share, or falls into its pause.
    S28,
    /// A message sent through the SQS API is delivered until it is deleted, and the messages of a group in order.
    S31,
    /// An acknowledged save or message stays as it is, and a former lease holder never saves.
    S32,
    /// A job that was lost twice in a row backs off, and a worker never holds two such jobs.
    S35,
    /// The group and the dependents of a cancelled job wait until its worker reports or its lease ends.
    S36,
    /// A leader that crashed is replaced.
    L1,
    /// A leader that hangs, or is cut off, is replaced.
    L2,
    /// A follower's loss stops nothing.
    L3,
    /// Through L1 and L2 the clients of the others see slow requests, and no errors.
    L4,
    /// A dead worker loses its jobs to a waiting one.
    L5,
    /// After heal, writes flow.
    L6,
    /// Nothing that leaves a majority stops it for good.
    L7,
    /// No job stays leased with no living holder.
    L8,
    /// A change of voters finishes.
    L9,
    /// Everything from before an upgrade is still there after it.
    U1,
    /// Everything begun before an upgrade can be ended after it.
    U2,
    /// No request fails while nodes are changed one after the other.
    U3,
    /// No node raises an alarm without a fault that causes it.
    A1,
}

impl Promise {
    /// The public wording of the promise.
    pub fn sentence(self) -> &'static str {
        match self {
            Self::S1 => "an acknowledged add is never lost",
            Self::S2 => "nothing comes out that was not put in",
            Self::S3 => "adding again under the same id gives the same job, once",
            Self::S4 => "a job is recorded as completed at most once",
            Self::S5 => "tokens strictly grow and none is issued twice",
            Self::S6 => "nothing new succeeds under an older token",
            Self::S7 => "a job has one holder at a time",
            Self::S8 => "a lease is not taken before its time",
            Self::S9 => "a delayed job is not handed out early",
            Self::S10 => "attempts are counted exactly and not before their time",
            Self::S11 => "a claim returns the first job that is ready for it",
            Self::S12 => "operations on a job are linearizable and revisions respect real time",
            Self::S13 => "a job ends once and stays so until a retry",
            Self::S14 => "the counts add up at every revision",
            Self::S15 => "a cancelled, paused or purged job is not handed out",
            Self::S16 => "replicas that applied the same are the same",
            Self::S17 => "a term has one leader, and nothing durable goes back",
            Self::S18 => "no node panics or ends by itself",
            Self::S19 => "a store that checks the token sees no stale write",
            Self::S20 => "a job is handed out after its dependencies",
            Self::S21 => "each time of a schedule has exactly one job",
            Self::S22 => "a job that waits for capacity gets it, and no job is held too long",
            Self::S23 => "no node accepts a revoked access token",
            Self::S24 => "no node loses a call from the audit",
            Self::S25 => "no accepted request stops a server, and a full cluster recovers",
            Self::S27 => "an add with a unique key creates a job only if its mode finds none",
            Self::S28 => "no grant exceeds the limits of its share or falls into its pause",
            Self::S31 => "a message of SQS arrives until it is deleted, and a group in order",
            Self::S32 => "saves and messages stay, and only the lease holder saves",
            Self::S35 => "a job that was lost twice backs off, and a worker holds only one",
            Self::S36 => "a group and dependents wait until a cancelled job has stopped",
            Self::L1 => "a leader that crashed is replaced: the time without a write",
            Self::L2 => "a leader that hangs or is cut off is replaced: the time without a write",
            Self::L3 => "the loss of another node stops nothing: the time without a write",
            Self::L4 => "while a leader is replaced no request of the others fails",
            Self::L5 => "another agent gets the job of a dead one",
            Self::L6 => "writes resume after healing: the time without one",
            Self::L7 => "a majority never stands still: the time without a write",
            Self::L8 => "no job stays leased without a holder",
            Self::L9 => "a change of voters succeeds",
            Self::U1 => "everything from before the upgrade is still there",
            Self::U2 => "work from before the upgrade can be ended after it",
            Self::U3 => "no request fails while nodes are changed",
            Self::A1 => "no node raises a false alarm",
        }
    }
}

/// The verdict on a promise.
#[derive(Debug, Clone, PartialEq)]
pub enum Verdict {
    /// It was tested and held.
    Valid,
    /// It was broken.
    Violated(Witness),
    /// Nothing is proved either way.
    Unknown {
        /// Why.
        why: String,
    },
}

/// The proof that a promise was broken.
#[derive(Debug, Clone, PartialEq)]
pub struct Witness {
    /// The fewest events that show it, in order.
    pub events: Vec<Event>,
    /// The violation in words.
    pub sentence: String,
}

/// The counts of a checker. A name that was never counted is absent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counts(BTreeMap<&'static str, u64>);

impl Counts {
    /// Adds one.
    pub fn add(&mut self, name: &'static str) {
        *self.0.entry(name).or_default() += 1;
    }

    /// Sets a count.
    pub fn set(&mut self, name: &'static str, count: u64) {
        self.0.insert(name, count);
    }

    /// All of them, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.0.iter().map(|(name, count)| (*name, *count))
    }

    /// The count.
    pub fn get(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (place, (name, count)) in self.0.iter().enumerate() {
            let comma = if place == 0 { "" } else { ", " };
            write!(f, "{comma}{count} {}", name.replace('_', " "))?;
        }
        Ok(())
    }
}

/// The result of a checker.
#[derive(Debug, Clone, PartialEq)]
pub struct CheckerResult {
    /// The promise.
    pub promise: Promise,
    /// The verdict.
    pub verdict: Verdict,
    /// The counts.
    pub counts: Counts,
}

impl CheckerResult {
    /// Turns valid into unknown when there is a doubt about the whole run.
    #[must_use]
    pub fn doubted(mut self, doubt: Option<&str>) -> Self {
        if let (Verdict::Valid, Some(doubt)) = (&self.verdict, doubt) {
            self.verdict = Verdict::Unknown { why: doubt.to_owned() };
        }
        self
    }
}

impl fmt::Display for CheckerResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let promise = self.promise;
        match &self.verdict {
            Verdict::Valid => write!(f, "{promise:<3?} valid     {}", promise.sentence())?,
            Verdict::Violated(witness) => {
                write!(f, "{promise:<3?} violated  {}: {}", promise.sentence(), witness.sentence)?;
            }
            Verdict::Unknown { why } => {
                write!(f, "{promise:<3?} unknown   {}: {why}", promise.sentence())?;
            }
        }
        if self.counts.0.is_empty() { Ok(()) } else { write!(f, " ({})", self.counts) }
    }
}

/// The state of a running checker: its counts, and the first proof of a violation. It becomes a [`CheckerResult`].
#[derive(Debug, Default)]
pub(crate) struct CheckerResultBuilder {
    pub(crate) counts: Counts,
    first: Option<Witness>,
}

impl CheckerResultBuilder {
    /// Notes a violation; only the first keeps its witness.
    pub(crate) fn violate(&mut self, events: &[&Arc<Event>], sentence: String) {
        self.counts.add("violations");
        self.first.get_or_insert_with(|| {
            let mut events: Vec<Event> = events.iter().map(|event| Event::clone(event)).collect();
            events.sort_by_key(|event| event.i);
            events.dedup_by_key(|event| event.i);
            Witness { events, sentence }
        });
    }

    /// Whether there is a violation.
    pub(crate) const fn is_violated(&self) -> bool {
        self.first.is_some()
    }

    /// Returns the finding. `untested` is the reason why nothing was proved, if so.
    pub(crate) fn close(self, promise: Promise, untested: Option<String>) -> CheckerResult {
        let verdict = match (self.first, untested) {
            (Some(witness), _) => Verdict::Violated(witness),
            (None, Some(why)) => Verdict::Unknown { why },
            (None, None) => Verdict::Valid,
        };
        CheckerResult { promise, verdict, counts: self.counts }
    }
}
