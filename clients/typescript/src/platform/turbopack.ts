// Under `next dev`, Turbopack puts many modules into one chunk, and evaluates an edited module under a new URL.

import { readFileSync } from "node:fs";

const CHUNK = /[/\\]server[/\\]chunks[/\\]/;
/** A module's id, such as `[project]/tasks.js [app-route] (ecmascript)`, and the line with which it starts in a chunk. */
const MODULE_ID = /^\[project\]\/(.+?) \[/;
const MODULE_START = /"(\[project\][^"]+)", ?\((?:\(|function ?\()__turbopack_context__/;
const CHUNKS_MAX = 1000;

/** The modules of each chunk that was loaded. An edit rewrites the file, but unchanged modules keep their old line numbers. */
const chunks = new Map<string, { line: number; id: string }[]>();

/** The source file of a line in one of Turbopack's development chunks; `undefined` for any other script. */
export function turbopackSource(script: string, hash: string | undefined, line: number): string | undefined {
  if (process.env["NODE_ENV"] === "production" || !CHUNK.test(script)) return undefined;
  const id = new URLSearchParams(script.split("?")[1]).get("id") ?? modulesOf(script, hash).findLast((start) => start.line <= line)?.id;
  return MODULE_ID.exec(id ?? "")?.[1];
}

function modulesOf(script: string, hash = ""): { line: number; id: string }[] {
  try {
    const modules = chunks.get(script + hash) ?? readFileSync(/* turbopackIgnore: true */ script, "utf8").split("\n").flatMap((text, at) => {
      const id = MODULE_START.exec(text)?.[1];
      return id === undefined ? [] : { line: at + 1, id };
    });
    if (chunks.size < CHUNKS_MAX) chunks.set(script + hash, modules);
    return modules;
  } catch {
    return [];
  }
}
