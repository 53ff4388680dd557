//! The reasons why a server isn't trusted, and how to fix them.

use std::{error::Error, io, time::Duration};

use rustls::{AlertDescription, CertificateError, Error as TlsError, pki_types::UnixTime};

use crate::trust::NAME_END;

/// The mean length of a year.
const SECONDS_A_YEAR: u64 = 31_556_952;
/// A proxy that doesn't know a name closes the connection sooner than this. An overloaded server does so later.
const PROXY_CLOSES_WITHIN: Duration = Duration::from_secs(1);

/// The TLS error that prevented a connection, as a text that follows the address. `pin` is that of the
/// token, if it decides which servers are trusted. The attempt has lasted for `took`.
pub(super) fn tls_error(
    error: &(dyn Error + 'static),
    pin: Option<&str>,
    took: Duration,
) -> Option<String> {
    let Some(problem) = causes(error).find_map(|cause| cause.downcast_ref::<TlsError>()) else {
        let mut kinds =
            causes(error).filter_map(|cause| Some(cause.downcast_ref::<io::Error>()?.kind()));
        let is_closed = kinds.any(|kind| {
            matches!(kind, io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset)
        });
        if is_closed && took > PROXY_CLOSES_WITHIN {
            return Some(
                "it had no time for the TLS handshake, so it is probably overloaded".to_owned(),
            );
        }
        return pin
            .filter(|_| is_closed)
            .map(|pin| format!("it closed the connection when TLS began. {}", through_proxy(pin)));
    };
    Some(match (problem, pin) {
        (TlsError::InvalidCertificate(problem), _) => certificate_error(problem, pin.is_some()),
        (TlsError::InvalidMessage(_), None) => "it doesn't speak HTTPS".to_owned(),
        (TlsError::InvalidMessage(_), Some(_)) => {
            "it doesn't speak HTTPS, which a `q1_` token requires. It is a server without the cluster key, or a proxy's port \
             for HTTP".to_owned()
        }
        (TlsError::AlertReceived(alert), Some(pin)) => format!("it refuses TLS ({alert:?}). {}", through_proxy(pin)),
        (TlsError::AlertReceived(AlertDescription::UnrecognisedName), None) => {
            "it has no certificate for this address. Use the host name that it serves".to_owned()
        }
        (TlsError::General(problem), _) => problem.clone(),
        (other, _) => other.to_string(),
    })
}

fn through_proxy(pin: &str) -> String {
    format!(
        "A proxy there must pass TLS through for the name {pin}{NAME_END} (SNI); if it ends HTTPS, set ca_file (QUEUE_CA_FILE)"
    )
}

fn certificate_error(problem: &CertificateError, is_pinned: bool) -> String {
    use CertificateError::{
        BadSignature, ExpiredContext, InvalidPurpose, InvalidPurposeContext, NotValidForName,
        NotValidForNameContext, NotValidYetContext, UnknownIssuer,
    };
    // The crate with these errors isn't exposed.
    let is = |name: &str| format!("{problem:?}").contains(name);
    let text = match problem {
        // The certificates of a cluster last from 1975 to 4096.
        ExpiredContext { time, .. } | NotValidYetContext { time, .. } if is_pinned => {
            let year = 1970 + time.as_secs() / SECONDS_A_YEAR;
            return format!(
                "this machine's clock is in the year {year}, so no certificate is valid. Set the clock"
            );
        }
        ExpiredContext { time, not_after } => {
            return format!(
                "its certificate has expired, {} ago by this machine's clock. Renew it on the server, or correct the clock",
                between(*not_after, *time)
            );
        }
        NotValidYetContext { time, not_before } => {
            return format!(
                "its certificate isn't valid yet: it begins in {} by this machine's clock. Is that clock right?",
                between(*time, *not_before)
            );
        }
        NotValidForNameContext { expected, presented } if !presented.is_empty() => {
            let names: Vec<_> = presented.iter().map(|name| plain(name)).collect();
            return format!(
                "its certificate isn't valid for `{}`, only for {}",
                expected.to_str(),
                names.join(", ")
            );
        }
        NotValidForNameContext { .. } => {
            "its certificate has no alternative names (subjectAltName), and a common name doesn't count. Give it one that has"
        }
        NotValidForName => {
            "its certificate isn't valid for this address. Use a name of the certificate"
        }
        UnknownIssuer => {
            "its certificate isn't from a trusted CA. Set ca_file (QUEUE_CA_FILE) to a file with the CA's certificate, and \
             check that the server sends its intermediate certificates"
        }
        BadSignature => {
            "its certificate isn't signed by the trusted CA of that name. Set ca_file (QUEUE_CA_FILE) to a file with the CA's \
             current certificate"
        }
        InvalidPurpose | InvalidPurposeContext { .. } => {
            "its certificate isn't meant for servers. Give it one with the extended key usage serverAuth"
        }
        _ if is("CaUsedAsEndEntity") => {
            "it uses the certificate of a CA as its own. Give it a certificate that the CA has signed"
        }
        _ if is("UnsupportedCertVersion") => {
            "its certificate has X.509 version 1. Give it one of version 3, with alternative names (subjectAltName)"
        }
        _ if is("UnsupportedSignatureAlgorithm") => {
            "its certificate uses an unsupported algorithm. Use RSA, P-256, P-384 or Ed25519, with SHA-256 or better"
        }
        other => return format!("its certificate is invalid: {other}"),
    };
    text.to_owned()
}

/// The time between two moments, for people.
fn between(earlier: UnixTime, later: UnixTime) -> String {
    match later.as_secs().saturating_sub(earlier.as_secs()) {
        seconds @ ..7_200 => format!("{seconds} s"),
        seconds @ ..172_800 => format!("{} hours", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// The name in `DnsName("queue.example.org")`.
fn plain(name: &str) -> &str {
    name.split('"').nth(1).unwrap_or(name)
}

/// An error and its causes. An `io::Error` hides the error that it was made from.
fn causes<'error>(
    error: &'error (dyn Error + 'static),
) -> impl Iterator<Item = &'error (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| {
        let hidden = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        hidden.map(|hidden| hidden as &(dyn Error + 'static)).or_else(|| error.source())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tls_error(error: &io::Error, pin: Option<&str>) -> Option<String> {
        super::tls_error(error, pin, Duration::ZERO)
    }

    #[test]
    fn a_connection_that_is_closed_late_is_blamed_on_overload() {
        let closed = io::Error::from(io::ErrorKind::ConnectionReset);
        let problem = super::tls_error(&closed, Some("pin"), Duration::from_secs(5)).unwrap();
        assert!(problem.contains("overloaded") && !problem.contains("proxy"), "{problem}");
    }

    #[test]
    fn a_clock_that_is_far_off_is_named() {
        let day = |day: u64| UnixTime::since_unix_epoch(Duration::from_secs(day * 86_400));
        let problem = CertificateError::NotValidYetContext { time: day(1), not_before: day(1826) };
        let error = io::Error::other(TlsError::InvalidCertificate(problem));
        assert!(tls_error(&error, Some("pin")).unwrap().contains("clock is in the year 1970"));
        assert!(tls_error(&error, None).unwrap().contains("in 1825 days by this machine's clock"));
    }

    #[test]
    fn the_error_for_a_proxy_that_lacks_the_clusters_name_has_that_name() {
        let closed = io::Error::from(io::ErrorKind::UnexpectedEof);
        let refused = io::Error::other(TlsError::AlertReceived(AlertDescription::UnrecognisedName));
        for error in [closed, refused] {
            let problem = tls_error(&error, Some("pin")).unwrap();
            assert!(
                problem.contains("pin.quorate.internal") && problem.contains("QUEUE_CA_FILE"),
                "{problem}"
            );
        }
        assert_eq!(
            tls_error(&io::Error::from(io::ErrorKind::ConnectionRefused), Some("pin")),
            None
        );
    }
}
