// Certificates for proxies and scripted servers. Needs `openssl`.

import { execFileSync } from "node:child_process";
import { createHash, generateKeyPairSync, X509Certificate } from "node:crypto";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

const folder = mkdtempSync(join(tmpdir(), "quorate-certificates-"));
process.once("exit", () => { rmSync(folder, { recursive: true }); });

/**
 * Makes a certificate that is valid between two years. Without `issuer` it signs itself. Returns the options of a TLS server,
 * which sends the issuer's certificate along, and the files that have them.
 */
export function certificate(name, extensions, { issuer, from = 2000, to = 2999 } = {}) {
  const cwd = mkdtempSync(join(folder, "one-"));
  const key = generateKeyPairSync("ec", { namedCurve: "P-256" }).privateKey.export({ type: "pkcs8", format: "pem" });
  // Only `openssl ca` takes dates.
  const settings = "[ca]\ndefault_ca=it\n[it]\ndatabase=index\nserial=serial\nnew_certs_dir=.\ndefault_md=sha256\npolicy=any\n[any]\nCN=supplied\n";
  for (const [file, text] of Object.entries({ key, settings, extensions, index: "" })) writeFileSync(join(cwd, file), text);
  const openssl = (words, ...more) => execFileSync("openssl", [...words.split(" "), ...more], { cwd, encoding: "utf8", stdio: "pipe" });
  openssl("req -new -key key -out request -subj", `/CN=${name}`);
  const signer = issuer ? ["-cert", issuer.file, "-keyfile", issuer.keyFile] : ["-selfsign", "-keyfile", "key"];
  const dates = `-startdate ${from}0101000000Z -enddate ${to}0101000000Z`;
  openssl(`ca -batch -notext -rand_serial -config settings -extfile extensions -in request -out own ${dates}`, ...signer);
  const own = readFileSync(join(cwd, "own"), "utf8");
  return { key, own, cert: own + (issuer?.cert ?? ""), file: join(cwd, "own"), keyFile: join(cwd, "key") };
}

export const authority = (name, options) => certificate(name, "basicConstraints=critical,CA:TRUE", options);

/** A certificate for 127.0.0.1. */
export const forLoopback = (options) => certificate("proxy", "subjectAltName=IP:127.0.0.1", options);

/** The certificate of a server in a cluster of its own, and a token whose pin names that cluster's CA. */
export function cluster(dates) {
  const issuer = authority("Quorate cluster", dates);
  const hash = createHash("sha256").update(new X509Certificate(issuer.own).raw).digest("hex");
  // 52 digits of base32 have four bits more than the hash.
  const digits = BigInt(`0x${hash}0`).toString(32).padStart(52, "0");
  const pin = Array.from(digits, (digit) => "abcdefghijklmnopqrstuvwxyz234567"[parseInt(digit, 32)]).join("");
  const tls = certificate("n1", `subjectAltName=DNS:${pin}.quorate.internal`, { issuer, ...dates });
  return { tls, token: `q1_${pin}_${"5e".repeat(24)}` };
}
