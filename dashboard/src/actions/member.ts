// Actions on a worker or a node.
import { call } from "../api/client";
import { command } from "../text/command";
import type { Action } from "./action";

export function toggleWorker(node_id: string, { draining }: { draining: boolean }): Action {
  const requires = draining ? "POST /workers/{node_id}/resume" : "POST /workers/{node_id}/drain";
  return {
    label: draining ? "Resume" : "Drain",
    requires,
    command: command(draining ? "undrain" : "drain", node_id),
    run: () => call(requires, { node_id }, {}).then(() => `${node_id} ${draining ? "gets jobs again" : "gets no new jobs"}`),
    undo: () => toggleWorker(node_id, { draining: !draining }),
  };
}

export function makeLeader(to: string): Action {
  return {
    label: "Make leader",
    requires: "POST /election/transfer",
    command: command("transfer", to),
    run: () => call("POST /election/transfer", {}, { to }).then(({ leader_id }) => `${leader_id} is now the leader`),
  };
}
