// The files of the client can be read one after the other.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";

const source = join(import.meta.dirname, "../src");

/** The files that a file imports, also for types alone. */
function importsOf(file) {
  const names = Array.from(readFileSync(join(source, file), "utf8").matchAll(/(?:from |import\(?\s*)"([.#][^"]+)"/g), ([, name]) => name);
  return names.flatMap((name) => (name === "#platform" ? ["platform/node.ts", "platform/web.ts"] : join(dirname(file), name.replace(/js$/, "ts"))));
}

test("no file imports itself by way of others", () => {
  const checked = new Set();
  const check = (file, above) => {
    assert.ok(!above.includes(file), [...above, file].join(" -> "));
    if (!checked.has(file)) for (const next of importsOf(file)) check(next, [...above, file]);
    checked.add(file);
  };
  for (const file of readdirSync(source, { recursive: true })) if (file.endsWith(".ts")) check(file, []);
  assert.ok(importsOf("client.ts").includes("claimed.ts"));
});
