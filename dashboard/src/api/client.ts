// Typed calls to the server that served this page.
import { signal } from "@preact/signals";
import { adjustClock } from "./clock";
import { parseExactly } from "./json";
import type { ApiError, Calls, Code } from "./types.gen";

export type CallName = keyof Calls;

/** The answers of these calls have payloads that the page shows or edits. */
const WITH_PAYLOADS: CallName[] = ["GET /work/get/{work_id}", "GET /work/saved/{work_id}", "GET /schedules/{name}"];

/** A proxy may serve several clusters below different paths, and none may get the token of another. */
const TOKEN_ITEM = `token ${location.pathname}`;

/** The access token. The tab keeps it until it is closed. */
export const token = signal(sessionStorage.getItem(TOKEN_ITEM) ?? "");
token.subscribe((value) => sessionStorage.setItem(TOKEN_ITEM, value));

// `queue dashboard` prints an address with a key. The browser keeps the key for all tabs of this port.
const givenKey = /^\?key=([0-9a-f]+)$/.exec(location.search)?.[1];
if (givenKey) {
  localStorage.setItem("key", givenKey);
  history.replaceState(null, "", location.pathname + location.hash);
}

/** A failed call. It has no code if the server didn't answer, and no HTTP status if no proxy did either. */
export class CallError extends Error {
  constructor(
    message: string,
    readonly code?: Code,
    readonly status?: number,
    readonly details?: ApiError["details"],
  ) {
    super(message);
  }
}

interface Options {
  signal?: AbortSignal;
  headers?: Record<string, string>;
}

/** An answer that shows one job, queue or schedule has its version. A change sends it back. */
export type Versioned<Answer> = Answer & { recordVersion?: string };

/** Makes a call and returns its JSON answer. */
export async function call<Name extends CallName>(
  name: Name,
  parameters: Calls[Name]["parameters"],
  body?: Calls[Name]["body"],
  { timeoutMs = 15_000, headers }: { timeoutMs?: number; headers?: Options["headers"] } = {},
): Promise<Versioned<Calls[Name]["answer"]>> {
  const response = await send(name, parameters, body, { signal: AbortSignal.timeout(timeoutMs), headers });
  const text = await response.text().catch(() => {
    throw new CallError(noAnswerTo(name));
  });
  const answer = (WITH_PAYLOADS.includes(name) ? parseExactly(text) : JSON.parse(text)) as Versioned<Calls[Name]["answer"]>;

  const version = response.headers.get("x-queue-version");
  if (version) answer.recordVersion = version;
  return answer;
}

const noAnswerTo = (name: CallName) =>
  name.startsWith("GET") ? "The server doesn't answer." : "The server didn't answer. This may or may not have been applied.";

/** Makes a call and returns its successful response unread, for streams and downloads. */
export async function send<Name extends CallName>(
  name: Name,
  parameters: Calls[Name]["parameters"],
  body?: Calls[Name]["body"],
  { signal, headers }: Options = {},
): Promise<Response> {
  const [method = "", path = ""] = name.split(" ");
  const noAnswer = noAnswerTo(name);
  const key = localStorage.getItem("key");
  const sentAt = Date.now();
  const response = await fetch(urlOf(path, parameters), {
    method,
    signal,
    body: JSON.stringify(body),
    headers: {
      ...headers,
      ...(token.value && { authorization: `Bearer ${token.value}` }),
      ...(key && { "x-dashboard-key": key }),
      ...(method !== "GET" && { "content-type": "application/json" }),
    },
  }).catch(() => {
    throw new CallError(noAnswer);
  });
  adjustClock(response.headers.get("date"), sentAt);
  if (response.ok) return response;
  // A proxy may answer with HTML.
  const refusal = (await response.json().catch(() => ({}))) as Partial<ApiError>;
  throw new CallError(refusal.error ?? `${noAnswer} (HTTP ${response.status})`, refusal.code, response.status, refusal.details);
}

/** The URL is relative to the page, which a proxy may serve below a path. */
function urlOf(path: string, parameters: object): string {
  const query = new URLSearchParams();
  for (const [key, value] of Object.entries(parameters) as [string, string | string[] | undefined][]) {
    if (value === undefined) continue;
    if (path.includes(`{${key}}`)) path = path.replace(`{${key}}`, encodeURIComponent(String(value)));
    else for (const item of [value].flat()) query.append(key, item);
  }
  return query.size ? `.${path}?${query}` : `.${path}`;
}
