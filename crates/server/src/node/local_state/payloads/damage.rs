//! Remembers the payloads that couldn't be read, until they are written anew or no job has them any more.

use std::{
    collections::{BTreeMap, BTreeSet},
    io, mem,
    sync::MutexGuard,
};

use bytes::Bytes;
use state::{Action, BulkAction, Command, Entry, JobId, Rev, StoredPayload};

use super::{PayloadStore, UNPOISONED, file::PayloadFile};

/// The known damage of a store.
#[derive(Debug, Default)]
pub(super) struct DamageRecord {
    payloads: BTreeMap<Rev, DamagedPayload>,
    /// The numbers of the files in which damage was found. They may have more.
    files: BTreeSet<u64>,
    /// Whether the files were emptied to free space for another state. Nothing is noted or repaired then.
    is_shed: bool,
}

/// A payload that couldn't be read.
#[derive(Debug)]
struct DamagedPayload {
    payload: StoredPayload,
    /// The job that has it, once no voter could send a good copy.
    job: Option<JobId>,
    /// The right bytes, if a client has sent them again.
    resent_bytes: Option<Bytes>,
}

/// The payloads that may be damaged.
#[derive(Debug)]
pub(crate) struct SuspectPayloads {
    /// The payloads that couldn't be read.
    pub(crate) revs: BTreeSet<Rev>,
    files: Vec<std::sync::Arc<PayloadFile>>,
}

impl SuspectPayloads {
    pub(crate) fn is_empty(&self) -> bool {
        self.revs.is_empty() && self.files.is_empty()
    }

    pub(crate) fn has(&self, payload: &StoredPayload) -> bool {
        self.revs.contains(&payload.rev) || self.files.iter().any(|file| file.has(payload))
    }
}

impl PayloadStore {
    pub(super) fn record_damage(
        &self,
        file: &PayloadFile,
        payload: &StoredPayload,
        error: &io::Error,
    ) {
        let mut damage = self.damage();
        if damage.is_shed || damage.payloads.contains_key(&payload.rev) {
            return;
        }
        if damage.payloads.is_empty() {
            tracing::warn!(path = %file.path().display(), %error, "cannot read a payload");
        }
        damage.payloads.insert(
            payload.rev,
            DamagedPayload { payload: *payload, job: None, resent_bytes: None },
        );
        drop(damage);
        self.suspect(file);
    }

    /// Has all payloads of a file checked soon.
    pub(super) fn suspect(&self, file: &PayloadFile) {
        self.damage().files.insert(file.number());
        self.folder.damaged.notify_one();
    }

    /// Returns the payloads to check now. A file is only returned once.
    pub(crate) fn take_suspects(&self) -> SuspectPayloads {
        let (revs, numbers) = {
            let mut damage = self.damage();
            (damage.payloads.keys().copied().collect(), mem::take(&mut damage.files))
        };
        let mut files = self.files().to_vec();
        files.retain(|file| numbers.contains(&file.number()));
        SuspectPayloads { revs, files }
    }

    /// Writes the right bytes of a damaged payload in its place, durably. Blocks on the disk.
    ///
    /// # Errors
    /// The disk's own errors. Unless only space is lacking, they end this node.
    pub(crate) fn repair(&self, payload: &StoredPayload, bytes: &[u8]) -> io::Result<()> {
        if self.damage().is_shed {
            return Err(io::ErrorKind::StorageFull.into());
        }
        for file in self.files().iter().filter(|file| file.has(payload)) {
            file.rewrite_payload(payload, bytes).inspect_err(|error| self.folder.fail(error))?;
        }
        self.forget_damage(payload.rev);
        Ok(())
    }

    /// Notes that this job's payload has no good copy. Returns whether that is new.
    pub(crate) fn record_unrepaired(&self, rev: Rev, job: &JobId) -> bool {
        let mut damage = self.damage();
        damage
            .payloads
            .get_mut(&rev)
            .is_some_and(|damaged_payload| damaged_payload.job.replace(job.clone()).is_none())
    }

    /// Forgets the damage of a payload that can be read again, or that no job has any more.
    pub(crate) fn forget_damage(&self, rev: Rev) {
        self.damage().payloads.remove(&rev);
    }

    /// The number of jobs whose payload has no good copy, and the first few of them.
    pub(crate) fn unrepaired(&self, most: usize) -> (usize, Vec<JobId>) {
        let damage = self.damage();
        let jobs = || damage.payloads.values().filter_map(|damaged| damaged.job.as_ref());
        (jobs().count(), jobs().take(most).cloned().collect())
    }

    /// Whether any payload is known to be damaged.
    pub(crate) fn has_damage(&self) -> bool {
        !self.damage().payloads.is_empty()
    }

    /// Empties all files, because a newer state is about to replace this one and the disk has no space for both. If this state goes on
    /// after all, its payloads are damaged, and are repaired like any others. Blocks on the disk.
    pub(crate) fn empty_files(&self) -> io::Result<()> {
        let mut last = self.last();
        last.sync().inspect_err(|error| self.folder.fail(error))?;
        last.file = None;
        *self.damage() = DamageRecord { is_shed: true, ..DamageRecord::default() };
        self.files().iter().try_for_each(|file| file.discard_contents())
    }

    /// Prepares for an entry. Keeps the bytes of damaged payloads that it brings again, because to the rules such a change changes
    /// nothing.
    pub(crate) fn before_entry(&self, entry: &Entry) {
        let mut damage = self.damage();
        if mem::take(&mut damage.is_shed) {
            damage.files = self.files().iter().map(|file| file.number()).collect();
            self.folder.damaged.notify_one();
        }
        if damage.payloads.is_empty() {
            return;
        }
        for bytes in entry.commands.iter().filter_map(changed_payload) {
            for damaged in damage
                .payloads
                .values_mut()
                .filter(|damaged_payload| damaged_payload.payload.is_of(bytes))
            {
                damaged.resent_bytes = Some(bytes.clone());
            }
            self.folder.damaged.notify_one();
        }
    }

    /// The right bytes of a damaged payload, if a client has sent them again.
    pub(crate) fn resent_bytes(&self, rev: Rev) -> Option<Bytes> {
        self.damage().payloads.get(&rev)?.resent_bytes.clone()
    }

    fn damage(&self) -> MutexGuard<'_, DamageRecord> {
        self.damage.lock().expect(UNPOISONED)
    }
}

/// The new payload in a command that changes jobs.
fn changed_payload(command: &Command) -> Option<&Bytes> {
    let change = match &command.operation()?.action {
        Action::ChangeJob(one) => &one.change,
        Action::Bulk(on) => match &on.action {
            BulkAction::Change(change) => change,
            BulkAction::Retry
            | BulkAction::RetryIgnoringDependencies
            | BulkAction::MoveBack
            | BulkAction::Cancel
            | BulkAction::Discard => return None,
        },
        _ => return None,
    };
    change.payload.as_ref()?.bytes.inline_bytes()
}
