// The program of docs/sqs.md with the stock SDK, which checks the MD5 of each body.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { devNull } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";

import { QUEUE_BIN, startClosedServer } from "./server.js";

const run = async (program, words, options) => (await promisify(execFile)(program, words, { timeout: 120_000, ...options })).stdout;

test("the SDK for SQS sends, receives and deletes", async (t) => {
  const server = await startClosedServer();
  t.after(() => server.stop());
  const caFile = join(server.folder, "ca.pem");
  writeFileSync(caFile, await server.queue("ca"));
  const key = await run(QUEUE_BIN, ["token", "aws", "-o", "plain"]);
  // Only these, so that the SDK looks neither for Amazon nor for other keys.
  const env = {
    ...Object.fromEntries(key.trim().split("\n").map((line) => line.split("="))),
    AWS_ENDPOINT_URL_SQS: server.url.replace("http:", "https:"),
    AWS_REGION: "us-east-1",
    AWS_EC2_METADATA_DISABLED: "true",
    AWS_CONFIG_FILE: devNull,
    AWS_SHARED_CREDENTIALS_FILE: devNull,
    NODE_EXTRA_CA_CERTS: caFile,
  };
  const page = readFileSync(new URL("../../../docs/sqs.md", import.meta.url), "utf8");
  const [, source] = /```js\n(.*?)```/s.exec(page);
  const printed = await run(process.execPath, ["--input-type=module", "-e", source], { env, cwd: new URL("..", import.meta.url) });
  assert.equal(printed, "héllo\nagain\n");
  const { items } = JSON.parse(await server.queue("list", "--queue", "orders", "-o", "json"));
  assert.deepEqual(items.map(({ state }) => state), ["completed", "completed"]);
});
