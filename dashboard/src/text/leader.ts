// Describes changes of the leader.
import type { LeaderChange } from "../api/types.gen";
import { duration } from "./format";

const CAUSES: Record<string, string> = { transfer: "handed over", crash: "crashed", hang: "stopped responding", partition: "was cut off" };

/** `n1 crashed. n2 took over after 46 ms.` */
export function describeChange({ leader_id, cause, gap_ms }: Omit<LeaderChange, "at_ms" | "term">, previous = "The leader"): string {
  if (cause === "start") return `${leader_id} is the first leader that this node saw.`;
  const verb = leader_id === previous ? "led again" : "took over";
  return `${previous} ${CAUSES[cause] ?? "was lost"}. ${leader_id} ${verb} after ${duration(gap_ms)}.`;
}
