//! The hints about the jobs of a request, on their way to its response.

use state::{GroupName, JobView, Needs, ShareName};
use wire::AddRequest;

use super::command;

/// What a response may have to say about a job of its request.
#[derive(Debug, Default)]
pub(crate) struct JobHint {
    /// A probable mistake that parsing has found.
    pub(crate) text: Option<String>,
    /// Only for a unique job that names any of them.
    pub(crate) options: Option<Box<UnmergedOptions>>,
}

/// The options of an add that a merge drops, and that change how a job runs.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct UnmergedOptions {
    share: Option<ShareName>,
    group: Option<GroupName>,
    needs: Needs,
    max_attempts: Option<u32>,
}

impl JobHint {
    pub(crate) fn from_job(job: &AddRequest) -> Self {
        let options = job.unique.as_ref().map(|_| UnmergedOptions {
            share: job.share.clone(),
            group: job.group.clone(),
            needs: job.needs.clone().into_iter().map(command::need).collect(),
            max_attempts: job.max_attempts,
        });
        Self {
            text: job.hint.clone(),
            options: options
                .filter(|unmerged_options| *unmerged_options != UnmergedOptions::default())
                .map(Box::new),
        }
    }
}

impl UnmergedOptions {
    /// The hint for an add that was merged into this job, if the job has other options.
    pub(crate) fn hint(&self, job: &JobView) -> Option<String> {
        let options = [
            ("`share`", self.share.is_some() && self.share != job.conditions.share),
            ("`group`", self.group.is_some() && self.group != job.group),
            ("`needs`", !self.needs.is_empty() && self.needs != job.conditions.needs),
            (
                "`max_attempts`",
                self.max_attempts.is_some_and(|max_attempts| max_attempts != job.max_attempts),
            ),
        ];
        let others: Vec<_> =
            options.into_iter().filter_map(|(name, differs)| differs.then_some(name)).collect();
        (!others.is_empty()).then(|| {
            format!("The add was merged into a job that keeps its own {}. To keep such jobs apart, put the difference into `unique`.", others.join(" and "))
        })
    }
}
