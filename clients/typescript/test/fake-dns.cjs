// A resolver for the tests. Its records are files, so that other processes and threads can use it, too.

const childProcess = require("node:child_process");
const dns = require("node:dns");
const { appendFileSync, mkdtempSync, readFileSync, renameSync, rmSync, writeFileSync } = require("node:fs");
const { tmpdir } = require("node:os");
const { join } = require("node:path");

/** Resolves the names that end with `.invalid`. Unlike a real look-up, one that hangs lets the process exit. */
function install(folder) {
  const [{ spawn }, { lookup }] = [childProcess, dns];
  childProcess.spawn = (program, words, options) => {
    if (!words?.includes("gossip")) return spawn(program, words, options);
    // `queue gossip` would ask the real resolver. A search in PATH hangs, as on a hung mount.
    if (!program.startsWith("/")) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 60_000);
    return spawn("/bin/sh", ["-c", ":"], options);
  };
  const respond = (name, options, callback) => {
    const address = readFileSync(join(folder, name), "utf8");
    if (address === "hangs") return setTimeout(respond, 50, name, options, callback).unref();
    if (address === "fails") return setImmediate(callback, new Error(`getaddrinfo EAI_AGAIN ${name}`));
    return lookup(address, options, callback);
  };
  dns.lookup = (name, options, callback) => {
    if (!name.endsWith(".invalid")) return lookup(name, options, callback);
    appendFileSync(join(folder, "asked"), `${name}\n`);
    return respond(name, options, callback);
  };
}

/** Replaces the resolver of this process. Each name has an IP address, `hangs` or `fails`. `env` passes it on to a program. */
exports.fakeDns = () => {
  const folder = mkdtempSync(join(tmpdir(), "quorate-dns-"));
  process.once("exit", () => { rmSync(folder, { recursive: true }); });
  install(folder);
  return {
    folder,
    env: { FAKE_DNS: folder, NODE_OPTIONS: `--require ${JSON.stringify(__filename)}` },
    set(name, record) {
      writeFileSync(join(folder, "new"), record);
      renameSync(join(folder, "new"), join(folder, name));
    },
    count: (name) => readFileSync(join(folder, "asked"), "utf8").split("\n").filter((asked) => asked === name).length,
  };
};

if (process.env.FAKE_DNS) install(process.env.FAKE_DNS);
