// A resolver for the tests. Its records are files, so that other processes and threads can use it, too.

const childProcess = require("node:child_process");
const dns = require("node:dns");
const { appendFileSync, mkdtempSync, readFileSync, renameSync, rmSync, writeFileSync } = require("node:fs");
const { tmpdir } = require("node:os");
const { join } = require("node:path");

/** Stands in for `getent`. It ends when the folder is gone. */
const GETENT = `while [ "$(cat "$1")" = hangs ]; do sleep 0.05; done; grep '^1' "$1"`;

/** Resolves the names that end with `.invalid`. Like a real one, a `dns.lookup` that hangs keeps the process alive. */
function install(folder) {
  const [{ spawn }, { lookup }] = [childProcess, dns];
  childProcess.spawn = (program, words, options) => {
    // `queue gossip` would ask the real resolver. A search in PATH hangs, as on a hung mount.
    if (words?.includes("gossip")) {
      if (!program.startsWith("/")) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 60_000);
      return spawn("/bin/sh", ["-c", ":"], options);
    }
    if (!program.endsWith("getent")) return spawn(program, words, options);
    appendFileSync(join(folder, "asked"), `${words[1]}\n`);
    return spawn("/bin/sh", ["-c", GETENT, "getent", join(folder, words[1])], options);
  };
  dns.lookup = (name, options, callback) => {
    if (!name.endsWith(".invalid")) return lookup(name, options, callback);
    const address = readFileSync(join(folder, name), "utf8");
    if (address === "hangs") return setTimeout(dns.lookup, 50, name, options, callback);
    if (address === "fails") return setImmediate(callback, new Error(`getaddrinfo EAI_AGAIN ${name}`));
    return lookup(address, options, callback);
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
