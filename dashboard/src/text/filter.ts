// Reads the job list's filter, as users type it and as a link has it. Actions apply to all jobs that match, so a condition that
// is unclear is refused, never guessed or left out.
import { splitPair } from "../api/jobs";
import { parseDuration } from "./parse";

export interface Condition {
  /** The API's name. */
  key: string;
  /** The word that users type before the colon. */
  word: string;
  help: string;
  /** Whether the value may be any text, even one that looks like a further condition. */
  isText?: boolean;
}

export const CONDITIONS: Condition[] = [
  { key: "error", word: "error", help: "text in the error", isText: true },
  { key: "text", word: "payload", help: "text in the payload", isText: true },
  { key: "queue", word: "queue", help: "the queue" },
  { key: "work_type", word: "type", help: "the task, or job type" },
  { key: "share", word: "share", help: "the share, such as a customer", isText: true },
  { key: "tag", word: "tag", help: "a tag, such as customer:7", isText: true },
  { key: "node_id", word: "worker", help: "the last worker" },
  { key: "added_since_ms", word: "newer", help: "added within, such as 2h" },
  { key: "added_before_ms", word: "older", help: "added longer ago than" },
  { key: "error_group", word: "group", help: "the error group" },
];
/** The conditions that are `true` or absent. */
export const SWITCHES = ["retrying", "archived"];
const LINK_KEYS = [...CONDITIONS.map(({ key }) => key), "state", ...SWITCHES, "ended_since_ms", "ended_before_ms"];
const NEXT_CONDITION = new RegExp(String.raw`\s(?=(?:${CONDITIONS.map(({ word }) => word).join("|")}):)`, "i");
/** The end of the year 9999, after which `queue` reads no time. */
const TIME_MAX_MS = Date.UTC(9999, 11, 30);

/** Returns the condition that `text` begins with. */
export const conditionOf = (text: string) =>
  text.includes(":") ? CONDITIONS.find(({ word }) => word === splitPair(text)[0].trim().toLowerCase()) : undefined;

/** Whether `text` begins like a condition, even a misspelled one. `TypeError: x` doesn't. */
export const looksLikeCondition = (text: string) =>
  conditionOf(text) !== undefined || /^\s*[\w-]+:\S/.test(text) || NEXT_CONDITION.test(text);

/** Reads conditions such as `queue:mail older:2h` as parameters of the API. Throws an error for the user. */
export function parseConditions(text: string, nowMs: number): [key: string, value: string][] {
  const parts = text.trim().split(NEXT_CONDITION);
  return parts.map((part, index) => {
    const condition = conditionOf(part);
    const [word, value = ""] = splitPair(part).map((half) => half?.trim());
    if (!condition) throw new Error(`Unknown filter “${word}”. To search for this text, choose a line below.`);
    if (condition.isText && index < parts.length - 1)
      throw new Error(`It's unclear where ${word}: ends. Add one filter at a time, or choose a line below to search for the whole text.`);
    if (condition.key !== "tag" && parts.slice(0, index).map(conditionOf).includes(condition)) throw new Error(`Use ${word}: only once.`);
    return [condition.key, parseValue(condition, value, nowMs)];
  });
}

function parseValue({ key, word, help, isText }: Condition, value: string, nowMs: number): string {
  if (!value) throw new Error(`${word}: needs a value (${help}).`);
  if (key.endsWith("_ms")) {
    const agoMs = parseDuration(value);
    if (agoMs === undefined)
      throw new Error(`${word}: needs a duration such as 90s, 1h 30m or 2w, not “${value}”. For a month, write 30d.`);
    return String(Math.max(0, Math.round(nowMs - agoMs)));
  }
  if (!isText && /\s/.test(value)) throw new Error(`${word}: needs one name, not “${value}”.`);
  if (key === "tag" && !/[:=]/.test(value)) throw new Error("tag: needs a key and a value, such as tag:customer:7.");
  return key === "tag" ? value.replace(/^([^:]*?)=/, "$1:") : value;
}

/** Whether a link's value is a time in ms since the Unix epoch. */
export const isTime = (value: string) => /^\d+$/.test(value) && Number(value) <= TIME_MAX_MS;

/** Returns why the conditions of a link can't be used. The server checks the names of queues, states and so on. */
export function problemOf(query: URLSearchParams): string | undefined {
  const seen = new Set<string>();
  for (const [key, value] of query) {
    if (!LINK_KEYS.includes(key)) return `The filter “${key}” is unknown.`;
    if (!value) return `The filter “${key}” has no value.`;
    if (key.endsWith("_ms") && !isTime(value)) return `The filter “${key}” must be a time in ms since 1970.`;
    if (key === "tag" && !value.includes(":")) return `The filter “tag” must have a key and a value.`;
    if (SWITCHES.includes(key) && value !== "true") return `The filter “${key}” must be “true”.`;
    const name = key === "tag" ? `tag ${splitPair(value)[0]}` : key;
    if (key !== "state" && seen.has(name)) return `The filter “${name}” is there twice.`;
    seen.add(name);
  }
  return undefined;
}
