//! Recognizes the Markdown code fence around jobs that were copied from a document or a chat.

/// Characters that make a line a row of a table.
const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];

/// The opening line of a code fence.
#[derive(Debug, Clone, Copy)]
pub(super) struct Fence {
    /// Its line, from 1.
    pub(super) line: u64,
    /// Whether text comes before it.
    pub(super) is_introduced: bool,
    /// The offset of the next line.
    pub(super) end: usize,
    /// A backtick or a tilde, and how often it is repeated.
    mark: char,
    length: usize,
}

impl Fence {
    /// Finds the fence at the beginning of a text. Only lines that can't be data may come before it.
    pub(super) fn opening(text: &str) -> Option<Self> {
        let (mut end, mut has_title, mut texts) = (0, false, 0);
        for (line, number) in text.split_inclusive('\n').zip(1..) {
            end += line.len();
            if let Some((mark, length)) = marks(line) {
                // In a table with one column, a title would be the header, and this line a cell.
                let next = text[end..].trim_start().lines().next().unwrap_or_default();
                let is_fence =
                    !has_title || next.contains(DELIMITERS) || next.starts_with(['{', '[']);
                return is_fence.then_some(Self {
                    line: number,
                    is_introduced: texts > 0,
                    end,
                    mark,
                    length,
                });
            }
            let line = line.trim();
            let is_introduction = line.is_empty() || line.ends_with(':');
            texts += usize::from(!line.is_empty());
            if texts > super::titles::TITLES_MAX
                || line.contains('"')
                || (!is_introduction && line.contains(DELIMITERS))
            {
                return None;
            }
            has_title |= !is_introduction;
        }
        None
    }

    /// Whether this line, without the spaces around it, closes the fence.
    pub(super) fn is_closed_by(self, line: &str) -> bool {
        line.len() >= self.length && line.chars().all(|sign| sign == self.mark)
    }
}

/// Whether a line opens or closes a fence.
pub(super) fn is_fence(line: &str) -> bool {
    marks(line).is_some()
}

/// The character and the length of a fence. The name of a language may follow it.
fn marks(line: &str) -> Option<(char, usize)> {
    let line = line.trim_start_matches('\u{feff}').trim();
    let mark = line.chars().next().filter(|sign| matches!(sign, '`' | '~'))?;
    let language = line.trim_start_matches(mark);
    let length = line.len() - language.len();
    let is_language = !language.contains(DELIMITERS) && !language.contains(['`', '\r', '{']);
    (length >= 3 && is_language).then_some((mark, length))
}
