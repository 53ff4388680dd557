// The current page, which is in the URL after `#`. Browsers don't send that part, so searches stay out of a proxy's log.
import { signal } from "@preact/signals";

export const PAGES = ["overview", "queues", "jobs", "workers", "schedules", "usage", "cluster", "events"] as const;
export type Page = (typeof PAGES)[number];

interface Route {
  page: Page;
  /** The queue, job, worker or schedule that the page shows; empty for a list. */
  name: string;
  query: URLSearchParams;
}

function readRoute(): Route {
  const [path = "", query] = location.hash.replace(/^#\/?/, "").split(/\?(.*)/s);
  const [page, name = ""] = path.split("/");
  return { page: PAGES.find((known) => known === page) ?? "overview", name: decode(name), query: new URLSearchParams(query) };
}

function decode(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

export const route = signal(readRoute());
addEventListener("hashchange", () => (route.value = readRoute()));

/** Returns the link to a page. Parameters that are `undefined` are left out. */
export function href(page: Page, name = "", parameters: URLSearchParams | Record<string, string | undefined> = {}): string {
  const entries = parameters instanceof URLSearchParams ? [...parameters] : Object.entries(parameters);
  const query = new URLSearchParams(entries.filter((entry): entry is [string, string] => entry[1] !== undefined));
  return `#/${page}${name && `/${encodeURIComponent(name)}`}${query.size ? `?${query}` : ""}`;
}

export function navigate(link: string) {
  location.hash = link;
}

/** Returns a copy of `query` with one parameter set, or removed if `value` is `undefined`. */
export function withParameter(query: URLSearchParams, key: string, value?: string): URLSearchParams {
  const copy = new URLSearchParams(query);
  if (value === undefined) copy.delete(key);
  else copy.set(key, value);
  return copy;
}

/** Sets a parameter of the current page, without a new entry in the browser's history. */
export function setParameter(key: string, value?: string) {
  const { page, name, query } = route.value;
  history.replaceState(null, "", href(page, name, withParameter(query, key, value)));
  route.value = readRoute();
}

/** Returns a parameter of the current page if it is one of the keys of `options`. */
export function chosen<Value extends string>(key: string, options: Record<Value, unknown>): Value | undefined {
  const value = route.value.query.get(key) ?? "";
  return Object.hasOwn(options, value) ? (value as Value) : undefined;
}
