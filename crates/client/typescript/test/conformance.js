// Runs the cases of crates/client/conformance.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { DELETE, Row } from "./installed.js";

const FOLDER = new URL("../../conformance/", import.meta.url);

export const CASES = readdirSync(FOLDER)
  .filter((name) => name.endsWith(".json"))
  .flatMap((name) => JSON.parse(readFileSync(new URL(name, FOLDER))));
assert.ok(CASES.length > 0);

function fromJson(value) {
  if (Array.isArray(value)) return value.map(fromJson);
  return typeof value === "string" ? Buffer.from(value, "latin1") : value;
}

function toJson(value) {
  if (value instanceof Uint8Array) return Buffer.from(value).toString("latin1");
  if (value instanceof Row || value?.type === "change") return value.values.map((it) => toJson(it.data)).sort();
  if (Array.isArray(value)) return value.map(toJson);
  return typeof value === "bigint" ? String(value) : (value ?? null);
}

async function typed(table, name, key, ...args) {
  const [kind, method] = name.replace(/_(.)/g, (_, letter) => letter.toUpperCase()).split(".");
  const handle = table[kind](...[key].flat());
  if (name === "counter.increment") return handle.increment(BigInt(String(args[0])));
  if (name === "list.push") return handle.push(args[0], String(args[1]));
  if (name === "set.pop") return (await handle.pop(...args)).sort(Buffer.compare);
  if (name === "map.fields") return (await handle.fields()).sort(([a], [b]) => Buffer.compare(a, b));
  if (name === "map.set" || name === "sorted_set.add") return handle[method](...args);
  return handle[method](...args.flat());
}

function operations(table) {
  let context;
  const writes = (items) => items.map(([key, value]) => ({ key, value }));
  return {
    get: async (key) => ({ context } = await table.get(key)),
    expires: async (key) => (await table.get(key)).values.map((it) => it.expiresMs !== undefined),
    put: (key, value) => table.put(key, value),
    put_after: (key, value) => table.put(key, value, { context }),
    put_if_absent: (key, value) => table.put(key, value, { ifAbsent: true }),
    delete: (key) => table.delete(key),
    delete_after: (key) => table.delete(key, { context }),
    touch: (key, seconds) => table.touch(key, seconds && seconds * 1000),
    append: (key, tail) => table.update(key, (old) => Buffer.concat([...old.sort(Buffer.compare), tail])),
    update_delete: (key) => table.update(key, () => DELETE),
    multi_get: (keys) => table.multiGet(keys),
    batch: (items) => table.batch(writes(items)),
    atomic_batch: (items) => table.atomicBatch(writes(items)),
    async scan(prefix) {
      const keys = [];
      for await (const row of table.scan(prefix, { pageRows: 2 })) keys.push(row.key);
      return keys.sort(Buffer.compare);
    },
    async watch(prefix) {
      const states = new Map();
      for await (const event of await table.watch({ prefix, initial: true })) {
        if (event.type === "change") states.set(toJson(event.key), event);
        else if (event.initialDone) break;
      }
      return [...states.keys()].sort().map((key) => [key, states.get(key)]);
    },
  };
}

export async function runCase(client, { name, policy, steps }) {
  const table = await client.createTable(`conformance.${name}`, { policy });
  const plain = operations(table);
  for (const step of steps) {
    const [operation, ...args] = step.call;
    const result = plain[operation]?.(...fromJson(args)) ?? typed(table, operation, ...fromJson(args));
    if ("error" in step) await assert.rejects(result, { code: step.error, effect: "not_applied" });
    else if ("expect" in step) assert.deepEqual({ ...step, expect: toJson(await result) }, step);
    else await result;
  }
}
