// Writes the command line that does the same as a button.
import { splitPair } from "../api/jobs";

const FILTER_FLAGS: Record<string, string> = { work_type: "type", node_id: "worker" };

const quote = (word: string) => (/^[\w.,:/=@%+-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

/** `queue retry --queue mail --all` */
export const command = (...words: string[]) => ["queue", ...words.map(quote)].join(" ");

/** Turns `{queue: "mail"}` into `--queue mail`. Empty values are left out, and one that looks like a flag is joined with `=`. */
export const flags = (values: Record<string, string | number | undefined>) =>
  Object.entries(values).flatMap(([name, value]) => {
    const text = String(value ?? "");
    return !text ? [] : text.startsWith("-") ? [`--${name}=${text}`] : [`--${name}`, text];
  });

/** Turns the conditions of a job list into flags. */
export function filterFlags(query: URLSearchParams): string[] {
  return [...query].flatMap(([key, value]) => {
    if (key === "tag") return flags({ tag: splitPair(value).join("=") });
    if (key === "archived") return ["--archived"];
    const name = FILTER_FLAGS[key] ?? key.replace(/_ms$/, "").replaceAll("_", "-");
    return flags({ [name]: key.endsWith("_ms") ? new Date(Number(value)).toJSON() : value });
  });
}
