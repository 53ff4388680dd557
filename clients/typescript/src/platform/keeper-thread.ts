// Keeps leases on a thread of its own: a function that computes holds the event loop, and its job all the same.

import { spawn, type ChildProcess } from "node:child_process";
import { parentPort, workerData } from "node:worker_threads";

import { Keeper, type KeeperSettings, type Order } from "../keeper.js";
import { ask } from "./http.js";

const settings = workerData as KeeperSettings;
let gossip: ChildProcess | undefined;

/** Where the program `queue` is installed, it gossips for this worker: other machines notice within a second when this one dies. */
function beginGossip(): void {
  if (gossip !== undefined) return;
  // The client's options may differ from the environment, whose token is then for other servers. Empty counts as absent.
  const { accessToken = "", tokenFile = "", caFile = process.env["QUEUE_CA_FILE"] } = settings.access;
  const access = { QUEUE_ACCESS_TOKEN: tokenFile === "" ? accessToken : "", QUEUE_ACCESS_TOKEN_FILE: tokenFile, QUEUE_CA_FILE: caFile };
  const env = { ...process.env, ...access, QUEUE_ADDR: settings.servers.join(",") };
  // It ends when its standard input does. If it can't run, the job waits for the end of its lease then.
  gossip = spawn("queue", ["gossip", `--worker=${settings.nodeId}`], { stdio: ["pipe", "ignore", "ignore"], env });
  gossip.on("error", () => undefined);
  gossip.stdin?.on("error", () => undefined);
}

const keeper = new Keeper(settings, ask, (lost) => parentPort?.postMessage(lost), beginGossip);
parentPort?.on("message", (order: Order) => { keeper.tell(order); });
