// The closed server and the client that all tests of a file share. Each file runs in its own process.

import { after, before } from "node:test";

import { Client } from "quorate";

import { startClosedServer } from "./server.js";

export let server, client;

/** Starts them before the file's tests. `optionsFor` returns the client's options. */
export function shareServer(optionsFor = () => undefined) {
  before(async () => {
    server = await startClosedServer();
    client = new Client(optionsFor());
  });
  after(async () => {
    await client.close();
    await server.stop();
  });
}
