//! Recognizes formatted numbers and rows of totals. These guesses never change a payload.

use super::rows::Row;

/// The words in the labels of totals, in lower case.
const TOTALS: [&str; 8] =
    ["total", "totals", "totale", "totaal", "subtotal", "sum", "summe", "gesamt"];

/// Returns the probable value of a number in any format: `1.25E+01`, `($1,200.50)`, `12,50 €`, `15%`, `3 kg`.
pub(super) fn amount(cell: &str) -> Option<f64> {
    let start = cell.find(char::is_alphanumeric)?;
    let end = cell.rfind(|character: char| character.is_ascii_digit())? + 1;
    let digits = cell.get(start..end).filter(|_| cell.len() - end <= " EUR)".len())?;
    let split = digits.rsplit_once(['.', ',']).filter(|(_, decimals)| decimals.len() != 3);
    let (whole, decimals) = split.unwrap_or((digits, ""));
    let groups = whole.split(['.', ',', '\'', '\u{a0}', '\u{202f}']);
    let is_grouped = groups.clone().skip(1).all(|group| group.len() == 3);
    let ungrouped = || groups.chain([".", decimals]).collect::<String>().parse().ok();
    let value: f64 = digits.parse().ok().or_else(|| is_grouped.then(ungrouped)?)?;
    Some(if cell[..start].contains(['-', '−', '(']) { -value } else { value })
}

/// The sums of the columns since the last total, and the number of their rows.
#[derive(Default)]
pub(super) struct Sums {
    sums: Vec<f64>,
    rows: u64,
}

impl Sums {
    /// Takes the next row, and says whether it looks like a total.
    pub(super) fn observe(&mut self, row: &Row, amounts: &[Option<f64>], is_last: bool) -> bool {
        if self.is_total(row, amounts, is_last) {
            *self = Self::default();
            return true;
        }
        self.sums.resize(amounts.len(), 0.0);
        self.sums.iter_mut().zip(amounts).for_each(|(sum, value)| *sum += value.unwrap_or(0.0));
        self.rows += 1;
        false
    }

    /// A few small numbers often add up by chance, so they also require a label, or a row without any text.
    fn is_total(&self, row: &Row, amounts: &[Option<f64>], is_last: bool) -> bool {
        let pairs =
            || amounts.iter().zip(&self.sums).filter_map(|(value, sum)| Some(((*value)?, *sum)));
        let adds_up = |(amount, sum): (f64, f64)| amount != 0.0 && (amount - sum).abs() < 0.015;
        let has_sum = pairs().any(adds_up);
        if !has_sum && !is_last {
            return false;
        }

        let label = row.filled().next().unwrap_or_default().to_lowercase();
        let is_only_total =
            ["total", "totals", "grand total"].contains(&label.trim_end_matches(':'));
        if is_only_total && pairs().count() > 0 {
            return true;
        }
        let mentions_total = label.split([' ', ':', '-']).any(|word| TOTALS.contains(&word));
        if mentions_total && has_sum {
            return true;
        }

        let has_only_amounts = row.cells[0].is_empty() && row.filled().count() == pairs().count();
        let is_large = self.rows > 2 && pairs().any(|(amount, _)| amount > 20.0);
        let is_unlikely_by_chance = is_large || has_only_amounts && self.rows > 1;
        is_last && has_sum && pairs().all(adds_up) && is_unlikely_by_chance
    }
}
