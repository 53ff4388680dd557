//! Tests that no row of a table is lost or misread.

use std::collections::BTreeMap;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::{Map, Value};

use super::read;

const NAMES: [&str; 5] = ["url", "to", "city", "note", "label"];
const INFIXES: [&str; 9] = [",", ";", "\t", "|", "\"", "\n", ", ", "\r\n", " "];

/// How a table is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Writer {
    Spreadsheet,
    UnquotedTsv,
    WithFooter,
    Joined,
    Cut,
}

const WRITERS: [Writer; 5] =
    [Writer::Spreadsheet, Writer::UnquotedTsv, Writer::WithFooter, Writer::Joined, Writer::Cut];

/// Rows of words, some of them joined by separators, quotes and line breaks.
fn rows(rng: &mut StdRng, width: usize) -> Vec<Vec<String>> {
    let infixes = &INFIXES[rng.random_range(0..INFIXES.len())..];
    let infixes = &infixes[..rng.random_range(1..=infixes.len())];
    let often = *[0.03, 0.3, 0.7].choose(rng).unwrap();
    let count = *[1, 2, 3, 8, 20].choose(rng).unwrap();
    let mut rows: Vec<_> = (0..count).map(|row| vec![format!("w{row}"); width]).collect();
    for cell in rows.iter_mut().flatten() {
        while rng.random_bool(often) {
            cell.extend([infixes.choose(rng).unwrap(), "x"]);
        }
    }
    rows
}

fn quoted(names: &[&str], rows: &[Vec<String>], separator: u8) -> String {
    let mut writer = csv::WriterBuilder::new().delimiter(separator).from_writer(Vec::new());
    writer.write_record(names).unwrap();
    for row in rows {
        writer.write_record(row).unwrap();
    }
    String::from_utf8(writer.into_inner().unwrap()).unwrap()
}

/// Returns a file's name and text. Changes the rows to those that the text holds.
fn file(
    rng: &mut StdRng,
    writer: Writer,
    names: &[&str],
    rows: &mut Vec<Vec<String>>,
) -> (&'static str, String) {
    let separator = *b",;\t|".choose(rng).unwrap();
    let table = quoted(names, rows, separator);
    let text = match writer {
        Writer::Spreadsheet => {
            // Nothing but an empty line tells a title from the header of one column.
            let titles = ["", "Jobs of May\n\n", "Jobs of May\n", "Export\nof May\n"];
            let title = titles[..if names.len() == 1 { 2 } else { 4 }].choose(rng).unwrap();
            format!("{title}{table}")
        }
        Writer::UnquotedTsv => {
            for cell in rows.iter_mut().flatten() {
                let plain = cell.replace(['\t', '\r', '\n', '"', ',', ';'], "_");
                let [before, after] =
                    [(); 2].map(|()| if rng.random_bool(0.1) { "\"" } else { "" });
                *cell = format!("{before}{plain}{after}");
            }
            let lines = rows.iter().map(|row| row.join("\t") + "\n").collect::<Vec<_>>().concat();
            return ("jobs.tsv", format!("{}\n{lines}", names.join("\t")));
        }
        Writer::WithFooter => {
            let padding = char::from(separator).to_string().repeat(names.len() - 1);
            let count = format!("({} rows)\n", rows.len());
            let padded = format!("{padding}\nGenerated on Monday{padding}\n");
            table + [&count, &padded, "\nPrinted by A. Admin\n"].choose(rng).unwrap()
        }
        Writer::Joined => {
            rows.extend(rows.clone());
            table.repeat(2)
        }
        Writer::Cut => {
            // A cut in the last cell leaves a valid table, unless that cell is in quotes.
            let last = rows.last_mut().unwrap().last_mut().unwrap();
            last.push_str("\"x");
            let table = quoted(names, rows, separator);
            rows.pop();
            let whole_rows = quoted(names, rows, separator).len();
            let cut = &table[..rng.random_range(whole_rows..table.len() - 1)];
            let is_valid = cut.ends_with(['"', char::from(separator)]);
            if is_valid { table[..whole_rows].to_owned() } else { cut.to_owned() }
        }
    };
    ("jobs.csv", text)
}

fn payloads(words: &str, text: &str) -> Result<Vec<Value>, String> {
    let payloads = read(words, text)?.into_iter().map(|found| found.job.payload.unwrap());
    Ok(payloads.map(|payload| serde_json::from_str(payload.get()).unwrap()).collect())
}

/// Whether the flags that a refusal names lead to the rows, within this many further refusals.
fn advice_works(words: &str, text: &str, rows: &[Value], refusals: u32) -> bool {
    match payloads(words, text) {
        Ok(jobs) => jobs == rows,
        Err(error) => {
            let flags =
                error.split('`').filter(|part| part.starts_with("--") && !part.contains("lines"));
            let is_new = |flag: &&str| flag.starts_with("--skip") || !words.contains(&flag[..6]);
            let mut repeats =
                flags.filter(is_new).map(|flags| format!("{words} {}", flags.replace('\'', "")));
            refusals > 0 && repeats.any(|words| advice_works(&words, text, rows, refusals - 1))
        }
    }
}

#[test]
fn the_jobs_equal_the_rows_or_the_file_is_refused() {
    check_tables(1_000);
}

#[test]
#[ignore = "slow"]
fn the_jobs_equal_the_rows_in_ten_thousand_files() {
    check_tables(10_000);
}

fn check_tables(count: u64) {
    let mut accepted = BTreeMap::new();
    for (seed, writer) in (0..count).zip(WRITERS.into_iter().cycle()) {
        let rng = &mut StdRng::seed_from_u64(seed);
        let names = &NAMES[..rng.random_range(1..=NAMES.len())];
        let mut rows = rows(rng, names.len());
        let (name, text) = file(rng, writer, names, &mut rows);
        let payload = |row: Vec<String>| -> Value {
            let fields = names.iter().zip(row).map(|(name, cell)| ((*name).into(), cell.into()));
            fields.collect::<Map<_, _>>().into()
        };
        let rows: Vec<Value> = rows.into_iter().map(payload).collect();

        match payloads(name, &text) {
            Ok(jobs) => {
                assert_eq!(jobs, rows, "{seed}, {writer:?}: {text:?}");
                *accepted.entry(writer).or_insert(0) += 1;
            }
            Err(error) if matches!(writer, Writer::Spreadsheet | Writer::UnquotedTsv) => {
                assert!(advice_works(name, &text, &rows, 3), "{seed}: {text:?}: {error}");
            }
            Err(_) => {}
        }
    }
    // Many of these tables do have two readings, such as one column whose cells contain a separator.
    assert!(accepted[&Writer::Spreadsheet] > count / 5 * 9 / 10, "{accepted:?}");
    assert!(accepted[&Writer::UnquotedTsv] > count / 5 / 5, "{accepted:?}");
}
