//! Reads jobs from a table: each row is a job, each column a field of the job or its payload.

use std::io::BufRead;

use super::{
    amounts::TotalDetector,
    cells,
    error::ImportError,
    layout::{CsvLayout, unnamed},
    parsed_job::ParsedJob,
    rows::{Row, RowReader},
};
use crate::wire::{AddRequest, ApiError};

/// A table with a header.
pub(crate) struct CsvJobReader<R> {
    layout: CsvLayout,
    rows: RowReader<R>,
    /// Sees each row that becomes a job.
    pub(super) total: TotalDetector,
}

impl<R: BufRead> CsvJobReader<R> {
    pub(super) fn new(source: R, layout: CsvLayout) -> Self {
        Self {
            rows: RowReader::new(source, layout.delimiter, layout.fence),
            layout,
            total: TotalDetector::default(),
        }
    }

    /// See [`CsvLayout::scan_all`].
    pub(super) fn scan_all(&mut self, table: impl BufRead) -> Result<(), ImportError> {
        self.layout.scan_all(table)
    }

    pub(super) fn layout(&self) -> &CsvLayout {
        &self.layout
    }

    /// Returns the next job; `None` at the end.
    pub(super) fn next(&mut self) -> Result<Option<ParsedJob>, ImportError> {
        loop {
            let Some(row) = self.rows.next()? else { return self.rows.check_end().map(|()| None) };
            if row.line > self.layout.header {
                let job = self.job(&row);
                let job = job.map_err(|reason| ImportError::Bad { line: row.line, reason })?;
                let job = ParsedJob { line: row.line, in_line: 1, bytes: row.bytes, job };
                self.total.observe(row);
                return Ok(Some(job));
            }
        }
    }

    fn job(&self, row: &Row) -> Result<AddRequest, String> {
        let CsvLayout { columns, delimiter, header, .. } = &self.layout;
        let is_named =
            |position: usize| columns.get(position).is_some_and(|column| !column.name().is_empty());
        let mut filled = row.cells.iter().enumerate().filter(|(_, cell)| !cell.is_empty());
        if let Some((position, cell)) = filled.find(|(position, _)| !is_named(*position)) {
            return Err(unnamed(position, cell, *header));
        }
        let job = cells::job(columns, &row.cells, *delimiter)?;
        let job = AddRequest::parse(job.as_bytes()).map_err(|error| self.explained(&error, row))?;
        Ok(AddRequest { hint: job.hint.map(cells::hint_for_table), ..job })
    }

    /// Describes the error and quotes the cell.
    fn explained(&self, error: &ApiError, row: &Row) -> String {
        let field = error.details.get("field").and_then(serde_json::Value::as_str);
        let position = self.layout.columns.iter().position(|column| Some(column.name()) == field);
        match position.and_then(|position| row.cells.get(position)) {
            Some(cell) => format!("{} The cell contains `{cell}`.", error.error),
            None => error.error.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hint(table: &str) -> String {
        let mut sheet = CsvJobReader::new(table.as_bytes(), CsvLayout::of(table, true).unwrap());
        sheet.next().unwrap().unwrap().job.hint.unwrap()
    }

    #[test]
    fn a_field_that_no_column_can_set_is_referred_to_json() {
        let told = hint("to,run_max_ms\na,5000\n");
        assert!(told.starts_with("`run_max_ms` went into the payload"), "{told}");
        assert!(told.contains("use a file of JSON") && !told.contains("send"), "{told}");
        let refused = CsvLayout::of("payload,run_max_ms\n1,5000\n", true).unwrap_err().to_string();
        assert!(refused.contains("use a file of JSON"), "{refused}");
        // A column `payload` does make this one a field.
        assert!(hint("to,share\na,b\n").contains("send the payload as `payload`"));
    }
}
