//! A completed job in one block of memory. Servers keep each finished job for its retention, so at a high rate these jobs are
//! most of the state. As a [`Job`], each would take five allocations and twice the memory.
//!
//! This form exists only in memory. The rules and snapshots get an equal [`Job`] back.

use std::sync::Arc;

use bytes::{Buf as _, BufMut, Bytes};
use thin_vec::thin_vec;

use crate::{
    AttemptEnd, ClockMs, Job, JobId, JobNumber, PayloadBytes, RequestId, Rev, StoredPayload, Token,
    WallMs,
    model::{
        attributes::SharedAttributes,
        job::{
            Attempt, AttemptFlags, AttemptOutcome, EndState, JobEnd, OptionalFields, Phase,
            WorkerOutput,
        },
        tags::{self, Tags},
        worker_id::WorkerId,
    },
};

/// The most bytes of names, tags, result and payload in a packed job. Every read copies them, and a larger job would save little.
const TEXT_BYTES_MAX: usize = 1024;
/// The most bytes of the numbers and lengths around them.
const NUMBER_BYTES_MAX: usize = 128;

/// A job that was completed at its first attempt, and has no optional field except tags and a result.
#[derive(Clone)]
pub(crate) struct PackedJob {
    pub(crate) attributes: Arc<SharedAttributes>,
    /// Shared, because an edit during a snapshot copies the job's neighbours too.
    bytes: Arc<[u8]>,
}

/// The parts of a job that can be packed.
pub(crate) struct PackableJob<'job> {
    job: &'job Job,
    attempt: &'job Attempt,
    end: JobEnd,
    tags: &'job str,
    result: &'job [u8],
}

impl<'job> PackableJob<'job> {
    /// `None` if the packed form can't hold all of the job.
    #[inline]
    pub(crate) fn from_job(job: &'job Job) -> Option<Self> {
        match job.phase {
            Phase::Ended(
                end @ JobEnd { end_state: EndState::Completed, run_at: WallMs(0), .. },
            ) => Self::from_completed(job, end),
            _ => None,
        }
    }

    fn from_completed(job: &'job Job, end: JobEnd) -> Option<Self> {
        let [attempt] = &job.attempts[..] else { return None };
        let is_first = attempt.number == 1 && job.attempts_used == 1 && job.attempts_lost == 0;
        let outcome = AttemptOutcome::without_error(AttemptEnd::Completed, end.at);
        if !is_first || attempt.ended.as_ref() != Some(&outcome) {
            return None;
        }

        let (tags, result) = match job.optional_fields.as_deref() {
            Some(extras) => tags_and_result(extras)?,
            None => ("", &[][..]),
        };
        let packable = Self { job, attempt, end, tags, result };
        (packable.text_bytes() <= TEXT_BYTES_MAX).then_some(packable)
    }

    /// The bytes of the names, tags, result and payload.
    pub(crate) fn text_bytes(&self) -> usize {
        self.texts().iter().map(|text| text.len()).sum()
    }

    fn texts(&self) -> [&'job [u8]; 6] {
        [
            self.job.id.as_str().as_bytes(),
            self.attempt.worker.stored_text().as_bytes(),
            self.attempt.request_id.as_str().as_bytes(),
            self.tags.as_bytes(),
            self.result,
            self.job.payload.inline_bytes().map_or(&[], |payload| payload),
        ]
    }

    pub(crate) fn pack(&self) -> PackedJob {
        let Self { job, attempt, end, .. } = self;
        let mut buffer = [0; NUMBER_BYTES_MAX + TEXT_BYTES_MAX];
        let mut free = &mut buffer[..];

        free.put_u8(job.payload.stored().is_some().into());
        if let Some(stored) = job.payload.stored() {
            put_number(&mut free, stored.rev.0);
            free.put_u32_le(stored.len);
            free.put_u64_le(stored.hash);
        }

        put_number(&mut free, job.added_at.0);
        free.put_u64_le(job.content_hash);
        free.put_u64_le(attempt.claim_hash);
        free.put_u8(attempt.flags.0);
        put_number(&mut free, attempt.token.0);
        put_number(&mut free, attempt.claimed_at.0.wrapping_sub(job.added_at.0));
        put_number(&mut free, end.at.0.wrapping_sub(attempt.claimed_at.0));
        put_number(&mut free, end.reap_at.0);

        for text in self.texts() {
            put_text(&mut free, text);
        }

        let free_bytes = free.len();
        let bytes = buffer[..buffer.len() - free_bytes].into();
        let packed = PackedJob { attributes: Arc::clone(&job.attributes), bytes };
        debug_assert_eq!(packed.unpack(job.number), **job);
        packed
    }
}

/// `None` if there are other fields, or if an empty text couldn't stand for an absent one.
fn tags_and_result(extras: &OptionalFields) -> Option<(&str, &[u8])> {
    let OptionalFields {
        tags,
        expires_at: None,
        relations: None,
        output,
        conditions: None,
        edits,
        waiting_since: WallMs(0),
    } = extras
    else {
        return None;
    };
    if !edits.is_empty() || tags.is_none() && output.is_none() {
        return None;
    }

    let tags = match tags {
        Some(Tags(text)) if text.is_empty() => return None,
        Some(Tags(text)) => text,
        None => "",
    };
    match output.as_deref() {
        None => Some((tags, &[])),
        Some(WorkerOutput {
            progress: None,
            result: Some(result),
            follow_ups,
            failure: None,
            holds: None,
        }) if follow_ups.is_empty() && !result.is_empty() => Some((tags, result)),
        Some(_) => None,
    }
}

impl PackedJob {
    /// The job's payload, if it is stored outside the state.
    pub(crate) fn stored_payload(&self) -> Option<StoredPayload> {
        take_stored_payload(&mut &self.bytes[..])
    }

    pub(crate) fn added_at(&self) -> WallMs {
        let rest = &mut &self.bytes[..];
        take_stored_payload(rest);
        WallMs(take_number(rest))
    }

    /// The value of a tag. Unlike [`PackedJob::unpack`], this allocates nothing.
    pub(crate) fn tag(&self, name: &str) -> Option<&str> {
        tags::value_in(as_str(self.fields().tags), name)
    }

    pub(crate) fn unpack(&self, number: JobNumber) -> Job {
        let fields = self.fields();

        let attempt = Attempt {
            number: 1,
            token: fields.token,
            worker: WorkerId(as_str(fields.worker).into()),
            request_id: RequestId(as_str(fields.request_id).into()),
            claim_hash: fields.claim_hash,
            claimed_at: fields.claimed_at,
            flags: fields.flags,
            ended: Some(AttemptOutcome::without_error(AttemptEnd::Completed, fields.ended_at)),
        };
        let end = JobEnd {
            end_state: EndState::Completed,
            at: fields.ended_at,
            reap_at: fields.reap_at,
            run_at: WallMs(0),
        };
        let payload = match fields.stored_payload {
            Some(stored) => PayloadBytes::Stored(stored),
            None => PayloadBytes::Here(Bytes::copy_from_slice(fields.payload)),
        };
        let mut job = Job {
            number,
            id: JobId(as_str(fields.id).into()),
            content_hash: fields.content_hash,
            attributes: Arc::clone(&self.attributes),
            payload,
            attempts_used: 1,
            attempts_lost: 0,
            added_at: fields.added_at,
            phase: Phase::Ended(end),
            attempts: thin_vec![attempt],
            optional_fields: None,
        };

        if !fields.tags.is_empty() {
            job.optional_fields.get_or_insert_default().tags =
                Some(Tags(as_str(fields.tags).into()));
        }
        if !fields.result.is_empty() {
            job.output_mut().result = Some(Bytes::copy_from_slice(fields.result));
        }
        job
    }

    fn fields(&self) -> PackedFields<'_> {
        let rest = &mut &self.bytes[..];
        let stored_payload = take_stored_payload(rest);

        let added_at = WallMs(take_number(rest));
        let content_hash = rest.get_u64_le();
        let claim_hash = rest.get_u64_le();
        let flags = AttemptFlags(rest.get_u8());
        let token = Token(take_number(rest));
        let claimed_at = WallMs(added_at.0.wrapping_add(take_number(rest)));
        let ended_at = WallMs(claimed_at.0.wrapping_add(take_number(rest)));
        let reap_at = ClockMs(take_number(rest));

        PackedFields {
            stored_payload,
            added_at,
            content_hash,
            claim_hash,
            flags,
            token,
            claimed_at,
            ended_at,
            reap_at,
            id: take_text(rest),
            worker: take_text(rest),
            request_id: take_text(rest),
            tags: take_text(rest),
            result: take_text(rest),
            payload: take_text(rest),
        }
    }
}

/// The fields of a packed job, in their order. Absent texts are empty.
struct PackedFields<'job> {
    stored_payload: Option<StoredPayload>,
    added_at: WallMs,
    content_hash: u64,
    claim_hash: u64,
    flags: AttemptFlags,
    token: Token,
    claimed_at: WallMs,
    ended_at: WallMs,
    reap_at: ClockMs,
    id: &'job [u8],
    worker: &'job [u8],
    request_id: &'job [u8],
    tags: &'job [u8],
    result: &'job [u8],
    payload: &'job [u8],
}

fn take_stored_payload(rest: &mut &[u8]) -> Option<StoredPayload> {
    let is_stored = rest.get_u8() == 1;
    is_stored.then(|| StoredPayload {
        rev: Rev(take_number(rest)),
        len: rest.get_u32_le(),
        hash: rest.get_u64_le(),
    })
}

/// Writes the number of significant bytes, and then these bytes.
fn put_number(free: &mut impl BufMut, number: u64) {
    let len = 8 - number.leading_zeros().to_le_bytes()[0] / 8;
    free.put_u8(len);
    free.put_uint_le(number, len.into());
}

fn take_number(rest: &mut &[u8]) -> u64 {
    let len = rest.get_u8();
    rest.get_uint_le(len.into())
}

/// Writes the length in one byte, or after the byte 255 in two.
fn put_text(free: &mut impl BufMut, text: &[u8]) {
    match u8::try_from(text.len()) {
        Ok(len) if len < u8::MAX => free.put_u8(len),
        _ => {
            free.put_u8(u8::MAX);
            free.put_u16_le(text.len().try_into().expect("it is within `TEXT_BYTES_MAX`"));
        }
    }
    free.put_slice(text);
}

fn take_text<'bytes>(rest: &mut &'bytes [u8]) -> &'bytes [u8] {
    let len = match rest.get_u8() {
        u8::MAX => rest.get_u16_le(),
        len => len.into(),
    };
    rest.split_off(..usize::from(len)).expect("`pack` wrote as many bytes")
}

fn as_str(text: &[u8]) -> &str {
    str::from_utf8(text).expect("`pack` wrote a string")
}

#[cfg(test)]
mod tests;
