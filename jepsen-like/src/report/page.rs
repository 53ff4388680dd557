//! The page: the verdict, each violation, the timeline, and everything that was counted.

use super::{
    html::{each, escape, section, table},
    numbers::grouped,
    results::{PromiseReport, Results},
    tables,
    text::word,
    timeline,
    trace::Operation,
};
use crate::{scenario, verdict::GoalVerdict};

const STYLE: &str = include_str!("page.css");
/// Nothing loads and nothing runs, whatever a cluster may have said.
const POLICY: &str = "default-src 'none';style-src 'unsafe-inline'";

/// The whole file. `violations` has the picture of each broken promise, in their order.
pub(super) fn page(results: &Results, operations: &[Operation], violations: &[String]) -> String {
    let headline = escape(headline(results));
    let (word, facts) = headline.split_once(' ').unwrap_or((&headline, ""));
    let class = results.verdict.name();
    let faults = each(&results.faults, |fault| {
        let class = if fault.misbehaved { "missed" } else { "" };
        format!(r#"<p class="{class}">{}</p>"#, escape(fault))
    });
    let sections = [
        ("Results", measurements(results)),
        ("Timeline", timeline::draw(results, operations)),
        ("Clients under each class of faults", table(&tables::gaps(results))),
        ("Promises", promises(results)),
        ("Operations", table(&tables::operations(results))),
        ("Conditions", table(&tables::conditions(results))),
        ("What the run tested", coverage(results)),
        ("Every fault", faults),
    ];
    let sections = each(sections, |(heading, content)| section(heading, &content));
    let (head, violations) = (head(results), self::violations(results, violations));
    format!(
        r#"<!doctype html><html lang="en"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width,initial-scale=1"><meta http-equiv="Content-Security-Policy" content="{POLICY}"><title>{headline}</title><style>{STYLE}</style></head>
<body><h1><span class="{class}">{word}</span> {facts}</h1>{head}{violations}{sections}</body></html>
"#
    )
}

/// The run in a line.
pub(super) fn headline(results: &Results) -> String {
    let valid =
        results.promises.iter().filter(|promise| promise.verdict == GoalVerdict::Met).count();
    let subject = if results.has_measurements() {
        results.name.clone()
    } else {
        format!("{valid} of {} promises held", results.promises.len())
    };
    let in_force = results.faults.iter().filter(|fault| fault.in_force).count();
    let ends = results.operations.values().map(|ends| ends.ok + ends.fail + ends.info);
    // A bare history has neither.
    let time = Some(results.seconds).filter(|seconds| *seconds > 0.0);
    let seed = results.circumstances.as_ref().map(|circumstances| circumstances.seed);
    format!(
        "{} · {subject}, {in_force} fault{}, {} operations{}, {:.1} % of writes with unknown outcome{}",
        word(results.verdict),
        if in_force == 1 { "" } else { "s" },
        grouped(ends.sum()),
        each(time, |seconds| format!(" in {seconds:.0} s")),
        results.indeterminate_percent,
        each(seed, |seed| format!(", seed {seed}"))
    )
}

/// The reasons for the verdict, and the conditions of the run.
fn head(results: &Results) -> String {
    let reasons = [(GoalVerdict::Missed, "Broken"), (GoalVerdict::Unknown, "Unknown")];
    let reasons = reasons.map(|(verdict, name)| (verdict.name(), name, results.because(verdict)));
    let reasons = reasons.iter().filter(|(_, _, reason)| !reason.is_empty());
    let reasons = each(reasons, |(class, name, reason)| {
        format!(r#"<p><span class="{class}">{name}</span>: {}</p>"#, escape(reason))
    });
    let circumstances = each(&results.circumstances, |circumstances| {
        format!("<pre>{}</pre>", escape(circumstances))
    });
    reasons + &circumstances
}

fn violations(results: &Results, pictures: &[String]) -> String {
    let broken = results.promises.iter().filter(|promise| promise.verdict == GoalVerdict::Missed);
    each(broken.zip(pictures), |(PromiseReport { id, sentence, why, .. }, picture)| {
        let [id, sentence, why] = [id, sentence, why].map(escape);
        format!(
            r#"<section class="broken"><h2>{id} broken: {sentence}</h2><p>{why}.</p>{picture}</section>"#
        )
    })
}

/// The measurements of a scenario that measures, and the steps of an upgrade.
fn measurements(results: &Results) -> String {
    let tables = each(tables::measurements(results), |measurements| table(&measurements));
    tables + &each(scenario::notes(&results.rows), |note| format!("<p>{}</p>", escape(note)))
}

fn promises(results: &Results) -> String {
    let rows = each(&results.promises, |promise| {
        let PromiseReport { id, verdict, sentence, why, counts, .. } = promise;
        let reason = if why.is_empty() { String::new() } else { format!(": {why}") };
        let [id, reason] = [id, &format!("{sentence}{reason}")].map(escape);
        let counts = counts.iter();
        let counts =
            counts.map(|(name, count)| format!("{} {}", grouped(*count), name.replace('_', " ")));
        let counts = escape(counts.collect::<Vec<_>>().join(", "));
        let (class, verdict) = (verdict.name(), word(*verdict).to_lowercase());
        format!(
            r#"<tr><td>{id}</td><td class="{class}">{verdict}</td><td>{reason}<div class="small">{counts}</div></td></tr>"#
        )
    });
    if rows.is_empty() { rows } else { format!("<table>{rows}</table>") }
}

/// The things that the run tested, and those that it could have.
fn coverage(results: &Results) -> String {
    let (did, never): (Vec<_>, Vec<_>) =
        results.coverage.iter().partition(|(_, count)| **count > 0);
    let left_out = each(&results.left_out, |(class, why)| {
        format!("<p>{} was left out: {}</p>", escape(class), escape(why))
    });
    let never: Vec<&str> = never.into_iter().map(|(name, _)| name.as_str()).collect();
    let never = if never.is_empty() {
        String::new()
    } else {
        format!(r#"<p><span class="unknown">Never</span>: {}</p>"#, escape(never.join("; ")))
    };
    let did = did.into_iter().map(|(name, count)| format!("{name} {}", grouped(*count)));
    let did = escape(did.collect::<Vec<_>>().join("; "));
    format!("{never}{left_out}<p>{did}</p>")
}

#[cfg(test)]
mod tests {
    use jepsen_like::history::OperationKind;

    use super::*;
    use crate::report::{
        FaultReport, ScenarioStepReport,
        results::{LeaderTerm, OperationStats},
        trace::Outcome,
        violation,
    };

    // Situation: everything that a cluster can name is a script. Claim: no such tag comes out, and the page forbids
    // scripts besides.
    #[test]
    fn what_a_cluster_says_never_becomes_markup() {
        let evil = "<script>alert(1)</script>\"'><img src=x onerror=alert(2)>".to_owned();
        let history = serde_json::json!({
            "i": 1, "t": 5, "proc": 1, "node": evil, "type": "invoke", "f": "add", "job": evil,
            "args": {"payload": evil},
        })
        .to_string();
        let promise = PromiseReport {
            id: evil.clone(),
            verdict: GoalVerdict::Missed,
            sentence: evil.clone(),
            why: evil.clone(),
            counts: [(evil.clone(), 1)].into(),
            finding: evil.clone(),
            witness: vec![serde_json::from_str(&history).unwrap()],
        };
        let fault = FaultReport {
            class: evil.clone(),
            nodes: vec![evil.clone()],
            until_ms: 9,
            in_force: true,
            note: Some(evil.clone()),
            ..FaultReport::default()
        };
        let faults = vec![fault];
        let picture = violation::draw(&promise, &faults, history.as_bytes()).unwrap();
        let results = Results {
            name: evil.clone(),
            promises: vec![promise],
            faults,
            steps: vec![ScenarioStepReport {
                name: evil.clone(),
                note: evil.clone(),
                ..ScenarioStepReport::default()
            }],
            leaders: vec![LeaderTerm { term: 1, leader: evil.clone(), from_ms: 0, until_ms: 90 }],
            operations: [(evil.clone(), OperationStats::default())].into(),
            coverage: [(evil.clone(), 0), (format!("{evil}2"), 2)].into(),
            ..Results::default()
        };
        let operation =
            Operation { f: OperationKind::Add, outcome: Outcome::Ok, sent: 1.0, ended: 2.0 };
        let page = page(&results, &[operation], &[picture]);
        assert!(page.contains("&lt;script&gt;alert(1)"), "it is told all the same");
        assert!(!page.contains("<script") && !page.contains("<img"), "{page}");
        assert!(page.contains("default-src 'none'"));
    }
}
