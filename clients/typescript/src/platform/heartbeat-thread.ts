// The heartbeat thread extends leases, so that a CPU-bound function keeps its job while it blocks the event loop.

import { spawn } from "node:child_process";
import { existsSync } from "node:fs";
import { parentPort, workerData } from "node:worker_threads";

import { Heartbeater, type Lease } from "../heartbeat.js";
import type { LostLease, HeartbeatCommand } from "../heartbeat-messages.js";
import { senderTo } from "./http.js";
import { OverdueWatchdog } from "./overdue.js";
import type { HeartbeatSettings } from "./platform.js";
import { adoptAddresses, type KnownAddresses } from "./resolver.js";

/** A command, and what only this thread needs. */
type Message = HeartbeatCommand & { left?: Int32Array; read?: Int32Array; addresses?: KnownAddresses };

const ENV_PROGRAM = "/usr/bin/env";

const { settings, asked, addresses } = workerData as { settings: HeartbeatSettings; asked: Int32Array; addresses?: KnownAddresses };
let askedAt = 0;

/** Where the program `queue` is installed, it gossips for this worker: other machines notice within a second when this one dies. */
function beginGossip(): void {
  // The client's options may differ from the environment, whose token is then for other servers. Empty counts as absent.
  const { accessToken = "", tokenFile = "", caFile = process.env["QUEUE_CA_FILE"] } = settings.access;
  const access = { QUEUE_ACCESS_TOKEN: tokenFile === "" ? accessToken : "", QUEUE_ACCESS_TOKEN_FILE: tokenFile, QUEUE_CA_FILE: caFile };
  const env = { ...process.env, ...access, QUEUE_ADDR: settings.servers.join(",") };
  // `spawn` blocks until it has found its program, and `queue` or a folder of PATH may be on a hung mount.
  // Deno's `--allow-run=queue` permits no other program.
  const usesEnv = process.versions["deno"] === undefined && existsSync(ENV_PROGRAM);
  const [program, ...words] = usesEnv ? ([ENV_PROGRAM, "queue"] as const) : (["queue"] as const);
  // It ends when its standard input does. If it can't run, the job waits for the end of its lease then.
  const gossip = spawn(program, [...words, "gossip", `--worker=${settings.nodeId}`], { stdio: ["pipe", "ignore", "ignore"], env });
  gossip.on("error", () => undefined);
  gossip.stdin.on("error", () => undefined);
}

/** For how long the other thread has left a message unread, ms. Sends one if it has read the last. */
function blockedMs(): number {
  if (Atomics.exchange(asked, 0, 1) === 0) {
    askedAt = performance.now();
    parentPort?.postMessage(null);
  }
  return performance.now() - askedAt;
}

function onLost(lost: LostLease): void {
  parentPort?.postMessage(lost);
}

function onOverdue(lease: Lease): void {
  overdue.add(lease);
}

function wake(waiting: Int32Array): void {
  Atomics.store(waiting, 0, 1);
  Atomics.notify(waiting, 0);
}

adoptAddresses(addresses);
const heartbeater = new Heartbeater(settings, senderTo(settings.servers), { onLost, onOverdue, onLongJob: beginGossip, blockedMs });
const overdue = new OverdueWatchdog(blockedMs, () => heartbeater.hasRunningJobs);
parentPort?.on("message", ({ left, read, addresses, ...command }: Message) => {
  if (addresses !== undefined) adoptAddresses(addresses);
  else if (left === undefined) heartbeater.send(command);
  else void heartbeater.leave().finally(() => { wake(left); });
  if (read !== undefined) wake(read);
});
