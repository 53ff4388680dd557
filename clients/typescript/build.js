// Builds `dist`, of files that stand alone: for browsers, for Node, and for bundles that Node runs. `import` and `require` get
// the same file in Node, so that both know the same errors.

import { cpSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { execFileSync } from "node:child_process";
import { fileURLToPath } from "node:url";

import { buildSync } from "esbuild";

process.chdir(fileURLToPath(new URL(".", import.meta.url)));
rmSync("dist", { recursive: true, force: true });

const { version } = JSON.parse(readFileSync("package.json", "utf8"));
const common = { bundle: true, write: true, logLevel: "warning", define: { VERSION: JSON.stringify(version) } };
const node = {
  ...common, platform: "node", format: "cjs", target: "node26",
  alias: { "#platform": "./src/platform/node.ts" },
  inject: ["src/platform/real-timers.ts"],
};

// The thread that keeps leases comes along as a text.
const [thread] = buildSync({ ...node, entryPoints: ["src/platform/heartbeat-thread.ts"], minify: true, write: false }).outputFiles;
const define = { ...common.define, HEARTBEAT_THREAD: JSON.stringify(thread.text) };
buildSync({ ...node, define, entryPoints: ["src/index.ts"], outfile: "dist/cjs/index.js" });
buildSync({ ...node, define, entryPoints: ["src/index.ts"], format: "esm", outfile: "dist/module.js" });
buildSync({ ...node, entryPoints: ["src/testing.ts"], outfile: "dist/cjs/testing.js" });
const otel = { ...node, inject: [], entryPoints: ["src/otel.ts"], external: ["@opentelemetry/api"] };
buildSync({ ...otel, outfile: "dist/cjs/otel.js" });
buildSync({ ...otel, format: "esm", outfile: "dist/otel-module.js" });
const web = { ...common, format: "esm", target: "es2022", alias: { "#platform": "./src/platform/web.ts" } };
buildSync({ ...web, entryPoints: ["src/index.ts"], outfile: "dist/index.js" });

execFileSync(process.execPath, ["node_modules/typescript/bin/tsc", "-p", "tsconfig.build.json"], { stdio: "inherit" });
cpSync("dist/types", "dist/cjs", { recursive: true });
cpSync("dist/types", "dist", { recursive: true });
rmSync("dist/types", { recursive: true });
mkdirSync("dist/cjs", { recursive: true });
writeFileSync("dist/cjs/package.json", '{ "type": "commonjs" }\n');
for (const [name, from] of [["node", "index"], ["testing", "testing"], ["otel", "otel"]]) {
  for (const end of ["js", "d.ts"]) writeFileSync(`dist/${name}.${end}`, `export * from "./cjs/${from}.js";\n`);
}
