// A proxy before one node. It speaks HTTPS if the node does.
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { pipeline } from "node:stream";

const FILES = { "/": "index.html", "/dashboard.js": "dashboard.js", "/dashboard.css": "dashboard.css" };

function selfSigned() {
  const words = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=proxy -keyout -".split(" ");
  const both = execFileSync("openssl", words, { stdio: "pipe" });
  return { key: both, cert: both };
}

/** Serves the node below `prefix`, and nothing elsewhere. With `isFromDisk`, the page's files are those in dist/. */
export async function startProxy(port, { url, ca }, { prefix = "", isFromDisk = false, dropsPort = false }) {
  const { createServer, request } = ca ? https : http;
  const server = createServer(ca ? selfSigned() : {}, (incoming, outgoing) => {
    const { method, headers } = incoming;
    if (dropsPort) headers.host = "127.0.0.1";
    if (!`${incoming.url}/`.startsWith(`${prefix}/`)) return outgoing.writeHead(404).end();
    const path = incoming.url.slice(prefix.length) || "/";
    const passed = request(url, { method, headers, path, ca }, (answer) => {
      if (!isFromDisk || !FILES[path] || answer.statusCode === 403) {
        outgoing.writeHead(answer.statusCode, answer.headers).flushHeaders();
        return pipeline(answer, outgoing, () => {});
      }
      answer.resume();
      for (const name of ["content-type", "content-security-policy"]) outgoing.setHeader(name, answer.headers[name] ?? "");
      outgoing.end(readFileSync(new URL(`../../dist/${FILES[path]}`, import.meta.url)));
    });
    passed.on("error", () => outgoing.destroy());
    outgoing.on("close", () => passed.destroy());
    incoming.pipe(passed);
  });
  await once(server.listen(port, "127.0.0.1"), "listening");
  return { url: `${new URL(url).protocol}//127.0.0.1:${port}${prefix}`, close: () => server.close().closeAllConnections() };
}
