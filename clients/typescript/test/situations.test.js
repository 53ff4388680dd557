// Programs as people run them: each adds a job, waits for one, and works on one. Every cell of the table works.

import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { copyFileSync, mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { fileURLToPath } from "node:url";

import { buildSync } from "esbuild";
import { Client, Worker } from "quorate";

import { openPage } from "./page.js";
import { startClosedServer } from "./server.js";

const root = fileURLToPath(new URL("..", import.meta.url));
const CALLS = ["add", "wait", "Worker"];

/** Tries the three calls, and hands over what came of each. `Client`, `Worker` and `tell` are there. */
const PROGRAM = `
async function main() {
  const told = {};
  const attempt = async (call, made) => {
    const late = new Promise((_, reject) => setTimeout(reject, 20_000, new Error("waits for ever")).unref?.());
    try { told[call] = (await Promise.race([made(), late])) === 42 ? "works" : "is wrong"; }
    catch (error) { told[call] = String(error); }
  };
  // A page has no environment.
  const { accessToken } = globalThis;
  const client = new Client({ accessToken });
  await attempt("add", async () => (await client.add(21, { queue: "unheard" })).id.length + 16);
  await attempt("wait", async () => (await client.add(21, { queue: "doubles" })).result());
  await attempt("Worker", async () => {
    const queue = "own-" + Math.random().toString(36).slice(2);
    const worker = new Worker(queue, (job) => new Promise((done) => setTimeout(done, 200, job.payload * 2)), accessToken && { client });
    const running = worker.run();
    const result = await (await client.add(21, { queue })).result();
    worker.stop();
    await running;
    return result;
  });
  await tell(JSON.stringify(told));
}`;
const IMPORT = `import { Client, Worker } from "quorate"; import { writeFileSync } from "node:fs";`;
const REQUIRE = `const { Client, Worker } = require("quorate"); const { writeFileSync } = require("node:fs");`;
const TELL = `const tell = (told) => writeFileSync(process.env.TOLD, told);`;
const program = (load) => `${load}\n${TELL}\n${PROGRAM}\n`;
const esm = `${program(IMPORT)} await main();`;
const cjs = `${program(REQUIRE)} main();`;

let [server, worker, working, folder] = [];

before(async () => {
  server = await startClosedServer();
  worker = new Worker("doubles", (job) => job.payload * 2, { client: new Client({ addresses: server.url }), concurrency: 4 });
  working = worker.run();
  folder = mkdtempSync(join(tmpdir(), "quorate-situations-"));
  mkdirSync(join(folder, "node_modules"));
  mkdirSync(join(folder, "elsewhere"));
  writeFileSync(join(folder, "package.json"), "{}");
  symlinkSync(root, join(folder, "node_modules/quorate"));
});

after(async () => {
  worker.stop();
  await working;
  await worker.client.close();
  await server.stop();
  rmSync(folder, { recursive: true });
});

/** Writes a file, and returns how to run it. */
function file(name, text) {
  writeFileSync(join(folder, name), text);
  return [name];
}

/** Bundles a program into one file, far from any package. */
function bundled(format, options) {
  const name = `elsewhere/${format}.${format === "esm" ? "mjs" : "cjs"}`;
  const stdin = { contents: `${program(IMPORT)} main();`, resolveDir: folder };
  buildSync({ stdin, bundle: true, platform: "node", format, outfile: join(folder, name), ...options });
  return [name];
}

const SITUATIONS = {
  "import": () => file("a.mjs", esm),
  "require": () => file("a.cjs", cjs),
  "node -e": () => ["-e", cjs],
  "node --input-type=module -e": () => ["--input-type=module", "-e", esm],
  "esbuild, esm": () => bundled("esm", {}),
  "esbuild, cjs, minified": () => bundled("cjs", { minify: true }),
  "one file, copied": () => {
    copyFileSync(join(root, "dist/cjs/index.js"), join(folder, "elsewhere/quorate.cjs"));
    return file("elsewhere/copied.cjs", cjs.replace('require("quorate")', 'require("./quorate.cjs")'));
  },
  "Node's Worker": () => file("thread.cjs", `new (require("node:worker_threads").Worker)(${JSON.stringify(cjs)}, { eval: true });`),
  "child_process.fork": () => file("a.cjs", cjs) && file("fork.cjs", `require("node:child_process").fork("./a.cjs");`),
  "cluster": () => file("cluster.cjs", `const cluster = require("node:cluster");
    if (cluster.isPrimary) cluster.fork(); else { ${cjs.replace("main();", "main().then(() => process.disconnect());")} }`),
  "Jest": () => file("a.test.js", `${program(REQUIRE)} test("works", main, 70000);`)
    && [join(root, "node_modules/jest/bin/jest.js"), "--rootDir", folder, "--testMatch", "**/a.test.js"],
};

/** What a program says of the calls. */
async function run(words) {
  const told = join(folder, "told");
  rmSync(told, { force: true });
  const env = { ...process.env, QUEUE_ADDR: server.url, TOLD: told, NODE_TEST_CONTEXT: undefined };
  const running = spawn(process.execPath, words, { cwd: folder, env, stdio: ["ignore", "ignore", "pipe"] });
  let errors = "";
  running.stderr.on("data", (part) => { errors += part; });
  const late = setTimeout(() => running.kill("SIGKILL"), 80_000);
  const [code, signal] = await new Promise((resolve) => running.once("close", (...ended) => resolve(ended)));
  clearTimeout(late);
  assert.deepEqual([code, signal], [0, null], `it does not end by itself: ${errors}`);
  return JSON.parse(readFileSync(told, "utf8"));
}

test("a program works however it is run", { timeout: 300_000 }, async () => {
  const rows = new Map();
  for (const [situation, words] of Object.entries(SITUATIONS)) rows.set(situation, await run(words()).catch(({ message }) => ({ add: message })));
  const page = `const tell = (told) => fetch("/told", { method: "POST", body: told }); ${PROGRAM} await main();`;
  const told = await openPage(server, `import { Client, Worker } from "quorate"; globalThis.accessToken = "${server.token}"; ${page}`);
  if (told !== undefined) rows.set("a browser's page", told);
  const line = (name, cells) => `| ${name.padEnd(28)} | ${cells.join(" | ")} |`;
  const table = [line("", CALLS), line("-".repeat(28), CALLS.map(() => "-----")), ...Array.from(rows, ([name, said]) => line(name, CALLS.map((call) => said[call])))];
  console.log(table.join("\n"));
  for (const [situation, said] of rows) assert.deepEqual(said, { add: "works", wait: "works", Worker: "works" }, situation);
});
