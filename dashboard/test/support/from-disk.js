// A proxy for development. It passes every request to a node, but replaces the page's files with those in dist/.
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer, request } from "node:http";
import { pipeline } from "node:stream";

const FILES = { "/": "index.html", "/dashboard.js": "dashboard.js", "/dashboard.css": "dashboard.css" };

export async function serveFromDisk(port, nodeUrl) {
  const server = createServer((incoming, outgoing) => {
    const { method, headers, url: path } = incoming;
    const passed = request(nodeUrl, { method, headers, path }, (answer) => {
      if (!FILES[path]) {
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
  return { url: `http://127.0.0.1:${port}`, close: () => server.close().closeAllConnections() };
}
