//! Tests that no row of a table is lost or misread.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::{Map, Value};

use super::{tests::read, *};

const NAMES: [&str; 5] = ["url", "to", "city", "note", "label"];
const INFIXES: [&str; 9] = [",", ";", "\t", "|", "\"", "\n", ", ", "\r\n", " "];

/// A table of words, some of them joined by delimiters, quotes and line breaks, and the payloads of its rows.
fn table(rng: &mut StdRng) -> (String, Vec<Value>) {
    let (names, delimiter) = (&NAMES[..rng.random_range(1..=5)], *b",;\t|".choose(rng).unwrap());
    let mut writer = csv::WriterBuilder::new().delimiter(delimiter).from_writer(Vec::new());
    writer.write_record(names).unwrap();
    let (infixes, often) =
        (&INFIXES[rng.random_range(0..9)..], *[0.03, 0.3, 0.7].choose(rng).unwrap());
    let infixes = &infixes[..rng.random_range(1..=infixes.len())];
    let mut payloads = Vec::new();
    for row in 0..*[1, 2, 3, 8, 40].choose(rng).unwrap() {
        let mut cells = vec![format!("w{row}"); names.len()];
        for cell in &mut cells {
            while rng.random_bool(often) {
                cell.extend([infixes.choose(rng).unwrap(), "x"]);
            }
        }
        writer.write_record(&cells).unwrap();
        let fields = names.iter().zip(cells).map(|(name, cell)| ((*name).to_owned(), cell.into()));
        payloads.push(fields.collect::<Map<_, _>>().into());
    }
    // Nothing but an empty line tells a title from the header of one column.
    let titles = ["", "Jobs of May\n\n", "Jobs of May\n", "Export\nof May\n"];
    let title = titles[..if names.len() == 1 { 2 } else { 4 }].choose(rng).unwrap();
    (format!("{title}{}", String::from_utf8(writer.into_inner().unwrap()).unwrap()), payloads)
}

#[test]
fn the_jobs_equal_the_rows_or_the_file_is_refused() {
    let mut refused = 0;
    for seed in 0..10_000 {
        let (text, payloads) = table(&mut StdRng::seed_from_u64(seed));
        let Ok(jobs) = read("jobs.csv", &text) else {
            refused += 1;
            continue;
        };
        let payload = |job: &String| serde_json::from_str(job.split_once(' ').unwrap().1).unwrap();
        assert_eq!(jobs.iter().map(payload).collect::<Vec<Value>>(), payloads, "{seed}: {text:?}");
    }
    assert!(refused < 1_000, "{refused} were refused");
}

#[test]
fn uneven_tables_keep_their_rows() {
    for (text, jobs) in [
        ("Jobs of May\nto;note\nann\nbob\ncy;hi\n", 3),
        ("Jobs of May\n\nto;n\n", 0),
        (
            "name;addr;note\nann;Rome;x\nbob;High St, Oslo\ncy;Low St, Bern;y\ndi;Elm St, Graz;z\n",
            4,
        ),
        ("note\ncall ann\ncall bob\n\nbuy milk; eggs\n", 3),
        ("Our report\n\nurl\nhttp://a\nhttp://b\n", 2),
        ("# Exported: today\n# Source: shop\nto\na@example.org\n", 1),
        ("Customer ID\n\nA17\nA18\n", 2),
    ] {
        assert_eq!(read("a.csv", text).map(|it| it.len()), Ok(jobs), "{text:?}");
    }
}

#[test]
fn skipped_lines_and_columns_are_named() {
    let (text, mut notes) =
        ("Ours:\n```\nJobs of May\nto,Priority,tags.a\nb,1,c\n```\n", Vec::new());
    JobReader::of(Box::new(text.as_bytes()), Path::new("-"), &mut notes).unwrap();
    let expected = [
        "the text above line 2 is skipped as a title",
        "line 3 is skipped as a title: `Jobs of May`",
        "line 4 is the header, with the payload fields `to`, and the job fields `priority`, `tags.a`",
    ];
    assert_eq!(notes, expected);
}

#[test]
fn a_list_without_a_clear_header_is_refused() {
    for (name, text, advice) in [
        ("a.csv", "https://example.org/a\nhttps://example.org/b\n", "jq -Rc"),
        ("a.csv", "a.pdf\nb.pdf\n", "jq -Rc"),
        ("a.csv", "SKU-1001,ann\nSKU-1002,bob\n", "jq -Rc"),
        ("-", "ann\nbob\n", "jq -Rc"),
        ("a.csv", "Name of the customer\nLee, Ann\nKim, Bob\n", "`sep=;`"),
        ("a.csv", "Full name\nLee, Ann\nKim, Bob\n", "`sep=;`"),
    ] {
        assert!(read(name, text).unwrap_err().contains(advice), "{text:?}");
        assert!(advice == "jq -Rc" || read("-", &format!("sep=;\n{text}")).unwrap().len() == 2);
    }
}
