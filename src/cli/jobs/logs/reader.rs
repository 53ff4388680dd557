//! Reads a job's stored output in order, each byte once, while more of it arrives.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use quorate_client::{Client, ClientError, is_terminal};
use state::{JobId, JobState, Token};
use tokio::time::Instant;
use wire::{LogAttempt, LogGap, LogPiece, LogPosition, LogsQuery, LogsResponse};

use super::{ARRIVAL_INTERVAL, LogsArgs, outlasting_outages, printer::LogPrinter};
use crate::cli::base::Failure;

/// How long a gap may still be filled: workers send the newest output first, and a server may be restarting.
const GAP_TIMEOUT: Duration = Duration::from_secs(3);
/// The bytes in which `--tail` looks for its lines first.
const FIRST_TAIL_BYTES: u64 = 64 << 10;

pub(super) struct LogReader<'a> {
    client: &'a Client,
    id: &'a JobId,
    /// The last response.
    page: LogsResponse,
    /// Whether `page` wasn't printed yet.
    is_fresh: bool,
    /// Whether the reader follows the job. Otherwise it waits for output only until the deadline.
    follows: bool,
    deadline: Instant,
    /// Earlier attempts are left out.
    first: Token,
    /// Later output is left out.
    limit: Option<LogPosition>,
    /// How far each attempt's output is printed.
    printed: BTreeMap<Token, u64>,
    /// When a gap first held up the output, and where the stored output ended then.
    holdups: VecDeque<(Instant, LogPosition)>,
}

impl<'a> LogReader<'a> {
    /// Finds the beginning: that of the `last` attempt, or that of the last `tail` lines.
    pub(super) async fn open(client: &'a Client, args: &'a LogsArgs) -> Result<Self, ClientError> {
        let &LogsArgs { work_id: ref id, follow: follows, last, tail, .. } = args;
        let is_all = !last && tail.is_none();
        let query = LogsQuery { tail_bytes: (!is_all).then_some(0), ..LogsQuery::default() };
        let mut page = client.logs(id, query).await?.value;
        // The last lines of an attempt that has just ended may be on their way.
        let deadline = Instant::now() + GAP_TIMEOUT;
        while tail.is_some()
            && page.attempts.last().is_some_and(is_arriving)
            && Instant::now() < deadline
        {
            tokio::time::sleep(ARRIVAL_INTERVAL).await;
            page = client.logs(id, query).await?.value;
        }
        let latest = page.attempts.last().map(|attempt| attempt.token).filter(|_| last);
        let mut start = LogPosition { token: latest.unwrap_or(Token(0)), offset: 0 };
        let mut limit = None;
        if let Some(lines) = tail {
            let [first, end] = tail_range(client, id, latest, lines).await?;
            (start, limit) = (first.unwrap_or(start), end.filter(|_| !follows));
        }
        let printed = [(start.token, start.offset)].into();
        Ok(Self {
            client,
            id,
            page,
            is_fresh: is_all,
            follows,
            deadline,
            first: start.token,
            limit,
            printed,
            holdups: VecDeque::new(),
        })
    }

    pub(super) fn listing(&self) -> &LogsResponse {
        &self.page
    }

    pub(super) fn has_output(&self) -> bool {
        self.printed.values().any(|offset| *offset > 0)
            || self.attempts().any(|log_attempt| log_attempt.bytes > 0)
    }

    pub(super) fn is_unfinished(&self) -> bool {
        self.page.state.is_some_and(|state| !is_terminal(state))
    }

    /// The job's state and its latest claim.
    pub(super) fn stage(&self) -> (Option<JobState>, Option<Token>) {
        (self.page.state, self.page.attempts.last().map(|attempt| attempt.token))
    }

    /// Prints the output that is there now. Returns whether it stopped for output that should arrive in a moment.
    pub(super) async fn read(&mut self, printer: &mut LogPrinter) -> Result<bool, Failure> {
        // A job that prints fast must not keep this running.
        let mut ends = BTreeMap::new();
        loop {
            let mut position = None;
            if !std::mem::take(&mut self.is_fresh) {
                position = self.unread(&ends).or_else(|| self.latest());
                let query = position.map_or_else(LogsQuery::default, LogsQuery::from);
                let read = || self.client.logs(self.id, query);
                self.page = outlasting_outages(self.follows, read).await?.value;
                self.cut_at_limit();
            }
            for attempt in &self.page.attempts {
                ends.entry(attempt.token).or_insert(attempt.bytes);
            }
            if self.print(printer)? {
                return Ok(true);
            }
            // The rest of a cut character is in no page.
            if let Some(stuck) =
                position.filter(|log_position| Some(*log_position) == self.unread(&ends))
            {
                self.printed.insert(stuck.token, stuck.offset + 1);
            }
            if self.unread(&ends).is_none() || printer.is_closed() {
                return Ok(false);
            }
        }
    }

    fn cut_at_limit(&mut self) {
        let Some(limit) = self.limit else { return };
        let end = |token: Token| match token.cmp(&limit.token) {
            Ordering::Less => u64::MAX,
            Ordering::Equal => limit.offset,
            Ordering::Greater => 0,
        };
        for attempt in &mut self.page.attempts {
            attempt.bytes = attempt.bytes.min(end(attempt.token));
        }
        self.page.gaps.retain(|gap| gap.offset < end(gap.token));
        self.page.pieces.retain_mut(|LogPiece { token, offset, text }| {
            let bytes = usize::try_from(end(*token).saturating_sub(*offset)).unwrap_or(usize::MAX);
            text.truncate(text.floor_char_boundary(bytes));
            !text.is_empty()
        });
    }

    fn attempts(&self) -> impl DoubleEndedIterator<Item = &LogAttempt> {
        self.page.attempts.iter().filter(|attempt| attempt.token >= self.first)
    }

    fn position(&self, token: Token) -> LogPosition {
        LogPosition { token, offset: self.printed.get(&token).copied().unwrap_or(0) }
    }

    /// The first stored output that isn't printed, before these ends.
    fn unread(&self, ends: &BTreeMap<Token, u64>) -> Option<LogPosition> {
        self.attempts().find_map(|LogAttempt { token, bytes, .. }| {
            let end = ends.get(token).map_or(*bytes, |end| *bytes.min(end));
            Some(self.position(*token)).filter(|position| position.offset < end)
        })
    }

    /// The position at which new output is expected.
    fn latest(&self) -> Option<LogPosition> {
        let attempt = self.attempts().find(|attempt| attempt.live).or(self.attempts().next_back());
        attempt.map(|attempt| self.position(attempt.token))
    }

    /// Prints what continues the output in the last response. Returns whether it stopped for output that is on its way.
    fn print(&mut self, printer: &mut LogPrinter) -> Result<bool, Failure> {
        let (pieces, gaps) =
            (std::mem::take(&mut self.page.pieces), std::mem::take(&mut self.page.gaps));
        for attempt in self.attempts().cloned().collect::<Vec<_>>() {
            let token = attempt.token;
            let texts = pieces
                .iter()
                .filter(|log_piece| log_piece.token == token)
                .map(|log_piece| (log_piece.offset, Ok(log_piece)));
            let mut parts: Vec<(u64, Result<&LogPiece, &LogGap>)> = texts
                .chain(
                    gaps.iter()
                        .filter(|log_gap| log_gap.token == token)
                        .map(|log_gap| (log_gap.offset, Err(log_gap))),
                )
                .collect();
            parts.sort_by_key(|(offset, _)| *offset);
            let is_new = !self.printed.contains_key(&token);
            if !parts.is_empty() || is_new && self.has_output() && !self.waits_for(&attempt) {
                printer.attempt(&attempt)?;
                self.printed.entry(token).or_insert(0);
            }
            for (offset, part) in parts {
                let bytes = match part {
                    Ok(piece) => printer.text(&piece.text).map(|()| piece.text.len() as u64)?,
                    Err(gap) if self.may_fill(&attempt, gap) => return Ok(true),
                    Err(gap) => printer.gap(*gap).map(|()| gap.bytes)?,
                };
                self.printed.insert(token, offset + bytes);
            }
            if self.position(token).offset < attempt.bytes {
                return Ok(false);
            }
            if self.waits_for(&attempt) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn waits_for(&self, attempt: &LogAttempt) -> bool {
        is_arriving(attempt) && (self.follows || Instant::now() < self.deadline)
    }

    /// Whether to wait for the output of a gap. Each gap gets [`GAP_TIMEOUT`] from the time when later output was first seen.
    fn may_fill(&mut self, attempt: &LogAttempt, gap: &LogGap) -> bool {
        let may_come = attempt.live || !self.page.unreachable.is_empty();
        if !(self.waits_for(attempt) || self.follows && may_come) {
            return false;
        }
        let end = LogPosition { token: attempt.token, offset: attempt.bytes };
        self.holdups.retain(|(_, end)| end.token == gap.token && end.offset > gap.offset);
        self.holdups.push_back((Instant::now(), end));
        self.holdups.front().is_some_and(|(since, _)| since.elapsed() < GAP_TIMEOUT)
    }
}

/// Whether an attempt has ended, and its worker may still be sending output.
fn is_arriving(attempt: &LogAttempt) -> bool {
    attempt.live && attempt.end.is_some()
}

/// The beginning and the end of the last `lines` lines of all attempts, or of `only` one. The beginning is `None` if there are no
/// more lines than that.
async fn tail_range(
    client: &Client,
    id: &JobId,
    only: Option<Token>,
    lines: usize,
) -> Result<[Option<LogPosition>; 2], ClientError> {
    let mut tail_bytes = FIRST_TAIL_BYTES;
    loop {
        let mut query = Some(LogsQuery { token: only, offset: None, tail_bytes: Some(tail_bytes) });
        // The ends of the last lines. The first of them is where the wanted lines begin.
        let (mut ends, mut bytes) = (VecDeque::new(), 0);
        while let Some(next) = query {
            let page = client.logs(id, next).await?.value;
            for LogPiece { token, offset, text } in &page.pieces {
                let piece_end = LogPosition { token: *token, offset: offset + text.len() as u64 };
                let is_continued = page.next == Some(piece_end);
                let mut end = LogPosition { token: *token, offset: *offset };
                for line in text.split_inclusive('\n') {
                    end.offset += line.len() as u64;
                    ends.extend((line.ends_with('\n') || !is_continued).then_some(end));
                    if ends.len() > lines.saturating_add(1) {
                        ends.pop_front();
                    }
                }
                bytes += text.len() as u64;
            }
            query = page
                .next
                .filter(|next| only.is_none_or(|only| next.token == only))
                .map(LogsQuery::from);
        }
        // A read may skip three bytes of a character.
        if ends.len() > lines || bytes + 3 < tail_bytes {
            return Ok([
                ends.front().copied().filter(|_| ends.len() > lines),
                ends.back().copied(),
            ]);
        }
        tail_bytes *= 16;
    }
}
