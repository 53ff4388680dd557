//! The payloads that a response to a claim carries.

use state::{ClaimedJob, CommandReply, Grant, Outcome, PayloadBytes};

/// The most bytes of payloads and tags in one response; a single job may have more.
pub(crate) const RESPONSE_BYTES: usize = state::CLAIM_BYTES_MAX;

/// The approximate size of a granted job in a response, bytes.
pub(crate) fn response_bytes(grant: &Grant) -> usize {
    grant.payload.bytes.len()
        + grant.tags.bytes()
        + grant.share.0.as_ref().map_or(0, |share| share.as_str().len())
}

/// How many of a claim's jobs fit into one response. The first always does.
pub(crate) fn fitting(jobs: &[ClaimedJob]) -> usize {
    let mut bytes = 0;
    let fits = |job: &&ClaimedJob| {
        if let ClaimedJob::Granted(grant) = job {
            bytes += response_bytes(grant);
        }
        bytes <= RESPONSE_BYTES
    };
    jobs.iter().take_while(fits).count().max(1).min(jobs.len())
}

/// The payloads of the jobs that an outcome grants, as far as they fit into one response.
pub(crate) fn granted(outcome: &mut Outcome) -> impl Iterator<Item = &mut PayloadBytes> {
    let claimed = match &mut outcome.result {
        Ok(CommandReply::Claimed(claimed)) => claimed.as_mut_slice(),
        _ => &mut [],
    };
    let fitting = fitting(claimed);
    claimed[..fitting].iter_mut().filter_map(|claimed| match claimed {
        ClaimedJob::Granted(grant) => Some(&mut grant.payload.bytes),
        ClaimedJob::Lost { .. } => None,
    })
}
