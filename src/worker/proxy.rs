//! The outbound HTTP proxy of `queue worker --post-proxy`.

use std::fmt;

use data_encoding::BASE64;
use hyper::{Uri, header::HeaderValue};
use hyper_util::client::legacy::connect::{HttpConnector, proxy::Tunnel};
use quorate_client::address;
use wire::percent_decoded;

/// A proxy that opens tunnels with `CONNECT`. Shows only its scheme, host and port.
#[derive(Debug, Clone)]
pub struct Proxy {
    uri: Uri,
    authorization: Option<HeaderValue>,
}

impl Proxy {
    /// Reads `http://[USER:PASSWORD@]HOST[:PORT]`. The user and the password may be percent-encoded.
    ///
    /// # Errors
    /// A sentence fragment that doesn't show the text.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        const FORM: &str = "must be http://HOST:PORT or http://USER:PASSWORD@HOST:PORT";
        let rest = text.strip_prefix("http://").ok_or(FORM)?;
        let (credentials, host) =
            rest.rsplit_once('@').map_or((None, rest), |(before, host)| (Some(before), host));
        let origin = address::base_url(&format!("http://{host}")).map_err(|_| FORM)?;
        let uri = origin.parse::<Uri>().ok().filter(|uri| uri.path() == "/").ok_or(FORM)?;
        let Some(credentials) = credentials else { return Ok(Self { uri, authorization: None }) };
        let mut credentials = percent_decoded(credentials)
            .ok_or("has invalid percent-encoding in its user or password: write `%` as `%25`")?;
        if !credentials.contains(':') {
            credentials.push(':');
        }
        let basic = format!("Basic {}", BASE64.encode(credentials.as_bytes()));
        let mut authorization = HeaderValue::from_str(&basic).expect("Base64 is ASCII");
        authorization.set_sensitive(true);
        Ok(Self { uri, authorization: Some(authorization) })
    }

    /// A connector that goes through this proxy. Its destinations need a port, unless that is 443.
    pub(super) fn tunnel(&self, tcp: HttpConnector) -> Tunnel<HttpConnector> {
        let tunnel = Tunnel::new(self.uri.clone(), tcp);
        match &self.authorization {
            Some(authorization) => tunnel.with_auth(authorization.clone()),
            None => tunnel,
        }
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.uri.to_string().trim_end_matches('/'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_decoded_and_never_shown() {
        let proxy = Proxy::parse("http://ann:hid/d@n%25@127.0.0.1:3128/").unwrap();
        let encoded = BASE64.encode(b"ann:hid/d@n%");
        assert_eq!(proxy.authorization.clone().unwrap(), format!("Basic {encoded}"));
        assert_eq!(proxy.to_string(), "http://127.0.0.1:3128");
        let text = format!("{proxy:?}");
        assert!(!text.contains("hid") && !text.contains(&encoded), "{text}");
    }
}
