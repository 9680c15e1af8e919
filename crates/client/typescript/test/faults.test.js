// Runs crates/client/conformance/faults.json on real processes.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, test } from "node:test";
import { fileURLToPath } from "node:url";
import { FOLDER, stepRunner } from "./conformance.js";
import { Client, Cluster, PATIENCE_MS, text, until } from "./installed.js";
import { forwardTo, relayTo, serve, serveTcp, slowly, strictly } from "./servers.js";

const CASES = JSON.parse(readFileSync(new URL("faults.json", FOLDER)));
const TOPOLOGY = fileURLToPath(new URL("faults.toml", FOLDER));
const cluster = await Cluster.create("--topology", TOPOLOGY, "--proxy-all");
after(() => cluster.close());
const urls = Object.fromEntries(cluster.nodes.map((it) => [it.name, `http://${it.rest}`]));
const admin = cluster.client("us-1", { timeoutMs: PATIENCE_MS });
for (const { name, policy } of CASES) await admin.createTable(`faults.${name}`, { policy });

async function isReady(url, table) {
  await new Client(url).table(table).at("ALL").get("ready");
  return (await fetch(`${url}/health/ready`)).ok;
}

async function endpoint(t, name, opened) {
  if (name in urls) return urls[name];
  const start = {
    mute: () => serve(t, () => {}),
    closed: () => serve(t, () => {}),
    late: () => serveTcp(t, (socket) => (opened.has(name) ? relayTo(urls["eu-1"])(socket) : socket.destroy())),
    slow: () => serveTcp(t, relayTo(urls["us-1"], slowly)),
    strict: () => serve(t, strictly(forwardTo(urls["us-1"]))),
  };
  const server = await start[name]();
  if (name === "closed") server.stop();
  return server.url;
}

const keys = (count) => Array.from({ length: count }, (_, number) => `k${number}`);

async function putLarge(table, size) {
  const value = new Uint8Array(size).map((_, index) => index % 251);
  await table.put("large", value);
  assert.deepEqual((await table.get("large")).value, value);
}

async function writeUntil(table, key, isDone) {
  let [last, count] = [undefined, 0];
  await until(async () => {
    const wasDone = isDone();
    assert.equal((await table.get(key)).text, last);
    await table.put(key, (last = String(++count)));
    return wasDone;
  });
}

async function run(t, name, options, steps) {
  for (const url of Object.values(urls)) await until(() => isReady(url, name).catch(() => false));
  const [moves, delivered, opened, watches] = [[], {}, new Set(), []];
  const endpoints = await Promise.all(options.endpoints.map((it) => endpoint(t, it, opened)));
  const { datacenter, failover } = options;
  const client = new Client(endpoints, { datacenter, failover, timeoutMs: options.timeout_ms ?? 600_000, onDatacenterChange: ({ to }) => moves.push(to) });
  const table = (options.session ? client.session() : client).table(name);
  t.after(() => watches.forEach((it) => it.close()));
  for (const step of steps) {
    if (step.call) await stepRunner(table.at(step.level ?? "LOCAL_QUORUM"))(step);
    else if (step.dev) await cluster.run("dev", ...step.dev);
    else if (step.open) opened.add(step.open);
    else if (step.large_value) await putLarge(table, step.large_value);
    else if (step.put_keys) for (const key of keys(step.put_keys)) await table.put(key, "v");
    else if (step.get_keys_at_once) await Promise.all(keys(step.get_keys_at_once).map(async (key) => assert.equal((await table.get(key)).text, "v")));
    else if (step.watch_keys) for (const key of keys(step.watch_keys)) watches.push(await table.watch({ key }));
    else if ("watch" in step) watches.push(await table.watch({ prefix: step.watch }));
    else if (step.watched) {
      while (Object.entries(step.watched).some(([key, value]) => delivered[key] !== value)) {
        const { type, key, values } = (await watches.at(-1).next()).value;
        if (type === "change") delivered[text(key)] = values.map((it) => text(it.data)).join();
      }
    } else {
      if (step.while_writing) await writeUntil(client.table(name), step.while_writing, () => moves.length >= step.moves.length);
      assert.deepEqual(moves, step.moves ?? assert.fail(`unknown step ${JSON.stringify(step)}`));
    }
  }
}

for (const { name, client, steps } of CASES) test(`faults: ${name}`, { timeout: PATIENCE_MS }, (t) => run(t, `faults.${name}`, client, steps));
