//! Lists and counts that include the archive.

use serde_json::{Value, json};

use crate::{
    history::ArchiveFixture,
    support::{TIMEOUT, TestNode, ids},
};

/// More pages than any list here has.
const PAGES_MAX: usize = 50;

/// All jobs of a list that includes the archive, read in pages of this size.
pub(crate) async fn list(site: &TestNode, query: &str, limit: usize) -> Value {
    let mut jobs = Vec::new();
    let mut after = String::new();
    for _ in 0..PAGES_MAX {
        let path = format!("/work/list?archived=true&limit={limit}&{query}{after}");
        let reply = site.get(&path).await;
        assert_eq!(reply.status, 200, "{path}: {}", reply.json());

        let page = reply.json();
        let items = page["items"].as_array().unwrap();
        assert!(items.len() <= limit, "{path}: {page}");
        jobs.extend(items.iter().cloned());

        let Some(next) = page["next"].as_str() else { return jobs.into() };
        after = format!("&after={next}");
    }
    panic!("the list of {query} has no last page");
}

async fn count(site: &TestNode, query: &str) -> Value {
    site.get(&format!("/work/count?{query}")).await.json()["count"].clone()
}

/// Adds a job a second after the last, and has this worker end it with this call. Returns the finished job.
async fn finish(
    fixture: &ArchiveFixture,
    job: Value,
    worker: &str,
    verb: &str,
    body: Value,
) -> Value {
    let site = &fixture.site;
    fixture.clock.skip(1_000);
    let id = site.add(job).await["work_id"].as_str().unwrap().to_owned();
    let claimed = site.call("/work/claim", json!({"node_id": worker})).await;
    site.settle(verb, &claimed["work"], body).await;
    site.job(&id).await
}

/// Archives the jobs `a` to `d`, and leaves `e` and `f` in the state. Returns `b` as it was before.
async fn fill(fixture: &ArchiveFixture) -> Value {
    let site = &fixture.site;
    let scan = |id: &str| {
        json!({"work_id": id, "queue": "docs", "work_type": "scan", "share": "ann",
            "tags": {"language": "de"}, "payload": {"to": "J\u{f6}rg"}})
    };
    finish(fixture, scan("a"), "w1", "complete", json!({"result": 1})).await;

    let job = json!({"work_id": "b", "queue": "docs", "work_type": "index", "share": "bob",
        "tags": {"language": "de", "size": "large"}, "payload": 2});
    let timeout = json!({"retry": false, "error": "Timeout after 30 s"});
    let second = finish(fixture, job, "w2", "fail", timeout).await;

    let job = json!({"work_id": "c", "queue": "mail", "payload": 3});
    finish(fixture, job, "w1", "fail", json!({"retry": false, "error": "no mailbox"})).await;
    site.add(json!({"work_id": "d", "queue": "mail", "share": "ann", "payload": 4})).await;
    site.call("/work/cancel", json!({"work_id": "d"})).await;
    fixture.archive_all(4).await;

    finish(fixture, scan("e"), "w1", "complete", json!({})).await;
    site.add(json!({"work_id": "f", "queue": "docs", "share": "bob", "payload": 6})).await;
    second
}

#[tokio::test(flavor = "multi_thread")]
async fn every_filter_finds_jobs_in_the_archive_and_in_the_state() {
    let fixture = ArchiveFixture::start().await;
    let second = fill(&fixture).await;
    let added_ms = second["added_at_ms"].as_u64().unwrap();
    let ended_ms = second["ended_at_ms"].as_u64().unwrap();
    let group = second["error_group"].as_str().unwrap();
    fixture.site.done("/queues/docs/pause", "").await;

    let by_content = [
        ("consistency=stale", "abcdef"),
        ("queue=docs", "abef"),
        ("queue=unknown", ""),
        ("state=failed", "bc"),
        ("state=cancelled,pending", "df"),
        ("work_type=scan", "ae"),
        ("share=ann", "ade"),
        ("share=ann&queue=mail", "d"),
        ("tag=language:de", "abe"),
        ("tag=language:de&tag=size:large", "b"),
        ("node_id=w1", "ace"),
        ("error=TIMEOUT", "b"),
        ("text=J%C3%96RG", "ae"),
        ("paused=true&state=failed,pending", "f"),
        ("paused=false&state=failed,pending", "bc"),
        ("retrying=true", ""),
        ("retrying=false", "abcdef"),
        ("waiting_for=*", ""),
    ];
    let by_history = [
        (format!("error_group={group}"), "b"),
        (format!("added_before_ms={added_ms}"), "a"),
        (format!("added_since_ms={added_ms}"), "bcdef"),
        (format!("ended_before_ms={ended_ms}"), "a"),
        (format!("ended_since_ms={ended_ms}"), "bcde"),
        (format!("unchanged_since_ms={ended_ms}"), "ab"),
    ];
    let cases = by_content.map(|(query, expected)| (query.to_owned(), expected));
    for (query, expected) in cases.into_iter().chain(by_history) {
        let site = &fixture.site;
        assert_eq!(ids(&list(site, &query, 100).await).concat(), expected, "{query}");
        let counted = count(site, &format!("archived=true&{query}")).await;
        assert_eq!(counted, expected.len(), "{query}");

        let newest = list(site, &format!("order=newest&{query}"), 1).await;
        let reversed: String = expected.chars().rev().collect();
        assert_eq!(ids(&newest).concat(), reversed, "{query}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_of_any_size_have_each_job_once() {
    let fixture = ArchiveFixture::start().await;
    let site = &fixture.site;
    for id in ["c", "a", "d", "b"] {
        site.add(json!({"work_id": id})).await;
    }
    // The archive is in the order in which jobs ended, and the state in the order in which they were added.
    for id in ["a", "b", "c", "d"] {
        fixture.clock.skip(1_000);
        site.call("/work/cancel", json!({"work_id": id})).await;
    }
    fixture.archive_all(4).await;
    for id in ["e", "f", "g"] {
        site.add(json!({"work_id": id})).await;
    }
    site.call("/work/cancel", json!({"work_id": "f"})).await;

    for limit in 1..=8 {
        for (order, expected) in [("order=oldest", "abcdefg"), ("order=newest", "gfedcba")] {
            let jobs = list(site, order, limit).await;
            assert_eq!(ids(&jobs).concat(), expected, "{order}, pages of {limit}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn archived_jobs_are_marked_and_listed_only_on_request() {
    let fixture = ArchiveFixture::start().await;
    let site = &fixture.site;
    let before = fill(&fixture).await;

    let jobs = list(site, "share=bob", 100).await;
    assert_eq!(json!([jobs[0]["archived"], jobs[1]["archived"]]), json!([true, null]));
    for field in ["work_id", "payload", "share", "tags", "error", "attempts", "ended_at_ms"] {
        assert_eq!(jobs[0][field], before[field], "{field}");
    }
    let brief = list(site, "work_type=scan&brief=true", 100).await;
    let response = json!([brief[0]["archived"], brief[0]["payload"], brief[0]["result"]]);
    assert_eq!(response, json!([true, null, null]));
    let previews = list(site, "share=bob&preview=true", 100).await;
    assert_eq!(previews[0]["payload_preview"], "2");

    let counted = site.get("/work/count?archived=true&by=state").await.json();
    assert_eq!(
        counted["states"],
        json!({"pending": 1, "completed": 2, "failed": 2, "cancelled": 1})
    );
    for query in ["queue=docs", "queue=docs&archived=false"] {
        let page = site.get(&format!("/work/list?{query}")).await.json();
        assert_eq!(ids(&page["items"]), ["e", "f"]);
        assert_eq!(count(site, query).await, 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_search_of_the_archive_names_its_field() {
    let site = TestNode::start().await;
    for (path, field) in [
        ("/work/list?archived=maybe", "archived"),
        ("/work/count?archived=maybe", "archived"),
        ("/work/list?archived=true&after=a1-07", "after"),
        ("/work/list?archived=true&after=a2-7", "after"),
    ] {
        assert_eq!(site.get(path).await.failed(400, "invalid_argument")["field"], field, "{path}");
    }
    let retry = json!({"do": "retry", "where": {"archived": true}});
    site.refuses("/work/bulk", retry, "where.archived").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_fails_if_the_archive_cannot_be_read() {
    let fixture = ArchiveFixture::start().await;
    fill(&fixture).await;
    assert!(fixture.archive.close(TIMEOUT));

    for path in ["/work/list?archived=true", "/work/count?archived=true"] {
        fixture.site.get(path).await.failed(503, "not_ready");
    }
    assert_eq!(count(&fixture.site, "queue=docs").await, 2);
}
