//! The output of one attempt that no server has stored yet.

use std::{collections::VecDeque, time::Duration};

use state::{JobId, Token};
use tokio::time::Instant;
use wire::LogItem;

use crate::worker::{
    secrets::{Secrets, StreamMasker},
    terminal::PlainText,
};

/// The most unsent output, bytes. Older output is lost, and readers see a gap.
const BYTES_MAX: usize = 4 << 20;
/// How much a running command may send per tick, bytes.
const BYTES_PER_TICK: usize = 256 << 10;
/// Up to this much unsent output goes before that of noisier commands, bytes. It isn't split to fill a request.
const SMALL_BYTES: usize = 16 << 10;
/// About what a buffer takes beside its text, bytes.
const OVERHEAD_BYTES: usize = 1 << 10;
/// The pause after a server has dropped a piece. It doubles with each further drop, five times.
const BACKOFF: Duration = Duration::from_millis(250);

pub(super) struct LogBuffer {
    job: JobId,
    token: Token,
    /// The command's stdout and stderr, until they end. Secrets are masked again, because removing colours can join their parts.
    sources: [Option<(PlainText, StreamMasker)>; 2],
    /// UTF-8, which begins at `offset` of the whole output.
    unsent: VecDeque<u8>,
    offset: u64,
    ended_at: Option<Instant>,
    /// Whether a server knows where the output ends.
    is_end_stored: bool,
    /// Whether the servers refuse this attempt's output for good.
    is_abandoned: bool,
    /// What a running command may still send in this tick, bytes.
    allowance: usize,
    sent_at: Option<Instant>,
    /// How many pieces in a row were dropped.
    drops: u32,
}

impl LogBuffer {
    pub(super) fn new(job: JobId, token: Token, secrets: &Secrets) -> Self {
        Self {
            job,
            token,
            sources: [(); 2].map(|()| Some((PlainText::default(), secrets.mask_for_storing()))),
            unsent: VecDeque::new(),
            offset: 0,
            ended_at: None,
            is_end_stored: false,
            is_abandoned: false,
            allowance: 0,
            sent_at: None,
            drops: 0,
        }
    }

    /// Takes what the command has printed to one of its sources.
    pub(super) fn take(&mut self, source: usize, printed: &[u8]) {
        let text = self.sources[source]
            .as_mut()
            .map(|(plain, mask)| mask.take(plain.take(printed).as_bytes()));
        self.push(&text.unwrap_or_default());
    }

    /// Takes the unfinished lines, and renews the allowance.
    pub(super) fn tick(&mut self) {
        let sources = self.sources.iter_mut().flatten();
        let text: Vec<u8> =
            sources.flat_map(|(plain, mask)| mask.take(plain.flush().as_bytes())).collect();
        self.push(&text);
        self.allowance = BYTES_PER_TICK;
    }

    /// Ends a source. Returns whether that ended the output.
    pub(super) fn end(&mut self, source: usize) -> bool {
        let text = self.sources[source]
            .take()
            .map(|(plain, mut mask)| [mask.take(plain.end().as_bytes()), mask.rest()].concat());
        self.push(&text.unwrap_or_default());
        if self.sources.iter().all(Option::is_none) {
            self.ended_at = Some(Instant::now());
        }
        self.ended_at.is_some()
    }

    fn push(&mut self, masked: &[u8]) {
        if masked.is_empty() || self.is_abandoned {
            return;
        }
        self.forget_until(
            self.boundary_from((self.unsent.len() + masked.len()).saturating_sub(BYTES_MAX)),
        );
        self.unsent.extend(masked);
    }

    /// Removes this many bytes from the beginning.
    fn forget_until(&mut self, index: usize) {
        self.unsent.drain(..index);
        self.offset += index as u64;
    }

    /// The first position from `index` on at which a character begins, or the end.
    fn boundary_from(&self, index: usize) -> usize {
        (index..self.unsent.len()).find(|at| self.is_boundary(*at)).unwrap_or(self.unsent.len())
    }

    fn is_boundary(&self, index: usize) -> bool {
        self.unsent.get(index).is_none_or(|byte| byte & 0xc0 != 0x80)
    }

    /// The next piece to send, of at most `bytes_max`. After the command's end, the newest output goes first, because it has
    /// the cause of a failure.
    pub(super) fn next_item(&mut self, bytes_max: usize) -> Option<LogItem> {
        let (length, has_ended) = (self.unsent.len(), self.ended_at.is_some());
        let bytes_max = if has_ended { bytes_max } else { bytes_max.min(self.allowance) };
        let is_waiting = self.retry_at().is_some_and(|at| at > Instant::now());
        if is_waiting
            || self.is_done()
            || bytes_max < length.min(SMALL_BYTES)
            || length == 0 && !has_ended
        {
            return None;
        }
        let range = if has_ended {
            self.boundary_from(length.saturating_sub(bytes_max))..length
        } else {
            0..(0..=length.min(bytes_max)).rfind(|at| self.is_boundary(*at)).unwrap_or(0)
        };
        // Output that comes later waits for the next tick, so that it shares a request.
        self.allowance =
            if range.end == length { 0 } else { self.allowance.saturating_sub(range.len()) };
        self.sent_at = Some(Instant::now());
        let (offset, text) = (self.offset + range.start as u64, self.unsent.range(range).copied());
        Some(LogItem {
            work_id: self.job.clone(),
            token: self.token,
            offset,
            text: String::from_utf8(text.collect()).ok()?,
            last: has_ended && !self.is_end_stored,
        })
    }

    /// Removes a piece that a server has stored.
    pub(super) fn on_stored(&mut self, item: &LogItem) {
        let index = |offset: u64| {
            let index = usize::try_from(offset.saturating_sub(self.offset));
            index.unwrap_or(usize::MAX).min(self.unsent.len())
        };
        match (index(item.offset), index(item.offset + item.text.len() as u64)) {
            (0, end) => self.forget_until(end),
            (start, _) => self.unsent.truncate(start),
        }
        self.is_end_stored |= item.last;
        self.drops = 0;
    }

    pub(super) fn on_dropped(&mut self) {
        self.drops = self.drops.saturating_add(1);
    }

    pub(super) fn abandon(&mut self) {
        (self.is_abandoned, self.unsent) = (true, VecDeque::new());
    }

    /// The time before which nothing is sent, because a server has dropped the last piece.
    pub(super) fn retry_at(&self) -> Option<Instant> {
        Some(self.sent_at? + BACKOFF * (1 << self.drops.checked_sub(1)?.min(5)))
    }

    pub(super) fn drops(&self) -> u32 {
        self.drops
    }

    /// The order in which buffers fill a request: short output and last lines first, and then in turns.
    pub(super) fn send_priority(&self) -> (bool, Option<Instant>) {
        let is_urgent =
            self.unsent.len() <= SMALL_BYTES || self.ended_at.is_some() && !self.is_end_stored;
        (!is_urgent, self.sent_at)
    }

    pub(super) fn ended_at(&self) -> Option<Instant> {
        self.ended_at
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.unsent.capacity() + OVERHEAD_BYTES
    }

    /// Whether nothing more will be sent.
    pub(super) fn is_done(&self) -> bool {
        let is_sent = self.unsent.is_empty() && (self.is_end_stored || self.offset == 0);
        self.is_abandoned || self.ended_at.is_some() && is_sent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn buffer() -> LogBuffer {
        let secrets = Secrets::new(vec!["secret".to_owned()], None);
        LogBuffer::new(JobId::parse("j").unwrap(), Token(1), &secrets)
    }

    /// Sends all that may be sent now.
    fn sent(buffer: &mut LogBuffer) -> Vec<LogItem> {
        let next = || buffer.next_item(100_000).inspect(|item| buffer.on_stored(item));
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn a_fast_command_sends_256_kib_per_tick_and_its_newest_4_mib_at_the_end() {
        let (mut buffer, line) = (buffer(), "é".repeat(499) + "x\n");
        (0..1000).for_each(|_| buffer.take(0, line.as_bytes()));
        buffer.tick();
        let first = sent(&mut buffer);
        let bytes = |items: &[LogItem]| items.iter().map(|item| item.text.len()).sum::<usize>();
        assert!(
            first[0].offset == 0 && (BYTES_PER_TICK - 1..=BYTES_PER_TICK).contains(&bytes(&first))
        );
        (0..9000).for_each(|_| buffer.take(0, line.as_bytes()));
        buffer.take(1, b"the cause");
        assert!(!buffer.end(0) && buffer.end(1));
        let rest = sent(&mut buffer);
        assert!(rest[0].last && rest[0].text.ends_with("x\nthe cause") && !rest[1].last);
        assert_eq!(rest[0].offset + rest[0].text.len() as u64, 10_000_009);
        assert!(
            rest.windows(2)
                .all(|pair| pair[1].offset + pair[1].text.len() as u64 == pair[0].offset)
        );
        assert!(bytes(&rest).abs_diff(BYTES_MAX) < 4 && buffer.is_done());
    }

    #[test]
    fn a_secret_is_masked_across_ticks_and_colours() {
        let mut buffer = buffer();
        let mut text = String::new();
        for printed in ["a sec", "ret and a \x1b[31msec\x1b[0mret, sec"] {
            buffer.take(0, printed.as_bytes());
            buffer.tick();
            text.extend(sent(&mut buffer).into_iter().map(|item| item.text));
        }
        _ = (buffer.end(0), buffer.end(1));
        text.extend(sent(&mut buffer).into_iter().map(|item| item.text));
        assert_eq!(text, "a *** and a ***, sec");
    }

    #[test]
    fn a_secret_is_masked_although_the_other_source_interrupts_it() {
        let mut buffer = buffer();
        for (source, printed) in [(0, "sec"), (1, "warning\n"), (0, "ret\n")] {
            buffer.take(source, printed.as_bytes());
            buffer.tick();
        }
        assert_eq!(sent(&mut buffer)[0].text, "warning\n***\n");
    }

    #[tokio::test(start_paused = true)]
    async fn a_dropped_piece_is_sent_again_after_a_pause() {
        let mut buffer = buffer();
        buffer.take(0, b"x\n");
        _ = (buffer.end(0), buffer.end(1));
        let item = buffer.next_item(100);
        buffer.on_dropped();
        assert_eq!(buffer.next_item(100), None);
        tokio::time::advance(BACKOFF).await;
        assert!(item.is_some() && buffer.next_item(100) == item);
    }

    #[test]
    fn a_silent_command_sends_nothing() {
        let mut buffer = buffer();
        buffer.tick();
        assert!(
            !buffer.end(0) && buffer.end(1) && buffer.is_done() && sent(&mut buffer).is_empty()
        );
    }
}
