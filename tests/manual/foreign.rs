//! Finds what would lead a block out of its test: another address, a host's name, or a file of this machine.

use std::{
    net::{Ipv4Addr, Ipv6Addr},
    path::Path,
};

/// Names that nobody dials: the proxy's in certificates, the pattern of the names in a handshake, a job type and a tag.
const NAMES: [&str; 4] =
    ["queue.localhost", ".quorate.internal", "quorate.batch", "quorate.parent"];
/// A word with a dot is a host, unless it ends as one of the manual's files does.
const FILES: [&str; 14] = [
    "backup", "csv", "damaged", "gz", "json", "key", "ndjson", "new", "old", "pem", "token",
    "toml", "yaml", "yml",
];
/// A host follows each of these.
const BEFORE_HOSTS: [&str; 10] = [
    "://",
    "ssh ",
    "--addr ",
    "--addr=",
    "QUEUE_ADDR=",
    "--join ",
    "--join=",
    "--peer-addr ",
    "setup ",
    "; server ",
];

/// The first piece of `text` that isn't in the test's network (`127.1.2.`) or below its folder.
pub(crate) fn first_in<'text>(text: &'text str, network: &str, folder: &str) -> Option<&'text str> {
    let is_in_word = |c: char| c.is_ascii_alphanumeric() || "._-:/".contains(c);
    // Its value is a version, and no address.
    let lines = text.lines().filter(|line| line.trim() != "proxy_http_version 1.1;");
    let mut words = lines.flat_map(|line| line.split(|c| !is_in_word(c)));
    let word = words.find(|word| is_foreign(word, network, folder));
    let after_lead = || {
        let hosts = BEFORE_HOSTS.iter().flat_map(|lead| text.split(lead).skip(1));
        // `queue` is the name of nginx's list of servers.
        let own = [network, "queue;", "queue ", "http://", "https://"];
        let mut others = hosts.filter(|host| !own.iter().any(|own| host.starts_with(own)));
        others.next()?.split_whitespace().next()
    };
    let curl = || text.lines().find(|line| line.contains("curl ") && !line.contains(network));
    word.or_else(after_lead).or_else(curl)
}

fn is_foreign(word: &str, network: &str, folder: &str) -> bool {
    if word.contains("..") {
        return true;
    }
    if word.starts_with('/') {
        // The path of a URL, such as `/ready`, begins with no folder of this machine.
        let top = word.split('/').nth(1).unwrap_or_default();
        return !word.starts_with(folder) && !top.is_empty() && Path::new("/").join(top).exists();
    }
    let word = word.split_once("://").map_or(word, |(_, rest)| rest);
    let authority = word.split('/').next().unwrap_or_default();
    if authority.parse::<Ipv6Addr>().is_ok() {
        return true;
    }
    let (host, port) = authority.split_once(':').unwrap_or((authority, ""));
    if host.parse::<Ipv4Addr>().is_ok() {
        return !host.starts_with(network);
    }
    if NAMES.contains(&host) {
        return false;
    }
    let has_port = host.contains(char::is_alphabetic) && port.parse::<u16>().is_ok();
    // A dot at the start is jq's, and one at the end a sentence's.
    let ending = host.trim_matches('.').rsplit_once('.').map(|(_, ending)| ending);
    host == "localhost" || has_port || ending.is_some_and(|ending| !FILES.contains(&ending))
}

#[test]
fn a_block_with_another_host_or_path_is_refused() {
    let found = |text| first_in(text, "127.9.9.", "/tmp/site");
    let own = "curl --cacert ca.pem https://127.9.9.1:8770/ready | jq .status > /tmp/site/n1/last.backup\n\
               queue errors --ended-since 20:00 --addr http://127.9.9.2:8770";
    assert_eq!(found(own), None);
    for text in [
        "queue setup 127.9.9.1 192.0.2.1",
        "queue status --addr 127.0.0.1:8770",
        "queue status --addr SERVER",
        "queue serve --listen 0.0.0.0:8770",
        "queue serve --listen [::]:8770",
        "join = [\"n2:8771\"]",
        "host_names = [\"queue.example.com\"]",
        "addr = \"localhost\"",
        "proxy_pass https://elsewhere;",
        "curl SERVER/ready",
        "ssh n1 true",
        "rm /etc/hosts",
        "rm /tmp/site/../other",
    ] {
        assert!(found(text).is_some(), "{text}");
    }
}
