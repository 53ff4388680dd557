//! Tests of whole files.

mod random_tables;

use std::io::{Seek as _, Write as _};

use clap::Parser;

use super::*;

#[derive(Parser)]
struct Arguments {
    #[arg(long)]
    file: String,
    #[command(flatten)]
    options: FileOptions,
}

/// `words` are the file's name, and any flags.
fn prepared(words: &str, text: &str) -> Result<JobFile, ImportError> {
    let arguments = ["add", "--file"].into_iter().chain(words.split(' '));
    let (name, options) = match words.split_once(' ') {
        Some((name, _)) => (name, Arguments::parse_from(arguments).options),
        None => (words, FileOptions::default()),
    };
    let mut file = temporary_file().unwrap();
    file.write_all(text.as_bytes()).unwrap();
    file.rewind().unwrap();
    JobFile::new(file, Path::new(name), options, ProgressBar::hidden())
}

pub(crate) fn jobs_in(text: &str) -> JobReader {
    prepared("-", text).unwrap().jobs().unwrap()
}

fn read(words: &str, text: &str) -> Result<Vec<ParsedJob>, String> {
    let read = || -> Result<_, ImportError> {
        let mut jobs = prepared(words, text)?.jobs()?;
        std::iter::from_fn(|| jobs.next().transpose()).collect()
    };
    read().map_err(|error| error.to_string())
}

/// The payloads, with single quotes and a space between them.
fn payloads(words: &str, text: &str) -> Result<String, String> {
    let payload = |found: ParsedJob| found.job.payload.unwrap().get().replace('"', "'");
    Ok(read(words, text)?.into_iter().map(payload).collect::<Vec<_>>().join(" "))
}

fn notes(words: &str, text: &str) -> String {
    prepared(words, text).unwrap().notes.join("\n")
}

const TWO_ROWS: &str = "{'to':'ann','n':10} {'to':'bob','n':20}";

#[test]
fn a_table_is_read_however_it_was_saved() {
    for text in [
        "to,n\nann,10\nbob,20",
        "to;n\r\nann;10\r\nbob;20\r\n",
        "to\tn\rann\t10\rbob\t20\r",
        "to|n\nann|10\n\n  \nbob|20\n",
        "to,n\r\r\nann,10\r\r\nbob,20\r\r\n",
        "to , n\n \"ann\" , 10\nbob,  \"20\"\n",
        "\"to\"\t\"n\"\n\"ann\"\t10\n\"bob\"\t20\n",
        "to,n,\nann,10,\n,,\nbob,20,\n,,\n",
        ",,\n,Jobs,\n,,\n,to,n\n,ann,10\n,bob,20\n",
        "to,n\n,\nann,10\nbob,20\n",
        "Jobs,\nto,n\nann,10\nbob,20\n",
        "Jobs, May\nto;n\nann;10\nbob;20\n",
        "# Exported: today\n# Source: shop\nto,n\nann,10\nbob,20\n",
        "sep=:\nto:n\nann:10\nbob:20\n",
        ",to,n\n0,ann,10\n1,bob,20\n",
        "```csv\nto,n\nann,10\nbob,20\n```\n\n",
        "Sure, here they are:\n\n~~~\nsep=;\nto;n\nann;10\nbob;20\n",
    ] {
        assert_eq!(payloads("-", text).as_deref(), Ok(TWO_ROWS), "{text:?}");
    }
}

#[test]
fn ordinary_headers_and_rows_need_no_flag() {
    for (name, text, expected) in [
        ("a.csv", "@timestamp,host\n1,a\n", "{'@timestamp':1,'host':'a'}"),
        ("a.csv", "land,2025,2026\nde,1,2\n", "{'land':'de','2025':1,'2026':2}"),
        ("a.csv", "land,2025\nde,83\n", "{'land':'de','2025':83}"),
        ("a.csv", "[id],to\n1,a\n", "{'[id]':1,'to':'a'}"),
        ("a.csv", ",to\n0,ann\n1,bob\n", "{'to':'ann'} {'to':'bob'}"),
        ("a.tsv", "a,b\tc\n1,x\t2\n", "{'a,b':'1,x','c':2}"),
        ("a.tsv", "to\nLee, Ann\nKim, Bo\n", "{'to':'Lee, Ann'} {'to':'Kim, Bo'}"),
        ("a.csv", "note\ncall ann\nmilk; eggs\n", "{'note':'call ann'} {'note':'milk; eggs'}"),
        ("a.csv", "Our report\n\nurl\nhttp://a\n", "{'url':'http://a'}"),
        ("a.csv", "# Source: shop\nto\na@b\n", "{'to':'a@b'}"),
        ("a.csv", "# of items\n5\n7\n", "{'# of items':5} {'# of items':7}"),
        ("a.csv", "to\na\n~~~\nb\n", "{'to':'a'} {'to':'~~~'} {'to':'b'}"),
        ("a.csv", "Who it is\r\r\na\r\r\nb\r\r\n", "{'Who it is':'a'} {'Who it is':'b'}"),
        ("a.csv", "to,n\na,1\nSumit,1\n", "{'to':'a','n':1} {'to':'Sumit','n':1}"),
        ("a.csv", "do,n\na,1\nBuy some milk,\n", "{'do':'a','n':1} {'do':'Buy some milk'}"),
        ("a.csv", "to,n\na,1\nb,2\nc,3\n", "{'to':'a','n':1} {'to':'b','n':2} {'to':'c','n':3}"),
        ("a.csv", "to,n\n-,-\nbob,\n", "{'to':'-','n':'-'} {'to':'bob'}"),
        ("a.csv", "n,at\n1,\"Elm St\nOslo, NO\"\n", r"{'n':1,'at':'Elm St\nOslo, NO'}"),
        ("a.tsv", "n\tat\n1\t\"Elm St\nOslo\"\n", r"{'n':1,'at':'Elm St\nOslo'}"),
        ("a.tsv", "n\tat\n1\tC:\\Users\\new\n", r"{'n':1,'at':'C:\\Users\\new'}"),
        ("a.csv", "a,b\n\" x, \"\"y\"\"\",5\" pipe\n", r"{'a':' x, \'y\'','b':'5\' pipe'}"),
        ("a.csv", "to,n\na,n/a\nb,2\n", "{'to':'a','n':'n/a'} {'to':'b','n':'2'}"),
        (
            "a.csv",
            ",n,to\n,1,a\n,2,b\n,3,c\n",
            "{'n':1,'to':'a'} {'n':2,'to':'b'} {'n':3,'to':'c'}",
        ),
        ("a.csv", "to,n\n", ""),
    ] {
        assert_eq!(payloads(name, text).as_deref(), Ok(expected), "{text:?}");
    }
}

#[test]
fn a_refusal_names_the_line_and_a_flag_that_works() {
    let rows = "ann,10\nbob,20\n";
    for (text, line, flag) in [
        (format!("to,n\n{rows}Total,30\n\nGenerated on Monday\n"), 4, "--skip 4,6"),
        (format!("to,n\n{rows}Total général,30\n"), 4, "--skip 4"),
        (format!("to,n\n{rows},30\n"), 4, "--skip 4"),
        (format!("to,n\n{rows}TOTAL:,31\n"), 4, "--skip 4"),
        (format!("to,n\n{rows},\nConfidential,\nPage 1,\n"), 5, "--skip 5,6"),
        (format!("to,n\n{rows}(2 rows)\n"), 4, "--skip 4"),
        (format!("to,n\n{rows}Lee, Ann,5\n"), 4, "--skip 4"),
        (format!("to,n\n{rows}cy"), 4, "--skip 4"),
        ("to,n\nann,10\n\u{feff}To,N\nbob,20\n".to_owned(), 3, "--skip 3"),
        (format!("Exported Tuesday, January 5\n\nto,n\n{rows}"), 3, "--skip 1-2"),
        (format!("Account,Main\nPeriod,May\n\nto,n\n{rows}"), 4, "--skip 1-3"),
        (format!("# Source: shop, orders\nto,n\n{rows}"), 2, "--skip 1"),
        ("to,n\nann,10\n---,---\nbob,20\n".to_owned(), 3, "--skip 3"),
        ("Jobs of May,\nto,n\nann,10\nJune,\nto,n\nbob,20\n".to_owned(), 4, "--skip 4,5"),
        (format!("to,n\n,kg\n{rows}"), 2, "--skip 2"),
        ("| to | n |\n|:-|-:|\n| ann | 10 |\n| bob | 20 |\n".to_owned(), 2, "--skip 2"),
    ] {
        let error = payloads("a.csv", &text).expect_err(&text);
        assert!(error.starts_with(&format!("line {line}: ")), "{error}");
        assert!(error.contains(&format!("`{flag}`")), "{error}");
        assert_eq!(payloads(&format!("a.csv {flag}"), &text).as_deref(), Ok(TWO_ROWS), "{text:?}");
    }
}

#[test]
fn each_of_two_readings_has_a_flag() {
    let swallowing = "n\tto\n1\t\"a\n2\tb\"\n";
    let escaped = "n\tto\n1\ta\\nb\n2\t\\N\n";
    for (name, text, flag, expected) in [
        ("a.tsv", swallowing, "--read-as csv", r"{'n':1,'to':'a\n2\tb'}"),
        ("a.tsv", swallowing, "--read-as unquoted", r"{'n':1,'to':'\'a'} {'n':2,'to':'b\''}"),
        ("-", "n|to\n1|\"a\"\n", "--read-as unquoted", r"{'n':1,'to':'\'a\''}"),
        ("a.tsv", "n\tto\n1\t\"a\" b\n", "--read-as unquoted", r"{'n':1,'to':'\'a\' b'}"),
        ("a.tsv", escaped, "--read-as copy", r"{'n':1,'to':'a\nb'} {'n':2}"),
        ("a.tsv", escaped, "--read-as csv", r"{'n':1,'to':'a\\nb'} {'n':2,'to':'\\N'}"),
        ("a.csv", "a;b,c\nx;y,z\n", "--separator ';'", "{'a':'x','b,c':'y,z'}"),
        (
            "a.csv",
            "Name\nLee, A\nKim, B\n",
            "--separator none",
            "{'Name':'Lee, A'} {'Name':'Kim, B'}",
        ),
        ("a.csv", "Name,\nto,at\nann,Rome\n", "--skip 1", "{'to':'ann','at':'Rome'}"),
        ("a.tsv", "a,b\nx,y\n", "--separator ','", "{'a':'x','b':'y'}"),
        ("a.csv", "# to\nann\nbo\n", "--keep 1", "{'# to':'ann'} {'# to':'bo'}"),
        ("a.csv", "To\na;b;c\nd;e;f\n", "--separator none", "{'To':'a;b;c'} {'To':'d;e;f'}"),
        ("a.csv", "to\na@b\n1 row selected.\n", "--skip 3", "{'to':'a@b'}"),
        ("a.csv", "0,1\nx,y\n", "--keep 1", "{'0':'x','1':'y'}"),
        ("a.csv", "to,n\nann\nbob,2\n", "--keep 2", "{'to':'ann'} {'to':'bob','n':2}"),
        ("-", "to\nann\n", "--read-as csv", "{'to':'ann'}"),
        ("-", "a.pdf\r\n b,c \r\n\r\n", "--read-as lines", "'a.pdf' ' b,c '"),
        ("a.csv", "a.pdf\nb.pdf\n", "--read-as lines", "'a.pdf' 'b.pdf'"),
        ("a.csv", "to,Priority\na,High\n", "--payload-only", "{'to':'a','Priority':'High'}"),
        ("a.csv", "to,Tags\na,sale\n", "--payload-only", "{'to':'a','Tags':'sale'}"),
        ("a.csv", "to,config\na,b\n", "--payload-only", "{'to':'a','config':'b'}"),
        ("-", r#"{"name":"a","config":1}"#, "--payload-only", "{'name':'a','config':1}"),
        ("-", r#"{"data":[{"n":1},{"n":2}],"next":0}"#, "--items 'data'", "{'n':1} {'n':2}"),
        ("-", r#"{"data":[{"n":1}]}"#, "--read-as json", "{'data':[{'n':1}]}"),
        ("-", r#"{"n":{"0":1}}"#, "--read-as json", "{'n':{'0':1}}"),
    ] {
        let error = payloads(name, text).expect_err(text);
        assert!(error.contains(flag), "{error}");
        let words = format!("{name} {}", flag.replace('\'', ""));
        assert_eq!(payloads(&words, text).as_deref(), Ok(expected), "{text:?}");
    }
}

#[test]
fn what_no_flag_can_settle_is_refused_with_its_cause() {
    for (text, expected) in [
        (" id | to \n----+----\n  1 | a\n(1 row)\n", "line 2: is a ruler"),
        ("+----+\n| id |\n+----+\n| 1  |\n+----+\n", "line 1: is a ruler"),
        ("id  to\n--  ---\n1   ann\n", "line 2: is a ruler"),
        ("to\nann\n(1 row)\n", "line 3: `(1 row)` looks like a footer"),
        ("a,,c\n1,2,3\n", "line 2: `2` is in a column that has no name in line 1"),
        (",n\nann,1\n", "line 2: `ann` is in a column that has no name"),
        ("name,\nann,x\nbob,y\n", "line 1: `name,` could be a title, or the header"),
        ("a\tb\n\"x\t1\n2\ny\"\t3\n", "line 2: has quotes or backslashes"),
        ("'a','b'\n'x',1\n", "line 1: `'a'` looks like data"),
        ("a,b,a\n1,2,3\n", "line 1: two columns are named `a`"),
        ("a,b\n1,\"2\n3,4\n", "line 2: a cell begins with a quote that is never closed"),
        ("ann,ann@example.org\nbo,bo@example.org\n", "line 1: `ann@example.org` looks like data"),
        ("SKU-1001,ann\nSKU-1002,bob\n", "line 1: `SKU-1001` looks like data"),
        ("ann,2019,2021\nbob,2015,2018\n", "line 1: `2019` looks like data"),
        ("```\na,b\nx,1\n```\n\ny,2\n", "line 4: ends the code fence"),
        ("payload,run_max_ms\n1,5000\n", "line 1: `run_max_ms` can't be used with `payload`"),
        ("payload\n{a}\n", "line 2: `payload` is not JSON"),
    ] {
        let error = payloads("a.csv", text).expect_err(text);
        assert!(error.starts_with(expected), "{text:?}: {error}");
    }
    let endless = format!("a\n\"{}", "b\n".repeat(parsed_job::JOB_BYTES_MAX));
    assert!(payloads("a.csv", &endless).unwrap_err().starts_with("line 2: is too long"));
}

#[test]
fn skipped_lines_hide_no_table() {
    assert_eq!(payloads("- --skip 1", "Jobs\rto,n\rann,10\rbob,20\r").unwrap(), TWO_ROWS);

    let late_header = format!("{}to,n\nann,10\n", "a long remark\n".repeat(10_000));
    let error = payloads("a.csv --skip 1-10000", &late_header).unwrap_err();
    assert!(error.contains("have no header"), "{error}");
}

#[test]
fn each_job_knows_its_line() {
    for (text, lines) in [
        ("\r\na,b\r\nc,\"d\r\ne\"\r\n,\r\nf,g", [3, 6]),
        ("a,b\r\r1,\"d\re\"\r2,g\r", [3, 5]),
        ("Ours:\n```json\n[\n{},\n{}]\n```\n", [4, 5]),
        ("{\n\"items\": [\n{},\n\n{}],\n\"atomic\": true}", [3, 5]),
    ] {
        let found: Vec<u64> =
            read("-", text).unwrap().iter().map(|parsed_job| parsed_job.line).collect();
        assert_eq!(found, lines, "{text:?}");
    }
}

#[test]
fn only_the_body_of_a_batch_is_unwrapped() {
    let order = "{\"items\":[{\"n\":1}]}\n";
    assert_eq!(payloads("-", order).unwrap(), "{'n':1}");
    assert_eq!(payloads("a.jsonl", order).unwrap(), "{'items':[{'n':1}]}");
    assert_eq!(read("-", &order.repeat(2)).unwrap().len(), 2);
    assert_eq!(payloads("-", r#"{"payload":[{"n":1}]}"#).unwrap(), "[{'n':1}]");
    let with_lines = r#"{"order":1,"lines":[{"n":1}]}"#;
    assert_eq!(payloads("-", with_lines).unwrap(), "{'order':1,'lines':[{'n':1}]}");
    assert!(notes("-", with_lines).contains("`--items 'lines'`"));

    assert_eq!(payloads("- --skip 1", &format!("Here:\n{order}")).unwrap(), "{'n':1}");
}

#[test]
fn a_batch_of_any_length_is_unwrapped() {
    let item = "{\"n\":-1.5e+1},\n";
    let cases = (0..item.len()).map(|padding| (padding, 5_000)).chain([(0, 1_000), (0, 110_000)]);
    for (padding, count) in cases {
        let text = format!("{{\"items\":[{}{}{{}}]}}", " ".repeat(padding), item.repeat(count));
        assert_eq!(read("-", &text).unwrap().len(), count + 1, "{padding}");
    }
}

#[test]
fn a_column_has_a_type_only_if_all_its_cells_agree() {
    let column = |separator: char, cells: &str| {
        let text = format!("n\n{}", cells.replace(' ', "\n"));
        let payloads = payloads(&format!("- --separator {separator}"), &text).unwrap();
        payloads.replace("{'n':", "").replace('}', "")
    };
    assert_eq!(
        column(',', "0 -12 12.50 0.125 1.234 123456789"),
        "0 -12 12.50 0.125 1.234 123456789"
    );
    assert_eq!(column(';', "-12,50 7"), "-12.50 7");
    assert_eq!(column(',', "TRUE False"), "true false");
    for cell in ["007", "+49", "1e3", ".5", "5.", "4915112345678", "1.234", "1,234", "-", "true"] {
        assert_eq!(column(';', &format!("1 {cell}")), format!("'1' '{cell}'"));
    }
    assert_eq!(column(';', "12,5 7.5"), "'12,5' '7.5'");
    assert_eq!(column(',', "0.1234567890123456"), "'0.1234567890123456'");
}

#[test]
fn notes_say_how_the_file_is_read() {
    let message = notes("-", "Jobs of May\n,to,Priority,tags.a\n0,b,1,c\n");
    let expected = "line 1 is skipped as a title: `Jobs of May`\n\
                    line 2 is the header, with the payload fields `to`, and the job fields `priority`, `tags.a`. \
                    If the file has only data, add `--payload-only`\n\
                    the first column is left out as an index; to keep it, name it";
    assert_eq!(message, expected);
    assert!(
        notes("-", r#"{"to":"a","group":"admins"}"#).contains("`group` aren't part of the payload")
    );
    assert_eq!(notes("-", r#"{"payload":1,"group":"g","share":"s"}"#), "");
}

#[test]
fn a_note_names_the_cell_that_makes_numbers_text() {
    let note = |cells: &str| notes("a.tsv", &format!("n\n{}", cells.replace(' ', "\n")));
    for (cells, message) in [
        ("1 n/a", "line 3: the cell `n/a` makes the whole column `n` text"),
        ("1,5 2.5", "line 3: the cell `2.5` makes"),
        ("1 1\u{a0}000", r"the cell `1\u{a0}000`"),
        ("true yes", "the cell `yes`"),
        ("$12.50 ($1,200.50)", "the cell `$12.50`"),
        ("1.250E+01", "the cell `1.250E+01`"),
        ("15%", "the cell `15%`"),
    ] {
        assert!(note(cells).contains(message), "{}", note(cells));
    }
    for cells in ["1 2", "a b 3", "007 008", "2026-05-01", "12:30", "A1", "1.2.3", "+4930123456"] {
        assert!(!note(cells).contains("makes"), "{}", note(cells));
    }
}

#[test]
fn columns_become_the_fields_that_they_name() {
    for (text, json) in [
        ("Queue,to\nmail,a", r#"{"payload":{"to":"a"},"queue":"mail"}"#),
        (
            "work_id,priority,delay_ms,x\n007,60.0,1s,",
            r#"{"payload":{},"work_id":"007","priority":60,"delay_ms":1000}"#,
        ),
        ("payload;depends_on\n{\"a\": 1};x, y", r#"{"payload":{"a": 1},"depends_on":["x","y"]}"#),
        ("payload\n007", r#"{"payload":"007"}"#),
        ("to,unique\na,7", r#"{"payload":{"to":"a","unique":7}}"#),
        (
            "Unique,On Duplicate,share,payload\n7,follow,1,2",
            r#"{"payload":2,"share":"1","unique":"7","on_duplicate":"follow"}"#,
        ),
        ("payload,unique\n,[a]/1", r#"{"payload":{},"unique":"[a]/1"}"#),
        ("tags,tags.c\na=1; b=2,3", r#"{"payload":{},"tags":{"a":"1","b":"2","c":"3"}}"#),
    ] {
        let job = read("a.csv", text).unwrap().remove(0).job;
        assert_eq!(serde_json::to_string(&job).unwrap(), json);
    }
}

#[test]
fn a_field_that_no_column_can_set_is_referred_to_json() {
    let hint = |text| read("-", text).unwrap().remove(0).job.hint.unwrap();
    let reported = hint("to,run_max_ms\na,5000\n");
    assert!(reported.contains("use a file of JSON") && !reported.contains("send"), "{reported}");
    // A column `payload` does make this one a field.
    assert!(hint("to,share\na,b\n").contains("send the payload as `payload`"));
}

#[test]
fn every_field_of_a_job_is_a_column() {
    use wire::job_fields::{Allowed, JobField};

    let schema = schemars::schema_for!(wire::AddRequest);
    let fields = schema.get("properties").and_then(serde_json::Value::as_object).unwrap();
    // Tables of people and machines have columns of these names; a file of JSON can say what is meant.
    let of_payload = ["needs", "depends_min", "run_max_ms", "private", "cost"];
    for field in fields.keys() {
        let is_column = JobField::named(field).unwrap().allowed != Allowed::JsonBesidePayload;
        assert_ne!(is_column, of_payload.contains(&field.as_str()), "{field}");
    }
}
