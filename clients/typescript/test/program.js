// Programs that tests run as child processes.

import { spawn } from "node:child_process";
import { once } from "node:events";

import { until } from "./server.js";

/** Runs a CommonJS program until the test ends. `ended` has its exit code and signal, and `prints` waits for its output. */
export function startProgram(context, text, env = {}) {
  const child = spawn(process.execPath, ["-"], { cwd: import.meta.dirname, env: { ...process.env, ...env }, timeout: 90_000, killSignal: "SIGKILL" });
  context.after(() => child.kill("SIGKILL"));
  child.stdin.end(text);
  const prints = (word) => until(`the program prints ${word}`, () => program.output.includes(word), 60_000)
    .catch((cause) => { throw new Error(program.output, { cause }); });
  const program = { child, output: "", ended: once(child, "close"), prints };
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (part) => { program.output += part; });
  return program;
}
