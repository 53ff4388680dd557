//! Finds the type that all cells of a payload column have.

use super::{columns::quoted, error::visible};

/// A whole number with more digits is treated as text: a phone, card or article number.
const WHOLE_DIGITS_MAX: usize = 9;
/// A number with more digits loses precision in some programs.
const DIGITS_MAX: usize = 15;

/// The JSON type of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ColumnType {
    Boolean,
    /// Numbers that can be read in only one way.
    Number,
    /// Numbers with a decimal comma.
    CommaNumber,
    Text,
}

impl ColumnType {
    fn fits(self, cell: &str, separator: char) -> bool {
        match self {
            Self::Boolean => ["true", "TRUE", "True", "false", "FALSE", "False"].contains(&cell),
            Self::Number => is_number(cell, '.', separator),
            Self::CommaNumber => separator != ',' && is_number(cell, ',', separator),
            Self::Text => true,
        }
    }

    pub(super) fn json_of(self, cell: &str, separator: char) -> String {
        match self {
            // The file has changed since it was checked.
            _ if !self.fits(cell, separator) => quoted(cell),
            Self::Boolean => cell.to_ascii_lowercase(),
            Self::Number | Self::CommaNumber => cell.replace(',', "."),
            Self::Text => quoted(cell),
        }
    }
}

/// What the cells of a column have in common so far.
#[derive(Clone)]
pub(super) struct TypeSurvey {
    separator: char,
    /// The types besides text that fit all cells.
    fitting: Vec<ColumnType>,
    /// The line and the text of the cell that made the column text.
    first_text: Option<(u64, String)>,
    /// How many cells aren't empty, and how many of these look like a number or a boolean.
    pub(super) cells: u64,
    typed: u64,
}

impl TypeSurvey {
    pub(super) fn new(separator: char) -> Self {
        let fitting = vec![ColumnType::Boolean, ColumnType::Number, ColumnType::CommaNumber];
        Self { separator, fitting, first_text: None, cells: 0, typed: 0 }
    }

    /// `is_amount` if the cell is a number in any format.
    pub(super) fn observe(&mut self, line: u64, cell: &str, is_amount: bool) {
        if cell.is_empty() {
            return;
        }
        let fits = |kind: &ColumnType| kind.fits(cell, self.separator);
        self.fitting.retain(fits);
        if self.fitting.is_empty() {
            self.first_text.get_or_insert_with(|| (line, visible(cell)));
        }

        let is_code = cell.bytes().all(|byte| byte.is_ascii_digit() || byte == b'+')
            && !fits(&ColumnType::Number);
        self.cells += 1;
        self.typed += u64::from(is_amount && !is_code || fits(&ColumnType::Boolean));
    }

    pub(super) fn column_type(&self) -> ColumnType {
        self.fitting.first().copied().unwrap_or(ColumnType::Text)
    }

    /// Returns a note if the column is text, although at least half of its cells look like another type.
    pub(super) fn hint(&self, column: &str) -> Option<String> {
        let (line, cell) = self.first_text.as_ref().filter(|_| 2 * self.typed >= self.cells)?;
        Some(format!(
            "line {line}: the cell `{cell}` makes the whole column `{}` text. To get numbers or booleans, write each cell like \
             `1250.5` or `true`, or empty it. A whole number may have {WHOLE_DIGITS_MAX} digits",
            visible(column)
        ))
    }
}

/// Whether a cell is clearly a number: no leading zero, no exponent, and no decimal mark that could separate thousands.
fn is_number(cell: &str, decimal_mark: char, separator: char) -> bool {
    let are_digits =
        |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_whole = |text: &str| are_digits(text) && (text == "0" || !text.starts_with('0'));
    let unsigned = cell.strip_prefix('-').unwrap_or(cell);
    let Some((whole, decimals)) = unsigned.split_once(decimal_mark) else {
        return is_whole(unsigned) && unsigned.len() <= WHOLE_DIGITS_MAX;
    };
    let may_be_thousands = separator != ',' && decimals.len() == 3 && whole != "0";
    let is_exact = whole.len() + decimals.len() <= DIGITS_MAX;
    is_whole(whole) && are_digits(decimals) && is_exact && !may_be_thousands
}
