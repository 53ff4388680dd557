import { status } from "../api/status";
import type { Trouble } from "../api/types.gen";
import { Since } from "../parts/troubles";
import { href } from "../router";

/** A critical problem of the whole cluster, such as a missing leader. */
const isOutage = ({ severity, subject }: Trouble) => severity === "critical" && !subject;

/** Shows the problems that make every page misleading. The Overview has them as its headline. */
export function OutageBanner() {
  return status.value?.troubles?.filter(isOutage).map((trouble) => (
    <div key={trouble.code} class="offline" role="alert">
      <p>
        <b>{trouble.headline}</b> <Since trouble={trouble} />
      </p>
      <a class="link" href={href("overview")}>
        See what to do
      </a>
    </div>
  ));
}
