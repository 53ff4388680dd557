//! `GET /`: the dashboard's files are served. `dashboard/test` has the tests in browsers.

use std::{collections::BTreeSet, io::read_to_string};

use flate2::read::GzDecoder;
use quorate::http::FileTokens;

use crate::support::{Reply, Setup, TestNode};

fn text(reply: &Reply) -> &str {
    std::str::from_utf8(&reply.body).unwrap()
}

/// The texts between each of these beginnings and the next double quote.
fn quoted_after<'text>(text: &'text str, start: &str) -> Vec<&'text str> {
    text.split(start).skip(1).filter_map(|rest| Some(rest.split_once('"')?.0)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_and_all_that_it_refers_to_are_served() {
    let site = TestNode::start().await;
    let page = site.get("/").await;
    let files = [quoted_after(text(&page), " href=\"./"), quoted_after(text(&page), " src=\"./")];
    let files: BTreeSet<String> = files.iter().flatten().map(|file| format!("/{file}")).collect();
    let media_types = [
        ("/", "text/html; charset=utf-8"),
        ("/dashboard.css", "text/css; charset=utf-8"),
        ("/dashboard.js", "text/javascript; charset=utf-8"),
    ];
    for (path, media_type) in media_types {
        assert!(path == "/" || files.contains(path), "{path} is in use: {files:?}");
        let headers = site.get(path).await.headers;
        assert_eq!(headers["content-type"], media_type);
        assert_eq!(headers["x-content-type-options"], "nosniff", "{path}");
        assert_eq!(headers["cache-control"], "no-cache", "{path}");
        let policy = &headers["content-security-policy"];
        assert!(policy.starts_with("default-src 'none'; script-src 'self';"), "{path}: {policy}");
        assert!(!policy.contains("unsafe"), "{path}: {policy}");
    }
    for file in files {
        assert_eq!(site.get(&file).await.status, 200, "{file}");
    }
}

// Situation: the server requires access tokens. Claim: the page loads without a token, and then asks for one.
#[tokio::test(flavor = "multi_thread")]
async fn the_page_comes_to_who_has_shown_no_token_yet() {
    let access = Some(FileTokens::parse("read 0123456789abcdef").unwrap());
    let site = Setup { access, ..Setup::default() }.start().await;
    for path in ["/", "/dashboard.css", "/dashboard.js"] {
        assert_eq!(site.get(path).await.status, 200, "{path}");
    }
    site.get("/status").await.failed(401, "unauthorized");
}

// A browser would ignore parts that the policy forbids, and only report them in its console.
#[tokio::test(flavor = "multi_thread")]
async fn the_page_has_nothing_that_its_policy_forbids() {
    let site = TestNode::start().await;
    let page = site.get("/").await;
    let page = text(&page);
    assert_eq!(page.matches("<script").count(), quoted_after(page, " src=\"./").len());
    for forbidden in ["<style", " style=", " onclick=", " onload=", "http://", "https://"] {
        assert!(!page.contains(forbidden), "{forbidden}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn files_are_compressed_only_for_clients_that_accept_it() {
    let site = TestNode::start().await;
    for path in ["/", "/dashboard.css", "/dashboard.js"] {
        let plain = site.get(path).await;
        for (accepted, is_compressed) in [
            ("gzip, deflate, br", true),
            ("br, GZIP;q=0.5", true),
            ("gzip;q=0.0", false),
            ("br", false),
        ] {
            let reply = site.send("GET", path, &[("Accept-Encoding", accepted)], b"").await;
            assert_eq!(reply.headers["vary"], "accept-encoding");
            assert_eq!(reply.headers.contains_key("content-encoding"), is_compressed, "{accepted}");
            if is_compressed {
                assert_eq!(read_to_string(GzDecoder::new(&reply.body[..])).unwrap(), text(&plain));
                assert!(reply.body.len() < plain.body.len());
            }
        }
    }
}
