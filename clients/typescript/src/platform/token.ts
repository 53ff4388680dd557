// The access token in the environment, or in the file that it names.

import { readFileSync, statSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { resolve } from "node:path";

import { hasSecret } from "../secrets.js";
import { BackgroundCall } from "./background.js";
import { isToken, type AccessSettings, type Token } from "./platform.js";

/** How long a refused call waits for the token's file, which may be on a hung mount, ms. */
const READ_TIMEOUT = 2000;

const reloads = new WeakMap<AccessSettings, BackgroundCall>();

/** Reads `QUEUE_ACCESS_TOKEN`, or else the file `QUEUE_ACCESS_TOKEN_FILE`. Throws a `TypeError` if that file has no token. */
export function tokenOfEnvironment(): Token {
  const { QUEUE_ACCESS_TOKEN: given = "", QUEUE_ACCESS_TOKEN_FILE: file = "" } = process.env;
  if (given !== "") return { accessToken: given.trim() };
  if (file === "") return { accessToken: undefined };
  let accessToken: string;
  try {
    accessToken = readFileSync(file, "utf8").trim();
  } catch (error) {
    // Node's own error has the name. The tokens of an access file can be any word.
    const name = hasSecret(file) || !/[/\\]/.test(file) ? "the file" : file;
    const advice = "It must name a file; the token itself belongs in QUEUE_ACCESS_TOKEN";
    const { code } = error as NodeJS.ErrnoException;
    throw Object.assign(new TypeError(`QUEUE_ACCESS_TOKEN_FILE: ${name} can't be read (${String(code)}). ${advice}`), { code });
  }
  if (!isToken(accessToken)) throw new TypeError(`QUEUE_ACCESS_TOKEN_FILE: ${file} must contain only an access token`);
  // A pipe can't be read again.
  return { accessToken, ...(statSync(file).isFile() && { tokenFile: resolve(file) }) };
}

/** Whether a token is for a developer's own cluster, so that a server for tests would refuse it. With the key, it knows the operator's. */
export function isForeign({ accessToken = "" }: Token): boolean {
  return /^q[01]_/.test(accessToken) && !process.env["QUEUE_CLUSTER_KEY_FILE"];
}

/** Reads the token's file again in the background. Only a refused call waits for that: a reconnect must not. */
export async function reload(access: AccessSettings, isRefused: boolean): Promise<void> {
  const { tokenFile } = access;
  if (tokenFile === undefined) return;
  const reading = reloads.get(access) ?? new BackgroundCall(async () => {
    // The token stays if the file has none, because it may be in the middle of being replaced.
    const accessToken = (await readFile(tokenFile, "utf8").catch(() => "")).trim();
    if (isToken(accessToken)) access.accessToken = accessToken;
  });
  reloads.set(access, reading);
  reading.start();
  if (isRefused) await reading.wait(READ_TIMEOUT);
}
