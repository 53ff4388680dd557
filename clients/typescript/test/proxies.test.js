// A closed server behind proxies, which all have another port than the server.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, writeFileSync } from "node:fs";
import { createServer as createHttpServer } from "node:http";
import { connect, createServer } from "node:net";
import { join } from "node:path";
import { pipeline } from "node:stream";
import { after, before, test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";

import { Client, Worker } from "quorate";

import { authority, forLoopback } from "./certificates.js";
import { freePort, listen, startClosedServer, startHeartbeater, until } from "./server.js";

const nginx = ["/usr/sbin/nginx", "/usr/bin/nginx"].find(existsSync);
const LEASE = 3000;
let server;

before(async () => { server = await startClosedServer(); });
after(() => server.stop());

/** Has a worker do a job that lasts until `meanwhile` is over, and then longer than its lease. Checks that it runs once. */
async function doLongJob(client, queue, leaseMs, meanwhile) {
  const attempts = [];
  const work = async (job) => {
    if (attempts.push(job.attempt) === 1) await meanwhile?.();
    await pause(leaseMs * 1.25);
    return "done";
  };
  await startHeartbeater(client);
  const worker = new Worker(queue, work, { client, leaseMs });
  const running = worker.run();
  try {
    const { id } = await client.add(1, { queue });
    const { state, result, attempt, raw } = await client.wait(id, { timeoutMs: 60_000 });
    assert.deepEqual([state, result, attempt, attempts], ["completed", "done", 1, [1]], JSON.stringify(raw));
  } finally {
    worker.stop();
    await running;
    await client.close();
  }
}

/** Starts a balancer that passes on only TLS for this name (SNI), and returns its address. */
async function passThrough(context, name) {
  const sockets = [];
  const balancer = createServer((socket) => {
    sockets.push(socket.on("error", () => undefined));
    socket.once("data", (hello) => {
      if (hello[0] !== 0x16 || !hello.includes(name)) return socket.end();
      socket.pause().unshift(hello);
      return pipeline(socket, connect(server.port, "127.0.0.1"), socket, () => undefined);
    });
  });
  context.after(() => {
    balancer.close();
    for (const socket of sockets) socket.destroy();
  });
  return `127.0.0.1:${await listen(balancer)}`;
}

// This test is the first, so that neither thread knows the CA yet.
test("a worker works through a balancer that passes TLS through", async (context) => {
  const name = `${server.token.split("_")[1]}.quorate.internal`;
  const unaware = new Client({ addresses: await passThrough(context, "queue.example.org"), patienceMs: 0 });
  await assert.rejects(unaware.count(), new RegExp(`chooses by name \\(SNI\\) must pass ${name} on`));
  await doLongJob(new Client({ addresses: await passThrough(context, name), patienceMs: 20_000 }), "through", LEASE);
});

// Situation: nginx ends HTTPS, serves the API below a path, and closes every connection. The server restarts during a job.
test("a long job outlasts a restart behind nginx", { skip: !nginx && "nginx isn't installed (Debian: nginx-light)" }, async (context) => {
  const issuer = authority("Company");
  const { file, keyFile } = forLoopback({ issuer });
  const [port, folder] = [await freePort(), server.folder];
  const temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((kind) => `${kind}_temp_path ${folder}/${kind};`);
  writeFileSync(join(folder, "ca.pem"), await server.queue("ca"));
  writeFileSync(join(folder, "nginx.conf"), `daemon off; master_process off; pid ${folder}/pid; error_log ${folder}/error.log; events {}
    http {
      access_log off; ${temporary.join(" ")}
      server {
        listen 127.0.0.1:${port} ssl; ssl_certificate ${file}; ssl_certificate_key ${keyFile};
        keepalive_timeout 0;
        location /tools/queue/ {
          proxy_pass https://127.0.0.1:${server.port}/;
          proxy_ssl_trusted_certificate ${folder}/ca.pem; proxy_ssl_name localhost; proxy_ssl_verify on;
        }
      }
    }`);
  const proxy = spawn(nginx, ["-p", folder, "-c", join(folder, "nginx.conf")], { stdio: ["ignore", "ignore", "inherit"] });
  const exited = once(proxy, "exit");
  context.after(() => { proxy.kill("SIGKILL"); return exited; });
  const client = new Client({ addresses: `https://127.0.0.1:${port}/tools/queue/`, caFile: issuer.file, patienceMs: 20_000 });
  await until("nginx answers", () => client.count().then(() => true));
  // The lease is longer than a restart on a busy machine.
  await doLongJob(client, "nginx", 2 * LEASE, () => server.restart());
});

test("a path that the server doesn't know isn't taken for a missing job", async () => {
  await assert.rejects(new Client({ addresses: `${server.url}/queue`, patienceMs: 20_000 }).get("a"), /no path \/queue\/work\/get\/a/);
});

test("distant servers aren't all taken for hung ones", async (context) => {
  let calls = 0;
  const start = async () => {
    const distant = createHttpServer(async (request, response) => {
      const isHealth = request.url === "/health";
      if (!isHealth) calls++;
      await pause(isHealth ? 600 : 1200);
      response.end('{"count":3}');
    });
    const port = await freePort();
    await once(distant.listen(port, "127.0.0.1"), "listening");
    context.after(() => distant.close().closeAllConnections());
    return `http://127.0.0.1:${port}`;
  };
  const client = new Client({ addresses: [await start(), await start(), await start(), await start()], accessToken: "0123456789abcdef" });
  assert.equal(await client.count(), 3);
  await client.close();
  assert.ok(calls < 4, `${calls} servers got the call`);
});
