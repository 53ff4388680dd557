"""The certificate authorities (CAs) that a client trusts: the one that its access token names, or those in `ca_file`.

A token of a closed cluster is `q1_PIN_SECRET`. The pin is the SHA-256 of the certificate of the cluster's CA. A client first
asks a server for that certificate, and compares the hash. That request has no token, and uses TLS without trusting the server,
because some balancers pass nothing else. From then on the client trusts that CA alone. So it needs no certificate of its own,
and sends the token only over TLS and only to servers of its cluster.

Where a proxy ends TLS, `ca_file` names a file with other CAs, or is `system` for those of the operating system.

The heartbeat process runs this file, too: it imports nothing of the package but `_token`.
"""

import base64
import hashlib
import re
import ssl
import time
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ._token import Secret, shown_name

#: Where a server has the certificates of its authorities.
PATH = "/ca"
#: The way out when a server doesn't have the CA of the token.
PROXY_ADVICE = (
    "If a proxy terminates TLS there, set ca_file (QUEUE_CA_FILE) to a file with its CA's certificate, or to `system`"
)

#: What OpenSSL says of a certificate (X509_V_ERR_…): its time hasn't begun, or is over; it is its own issuer; its issuer is
#: unknown, or has another key than the trusted CA of that name; it is for another name or address.
_NOT_YET_VALID, _EXPIRED, _SELF_SIGNED, _UNKNOWN_ISSUER, _OTHER_NAME = 9, 10, 18, (2, 7, 19, 20, 21), (62, 64)

_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)


@dataclass
class TrustStore:
    """The CAs that a client trusts."""

    #: `system`, or the file with the CAs that are trusted in place of the one that the access token names.
    ca_file: str | None
    #: Certificates (PEM) by their pin, once a server has sent them. Those of `ca_file` have the empty pin.
    authorities: dict[str, str]
    #: By pin. All servers share them, so that a failover doesn't wait for the system's CA file.
    _contexts: dict[str, ssl.SSLContext] = field(default_factory=dict, repr=False)

    def __reduce__(self) -> tuple[Any, ...]:
        return TrustStore, (self.ca_file, self.authorities)

    @classmethod
    def of(cls, ca_file: str | None) -> TrustStore:
        """Read the setting `ca_file`. Raises `ValueError`."""
        return cls(ca_file, {"": _read_authorities(ca_file)} if ca_file and ca_file != "system" else {})

    def pin_for(self, token: Secret) -> str:
        """Return the pin of the CA that a server must have to get this token; empty if the token doesn't decide that."""
        return "" if self.ca_file else token.pin

    def learn(self, pin: str, certificates: bytes) -> bool:
        """Keep the certificate with this pin. Returns whether it is among these (PEM)."""
        for certificate in _CERTIFICATE.findall(certificates.decode("ascii", errors="replace")):
            with suppress(ValueError):
                encoded = ssl.PEM_cert_to_DER_cert(certificate)
                if base64.b32encode(hashlib.sha256(encoded).digest()).decode().rstrip("=").lower() == pin:
                    # Only the bytes that were hashed: OpenSSL may find more certificates in the text than Python does.
                    self.authorities[pin] = ssl.DER_cert_to_PEM_cert(encoded)
                    return True
        return False

    def context(self, pin: str) -> ssl.SSLContext:
        """Return what verifies a server, for a pin from `pin_for` whose certificate is known."""
        if pin not in self._contexts:
            self._contexts[pin] = ssl.create_default_context(cadata=self.authorities[pin] if pin else self.authorities.get(""))
        return self._contexts[pin]

    def explain_failure(self, error: ssl.SSLError, token: Secret) -> str:
        """Say why a server isn't trusted, and what to do about it."""
        if not isinstance(error, ssl.SSLCertVerificationError):
            if error.reason and "ALERT" in error.reason:
                return f"the server rejected the TLS handshake{self._name_advice(token)}: {error}"
            why = ", which a q1_ token requires. Does the server have the cluster key, and is this its port for clients?"
            return f"the server doesn't use TLS{why if token.pin else ''} ({error.reason})"
        code, clock = error.verify_code, time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime())
        if code in (_NOT_YET_VALID, _EXPIRED):
            problem = "has expired" if code == _EXPIRED else "isn't valid yet"
            if self.pin_for(token):
                return f"this machine's clock is wrong: it says {clock}, when the cluster's certificate {problem}"
            return f"its certificate {problem}, or this machine's clock is wrong: it says {clock}"
        if code in _OTHER_NAME:
            return f"{error.verify_message} Use a name that the certificate has, or add this one to it (--host-names)"
        if code != _SELF_SIGNED and code not in _UNKNOWN_ISSUER:
            return f"its certificate isn't accepted: {error.verify_message}"
        if self.pin_for(token):
            return f"its certificate isn't from the CA that the access token names. {PROXY_ADVICE}"
        problem = "is self-signed" if code == _SELF_SIGNED else "isn't from a trusted CA, or comes without its intermediate CAs"
        trusted = "the system's CAs" if self.ca_file in (None, "system") else f"the CAs in {self.ca_file}"
        unset = ", or unset it if no proxy terminates TLS" if token.pin else ""
        advice = f"Set ca_file (QUEUE_CA_FILE) to a file with the CA's certificate{unset}"
        return f"its certificate {problem}; the client trusts {trusted}. {advice}"

    def _name_advice(self, token: Secret) -> str:
        pin = self.pin_for(token)
        return f" (a balancer must pass the name {name_of(pin)} through. {PROXY_ADVICE})" if pin else ""


def unverified() -> ssl.SSLContext:
    """Return what accepts any server: only for the request of `PATH`, which has no token."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def name_of(pin: str) -> str:
    """Return the name that every server of the cluster has in its certificate."""
    return f"{pin}.quorate.internal"


def _read_authorities(ca_file: str) -> str:
    """Return the certificates (PEM) in the file of the setting `ca_file`. Raises `ValueError`."""
    setting, problem = f"ca_file (QUEUE_CA_FILE): {shown_name(ca_file)}", "has no certificate (-----BEGIN CERTIFICATE-----)"
    try:
        authorities = "\n".join(_CERTIFICATE.findall(Path(ca_file).read_text(encoding="utf-8", errors="replace")))
    except OSError as error:
        # The error has the name, which may be a token.
        authorities, problem = "", f"can't be read: {error.strerror}"
    if not authorities:
        raise ValueError(f"{setting} {problem}")
    try:
        ssl.create_default_context(cadata=authorities)
    except ssl.SSLError as error:
        raise ValueError(f"{setting} has an invalid certificate: {error.reason}") from error
    return authorities
