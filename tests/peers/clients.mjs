// Prints this process's CPU time for a put and for a get, in microseconds.
// Usage: node clients.mjs sdk|redis ADDRESSES TABLE CLIENTS REQUESTS_EACH KEYS VALUE_BYTES
import { randomBytes } from "node:crypto";
import process from "node:process";
import { Redis } from "ioredis";
import { Client } from "meridian-client";

const [library, addresses, name, ...numbers] = process.argv.slice(2);
const [clients, each, keys, valueBytes] = numbers.map(Number);
const value = randomBytes(valueBytes);

async function connect() {
  if (library === "sdk") {
    const table = new Client(addresses.split(",")).table(name);
    return [(key) => table.put(key, value), (key) => table.get(key)];
  }
  const redis = new Redis(`redis://${addresses}`);
  await redis.call("SELECT", name);
  return [(key) => redis.set(key, value), (key) => redis.getBuffer(key)];
}

async function cost(request) {
  const start = process.cpuUsage();
  await Promise.all(
    Array.from({ length: clients }, async () => {
      for (let n = 0; n < each; n++) await request(`key:${Math.floor(Math.random() * keys)}`);
    }),
  );
  const { user, system } = process.cpuUsage(start);
  return (user + system) / (clients * each);
}

const costs = [];
for (const request of await connect()) {
  await cost(request); // Lets the compiler optimise it.
  costs.push(await cost(request));
}
process.stdout.write(costs.join(" "), () => process.exit());
