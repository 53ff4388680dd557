// The types, as projects of all kinds compile them.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { copyFileSync, mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";

const root = fileURLToPath(new URL("..", import.meta.url));

/** Writes the manual's programs with tasks, and gives their names. */
function writeManual(folder) {
  const programs = readFileSync(join(root, "README.md"), "utf8").matchAll(/```ts\n([^]*?)```/g);
  return Array.from(programs, ([, text]) => text).slice(0, 3).map((text, place) => {
    const name = ["tasks.ts", "add.ts", "work.ts"][place];
    writeFileSync(join(folder, name), text);
    return name;
  });
}

const PROJECTS = {
  "commonjs": { module: "commonjs" },
  "node16, a CommonJS package": { module: "node16" },
  "nodenext, an ESM package": { module: "nodenext", type: "module" },
  "a bundler": { module: "esnext", moduleResolution: "bundler" },
};

for (const [name, { type = "commonjs", ...options }] of Object.entries(PROJECTS)) {
  test(`programs compile: ${name}`, () => {
    const folder = mkdtempSync(join(tmpdir(), "quorate-types-"));
    try {
      mkdirSync(join(folder, "node_modules"));
      symlinkSync(root, join(folder, "node_modules/quorate"));
      writeFileSync(join(folder, "package.json"), JSON.stringify({ type }));
      const files = ["typed.ts"];
      for (const file of files) copyFileSync(new URL(file, import.meta.url), join(folder, file));
      if (type === "module") files.push(...writeManual(folder));
      const common = { target: "es2022", lib: ["es2022", "dom"], strict: true, exactOptionalPropertyTypes: true, types: [], noEmit: true };
      // TypeScript's own files take most of the time. Those of the client are checked.
      common.skipDefaultLibCheck = true;
      writeFileSync(join(folder, "tsconfig.json"), JSON.stringify({ compilerOptions: { ...common, ...options }, files }));
      const { stdout } = spawnSync(process.execPath, [join(root, "node_modules/typescript/bin/tsc"), "-p", folder], { encoding: "utf8" });
      assert.equal(stdout, "");
    } finally {
      rmSync(folder, { recursive: true });
    }
  });
}
