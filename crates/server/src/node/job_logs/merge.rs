//! Merges the nodes' copies of a job's output by offset. It needs no clock, and finds each gap to the byte.

use std::{collections::BTreeMap, ops::Range};

use state::Token;

use crate::node::log_store::{LogFragment, StoredLog, union};

/// The most output in one page, bytes.
const PAGE_BYTES: u64 = 1 << 20;

/// The part of the output at which a page begins.
#[derive(Debug, Clone, Copy)]
pub(crate) enum PageStart {
    /// This offset of the first attempt.
    Offset(u64),
    /// This many stored bytes before the end.
    Tail(u64),
}

/// A part of a job's output.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct LogPage {
    /// The texts, each with its token and offset.
    pub(crate) pieces: Vec<(Token, u64, String)>,
    pub(crate) gaps: Vec<(Token, Range<u64>)>,
    /// The token and offset at which the output continues.
    pub(crate) next: Option<(Token, u64)>,
}

/// The output of each attempt, as far as any copy has it.
pub(super) fn merged<'a>(copies: impl Iterator<Item = &'a StoredLog>) -> Vec<StoredLog> {
    let mut logs = BTreeMap::new();
    for copy in copies {
        let log = logs.entry(copy.header.token).or_insert_with(|| copy.clone());
        log.ranges = union(log.ranges.iter().chain(&copy.ranges).cloned());
        log.end = log.end.max(copy.end);
    }
    logs.into_values().collect()
}

/// The ranges of the attempts' output that one page covers, with their gaps.
#[derive(Debug)]
pub(super) struct PagePlan {
    pub(super) windows: Vec<(Token, Range<u64>)>,
    /// Whether the last window ends before its attempt's output does.
    is_cut: bool,
    /// The next attempt with output.
    later: Option<Token>,
}

impl PagePlan {
    /// Plans a page of all attempts in `logs`, or of `only` one.
    pub(super) fn new(logs: &[StoredLog], only: Option<Token>, start: PageStart) -> Self {
        let is_wanted = |token: Token| only.is_none_or(|only| only == token);
        let ranges = logs.iter().filter(|log| is_wanted(log.header.token));
        let ranges =
            ranges.flat_map(|log| log.ranges.iter().map(|range| (log.header.token, range)));
        let (first, offset) = match start {
            PageStart::Offset(offset) => (only.unwrap_or(Token(0)), offset),
            PageStart::Tail(mut bytes) => {
                let start = ranges.clone().rev().find_map(|(token, range)| {
                    let start =
                        (range.end - range.start > bytes).then(|| (token, range.end - bytes));
                    bytes = bytes.saturating_sub(range.end - range.start);
                    start
                });
                start.unwrap_or((Token(0), 0))
            }
        };
        let (mut windows, mut left, mut is_cut) =
            (Vec::<(Token, Range<u64>)>::new(), PAGE_BYTES, false);
        for (token, range) in ranges.filter(|(token, _)| *token >= first) {
            let from = if token == first { offset } else { 0 };
            let start = range.start.max(from);
            if start >= range.end {
                continue;
            }
            let end = range.end.min(start.saturating_add(left));
            match windows.last_mut().filter(|(last, _)| *last == token) {
                Some((_, window)) => window.end = end,
                None => windows.push((token, from..end)),
            }
            (left, is_cut) = (left - (end - start), end < range.end);
            if is_cut {
                break;
            }
        }
        let later = only.and_then(|only| {
            logs.iter().map(|stored_log| stored_log.header.token).find(|token| *token > only)
        });
        Self { windows, is_cut, later }
    }

    /// Joins the fragments that were read for the windows.
    pub(super) fn assemble(self, mut fragments: Vec<LogFragment>) -> LogPage {
        fragments.sort_by_key(|fragment| (fragment.token, fragment.offset));
        let mut page = LogPage { next: self.later.map(|token| (token, 0)), ..LogPage::default() };
        for (index, (token, window)) in self.windows.iter().enumerate() {
            let own =
                &fragments[fragments.partition_point(|log_fragment| log_fragment.token < *token)..];
            let mut runs =
                runs(own.iter().take_while(|log_fragment| log_fragment.token == *token), window);
            let (mut at, mut end) = (window.start, window.end);
            // A page neither begins nor ends inside a character.
            if let Some((offset, bytes)) = runs.first_mut().filter(|run| run.0 == at && at > 0) {
                let inside =
                    bytes.iter().take(3).take_while(|byte| is_continuation(**byte)).count();
                bytes.drain(..inside);
                at += inside as u64;
                *offset = at;
            }
            if self.is_cut && index + 1 == self.windows.len() {
                if let Some((_, bytes)) =
                    runs.last_mut().filter(|run| run.0 + run.1.len() as u64 == end)
                {
                    let incomplete = incomplete_len(bytes);
                    bytes.truncate(bytes.len() - incomplete);
                    end -= incomplete as u64;
                }
                page.next = Some((*token, end));
            }
            for (offset, bytes) in runs.into_iter().filter(|(_, bytes)| !bytes.is_empty()) {
                page.gaps.extend((at < offset).then_some((*token, at..offset)));
                at = offset + bytes.len() as u64;
                page.pieces.push((*token, offset, text_of(&bytes)));
            }
            page.gaps.extend((at < end).then_some((*token, at..end)));
        }
        page
    }
}

/// The parts of `needed` that `stored` has, and the other parts. Both arguments are in ascending order.
pub(super) fn split(needed: &[Range<u64>], stored: &[Range<u64>]) -> [Vec<Range<u64>>; 2] {
    let (mut found, mut missing) = (Vec::new(), Vec::new());
    for range in needed {
        let mut at = range.start;
        let overlapping = &stored[stored.partition_point(|stored| stored.end <= range.start)..];
        for part in overlapping.iter().take_while(|part| part.start < range.end) {
            missing.extend((at < part.start).then_some(at..part.start));
            found.push(at.max(part.start)..range.end.min(part.end));
            at = part.end;
        }
        missing.extend((at < range.end).then_some(at..range.end));
    }
    [found, missing]
}

/// The contiguous runs of sorted fragments within a window, each with its offset.
fn runs<'a>(
    fragments: impl Iterator<Item = &'a LogFragment>,
    window: &Range<u64>,
) -> Vec<(u64, Vec<u8>)> {
    let (mut runs, mut at) = (Vec::<(u64, Vec<u8>)>::new(), window.start);
    for LogFragment { offset, bytes, .. } in fragments {
        let index = |at: u64| usize::try_from(at.saturating_sub(*offset)).unwrap_or(usize::MAX);
        let part = bytes.get(index(at)..index(window.end).min(bytes.len()));
        let Some(part) = part.filter(|part| !part.is_empty()) else { continue };
        match runs.last_mut().filter(|_| *offset <= at) {
            Some((_, run)) => run.extend_from_slice(part),
            None => runs.push((at.max(*offset), part.to_vec())),
        }
        at = at.max(*offset) + part.len() as u64;
    }
    runs
}

const fn is_continuation(byte: u8) -> bool {
    byte & 0xc0 == 0x80
}

/// The length of an incomplete character at the end of these bytes.
fn incomplete_len(bytes: &[u8]) -> usize {
    let is_incomplete = |length: &usize| {
        let error = str::from_utf8(&bytes[bytes.len() - length..]).err();
        error.is_some_and(|error| error.valid_up_to() == 0 && error.error_len().is_none())
    };
    (1..=bytes.len().min(3)).find(is_incomplete).unwrap_or(0)
}

/// Replaces each byte that isn't UTF-8 with `?`, which keeps the offsets. A gap may cut a character.
fn text_of(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| '?'));
    }
    text
}

#[cfg(test)]
mod tests;
