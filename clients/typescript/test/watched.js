// A client whose calls a test can see and change.

import { Client, Worker } from "quorate";

/** A client that records its log and its calls for steps. `intercept(verb, send, body)` makes those calls. */
export function watched(context, intercept = (_, send) => send()) {
  const [calls, warnings, errors] = [[], [], []];
  const own = new Client({ onWarning: (message) => warnings.push(message), onError: (_, error) => errors.push(error.message) });
  const call = own.call.bind(own);
  own.call = async (method, path, body, options) => {
    const [verb, send] = [path.split("/")[2], () => call(method, path, body, options)];
    if (["claim_batch", "get", "announce", undefined].includes(verb)) return send();
    calls.push(verb === "wait" && body.keep_lease ? "poll" : verb);
    return intercept(verb, send, body);
  };
  let stop;
  context.after(async () => {
    await stop?.();
    await own.close();
  });
  /** Starts a worker, and returns the function that stops it. */
  const run = (queue, work, options) => {
    const worker = new Worker(queue, work, { client: own, onWarning: own.warn, drainMs: 20_000, ...options });
    const working = worker.run();
    return (stop = () => { worker.stop(); return working; });
  };
  return { own, calls, warnings, errors, run };
}
