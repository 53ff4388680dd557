// A server that isn't trusted gets no request, and the error names the true cause.

import assert from "node:assert/strict";
import http from "node:http";
import https from "node:https";
import { createServer } from "node:net";
import { test } from "node:test";

import { Client } from "quorate";

import { authority, certificate, cluster, forLoopback } from "./certificates.js";
import { listen } from "./server.js";

const own = cluster();
const issuer = authority("Company");
const caFile = issuer.file;

/** Starts a server that counts no jobs, with TLS if it has a certificate. Returns its address and the headers that it got. */
async function serve(context, tls) {
  const heard = [];
  const server = (tls ? https : http).createServer({ ...tls }, (request, response) => {
    heard.push(request.headers);
    response.setHeader("Connection", "close").end('{"count": 0}');
  });
  context.after(() => server.close());
  return { server, heard, addresses: `127.0.0.1:${await listen(server)}` };
}

/** For each fault: the server's certificate, the client's options, and the error. */
const FAULTS = {
  "a token of another cluster": () => [cluster().tls, {}, /isn't in the cluster that the access token belongs to/],
  "a server that only shows the CA's certificate": () => {
    const other = cluster().tls;
    return [{ key: other.key, cert: other.own + own.tls.cert.replace(own.tls.own, "") }, {}, /isn't in the cluster|isn't accepted/];
  },
  "a proxy that ends HTTPS": () => [forLoopback({ issuer }), {}, /is from CN=Company, .* proxy terminate TLS there\? Set caFile/],
  "a server without TLS": () => [undefined, {}, /^can't connect to \S+: the server doesn't speak TLS: it may be a server without the cluster key/],
  "a clock far off": () => {
    const { tls, token } = cluster({ from: 2900 });
    return [tls, { accessToken: token }, /valid from 2900-.* but this machine's clock shows 2\d{3}-.*\. Set the clock$/];
  },
  "an expired certificate": () => [forLoopback({ issuer, to: 2001 }), { caFile }, /its certificate is valid .* to 2001-.* renew/],
  "an expired CA": () => {
    const expired = authority("Expired", { to: 2001 });
    return [forLoopback({ issuer: expired }), { caFile: expired.file }, /the certificate of its CA is valid .* to 2001-/];
  },
  "another CA": () => [forLoopback({ issuer: authority("Other") }), { caFile }, /isn't from a trusted CA, but from CN=Other\. Set caFile/],
  "a missing intermediate CA": () => {
    const { key, own: cert } = forLoopback({ issuer: authority("Department", { issuer }) });
    return [{ key, cert }, { caFile }, /from CN=Department\. .* the server must send it, too/];
  },
  "another name": () => [certificate("a", "subjectAltName=DNS:a", { issuer }), { caFile }, /127\.0\.0\.1 is not in .*Use a host name from the certificate/],
  "a certificate for clients": () => {
    const tls = certificate("a", "subjectAltName=IP:127.0.0.1\nextendedKeyUsage=clientAuth", { issuer });
    return [tls, { caFile }, /isn't accepted: .*certificate purpose/];
  },
};

for (const [fault, make] of Object.entries(FAULTS)) {
  test(`the error names ${fault}`, { timeout: 30_000 }, async (context) => {
    const [tls, options, message] = make();
    const { addresses, heard } = await serve(context, tls);
    // The call ends long before its `patienceMs` is over.
    const client = new Client({ addresses, accessToken: own.token, timeoutMs: 60_000, patienceMs: 60_000, ...options });
    await assert.rejects(client.count(), { name: "Unreachable", message });
    assert.deepEqual(heard, []);
  });
}

test("the error names an address with a path once", async (context) => {
  const { addresses } = await serve(context, undefined);
  const client = new Client({ addresses: `${addresses}/queue`, accessToken: own.token });
  await assert.rejects(client.count(), { message: /^can't connect to \S+\/queue: the server doesn't speak TLS/ });
});

test("a server that changes its CA gets no more requests", async (context) => {
  const { tls, token } = cluster();
  const { server, addresses, heard } = await serve(context, tls);
  const client = new Client({ addresses, accessToken: token, patienceMs: 20_000 });
  await client.count();
  server.setSecureContext(own.tls);
  await assert.rejects(client.count(), /the token is from an earlier cluster key/);
  assert.equal(heard.length, 1);
});

test("a slow handshake isn't given up", async (context) => {
  const SNICallback = (_, answer) => setTimeout(answer, 1100, null);
  const { addresses } = await serve(context, { ...own.tls, SNICallback });
  assert.equal(await new Client({ addresses, accessToken: own.token }).count(), 0);
});

test("a server that never shakes hands holds up no other", { timeout: 30_000 }, async (context) => {
  const { tls, token: accessToken } = cluster();
  const sockets = [];
  const silent = createServer((socket) => sockets.push(socket));
  context.after(() => {
    silent.close();
    for (const socket of sockets) socket.destroy();
  });
  const addresses = [`127.0.0.1:${await listen(silent)}`, (await serve(context, tls)).addresses];
  await assert.rejects(new Client({ addresses: addresses[0], accessToken, timeoutMs: 50 }).count(), /no response within timeoutMs/);
  assert.equal(await new Client({ addresses, accessToken, patienceMs: 20_000 }).count(), 0);
});
