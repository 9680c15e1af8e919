// Runs crates/client/conformance/faults.json on real processes.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { after, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { FOLDER, stepRunner } from "./conformance.js";
import { Client, PATIENCE_MS, text, until } from "./installed.js";
import { serve } from "./servers.js";

const CASES = JSON.parse(readFileSync(new URL("faults.json", FOLDER)));
const TOPOLOGY = fileURLToPath(new URL("faults.toml", FOLDER));
const env = { ...process.env, MERIDIAN_DEV: mkdtempSync(`${tmpdir()}/meridian-faults-`) };
const dev = (...words) => promisify(execFile)(env.MERIDIAN_BINARY, ["dev", ...words], { env });
const cluster = spawn(env.MERIDIAN_BINARY, ["dev", "--topology", TOPOLOGY, "--proxy-all", "--ports", "auto"], { env });
const exited = once(cluster, "exit");
process.on("exit", () => cluster.kill());
after(async () => {
  cluster.kill();
  await exited;
  rmSync(env.MERIDIAN_DEV, { recursive: true });
});
let output = "";
for (const stream of [cluster.stdout, cluster.stderr]) stream.on("data", (data) => (output += data));
await until(() => (cluster.exitCode === null ? output.includes("Web console") : assert.fail(output)));
const { nodes } = JSON.parse((await dev("status", "--json")).stdout);
const urls = Object.fromEntries(nodes.map((it) => [it.name, `http://${it.rest}`]));
const admin = new Client(urls["us-1"], { timeoutMs: PATIENCE_MS });
for (const { name, policy } of CASES) await admin.createTable(`faults.${name}`, { policy });

async function isReady(url, table) {
  await new Client(url).table(table).at("ALL").get("ready");
  return (await fetch(`${url}/health/ready`)).ok;
}

async function endpoint(t, name) {
  if (name !== "mute" && name !== "closed") return urls[name];
  const server = await serve(t, () => {});
  if (name === "closed") server.stop();
  return server.url;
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
  const [moves, delivered] = [[], {}];
  const endpoints = await Promise.all(options.endpoints.map((it) => endpoint(t, it)));
  const client = new Client(endpoints, { timeoutMs: options.timeout_ms ?? 600_000, onDatacenterChange: ({ to }) => moves.push(to) });
  const table = (options.session ? client.session() : client).table(name);
  let watch;
  t.after(() => watch?.close());
  for (const step of steps) {
    if (step.call) await stepRunner(table.at(step.level ?? "LOCAL_QUORUM"))(step);
    else if (step.dev) await dev(...step.dev);
    else if ("watch" in step) watch = await table.watch({ prefix: step.watch });
    else if (step.watched) {
      while (Object.entries(step.watched).some(([key, value]) => delivered[key] !== value)) {
        const { type, key, values } = (await watch.next()).value;
        if (type === "change") delivered[text(key)] = values.map((it) => text(it.data)).join();
      }
    } else {
      if (step.while_writing) await writeUntil(client.table(name), step.while_writing, () => moves.length >= step.moves.length);
      assert.deepEqual(moves, step.moves ?? assert.fail(`unknown step ${JSON.stringify(step)}`));
    }
  }
}

for (const { name, client, steps } of CASES) test(`faults: ${name}`, { timeout: PATIENCE_MS }, (t) => run(t, `faults.${name}`, client, steps));
