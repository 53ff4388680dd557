// Where a task is defined: that tells a module that is loaded again from a second function under the same name.

import Module from "node:module";
import { isAbsolute } from "node:path";

import type { CallOrigin } from "./platform.js";
import { turbopackSource } from "./turbopack.js";

/** Files that load modules, or aren't the user's. */
const FOREIGN = /^node:|^internal\/|[/\\]node_modules[/\\]|\[turbopack\]_runtime/;
const FRAMES_MAX = 30;

/** Stands for this turn of the event loop. */
let turn: number | undefined;
let turns = 0;

/** The user's functions that have led to the call of `callee`, the innermost first. */
export function originOf(callee: (...given: never[]) => unknown): CallOrigin {
  const origin: CallOrigin = [];
  for (const site of sitesBelow(callee)) {
    const name = site.getScriptNameOrSourceURL() as string | null | undefined;
    if (!name) continue;
    const [hash, at] = [(site as Partial<NodeJS.CallSite>).getScriptHash?.(), [site.getLineNumber(), site.getColumnNumber()].join()];
    const source = FOREIGN.test(name) ? undefined : turbopackSource(name, hash, site.getLineNumber() ?? 0);
    if (source !== undefined) origin.push({ file: source, load: evaluationOf(name, hash, site), hash, at });
    else if (!FOREIGN.test(name)) origin.push({ file: name.replace(/[?#].*/, ""), load: loadOf(name, hash, site), hash, at });
    else if (origin.length > 0) break;
  }
  return origin;
}

/** A value that is another one when the module has been loaded again. */
function loadOf(name: string, hash: string | undefined, site: NodeJS.CallSite): unknown {
  // Node evaluates an ES module once for each URL, and a CommonJS module once for each entry of its cache.
  if (name.startsWith("file:")) return name;
  // Bundlers rewrite the calls of `createRequire` that they recognize.
  const cached = isAbsolute(name) ? Reflect.get(Module, "createRequire")(name).cache[name] : undefined;
  return cached ?? evaluationOf(name, hash, site);
}

/** Bundlers evaluate modules themselves. A module's body defines its tasks in one turn; a named function isn't a body. */
function evaluationOf(name: string, hash: string | undefined, site: NodeJS.CallSite): string {
  const isBody = ["", "eval", "module code", "module evaluation"].includes(site.getFunctionName() ?? "");
  if (turn === undefined) {
    turn = turns += 1;
    setImmediate(() => { turn = undefined; });
  }
  return `${name} ${hash ?? ""} ${isBody ? turn : ""}`;
}

function sitesBelow(callee: (...given: never[]) => unknown): NodeJS.CallSite[] {
  const { prepareStackTrace, stackTraceLimit } = Error as { prepareStackTrace: unknown; stackTraceLimit: number };
  try {
    Object.assign(Error, { prepareStackTrace: (_: unknown, sites: unknown) => sites, stackTraceLimit: FRAMES_MAX });
    const holder: { stack?: unknown } = {};
    Error.captureStackTrace(holder, callee);
    return Array.isArray(holder.stack) ? (holder.stack as NodeJS.CallSite[]).filter((site) => !site.isAsync()) : [];
  } catch {
    // `Error` is frozen: no module counts as loaded again.
    return [];
  } finally {
    Reflect.set(Error, "prepareStackTrace", prepareStackTrace);
    Reflect.set(Error, "stackTraceLimit", stackTraceLimit);
  }
}
