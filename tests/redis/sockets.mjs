// Runs one socket.io server on each node, with the Redis adapter. Takes the nodes' addresses.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import process from "node:process";
import { setTimeout } from "node:timers/promises";
import { createAdapter } from "@socket.io/redis-adapter";
import Redis from "ioredis";
import { Server } from "socket.io";
import { io } from "socket.io-client";

async function start(address) {
  const publisher = new Redis(`redis://${address}`);
  const subscriber = publisher.duplicate();
  const listener = createServer().listen(0, "127.0.0.1");
  const server = new Server(listener, { adapter: createAdapter(publisher, subscriber) });
  await once(listener, "listening");
  await subscriber.ping();
  const client = io(`http://127.0.0.1:${listener.address().port}`);
  client.on("where", (reply) => reply(address));
  await once(client, "connect");
  return server;
}

// A node that is slow to answer is not counted, so a busy machine may need several tries.
async function eventually(check, tries = 20) {
  try {
    await check();
  } catch (error) {
    if (tries === 1) throw error;
    await setTimeout(100);
    await eventually(check, tries - 1);
  }
}

const addresses = process.argv.slice(2).sort();
for (const server of await Promise.all(addresses.map(start))) {
  await eventually(async () => {
    assert.equal((await server.fetchSockets()).length, addresses.length);
    assert.deepEqual((await server.timeout(30_000).emitWithAck("where")).sort(), addresses);
  });
}
process.exit(0);
