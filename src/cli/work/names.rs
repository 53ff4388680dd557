//! The names of workers that don't choose one.

use state::WorkerId;
use ulid::Ulid;

/// How much of the host's name becomes part of a worker's name.
const HOST_BYTES_MAX: usize = 80;

/// Returns a name for `queue worker` that no other process has, because its session would end those of its namesakes.
pub(super) fn generated_name(host: Option<&str>, process: u32) -> WorkerId {
    let random = Ulid::generate().random() & 0xffff_ffff;
    on_host(host, &format!("{process}-{random:08x}"))
}

/// Returns the name that all `queue claim` calls of a machine share.
///
/// Sharing is safe: these claims have no session, each has its own request id, and no connection or gossip stands for the
/// name, so each lease depends only on its token. A name per call would fill the cluster's table of workers for an hour.
pub(super) fn claim_name(host: Option<&str>) -> WorkerId {
    on_host(host, "cli")
}

fn on_host(host: Option<&str>, suffix: &str) -> WorkerId {
    let host: String = host.unwrap_or("worker").chars().take(HOST_BYTES_MAX).collect();
    let is_allowed = |sign: char| sign.is_ascii_alphanumeric() || matches!(sign, '.' | '_' | '-');
    let host = host.replace(|sign| !is_allowed(sign), "-");
    WorkerId::parse(&format!("{host}-{suffix}"))
        .expect("it is short, of letters, digits and dashes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_are_named_after_any_host() {
        assert_eq!(claim_name(Some("box")).as_str(), "box-cli");
        assert_eq!(claim_name(Some("Zoë's Mac")).as_str(), "Zo--s-Mac-cli");
        assert_eq!(claim_name(None).as_str(), "worker-cli");
    }
}
