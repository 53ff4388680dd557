//! Recognizes formatted numbers and rows of totals. These guesses only cause notes, and never change a payload.

use super::rows::Row;

/// Currencies that are written with letters.
const CURRENCIES: &[&str] = &[
    "USD", "EUR", "GBP", "CHF", "JPY", "CNY", "INR", "CAD", "AUD", "NZD", "BRL", "MXN", "SEK",
    "NOK", "DKK", "PLN", "CZK", "kr", "kr.", "Fr.", "zł", "Kč", "Ft", "円", "元",
];
/// The labels of a row of totals, in lower case.
const TOTALS: &[&str] =
    &["total", "totals", "subtotal", "sum", "summe", "gesamt", "gesamtsumme", "totale", "totaal"];
/// Words that may accompany such a label.
const QUALIFIERS: &[&str] = &["grand", "sub", "overall", "net", "amount", "due", "general"];

/// Returns the probable value of a number in any format: `12.5`, `1.250E+01`, `($1,200.50)`, `12,50 €`, `15%`.
pub(super) fn amount(cell: &str) -> Option<f64> {
    let start = cell.find(|letter: char| letter.is_ascii_digit())?;
    let end = cell.rfind(|letter: char| letter.is_ascii_digit())? + 1;
    let (before, digits, after) = (&cell[..start], &cell[start..end], &cell[end..]);
    let is_padding = |letter: char| letter.is_whitespace() || "-−()".contains(letter);
    let has_unit = match (before.trim_matches(is_padding), after.trim_matches(is_padding)) {
        ("", "") => false,
        (unit, "") | ("", unit) if is_unit(unit.trim_start_matches('+')) => true,
        _ => return None,
    };
    let value = if digits.contains(['e', 'E']) {
        // Ids such as `12E45` have more digits before the letter.
        digits.find(['.', ',', 'e', 'E']).filter(|position| *position == 1)?;
        digits.replace(',', ".").parse().ok()?
    } else {
        without_separators(digits, has_unit)?
    };
    Some(if before.contains(['-', '−', '(']) { -value } else { value })
}

/// Whether the cell is a number with more than digits, a minus and a decimal point. Postal codes and phone numbers aren't.
pub(super) fn is_formatted(cell: &str) -> bool {
    cell.contains(|letter| !matches!(letter, '0'..='9' | '-' | '.')) && amount(cell).is_some()
}

fn is_unit(text: &str) -> bool {
    let is_sign = |letter| matches!(letter, '%' | '$' | '¢'..='¥' | '฿' | '￥' | '₠'..='\u{20cf}');
    // A country may precede the sign: `US$`, `R$`.
    let is_country = |text: &str| text.len() <= 2 && text.bytes().all(|b| b.is_ascii_uppercase());
    text.strip_suffix(is_sign).is_some_and(is_country) || CURRENCIES.contains(&text)
}

/// Reads digits that may have thousands separators, and a decimal point or comma.
fn without_separators(digits: &str, has_unit: bool) -> Option<f64> {
    let split = digits.rsplit_once(['.', ',']).filter(|(_, decimals)| decimals.len() != 3);
    let (whole, decimals) = split.unwrap_or((digits, ""));
    // Without a unit or decimals, spaces suggest a phone number.
    let may_have_spaces = has_unit || split.is_some();
    let groups =
        whole.split(|c: char| ".,'’".contains(c) || (may_have_spaces && c.is_whitespace()));
    if groups.clone().skip(1).any(|group| group.len() != 3) {
        return None;
    }
    groups.chain([".", decimals]).collect::<String>().parse().ok()
}

fn is_total_label(cell: &str) -> bool {
    let label = cell.split(['(', ':']).next().unwrap_or(cell);
    let is_among = |list: &[&str], word: &str| list.iter().any(|it| it.eq_ignore_ascii_case(word));
    let mut words =
        label.split([' ', '-']).filter(|it| !it.is_empty() && !is_among(QUALIFIERS, it));
    words.next().is_some_and(|word| is_among(TOTALS, word)) && words.next().is_none()
}

/// Follows the rows of a table, to tell whether the last row is a total.
#[derive(Default)]
pub(super) struct TotalDetector {
    last: Option<Row>,
    /// The number of rows above the last row.
    rows: u64,
    /// The sum of each column in these rows.
    sums: Vec<f64>,
    /// The latest label in these rows. A label that repeats is probably data, such as the name of an operation.
    label: Option<String>,
}

impl TotalDetector {
    pub(super) fn observe(&mut self, row: Row) {
        let Some(above) = self.last.replace(row) else { return };
        self.rows += 1;
        self.sums.resize(self.sums.len().max(above.cells.len()), 0.0);
        for (sum, cell) in self.sums.iter_mut().zip(above.cells) {
            match amount(&cell) {
                Some(value) => *sum += value,
                None if is_total_label(&cell) => self.label = Some(cell),
                None => {}
            }
        }
    }

    /// Returns the line of the last row, if that row looks like a total.
    pub(super) fn line(&self) -> Option<u64> {
        let Row { cells, line, .. } = self.last.as_ref()?;
        let filled = || cells.iter().zip(&self.sums).filter(|(cell, _)| !cell.is_empty());
        let is_sum = |(cell, sum): (&String, &f64)| {
            self.rows > 1 && amount(cell).is_some_and(|it| it != 0.0 && (it - sum).abs() < 0.005)
        };
        let texts = filled().filter(|(cell, _)| amount(cell).is_none()).count();
        let is_total = match cells.iter().find(|cell| is_total_label(cell)) {
            Some(label) if Some(label) == self.label.as_ref() => false,
            Some(_) => (texts == 1 && cells.len() > 1) || filled().any(is_sum),
            None => cells.first()?.is_empty() && texts == 0 && filled().any(is_sum),
        };
        is_total.then_some(*line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatted_numbers_are_told_from_other_text() {
        let numbers = "1.250E+01|1,25e-3|1e3|$12.50|-$3|$-3|($1,200.50)|12,50\u{a0}€|£7|₹ 500|R$ 1.200,00|\
                       CHF 1'200.50|12 USD|1 200 kr|15%|1,234.50";
        for cell in numbers.split('|') {
            assert!(is_formatted(cell), "{cell}");
        }
        let others = "12.5|007|+4930123|555 123 456|(030) 1234|2026-05-01|1.2.3|192.168.100.200|12:30|1,2,3|\
                      12E45|SKU 12|A1|$HOME|$5 off|€|";
        for cell in others.split('|') {
            assert!(!is_formatted(cell), "{cell}");
        }
    }

    #[test]
    fn a_total_is_told_from_an_ordinary_last_row() {
        let is_total = |table: &str| {
            let mut detector = TotalDetector::default();
            for row in table.lines() {
                let cells = row.split(';').map(str::to_owned).collect();
                detector.observe(Row { cells, ..Row::default() });
            }
            detector.line().is_some()
        };
        let ends_in_total = |last| is_total(&format!("a;x;$1.50\nb;y;$2\n{last}"));
        for last in ["TOTAL;;4", ";Sum:;$3.50", "Grand total;USD;3,5", "Total (2);;", ";;$3.50"] {
            assert!(ends_in_total(last), "{last}");
        }
        for last in ["c;z;$3.50", "Total Recall;;4", "Summer;;4", "Total;Paris;9", ";;9"] {
            assert!(!ends_in_total(last), "{last}");
        }
        for table in ["Total;1", "sum;1\nmax;2\nsum;3", "Total;1\na;1", "max\nsum", "1\n2\n3"] {
            assert!(!is_total(table), "{table}");
        }
    }
}
