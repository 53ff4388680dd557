// Writes a job as a call: `send(to="ann")`. A list has only the start of each payload, so the JSON may end anywhere, with `…`.
import type { Job } from "../api/types.gen";
import { shorten } from "./format";

/** The characters of a whole payload that are read. */
const PAYLOAD_MAX = 400;
/** A longer string would hide the arguments after it. */
const STRING_MAX = 60;
const TOKENS = /"(?:[^"\\]|\\.)*"?|[{}[\]]|[^\s,:{}[\]"]+/gs;

/** A JSON value. `text` is the source of a scalar, or the opening bracket of `items`. */
interface Item {
  key?: string;
  text: string;
  items?: Item[];
}

function parse(tokens: string[]): Item {
  const text = tokens.shift() ?? "…";
  if (text !== "{" && text !== "[") return { text };
  const items: Item[] = [];
  while (tokens.length && tokens[0] !== "}" && tokens[0] !== "]") {
    const key = text === "{" ? tokens.shift() : undefined;
    items.push({ key: tokens.length ? key?.slice(1, -1) : undefined, ...parse(tokens) });
  }
  tokens.shift();
  return { text, items };
}

function write({ text, items }: Item): string {
  if (items) return text + writeAll(items, ": ") + (text === "{" ? "}" : "]");
  const short = shorten(text, STRING_MAX);
  return /^".*…$/s.test(short) ? `${short}"` : short;
}

const writeAll = (items: Item[], equals: string) =>
  items.map((item) => (item.key === undefined ? "" : item.key + equals) + write(item)).join(", ");

/** Python escapes all characters outside ASCII. */
const unescape = (json: string) =>
  json.replace(/\\\\|\\u(?!00[0-9])([0-9a-f]{4})/gi, (all, code?: string) => (code ? String.fromCharCode(parseInt(code, 16)) : all));

/** The task's name. A job that was added without a type has none. */
export const taskOf = ({ work_type }: { work_type?: string }) => (work_type === "default" ? undefined : work_type);

/** A preview of a job's arguments. Django has them in `args` and `kwargs`; otherwise the payload's fields are the arguments. */
export function argumentsOf({ payload, payload_preview }: Pick<Job, "payload" | "payload_preview">): string {
  const json = payload_preview ?? shorten(JSON.stringify(payload) ?? "…", PAYLOAD_MAX);
  const root = parse(unescape(json).match(TOKENS) ?? []);
  if (root.text !== "{" || !root.items) return root.text === "null" ? "" : write(root);
  const [task, args, kwargs] = ["django_task", "args", "kwargs"].map((name) => root.items?.find(({ key }) => key === name));
  if (!task) return writeAll(root.items, "=");
  const isCutBetween = json.endsWith("…") && !kwargs?.items && !(args?.items && args === root.items.at(-1));
  return writeAll([...(args?.items ?? []), ...(kwargs?.items ?? []), ...(isCutBetween ? [{ text: "…" }] : [])], "=");
}
