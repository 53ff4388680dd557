//! Interns the values that many jobs share: keeps one copy of each for as long as a job uses it.

use std::{borrow::Borrow, collections::BTreeMap, sync::Arc};

use crate::read::weight::{EstimateFootprint, StateFootprint};

/// The different values that jobs have. Derived from the jobs; rebuilt at load.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Interner<T> {
    /// Each value with its copy and the number of its jobs. A map's key can't be read while its value is changed.
    by_value: BTreeMap<Arc<T>, (Arc<T>, u64)>,
    size: StateFootprint,
    /// The bytes in a snapshot if each job had its own record of its value.
    unshared_bytes: usize,
}

impl<T: Ord + EstimateFootprint> Interner<T> {
    /// Returns the copy of this value, for one more job.
    pub(crate) fn share(&mut self, value: impl Borrow<T> + Into<Arc<T>>) -> Arc<T> {
        let size = value.borrow().weigh();
        self.unshared_bytes += size.snapshot;
        if let Some((copy, jobs)) = self.by_value.get_mut(value.borrow()) {
            *jobs += 1;
            return Arc::clone(copy);
        }
        let copy = value.into();
        self.size += size;
        self.by_value.insert(Arc::clone(&copy), (Arc::clone(&copy), 1));
        copy
    }

    /// Records that a job no longer has this value.
    pub(crate) fn release(&mut self, value: &T) {
        let Some((_, jobs)) = self.by_value.get_mut(value) else { return };
        let size = value.weigh();
        self.unshared_bytes -= size.snapshot;
        *jobs -= 1;
        if *jobs == 0 {
            self.size -= size;
            self.by_value.remove(value);
        }
    }

    /// The number of different values.
    pub(crate) fn len(&self) -> usize {
        self.by_value.len()
    }

    /// The size of one copy of each value.
    pub(crate) fn size(&self) -> StateFootprint {
        self.size
    }

    pub(crate) fn unshared_bytes(&self) -> usize {
        self.unshared_bytes
    }
}

impl<T> Default for Interner<T> {
    fn default() -> Self {
        Self { by_value: BTreeMap::new(), size: StateFootprint::default(), unshared_bytes: 0 }
    }
}
