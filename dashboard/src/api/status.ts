// The last answer of `GET /status`, and whether the server still answers.
import { batch, computed, signal } from "@preact/signals";
import { call, type CallError, type CallName } from "./client";
import { now } from "./clock";
import { CLUSTER_CALLS, SCOPES, type NodeStatus } from "./types.gen";

export const status = signal<NodeStatus | undefined>();
/** Why the last call for the status failed; `undefined` if it succeeded. */
export const statusError = signal<CallError | undefined>();
/** When the server last answered. */
export const statusAt = signal(0);
export const failedCount = computed(() => status.value?.work.by_status.failed ?? 0);
/** The server's report that the cluster has no leader, so that no job can be added, claimed or changed. */
export const outage = computed(() => status.value?.troubles?.find(({ code }) => code === "no_leader"));
/** Before log version 10, the server neither checks versions nor skips completed workflows. */
export const isUpgrading = computed(() => (status.value?.log_version?.in_force ?? Infinity) < 10);
const scopes = computed(() => status.value?.scopes?.join() ?? "");

/** The queue patterns of a token for some queues, as a text; empty for any other caller. */
export const tokenQueues = computed(() => status.value?.token_queues?.join(", ") ?? "");
const mayUseCluster = computed(() => status.value !== undefined && !tokenQueues.value);

/** Tells whether the token's queues permit a call. Calls about the whole cluster wait for the first status. */
export const isInReach = (name: CallName) => !CLUSTER_CALLS.includes(name) || mayUseCluster.value;

/** Tells whether the caller may make a call. It only decides which buttons show: the server checks every call. */
export const isAllowed = (name: CallName) => isInReach(name) && SCOPES[name].some((scope) => scopes.value.split(",").includes(scope));

export async function refreshStatus() {
  try {
    const answer = await call("GET /status", { queues: 20 }, undefined, { timeoutMs: 5_000 });
    batch(() => {
      status.value = answer;
      statusError.value = undefined;
      statusAt.value = now();
    });
  } catch (error) {
    statusError.value = error as CallError;
  }
}
