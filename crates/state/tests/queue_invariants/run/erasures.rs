//! Plays discards as a server with an archive does, and checks that nothing is left of an erased job (S38).

use state::*;

use super::Run;
use crate::{
    calls,
    expectations::{Fact, Invariant::ErasedDataIsGone},
    features::Feature,
    history::JobAction,
};

impl Run {
    /// Discards a job in the state, and then in the archive. Returns whether either had it.
    pub(super) fn discard(&mut self, position: usize) -> bool {
        let id = self.users.jobs[position].add.job.id.clone();
        let number = self.number_of(&id);
        let was_archived = self.is_archived(&id);

        let mut is_done = self.operate(Action::DiscardJob(id.clone()));
        if self.state.version() < 10 {
            return is_done;
        }
        if let Some(number) = number.filter(|_| was_archived) {
            let parent = self.users.jobs[position].child_of;
            let parent = parent.map(|(parent, _)| self.users.jobs[parent].add.job.id.clone());
            let jobs = vec![ArchivedJob { number, id: id.clone(), parent }];
            let erase = EraseArchived { filter_text: id.as_str().into(), jobs };
            is_done = self.operate(Action::EraseArchived(Box::new(erase)));
        }

        if let Some(number) = number.filter(|_| is_done) {
            self.users.jobs[position].facts.insert(Fact::Erased);
            self.users.jobs[position].effects.insert(Feature::Erase);
            let holds =
                self.state.erased().contains(number) && self.is_archived(&id) == was_archived;
            self.users.require_of(position, ErasedDataIsGone, holds, "stays in the archives");
            self.search_snapshot(position);
        }
        is_done
    }

    pub(super) fn discard_finished(&mut self, position: usize) {
        let jobs = &self.users.jobs;
        let finished = (0..jobs.len()).filter(|job| jobs[*job].state.is_terminal());
        if let Some(position) = finished.cycle().nth(position) {
            self.on_job(position, JobAction::Discard);
        }
    }

    /// Discards every finished job. Children come before their parents, which have their rows.
    pub(super) fn discard_all(&mut self) {
        for position in (0..self.users.jobs.len()).rev() {
            self.discard(position);
        }
    }

    fn is_archived(&self, id: &JobId) -> bool {
        self.archive.iter().any(|job| job.id == *id)
    }

    fn number_of(&self, id: &JobId) -> Option<JobNumber> {
        if let Some(JobOrTombstone::Job(job)) = self.state.job(id) {
            return Some(job.number);
        }
        self.archive.iter().find(|job| job.id == *id).map(|job| job.number)
    }

    /// Searches the bytes of a snapshot for what was written into a job. A schedule keeps its own copy of the payload.
    fn search_snapshot(&mut self, position: usize) {
        let job = &self.users.jobs[position];
        let image = self.state.freeze();
        let records = image.records().filter(|record| !matches!(record, Record::Schedule(_)));
        let bytes: Vec<u8> =
            records.flat_map(|record| bincode::serialize(&record).unwrap()).collect();
        let text = String::from_utf8_lossy(&bytes);

        let serials = [calls::serial_of(&job.add.job.payload), job.serial];
        let kinds = ["payload", "result", "error"];
        let marks = kinds.iter().flat_map(|kind| serials.map(|serial| calls::mark(kind, serial)));
        let values = job.saved.iter().filter_map(|saved| saved.value.as_ref());
        let values = values.chain(job.messages.iter().map(|message| &message.value));
        let mut written = marks.chain(values.map(ToString::to_string));
        let mut left = written.find(|part| text.contains(part));

        let mut stored = image.stored_payloads();
        if stored.any(|stored| {
            job.add.job.payload.bytes.inline_bytes().is_some_and(|bytes| stored.is_of(bytes))
        }) {
            left = Some("its stored payload".into());
        }
        let what = format!("has left {left:?} in a snapshot");
        self.users.require_of(position, ErasedDataIsGone, left.is_none(), &what);
    }
}
