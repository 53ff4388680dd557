// Describes the calls in the audit.
import type { AuditedCall } from "../api/types.gen";

const BULK_VERBS: Record<string, string> = { retry: "retried", cancel: "cancelled", discard: "discarded", change: "changed" };

const PHRASES: [RegExp, string][] = [
  [/^POST \/(queue|schedule)s\/(.+)\/(pause|resume|purge)$/, "$3d $1 $2"],
  [/^PUT \/(queue|schedule)s\/(.+)$/, "set $1 $2"],
  [/^DELETE \/(queue|schedule)s\/(.+)$/, "deleted $1 $2"],
  [/^POST \/schedules\/(.+)\/run$/, "ran schedule $1"],
  [/^POST \/workers\/(.+)\/(drain|resum)e?$/, "$2ed worker $1"],
  [/^POST \/work\/retry$/, "retried jobs"],
  [/^POST \/work\/discard$/, "discarded jobs"],
  [/^POST \/tokens$/, "created a token"],
  [/^DELETE \/tokens\/(.+)$/, "revoked token $1"],
  [/^POST \/election\/.+$/, "changed the leader"],
  [/^GET \/admin\/backup$/, "made a backup"],
];

export const isRefused = ({ status }: AuditedCall) => status !== null && status >= 400;

export const callerOf = ({ caller, forwarded_for, from }: AuditedCall) => caller ?? (forwarded_for ? `${forwarded_for} via ${from}` : from);

/** `paused queue mail` */
export function describeCall(call: AuditedCall): string {
  const request = `${call.method} ${call.path}`;
  if (isRefused(call)) return `was refused ${request}: ${call.code ?? call.status}`;
  if (call.status === null) return `called ${request}, and left before the answer`;
  if (call.path === "/work/bulk") return `${BULK_VERBS[String(call.details?.do)] ?? "changed"} jobs`;
  const phrase = PHRASES.find(([pattern]) => pattern.test(request));
  if (!phrase) return `called ${request}`;
  const text = request.replace(...phrase);
  return call.details?.share ? text.replace(/^(paused|resumed) queue/, "$1 a share of queue") : text;
}

export const detailsOf = ({ details = {} }: AuditedCall) =>
  Object.entries(details)
    .filter(([key]) => key !== "do")
    .map(([key, value]) => `${key}: ${typeof value === "string" ? value : JSON.stringify(value)}`)
    .join(" · ");
