//! Attributes that many jobs share, such as queue and type. Jobs with equal attributes share one copy, because the attributes
//! would take most of a job's memory.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use serde::{Deserialize, Serialize};

use crate::{
    Backoff, Job, JobNumber, NAME_DEFAULT, QueueName, State, StoredPayload, WorkType,
    index::interner::Interner,
};

/// How many different attributes a snapshot numbers. With more, it has some of them several times.
const KEPT_MAX: usize = 10_000;

/// Attributes that many jobs share. Opaque to other crates.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SharedAttributes {
    pub(crate) queue: QueueName,
    pub(crate) work_type: WorkType,
    /// The media type of the payload.
    pub(crate) content_type: Arc<str>,
    pub(crate) priority: u8,
    pub(crate) lease_ms: u64,
    pub(crate) max_attempts: u32,
    pub(crate) backoff: Backoff,
    /// Whether the job's group and its tag `schedule` count only in its own queue. The kind of a snapshot's record says it.
    #[serde(skip)]
    pub(crate) is_local: bool,
    /// `None` if the job has no marks. A snapshot stores them beside the attributes.
    #[serde(skip)]
    pub(crate) marks: Option<Box<JobMarks>>,
}

/// Facts about a job that the rules record since log version 7. Many jobs have equal marks, so they take no memory per job.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct JobMarks {
    /// The first queue that gave up on the job and moved it to a dead-letter queue.
    pub(crate) dead_letter_of: Option<QueueName>,
    /// Whether a user has moved this finished dead letter. It still counts as failed, until a retry removes the mark.
    pub(crate) is_moved_out: bool,
    /// The maximum age from which the job's deadline was computed, ms.
    pub(crate) max_age_ms: Option<u64>,
    /// Whether a `replace` has brought a newer payload for the job's key.
    pub(crate) is_superseded: bool,
}

impl JobMarks {
    /// The marks as attributes store them.
    pub(crate) fn into_stored(self) -> Option<Box<Self>> {
        (self != Self::default()).then(|| Box::new(self))
    }
}

impl Job {
    #[inline]
    pub(crate) fn marks(&self) -> &JobMarks {
        static NONE: JobMarks = JobMarks {
            dead_letter_of: None,
            is_moved_out: false,
            max_age_ms: None,
            is_superseded: false,
        };
        self.attributes.marks.as_deref().unwrap_or(&NONE)
    }
}

impl State {
    /// Edits the marks of a job. A group's lines depend on `dead_letter_of`, so only a move changes it for a job in a line.
    pub(crate) fn mark(&mut self, number: JobNumber, edit: impl FnOnce(&mut JobMarks)) {
        let job = self.jobs.get(number).expect("callers mark only jobs of the state");
        let mut marks = job.marks().clone();
        edit(&mut marks);
        if marks == *job.marks() {
            return;
        }
        self.indexes.uniques.follow(&job, job.stage(), None);
        let marked = SharedAttributes {
            marks: marks.into_stored(),
            ..SharedAttributes::clone(&job.attributes)
        };
        self.attributes.release(&job.attributes);
        let attributes = self.attributes.share(marked);
        self.edit_deadline(number, |job| job.attributes = attributes);
        let job = self.jobs.get(number).expect("the job was just marked");
        self.indexes.uniques.follow(&job, None, job.stage());
    }
}

impl SharedAttributes {
    /// A placeholder for a job that was just read from a snapshot, until the job is added to the state.
    pub(crate) fn none() -> Arc<Self> {
        static NONE: LazyLock<Arc<SharedAttributes>> = LazyLock::new(|| {
            const IS_A_NAME: &str = "the constant is a name";
            Arc::new(SharedAttributes {
                queue: QueueName::parse(NAME_DEFAULT).expect(IS_A_NAME),
                work_type: WorkType::parse(NAME_DEFAULT).expect(IS_A_NAME),
                content_type: "".into(),
                priority: 0,
                lease_ms: 0,
                max_attempts: 0,
                backoff: Backoff::default(),
                is_local: false,
                marks: None,
            })
        });
        Arc::clone(&NONE)
    }
}

impl Interner<SharedAttributes> {
    /// An upper bound of the records of attributes in a snapshot, bytes. With too many different ones, any job may get its own.
    pub(crate) fn snapshot_bytes(&self) -> usize {
        if self.len() <= KEPT_MAX { self.size().snapshot } else { self.unshared_bytes() }
    }
}

/// The attributes that were written to a snapshot, each with the number that its jobs refer to. The numbers start again when
/// there are too many.
#[derive(Debug, Default)]
pub(crate) struct SnapshotAttributeIds(BTreeMap<Arc<SharedAttributes>, u32>);

impl SnapshotAttributeIds {
    /// The number of these attributes, and whether they must be written now.
    pub(crate) fn number_of(&mut self, attributes: &Arc<SharedAttributes>) -> (u32, bool) {
        if let Some(number) = self.0.get(attributes) {
            return (*number, false);
        }
        if self.0.len() >= KEPT_MAX {
            self.0.clear();
        }
        let number = u32::try_from(self.0.len()).expect("the map has at most KEPT_MAX entries");
        self.0.insert(Arc::clone(attributes), number);
        (number, true)
    }
}

/// The records of a snapshot that later records refer to.
#[derive(Debug, Default)]
pub(crate) struct RestoreContext {
    /// The attributes, in the order of their numbers.
    attributes: Vec<Arc<SharedAttributes>>,
    /// The payload of the next job, if it is stored outside the state.
    pub(crate) stored_payload: Option<StoredPayload>,
    /// The previous job.
    pub(crate) job: Option<Arc<Job>>,
}

impl RestoreContext {
    pub(crate) fn push(&mut self, attributes: Arc<SharedAttributes>) {
        if self.attributes.len() >= KEPT_MAX {
            self.attributes.clear();
        }
        self.attributes.push(attributes);
    }

    pub(crate) fn get(&self, number: u32) -> Option<&Arc<SharedAttributes>> {
        self.attributes.get(number as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attributes(queue: &str) -> SharedAttributes {
        SharedAttributes {
            queue: QueueName::parse(queue).unwrap(),
            work_type: WorkType::parse("t").unwrap(),
            content_type: "a/b".into(),
            priority: 50,
            lease_ms: 1,
            max_attempts: 1,
            backoff: Backoff::default(),
            is_local: false,
            marks: None,
        }
    }

    #[test]
    fn equal_attributes_share_one_copy_until_the_last_job_leaves() {
        let mut copies = Interner::<SharedAttributes>::default();
        let first = copies.share(attributes("a"));
        assert!(Arc::ptr_eq(&first, &copies.share(attributes("a"))));
        assert!(!Arc::ptr_eq(&first, &copies.share(attributes("b"))));
        for (queue, left) in [("a", 2), ("b", 1), ("a", 0)] {
            copies.release(&attributes(queue));
            assert_eq!(copies.len(), left);
        }
        assert_eq!(copies, Interner::default());
    }

    #[test]
    fn any_number_of_terms_is_read_as_it_was_written() {
        let (mut written, mut read) = (SnapshotAttributeIds::default(), RestoreContext::default());
        let names = (0..3 * KEPT_MAX).map(|number| format!("q{}", number * 7 % (KEPT_MAX + 9)));
        for name in names {
            let attributes = Arc::new(attributes(&name));
            let (number, is_new) = written.number_of(&attributes);
            if is_new {
                read.push(Arc::clone(&attributes));
            }
            assert_eq!(read.get(number), Some(&attributes));
        }
    }
}
