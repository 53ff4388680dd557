// Writes the generated types and dist/. Both are committed, so that `cargo build` needs no Node.
// With `--check`, it writes nothing and fails if a file differs, is missing or is surplus.
import { build } from "esbuild";
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { basename } from "node:path";
import { fileURLToPath } from "node:url";
import { gzipSync } from "node:zlib";
import { generateTypes } from "./types.js";

const TYPES = "src/api/types.gen.ts";
const root = fileURLToPath(new URL("..", import.meta.url));
const isCheck = process.argv.includes("--check");
const read = (file) => readFileSync(file, "utf8");

function reject(file) {
  console.error(`${file} isn't what the sources make: run \`npm run build\` in dashboard/`);
  process.exitCode = 1;
}

function emit(file, text) {
  if (!isCheck) writeFileSync(file, text);
  else if (!existsSync(file) || read(file) !== text) reject(file);
}

process.chdir(root);
const sources = readdirSync("src", { recursive: true })
  .map((file) => `src/${file}`)
  .filter((file) => /\.tsx?$/.test(file) && file !== TYPES);
emit(TYPES, generateTypes(JSON.parse(read(process.env.OPENAPI ?? "../docs/openapi.json")), sources.map(read).join("\n")));

const { outputFiles } = await build({
  absWorkingDir: root,
  entryPoints: [
    { in: "src/main.tsx", out: "dashboard" },
    { in: "src/style/index.css", out: "dashboard" },
  ],
  outdir: "dist",
  bundle: true,
  minify: true,
  format: "esm",
  target: ["chrome123", "firefox124", "safari17.5"],
  banner: { js: "/* Includes Preact and Preact Signals: MIT License, copyright Jason Miller and the Preact team. */" },
  write: false,
});
const files = new Map([["index.html", read("src/index.html")], ...outputFiles.map(({ path, text }) => [basename(path), text])]);
if (!isCheck) {
  rmSync("dist", { recursive: true, force: true });
  mkdirSync("dist");
}
for (const [name, text] of files) {
  emit(`dist/${name}`, text);
  console.log(`${name}: ${Buffer.byteLength(text)} bytes, ${gzipSync(text).length} with gzip`);
}
for (const name of readdirSync("dist")) if (!files.has(name)) reject(`dist/${name}`);
