// Runs three nodes and a simulated company until Ctrl-C, and rebuilds the page when a source file changes.
import { spawnSync } from "node:child_process";
import { watch } from "node:fs";
import { startCluster } from "../test/support/cluster.js";
import { startCompany } from "./company.js";

const build = () => spawnSync(process.execPath, ["scripts/build.js"], { stdio: "inherit" });

build();
const cluster = await startCluster({ size: 3, isPatient: false, isOpen: true, isFromDisk: true });
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => cluster.stop().then(() => process.exit()));
await startCompany(cluster);
for (const { name, page, child } of cluster.nodes) console.log(`${name}: ${page} (\`kill -9 ${child.pid}\` crashes it)`);

let timer;
watch("src", { recursive: true }, (_, file) => {
  if (file?.endsWith("types.gen.ts")) return;
  clearTimeout(timer);
  timer = setTimeout(build, 100);
});
