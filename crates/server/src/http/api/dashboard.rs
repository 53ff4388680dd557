//! `GET /`: the dashboard, a web page. Its sources are in `dashboard/`. Its script gets all data from this API, as any other client
//! could.

use std::{io::Write as _, sync::OnceLock};

use flate2::{Compression, write::GzEncoder};
use hyper::{
    HeaderMap, Request, StatusCode, Version,
    header::{
        ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_SECURITY_POLICY, HOST,
        HeaderValue, LOCATION, VARY, X_CONTENT_TYPE_OPTIONS,
    },
};

use crate::http::{
    call::{AdmittedRequest, Call, FromRequest},
    connection::{PROXY_NEEDS_TLS, is_loopback_host, is_passed_on},
    reply::{self, Failure, Response},
};

pub(super) const HTML: &str = "text/html; charset=utf-8";
pub(super) const CSS: &str = "text/css; charset=utf-8";
pub(super) const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

/// Scripts and styles must be files of this node and can't be written into the page. The page
/// contacts no other server, and no other page may frame it. Its icon is part of the page.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
    img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

static PAGE: Asset = Asset::new(HTML, include_str!("../../../../../dashboard/dist/index.html"));
static STYLE: Asset = Asset::new(CSS, include_str!("../../../../../dashboard/dist/dashboard.css"));
static SCRIPT: Asset =
    Asset::new(JAVASCRIPT, include_str!("../../../../../dashboard/dist/dashboard.js"));

/// A request for the page.
pub(super) struct PageRequest {
    headers: HeaderMap,
    is_through_proxy: bool,
    call: Call,
}

impl FromRequest for PageRequest {
    async fn from_request(arrival: AdmittedRequest) -> Result<Self, Failure> {
        let is_through_proxy = is_through_proxy(&arrival.request);
        let (headers, call) = <(HeaderMap, Call)>::from_request(arrival).await?;
        Ok(Self { headers, is_through_proxy, call })
    }
}

/// Sends browsers to the encrypted page if the cluster is closed. Behind a proxy, the browser's address is unknown: it may have
/// another host or a path prefix, or already be encrypted. So the response then says what to set.
pub(super) async fn page(visit: PageRequest) -> Result<Response, Failure> {
    let PageRequest { headers, is_through_proxy, call } = visit;
    let mut page = PAGE.respond(&headers, &call)?;
    if call.caller.peer.is_encrypted || !call.server.is_closed_to(call.caller.peer) {
        return Ok(page);
    }
    let host = headers.get(HOST).and_then(|host| host.to_str().ok());
    if is_through_proxy {
        let advice = format!("{PROXY_NEEDS_TLS}\nThen open this page with https://.\n");
        page = reply::text("text/plain; charset=utf-8", advice);
        *page.status_mut() = StatusCode::FORBIDDEN;
    } else if let Some(host) = host
        && let Ok(encrypted) = HeaderValue::from_str(&format!("https://{host}/"))
    {
        // Temporary, because the operator can open the cluster again.
        *page.status_mut() = StatusCode::TEMPORARY_REDIRECT;
        page.headers_mut().insert(LOCATION, encrypted);
    }
    Ok(page)
}

/// Whether an unencrypted request for the page came through a proxy, even one that doesn't mark its requests.
fn is_through_proxy<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    let is_marked = is_passed_on(headers)
        || headers.keys().any(|name| name.as_str().starts_with("x-forwarded-"));
    // Browsers send this header only to `https://` addresses and to their own machine (W3C Fetch Metadata §3).
    let host = headers.get(HOST).and_then(|host| host.to_str().ok());
    let began_encrypted =
        headers.contains_key("sec-fetch-mode") && !host.is_some_and(is_loopback_host);
    // nginx uses HTTP/1.0 by default, and no browser does.
    is_marked || began_encrypted || request.version() == Version::HTTP_10
}

pub(super) async fn style((headers, call): (HeaderMap, Call)) -> Result<Response, Failure> {
    STYLE.respond(&headers, &call)
}

pub(super) async fn script((headers, call): (HeaderMap, Call)) -> Result<Response, Failure> {
    SCRIPT.respond(&headers, &call)
}

/// A file of the dashboard.
struct Asset {
    media_type: &'static str,
    text: &'static str,
    /// The text after gzip, once a browser has asked for it.
    compressed: OnceLock<Vec<u8>>,
}

impl Asset {
    const fn new(media_type: &'static str, text: &'static str) -> Self {
        Self { media_type, text, compressed: OnceLock::new() }
    }

    fn respond(&'static self, request: &HeaderMap, call: &Call) -> Result<Response, Failure> {
        call.no_query()?;
        let is_compressed = accepts_gzip(request);
        let body = if is_compressed { self.compressed() } else { self.text.as_bytes() };
        let mut response = reply::text(self.media_type, body);
        let headers = response.headers_mut();
        if is_compressed {
            headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        headers.insert(VARY, HeaderValue::from_static("accept-encoding"));
        headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        // Without a cached copy, the browser shows the new node's page right after an upgrade.
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        Ok(response)
    }

    fn compressed(&self) -> &[u8] {
        self.compressed.get_or_init(|| {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
            let written = encoder.write_all(self.text.as_bytes()).and_then(|()| encoder.finish());
            written.expect("writing to memory doesn't fail")
        })
    }
}

/// Whether `Accept-Encoding` names gzip, and doesn't rule it out with a weight of 0 (RFC 9110 §12.5.3).
fn accepts_gzip(headers: &HeaderMap) -> bool {
    let values = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|coding| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, ""));
        let is_zero = weight
            .split_once('=')
            .is_some_and(|(_, q)| q.trim().trim_matches(['0', '.']).is_empty());
        name.trim().eq_ignore_ascii_case("gzip") && !is_zero
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_browser_shows_that_it_used_https() {
        let asks = |host| {
            Request::get("/")
                .header(HOST, host)
                .header("sec-fetch-mode", "navigate")
                .body(())
                .unwrap()
        };
        assert!(is_through_proxy(&asks("queue.example.org")));
        for own in ["localhost:8770", "127.0.0.1", "[::1]:1", "queue.localhost"] {
            assert!(!is_through_proxy(&asks(own)), "{own}");
        }
    }
}
