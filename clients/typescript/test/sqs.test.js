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

/** Runs a program that uses the SDK against `server`, and returns what it prints. */
async function runWithSdk(server, source) {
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
  return run(process.execPath, ["--input-type=module", "-e", source], { env, cwd: new URL("..", import.meta.url) });
}

test("the SDK for SQS sends, receives and deletes", async (t) => {
  const server = await startClosedServer();
  t.after(() => server.stop());
  const page = readFileSync(new URL("../../../docs/sqs.md", import.meta.url), "utf8");
  const [, source] = /```js\n(.*?)```/s.exec(page);
  const printed = await runWithSdk(server, source);
  assert.equal(printed, "héllo\nagain\n");
  const { items } = JSON.parse(await server.queue("list", "--queue", "orders", "-o", "json"));
  assert.deepEqual(items.map(({ state }) => state), ["completed", "completed"]);
});

test("the SDK for SQS slows down for a full queue", async (t) => {
  const server = await startClosedServer();
  t.after(() => server.stop());
  await server.queue("set-queue", "mail", "--max-jobs", "1");
  // The batch fits only after the second refusal, when its first message is deleted.
  const source = `
    import { SQS } from "@aws-sdk/client-sqs";
    const [producer, consumer] = [new SQS(), new SQS()];
    const { QueueUrl } = await consumer.getQueueUrl({ QueueName: "mail" });
    const [refusals, received] = [[], []];
    async function consume() {
      const { Messages: [{ Body, ReceiptHandle }] } = await consumer.receiveMessage({ QueueUrl, WaitTimeSeconds: 20 });
      await consumer.deleteMessage({ QueueUrl, ReceiptHandle });
      received.push(Body);
    }
    const onError = async (error) => {
      if (refusals.push(error.name) === 2) await consume();
      throw error;
    };
    producer.middlewareStack.add((next) => (call) => next(call).catch(onError), { step: "finalizeRequest", priority: "low" });
    const Entries = ["a", "b"].map((Id) => ({ Id, MessageBody: Id }));
    const { Successful, $metadata } = await producer.sendMessageBatch({ QueueUrl, Entries });
    await consume();
    console.log(JSON.stringify({ sent: Successful.length, refusals, received, pausedMs: $metadata.totalRetryDelay }));
  `;
  const { pausedMs, ...outcome } = JSON.parse(await runWithSdk(server, source));
  assert.deepEqual(outcome, { sent: 2, refusals: ["RequestThrottled", "RequestThrottled"], received: ["a", "b"] });
  assert.ok(pausedMs > 5_000, `the SDK paused for ${pausedMs} ms`);
});
