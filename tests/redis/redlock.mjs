// redlock with its default settings, on two resources of different slots. Takes the addresses of three nodes.
import assert from "node:assert/strict";
import console from "node:console";
import process from "node:process";
import Redis from "ioredis";
import Redlock from "redlock";

const TTL = 600_000;
const resources = ["locks:account", "locks:order"];
const clients = process.argv.slice(2).map((address) => new Redis(`redis://${address}`));
// redlock would take an error of the server for a lock that is held.
const [first, second] = clients.map((client) => new Redlock([client]).on("clientError", assert.ifError));
const observer = clients[2];

const lock = await first.lock(resources, TTL);
await assert.rejects(second.lock(["locks:free", resources[1]], TTL), { name: "LockError" });
assert.deepEqual(await observer.mget(...resources, "locks:free"), [lock.value, lock.value, null]);

await lock.extend(10 * TTL);
for (const resource of resources) assert.ok((await observer.pttl(resource)) > TTL);
await lock.unlock();
assert.equal(await observer.exists(resources), 0);

await (await second.lock(resources, TTL)).unlock();
await Promise.all(clients.map((client) => client.quit()));
console.log("passed: redlock");
