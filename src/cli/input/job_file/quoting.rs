//! Tells whether a table could as well come from a program that writes no quotes around cells, such as PostgreSQL's `COPY`.

use super::{
    error::ImportError,
    layout::Layout,
    rows::{IF_UNQUOTED, Row, unescaped},
};

/// The evidence for other readings than a spreadsheet's.
#[derive(Default)]
pub(super) struct QuotingDoubts {
    /// The first line with a quote that swallows a line break and a separator.
    swallowing: Option<u64>,
    /// The first line with other quotes that a spreadsheet would hardly write, and the first with a backslash.
    odd_quotes: Option<u64>,
    backslash: Option<u64>,
    /// Whether some line is no whole row if quotes are text.
    requires_quotes: bool,
    /// Whether some backslash is no escape of `COPY`.
    has_plain_backslash: bool,
}

impl QuotingDoubts {
    pub(super) fn observe(&mut self, row: &Row, layout: &Layout) {
        let Layout { header, separator, .. } = layout;
        if !header.quoted.is_empty() || !row.text.contains(['"', '\\']) {
            return;
        }
        let mut widths = row.text.lines().map(|line| line.split(*separator).count());
        self.requires_quotes |= widths.any(|width| width != header.cells.len());
        self.has_plain_backslash |= row.cells.iter().any(|cell| unescaped(cell).is_none());

        let lines = row.text.lines().count();
        let mut quoted = row.quoted.iter().map(|position| &row.cells[*position]);
        if matches!(separator, ',' | ';') {
            // With these separators, quotes are the rule. And an address may have a comma in its second line.
            let is_odd = lines > 2 && header.cells.len() > 1;
            self.odd_quotes = self.odd_quotes.or(is_odd.then_some(row.line));
        } else if quoted.clone().any(|cell| cell.contains('\n') && cell.contains(*separator)) {
            self.swallowing.get_or_insert(row.line);
        } else if quoted.any(|cell| !cell.contains(['"', ',', ';'])) {
            self.odd_quotes.get_or_insert(row.line);
        }
        if *separator == '\t' && row.text.contains('\\') {
            self.backslash.get_or_insert(row.line);
        }
    }

    pub(super) fn check(&self) -> Result<(), ImportError> {
        let odd = self.odd_quotes.or(self.backslash.filter(|_| !self.has_plain_backslash));
        let Some(line) = self.swallowing.or(odd.filter(|_| !self.requires_quotes)) else {
            return Ok(());
        };
        let reason = format!(
            "has quotes or backslashes that can be read in two ways. If a spreadsheet saved the file, add `--read-as csv`. {IF_UNQUOTED}"
        );
        Err(ImportError::at(line, reason))
    }
}
