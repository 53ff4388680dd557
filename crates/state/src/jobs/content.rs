//! Decides whether an add with a known id repeats the first add, by a hash of its content.

use crate::{
    Conditions, JobId, NewJob, State, Tags, Version, model::chain, state::FoundJobOrTombstone,
};

/// The tags that carry trace context. Since version 7 they aren't content, because a repeat may come from another trace.
const TRACE_TAGS: [&str; 4] = ["traceparent", "tracestate", "baggage", "sentry-trace"];

pub(crate) fn is_trace_tag(name: &str) -> bool {
    TRACE_TAGS.contains(&name)
}

/// Hashes a job as if it had the trace tags of `other` instead of its own.
fn hash_with_trace_of(other: Option<&Tags>, job: &NewJob, conditions: Option<&Conditions>) -> u64 {
    let mut job = job.clone();
    job.tags.retain(|name, _| !is_trace_tag(name));
    let trace = other.into_iter().flat_map(Tags::iter).filter(|(name, _)| is_trace_tag(name));
    job.tags.extend(trace.map(|(name, value)| (name.to_owned(), value.to_owned())));
    chain::content_hash(&job, conditions)
}

impl State {
    /// The hash to store for a job that is added now.
    #[inline]
    pub(crate) fn content_hash(&self, job: &NewJob, conditions: Option<&Conditions>) -> u64 {
        if !job.tags.is_empty()
            && self.version >= Version::SEVENTH
            && job.tags.keys().any(|name| is_trace_tag(name))
        {
            return hash_with_trace_of(None, job, conditions);
        }
        chain::content_hash(job, conditions)
    }

    /// Whether `known` is the hash of this job. A hash from before version 7 covers trace tags: those of an exact repeat, and
    /// those that the stored job still has.
    pub(crate) fn has_content(
        &self,
        known: u64,
        job: &NewJob,
        conditions: Option<&Conditions>,
    ) -> bool {
        known == self.content_hash(job, conditions)
            || self.version >= Version::SEVENTH
                && (known == chain::content_hash(job, conditions)
                    || matches!(self.find_anywhere(&job.id), Some(FoundJobOrTombstone::Job(stored))
                        if known == hash_with_trace_of(stored.tags(), job, conditions)))
    }

    /// The hash of the add that took this id. `None` if the id is free.
    #[inline]
    pub(crate) fn content_hash_of(&self, id: &JobId) -> Option<u64> {
        if let Some(merged) = self.merged_add(id) {
            return Some(merged.content_hash);
        }
        Some(match self.find_or_moved(id)? {
            FoundJobOrTombstone::Job(job) if self.has_reusable_id(&job) => return None,
            FoundJobOrTombstone::Job(job) => job.content_hash,
            FoundJobOrTombstone::Tombstone(_, tombstone) => tombstone.content_hash,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Command,
        state::tests::{Fixture, job},
    };

    #[test]
    fn repeats_ignore_exactly_the_trace_tags_from_version_7_on() {
        for name in ["traceparent", "tracestate", "baggage", "sentry-trace", "Traceparent", "b3"] {
            let traced = |id, value: &str| NewJob {
                tags: [(name.to_owned(), value.to_owned())].into(),
                ..job(id)
            };
            let mut fixture = Fixture::new();
            fixture.run(Command::SwitchVersion(Version::SIXTH)).unwrap();
            fixture.add(traced("gone", "1")).unwrap();
            let grant = fixture.claim();
            fixture.complete(&grant).unwrap();
            fixture.pass(fixture.state.limits.retention_ms + 1);
            fixture.add(traced("old", "1")).unwrap();
            assert!(fixture.add(traced("old", "2")).is_err());
            fixture.run(Command::SwitchVersion(Version::SEVENTH)).unwrap();
            fixture.add(traced("new", "1")).unwrap();
            let rev = fixture.rev();
            fixture.add(traced("gone", "1")).unwrap();
            for id in ["old", "new"] {
                let is_ignored = !["Traceparent", "b3"].contains(&name);
                fixture.add(traced(id, "1")).unwrap();
                assert_eq!(fixture.add(traced(id, "2")).is_ok(), is_ignored, "{name} of {id}");
                assert_eq!(fixture.add(job(id)).is_ok(), is_ignored, "{name} of {id}");
                assert!(fixture.add(NewJob { priority: 1, ..traced(id, "1") }).is_err());
            }
            assert_eq!(fixture.rev(), rev);
        }
    }
}
