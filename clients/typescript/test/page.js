// A page in a browser, which comes through the same proxy as its calls. Needs `chromium`.

import { spawn, spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer, request } from "node:https";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { forLoopback } from "./certificates.js";
import { listen } from "./server.js";

export const browser = ["chromium", "chromium-browser", "google-chrome"].find((name) => spawnSync(name, ["--version"]).status === 0);

/** Opens a page with this script, and gives the JSON that it posts to `/told`; `undefined` without a browser. */
export async function openPage(server, script) {
  if (browser === undefined) return undefined;
  const page = `<!doctype html><script type="importmap">{"imports": {"quorate": "/dist/index.js"}}</script>
    <script type="module">${script}</script>`;
  const ca = await server.queue("ca");
  let tell;
  const told = new Promise((resolve) => { tell = resolve; });
  const proxy = createServer(forLoopback(), async (asked, answer) => {
    if (asked.url === "/") return answer.setHeader("Content-Type", "text/html").end(page);
    if (asked.url.startsWith("/dist/")) {
      return answer.setHeader("Content-Type", "text/javascript").end(readFileSync(new URL(`..${asked.url}`, import.meta.url)));
    }
    if (asked.url === "/told") {
      let body = "";
      for await (const part of asked) body += part;
      answer.end();
      return tell(JSON.parse(body));
    }
    const { url: path, method, headers } = asked;
    const passed = request(`https://127.0.0.1:${server.port}`, { path, method, headers, ca }, (reply) => {
      answer.writeHead(reply.statusCode, reply.headers);
      reply.pipe(answer);
    });
    passed.on("error", () => answer.destroy());
    return asked.pipe(passed);
  });
  const port = await listen(proxy);
  const profile = mkdtempSync(join(tmpdir(), "quorate-browser-"));
  const quiet = ["--disable-background-networking", "--disable-component-update", "--disable-sync", "--no-first-run"];
  const words = ["--headless", "--disable-gpu", "--disable-quic", "--ignore-certificate-errors", ...quiet, `--user-data-dir=${profile}`];
  if (process.getuid?.() === 0) words.push("--no-sandbox");
  const running = spawn(browser, [...words, `https://127.0.0.1:${port}/`], { stdio: "ignore", detached: true });
  try {
    return await told;
  } finally {
    // Its other processes write to the profile until they end, too.
    process.kill(-running.pid, "SIGKILL");
    await new Promise((resolve) => running.once("exit", resolve));
    proxy.closeAllConnections();
    proxy.close();
    rmSync(profile, { recursive: true, force: true, maxRetries: 10, retryDelay: 100 });
  }
}
