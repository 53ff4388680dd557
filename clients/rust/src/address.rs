//! Addresses of servers, as people write them.

use std::net::Ipv6Addr;

/// Checks an address to connect to: `host:port`, where the host is a name or an IP address.
///
/// # Errors
/// A sentence that says what is wrong.
pub fn host_port(text: &str) -> Result<String, String> {
    let is_good = text.rsplit_once(':').is_some_and(|(host, port)| {
        is_host(host) && port.parse::<u16>().is_ok_and(|port| port > 0)
    });
    if is_good { Ok(text.to_owned()) } else { Err(format!("{} is not `host:port`", quoted(text))) }
}

/// Names an invalid address in an error, unless it may be a URL with a password, or a piece of one.
fn quoted(text: &str) -> String {
    let is_plain = is_host(text) && text.len() < 40;
    if is_plain { format!("`{text}`") } else { "an address".to_owned() }
}

/// A name, an IPv4 address, or an IPv6 address in brackets.
fn is_host(text: &str) -> bool {
    if let Some(address) = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        return address.parse::<Ipv6Addr>().is_ok();
    }
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    !text.is_empty() && text.bytes().all(is_plain)
}

/// The base URL of a server, from `http://host:port`, `http://host` (port 80) or `host:port`; with `https` likewise (port
/// 443). A URL may end with the path below which a proxy serves the API.
///
/// # Errors
/// A sentence that says what is wrong.
pub fn base_url(text: &str) -> Result<String, String> {
    let Some((scheme, rest)) = text.split_once("://") else {
        return host_port(text.strip_suffix('/').unwrap_or(text))
            .map(|host_port| format!("http://{host_port}"));
    };
    if !matches!(scheme, "http" | "https") {
        return Err("an address is not `http://host:port`".to_owned());
    }
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    if !is_host(authority) {
        host_port(authority)?;
    }
    if !path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-~%".contains(&byte)) {
        return Err(
            "an address has an invalid path: use only letters, digits and `/._-~%`".to_owned()
        );
    }
    Ok(format!("{scheme}://{authority}{}", path.trim_end_matches('/')))
}

#[test]
fn errors_do_not_repeat_a_password() {
    for text in
        ["postgres://u:secret@h/d", "http://u:secret", "http://h/?secret", "password=secret"]
    {
        assert!(!base_url(text).unwrap_err().contains("secret"), "{text}");
    }
}
