// The certificate authorities (CAs) in the setting `caFile`.

import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import * as tls from "node:tls";

import { hasSecret } from "../secrets.js";

/** Where systems have the certificates that they trust. */
const SYSTEM_CA_FILES = [
  "/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/ca-bundle.pem", "/etc/ssl/cert.pem",
];

/** The certificates (PEM) in a file, or those of the operating system for `system`. Throws a `TypeError` that says what is wrong. */
export function authoritiesIn(caFile: string): string {
  if (caFile === "system") return ofSystem();
  if (hasSecret(caFile)) throw new TypeError("caFile (QUEUE_CA_FILE) has a token or a key, but must name a file with certificates");
  const setting = `caFile (QUEUE_CA_FILE): ${caFile}`;
  let certificates: string[];
  try {
    certificates = certificatesIn(textIn(caFile));
  } catch (error) {
    throw new TypeError(`${setting} can't be read: ${String(error)}`);
  }
  if (certificates.length === 0) throw new TypeError(`${setting} has no certificate (-----BEGIN CERTIFICATE-----)`);
  try {
    for (const certificate of certificates) new X509Certificate(certificate);
  } catch (error) {
    throw new TypeError(`${setting} has an invalid certificate: ${String(error)}`);
  }
  return certificates.join("\n");
}

/** A PEM file without byte-order marks, which joined files have before each part. PEM is ASCII, so UTF-16 only adds zeros. */
function textIn(file: string): string {
  return readFileSync(file, "latin1").replace(/\0|\xEF\xBB\xBF|\xFF\xFE|\xFE\xFF/g, "");
}

/** The certificates in a text. */
function certificatesIn(text: string): string[] {
  return text.match(/-----BEGIN CERTIFICATE-----[^]+?-----END CERTIFICATE-----/g) ?? [];
}

/** Node trusts a list of its own by default. It finds the system's list only in OpenSSL's default locations. */
function ofSystem(): string {
  const certificates = tls.getCACertificates("system");
  if (certificates.length > 0) return certificates.join("\n");
  for (const file of [process.env["SSL_CERT_FILE"] ?? "", ...SYSTEM_CA_FILES]) {
    try {
      return textIn(file);
    } catch {
      // The next one is tried.
    }
  }
  throw new TypeError("caFile (QUEUE_CA_FILE): this system has no file with trusted CAs. Install the package ca-certificates");
}
