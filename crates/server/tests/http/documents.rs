//! Generates `docs/errors.md` from the table in `crates/wire/src/error.rs`: `UPDATE=1 cargo test --test http documents`.

use std::{fmt::Write as _, fs, path::Path};

use wire::{Applied, Code};

const HEAD: &str = "# Errors

Every error response has a body like this:

```json
{\"error\": \"`priority` must be an integer from 0 to 100.\", \"code\": \"invalid_argument\", \"retryable\": false,
 \"applied\": \"no\", \"details\": {\"field\": \"priority\"}}
```

| field | meaning |
|---|---|
| `error` | A human-readable error message. The text may change. |
| `code` | A machine-readable error code. |
| `retryable` | Whether a retry of the same request may succeed. It never does after a 409, although some HTTP clients retry each 409. The header `X-Should-Retry: false` stops many of them. |
| `applied` | `no`: the request had no effect, and won't have one later. `unknown`: it may have had an effect. |
| `details` | Machine-readable details: `field` names the invalid field, `index` the item of a batch, and `retry_after_ms` says when to retry. |

| HTTP | code | retryable | applied | when |
|---|---|---|---|---|
";

#[test]
fn the_errors_page_matches_the_table_of_codes() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/errors.md");
    let page = page();
    if std::env::var_os("UPDATE").is_some() {
        fs::write(&path, &page).unwrap();
    }
    assert_eq!(
        fs::read_to_string(&path).unwrap(),
        page,
        "run with UPDATE=1 and look at the change"
    );
}

fn page() -> String {
    let mut page = HEAD.to_owned();
    for code in Code::ALL {
        let retryable = if code.is_retryable() { "yes" } else { "no" };
        let applied = match code.applied() {
            Applied::No => "no",
            Applied::Unknown => "unknown",
        };
        let (status, when) = (code.http_status(), code.when());
        writeln!(page, "| {status} | `{code}` | {retryable} | {applied} | {when} |").unwrap();
    }
    page
}
