// A server for the tests of programs that use the queue: for `node:test`, Jest, Vitest and others.

import { spawn } from "node:child_process";
import { mkdtempSync, openSync, closeSync, readFileSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { isForeign, tokenOfEnvironment } from "./platform/token.js";
import type { Worker } from "./worker.js";

/** How long a server may take to start, ms. */
const START_TIMEOUT = 20_000;
/** Connections get their ports from here on. */
const PORT_END = 32_766;
/** The settings that could make the server a part of a real cluster. */
const CLUSTER_VARIABLES = ["QUEUE_CONFIG", "QUEUE_CLUSTER", "QUEUE_JOIN", "QUEUE_BOOTSTRAP_EXPECT", "QUEUE_PEER_ADVERTISE"];

/** An empty server that tests have for themselves. */
export interface TestServer {
  /** Its address. `QUEUE_ADDR` has it, too, until the server stops. */
  url: string;
  /** Runs a worker beside the tests, until the server stops. */
  run: (worker: Worker) => void;
  /** Ends the workers and the server, and deletes its jobs. */
  stop: () => Promise<void>;
}

type EnvironmentVariables = Record<string, string | undefined>;

/** The same for all servers of a process: so clients that a program keeps reach the server of each test. */
let port: Promise<number> | undefined;

/**
 * Starts a server. All clients of this process and its children use it, whatever their addresses. Needs the program `queue` on the
 * `PATH`, or in `QUEUE_BIN`.
 */
export async function startServer(): Promise<TestServer> {
  const at = await (port ??= freePort());
  const url = `http://127.0.0.1:${at}`;
  const folder = mkdtempSync(join(tmpdir(), "quorate-"));
  const log = join(folder, "log");
  const where = ["--listen", `127.0.0.1:${at}`, "--peer-listen", `127.0.0.1:${at + 1}`, "--gossip", "off"];
  const output = openSync(log, "w");
  const program = process.env["QUEUE_BIN"] ?? "queue";
  const words = ["serve", "--node-id", "test", "--data-dir", join(folder, "data"), ...where];
  const env = { ...process.env, ...Object.fromEntries(CLUSTER_VARIABLES.map((name) => [name, undefined])) };
  const server = spawn(program, words, { stdio: ["ignore", output, output], env });
  closeSync(output);
  let failure: string | undefined;
  const ended = new Promise<void>((resolve) => {
    server.once("error", ({ message }) => { failure = `${message}: is the program \`queue\` on the PATH?`; resolve(); });
    server.once("exit", () => { failure ??= readFileSync(log, "utf8"); resolve(); });
  });
  const kill = (): void => { server.kill("SIGKILL"); };
  process.once("exit", kill);
  const end = async (): Promise<void> => {
    kill();
    await ended;
    process.off("exit", kill);
    rmSync(folder, { recursive: true, force: true });
  };
  const until = performance.now() + START_TIMEOUT;
  while (!(await isReady(url))) {
    if (failure === undefined && performance.now() < until) continue;
    const reason = failure ?? readFileSync(log, "utf8");
    await end();
    throw new Error(`${program} failed to start: ${reason}`);
  }
  const restore = setEnvironment({ QUEUE_ADDR: url, QUORATE_TEST_SERVER: url, ...withoutForeignToken() });
  const running = new Map<Worker, Promise<void>>();
  return {
    url,
    run: (worker) => { running.set(worker, worker.run()); },
    async stop() {
      for (const worker of running.keys()) worker.stop();
      try {
        await Promise.all(running.values());
      } finally {
        await end();
        restore();
      }
    },
  };
}

/** Hides the token of a developer's own cluster. */
function withoutForeignToken(): EnvironmentVariables {
  try {
    return isForeign(tokenOfEnvironment()) ? { QUEUE_ACCESS_TOKEN: undefined, QUEUE_ACCESS_TOKEN_FILE: undefined } : {};
  } catch {
    // The first client says what is wrong with the token's file.
    return {};
  }
}

/** Sets or deletes variables, and returns the function that undoes it. */
function setEnvironment(variables: EnvironmentVariables): () => void {
  const before = Object.fromEntries(Object.keys(variables).map((name) => [name, process.env[name]]));
  for (const [name, value] of Object.entries(variables)) {
    if (value === undefined) Reflect.deleteProperty(process.env, name);
    else process.env[name] = value;
  }
  return () => { setEnvironment(before); };
}

async function isReady(url: string): Promise<boolean> {
  const isReady = await fetch(`${url}/ready`).then(({ ok }) => ok, () => false);
  if (!isReady) await new Promise((resolve) => setTimeout(resolve, 10));
  return isReady;
}

/** A port that is free, and so is the next. Processes that test at the same time begin at different ones. */
async function freePort(): Promise<number> {
  const isFree = (port: number): Promise<boolean> =>
    new Promise((resolve) => {
      const probe = createServer().on("error", () => { resolve(false); });
      probe.listen(port, "127.0.0.1", () => probe.close(() => { resolve(true); }));
    });
  for (let port = 20_000 + ((process.pid * 2) % 12_000); port < PORT_END; port += 2) {
    if ((await isFree(port)) && (await isFree(port + 1))) return port;
  }
  throw new Error("no port is free");
}
