// Brings single jobs into the states that tests need. Each job has a queue of its own name.

/** Claims a job. Returns a function that makes a call with its token. */
export async function claim(cluster, work_id) {
  const request = { node_id: "w1", queues: [work_id], max: 1, lease_ms: "10m", wait_ms: 20_000 };
  const [{ token }] = (await cluster.post("/work/claim_batch", request)).items;
  return (verb, body) => cluster.post(`/work/${verb}`, { work_id, token, ...body });
}

export async function addAndClaim(cluster, work_id, fields) {
  await cluster.post("/work/add", { work_id, queue: work_id, payload: {}, ...fields });
  return claim(cluster, work_id);
}

/** Adds a workflow that has saved the step `charge`, and has then failed in the step `ship`. */
export async function addFailedWorkflow(cluster, work_id) {
  const call = await addAndClaim(cluster, work_id);
  const error = { type: "CarrierError", message: "no such address", attempt: 3, final: true };
  await call("save", { step: "charge", workflow: true, value: 1 });
  await call("save", { step: "ship", workflow: true, error });
  await call("fail", { retry: false, error: "no such address" });
}
