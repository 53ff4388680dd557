import { useLive } from "../api/live";
import { status, statusAt, statusError } from "../api/status";
import { time } from "../text/format";

/** Says that the page's server doesn't answer, and links to the same page on the other servers. */
export function OfflineBanner() {
  // The addresses must be loaded while the server still answers.
  const peers = useLive("GET /peers", {}, { everyMs: 30_000, changesWith: status.value?.alive_peers ?? 0 }).data?.peers ?? [];
  const error = statusError.value;
  if (!error) return null;
  const others = peers.filter(
    ({ kind, self, state, http_addr }) => !self && http_addr && state === "alive" && (kind === "voter" || kind === "learner"),
  );
  return (
    <div class="offline buttons" role="alert">
      <p class="left">
        <b>{error.code || error.status === 403 ? error.message : `${status.value?.node_id ?? "The server"} doesn't answer.`}</b>{" "}
        {statusAt.value > 0 && `This page shows the state at ${time(statusAt.value, "seconds")}. `}
        {others.length > 0 && "The other nodes have the same dashboard."}
      </p>
      {others.map(({ node_id, http_addr }) => (
        <a key={node_id} class="button primary" href={`//${http_addr}/${location.hash}`}>
          Open on {node_id}
        </a>
      ))}
    </div>
  );
}
