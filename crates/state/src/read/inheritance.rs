//! What children take from their parent: its share and its tags. The node fills them in before it proposes a page, so the page's
//! size includes them.

use crate::{
    AddWithConditions, Conditions, JobId, ShareName, State, TAGS_MAX, UNIQUE_TAG,
    jobs::content::is_trace_tag, queues::schedules, state::FoundJobOrTombstone,
};

/// The start of the tags that describe one job to the rules or the clients.
const OWN_PREFIX: &str = "quorate.";
/// The longest name or value that is inherited, bytes. Only the attributes of SQS messages are longer.
const TEXT_BYTES_MAX: usize = 256;
/// The most bytes that one page inherits. A page with more is cut, and the worker sends the rest again.
const PAGE_BYTES_MAX: usize = 3 << 20;

/// The share and the tags that a job passes on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Inheritance {
    share: Option<ShareName>,
    tags: Vec<(String, String)>,
}

impl State {
    /// What the children of this job inherit. Nothing if the job is unknown.
    pub fn inheritance(&self, parent: &JobId) -> Inheritance {
        let Some(FoundJobOrTombstone::Job(job)) = self.find(parent) else {
            return Inheritance::default();
        };
        let tags = job.tags().into_iter().flat_map(crate::Tags::iter);
        let tags = tags.filter(|(name, value)| is_inherited(name, value));
        Inheritance {
            share: job.share().cloned(),
            tags: tags.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        }
    }
}

fn is_inherited(name: &str, value: &str) -> bool {
    let is_own = name.starts_with(OWN_PREFIX) || [UNIQUE_TAG, schedules::TAG].contains(&name);
    !is_own && !is_trace_tag(name) && name.len().max(value.len()) <= TEXT_BYTES_MAX
}

impl Inheritance {
    /// Gives children the share and the tags that they don't set themselves, as far as they have room for tags.
    pub fn apply_to(&self, children: &mut AddWithConditions) {
        let tag_bytes: usize = self.tags.iter().map(|(name, value)| name.len() + value.len()).sum();
        let bytes = tag_bytes + self.share.as_ref().map_or(0, |share| share.as_str().len());
        let Some(fitting) = PAGE_BYTES_MAX.checked_div(bytes) else { return };
        children.jobs.truncate(fitting);
        children.conditions.truncate(fitting);

        for child in &mut children.jobs {
            for (name, value) in &self.tags {
                // One more tag names the parent.
                if child.tags.len() + 1 < TAGS_MAX && !child.tags.contains_key(name) {
                    child.tags.insert(name.clone(), value.clone());
                }
            }
        }

        if let Some(share) = &self.share {
            children.conditions.resize(children.jobs.len(), Conditions::default());
            for conditions in &mut children.conditions {
                conditions.share.get_or_insert_with(|| share.clone());
            }
        }
    }
}
