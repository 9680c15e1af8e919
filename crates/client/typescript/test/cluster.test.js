// The client against a real node, which all these tests share.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { after, test } from "node:test";
import { build } from "esbuild";
import { chromium } from "playwright-core";
import { generateTypes, TYPES_FILE } from "../scripts/types.js";
import { CASES, runCase } from "./conformance.js";
import { Client, Cluster, decodeSortKey, ENTRY, KEEP, PATIENCE_MS, text } from "./installed.js";
import { forwardTo, serve } from "./servers.js";

const cluster = await Cluster.create("--topology", "one-node", "--set", "replication.request_timeout_ms=60000");
after(() => cluster.close());
const [endpoint] = cluster.endpoints("local");
const connect = (endpoints, options) => new Client(endpoints, { timeoutMs: PATIENCE_MS, ...options });
const client = connect(endpoint);
const increment = (siblings) => String(siblings.reduce((sum, it) => sum + Number(text(it)), 1));

for (const it of CASES) test(`conformance: ${it.name}`, () => runCase(client, it));

test("every request of a session carries the token of the one before", async () => {
  const exchanges = [];
  const recording = async (url, init) => {
    const response = await fetch(url, init);
    if (url.includes("consistency=")) exchanges.push([init.headers, response.headers].map((it) => it.get("meridian-session")));
    if (url.includes("consistency=") && response.ok) assert.ok(exchanges.at(-1)[1], url);
    return response;
  };
  const session = connect(endpoint, { fetch: recording }).session();
  const createTable = async (name, options) => session.table((await client.createTable(`${name}-s`, options)).name).at("QUORUM");
  for (const it of CASES) await runCase({ createTable }, it);
  let latest = "new";
  for (const [sent, received] of exchanges) {
    assert.equal(sent, latest);
    latest = received ?? latest;
  }
  assert.deepEqual(session.tokens, [latest]);
});

test("a session with many parallel requests can be resumed", async () => {
  const { name } = await client.createTable("app.parallel");
  const [session, keys] = [client.session(), Array.from({ length: 200 }, (_, number) => String(number))];
  await Promise.all(keys.map((key) => session.table(name).put(key, key)));
  const resumed = connect(endpoint).session(session.tokens);
  assert.deepEqual((await resumed.table(name).multiGet(keys)).map((it) => it.text), keys);
  assert.deepEqual([session.tokens.length > 1, resumed.tokens.length], [true, 1]);
  await assert.rejects(client.session(["AAAA"]).table(name).get("k"), { reason: "session_refused" });
});

test("a conflict is listed and resolved", async () => {
  const table = await client.createTable("app.conflicts");
  for (const value of ["old", "new"]) await table.put("k", value);
  const { conflicts: [{ id, key, versions }], concurrentWrites } = await table.conflicts();
  assert.deepEqual([text(key), versions.map((it) => text(it.value)), concurrentWrites], ["k", ["new", "old"], 1]);
  await table.resolveConflict(id, 2);
  assert.equal((await table.get("k")).text, "old");
});

test("src/openapi.ts is current; if not, run `npm run generate`", async () => {
  assert.equal(await readFile(TYPES_FILE, "utf8"), await generateTypes(endpoint));
});

test("concurrent updates each count once", async () => {
  for (const policy of ["siblings", "lww", "typed"]) {
    const table = await client.createTable(`app.${policy}`, { policy });
    const results = await Promise.all(Array.from({ length: 6 }, () => table.update("n", increment)));
    assert.deepEqual(results.sort(), ["1", "2", "3", "4", "5", "6"]);
  }
});

test("a declaration must fit, and an invalid one leaves no keyspace", async () => {
  const table = await client.createTable("app.declared", { policy: "lww" });
  await client.createTable("app.declared", { ifNotExists: true });
  await assert.rejects(client.createTable("app.declared", { policy: "siblings", ifNotExists: true }), /policy lww, not siblings/);
  await assert.rejects(client.createTable("typo.kv", { merge: "nothing" }), { reason: "invalid_argument" });
  assert.doesNotMatch(await (await fetch(`${endpoint}/v1/keyspaces`)).text(), /typo/);
  await assert.rejects(table.batch([{ key: "k" }]), TypeError);
});

test("an update of large siblings keeps their latest expiry", async () => {
  const table = await client.createTable("app.expiring");
  await table.put("n", "10".padEnd(3 << 20), { ttlMs: 1e6 });
  await table.put("n", "20", { ttlMs: 2e6 });
  assert.equal(await table.update("n", async () => KEEP), KEEP);
  await assert.rejects(table.update("n", () => undefined), TypeError);
  const row = await table.get("n");
  assert.throws(() => row.value, { reason: "siblings" });
  await table.update("n", increment);
  const values = (await table.get("n")).values.map((it) => [text(it.data), it.expiresMs]);
  assert.deepEqual(values, [["31", Math.max(...row.values.map((it) => it.expiresMs))]]);
});

test("a table gets its options, and a failed merge is reported", async () => {
  const faults = [];
  const options = { merge: "union-json", onMergeFault: "lww", defaultTtlMs: 1e6, settings: { block_size: "16KiB", validate: "false" } };
  const table = await connect(endpoint, { onMergeFault: (it) => faults.push(it) }).createTable("app.merged", options);
  assert.match(await cluster.run("table", "describe", table.name), /16KiB/);
  for (const value of ["[1]", "[2]"]) await table.put("k", value);
  assert.equal(await table.update("k", ([merged]) => text(merged)), "[1,2]");
  await table.put("k", "{}");
  const row = await table.get("k");
  assert.deepEqual([row.text, typeof row.values[0].expiresMs], ["{}", "number"]);
  assert.deepEqual(faults, [{ function: "union-json", reason: "the function rejected the values: not a JSON array" }]);
});

test("collections span pages, and scores can be infinite", async () => {
  const table = await client.createTable("app.large", { policy: "typed" });
  await table.set("m", "s").add(...Array.from({ length: 1100 }, (_, number) => String(number)));
  assert.equal((await table.set("m", "s").members()).length, 1100);
  assert.equal((await table.map("m").fields()).length, 1);
  for (const half of [0, 501]) await table.sortedSet("long").add(Array.from({ length: 501 }, (_, n) => [`m${half + n}`, half + n]));
  assert.equal((await table.sortedSet("long").range()).at(-1)[1], 1001);
  await assert.rejects(client.createTable(`${table.name}_safe`, { replication: { local: 1, far: 1 } }), { reason: "invalid_argument" });
  await table.sortedSet("z").add({ top: Infinity, bottom: -Infinity });
  assert.deepEqual((await table.sortedSet("z").range({ min: -Infinity })).map((it) => it[1]), [-Infinity, Infinity]);
  await table.list("l").push(["a", "b"]);
  assert.equal(await table.list("l").count(), 2);
});

test("a write whose response is lost applies once", async (t) => {
  let writes = 0;
  const proxy = await serve(t, forwardTo(endpoint, ({ method }) => method !== "GET" && writes++ % 2 === 0));
  await client.createTable("app.lossy");
  const typed = await client.createTable("app.lossy-typed", { policy: "typed" });
  const table = connect(proxy.url).table("app.lossy");
  await table.put("n", "10");
  await table.batch([{ key: "n", value: "20" }]);
  await table.atomicBatch([{ key: "n", value: "40" }, { key: "n", value: "5", table: typed.name }]);
  await table.update("n", increment);
  assert.deepEqual([(await table.get("n")).text, writes], ["71", 8]);
  const lossy = connect(proxy.url).table(typed.name);
  await lossy.boundedCounter("stock").increment(10);
  assert.equal((await lossy.boundedCounter("stock").decrement(3)).value, 7n);
  await lossy.list("{q}todo").push(["a", "b"]);
  assert.equal(text(await lossy.list("{q}todo").move("{q}done")), "a");
  assert.equal(await lossy.put("new", "v", { ifAbsent: true }), true);
  assert.deepEqual([(await typed.boundedCounter("stock").get()).value, await typed.list("{q}todo").count()], [7n, 1]);
  assert.equal(text(await typed.list("{q}todo").move("another slot")), "b");
  await assert.rejects(lossy.at("ONE").counter("n").increment(), { effect: "unknown" });
  assert.deepEqual([await typed.counter("n").get(), writes], [6n, 19]);
});

test("a watch resumes at the next endpoint without a gap", async (t) => {
  const proxy = await serve(t, forwardTo(endpoint));
  const table = await client.createTable("app.watched");
  const watch = await connect([proxy.url, endpoint]).table(table.name).watch({ key: "a/b" });
  proxy.stop();
  await table.put("a/b", "missed");
  const seen = [];
  for await (const event of watch) {
    if (event.type !== "change") continue;
    seen.push(text(event.values[0].data));
    setImmediate(() => watch.close());
  }
  assert.equal(seen[0], "missed");
  await assert.rejects(client.table("app.none").watch(), { reason: "unknown_table" });
});

test("a watch of a lattice delivers deltas", async () => {
  const [table, seen] = [await client.createTable("app.deltas", { merge: "union-json" }), []];
  await table.put("k", "[1]");
  for await (const { type, delta = false, values } of await table.watch({ key: "k", deltas: true })) {
    if (type !== "change") continue;
    if (seen.push([delta, text(values[0].data)]) === 2) break;
    await table.put("k", "[2]");
  }
  assert.deepEqual(seen, [[false, "[1]"], [true, "[2]"]]);
  await assert.rejects(client.table("app.watched").watch({ deltas: true }), /lattice/);
});

test("a watch delivers merged and deleted items", async () => {
  const table = await client.createTable("app.items", { sortKey: true, merge: "union-json", defaultTtlMs: 1e6, compression: "zstd" });
  const [room, watch] = [table.partition("room"), await table.watch()];
  for (const value of ["[1]", "[2]"]) await room.put(["ann", 7], value);
  assert.ok((await room.get(["ann", 7])).values[0].expiresMs);
  for await (const { items: [item] = [] } of watch) {
    if (item?.text === "[1,2]") await room.deleteRange({});
    if (item?.values.length === 0) return assert.deepEqual(decodeSortKey(item.sortKey), ["ann", 7]);
  }
  assert.fail("the watch ended");
});

test("the package works in a browser, but only through a proxy on the page's origin", async (t) => {
  const bundle = await build({ entryPoints: [ENTRY], bundle: true, format: "esm", platform: "browser", write: false });
  const site = await serve(t, (request, response) => {
    if (request.url.startsWith("/mute/")) return;
    if (request.url.startsWith("/v1/")) forwardTo(endpoint)(request, response);
    else if (request.url === "/") response.setHeader("content-type", "text/html").end("<!doctype html>");
    else response.setHeader("content-type", "text/javascript").end(bundle.outputFiles[0].text);
  });
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM });
  t.after(() => browser.close());
  const page = await browser.newPage();
  await page.goto(site.url, { timeout: PATIENCE_MS });
  const seen = await page.evaluate(async ([url, timeoutMs]) => {
    const { Client, text } = await import("/client.js");
    const table = await new Client(url, { timeoutMs }).createTable("app.browser");
    for (const value of ["a", "b"]) await table.put("é/../k", value);
    const watch = await table.watch();
    await table.update("é/../k", (siblings) => siblings.map(text).sort().join());
    for await (const { key, values } of watch) if (values?.length === 1) return [key, values[0].data].map(text);
  }, [site.url, PATIENCE_MS]);
  assert.deepEqual(seen, ["é/../k", "a,b"]);
  const tokens = await page.evaluate(async ([url, timeoutMs]) => {
    const { Client } = await import("/client.js");
    const session = new Client([`${url}/mute`, url], { timeoutMs }).session();
    await session.table("app.browser").put("s", "mine");
    return session.tokens;
  }, [site.url, PATIENCE_MS]);
  assert.deepEqual([tokens.length, (await client.session(tokens).table("app.browser").get("s")).text], [1, "mine"]);
  const direct = await page.evaluate(async (url) => {
    const { Client } = await import("/client.js");
    return new Client(url, { token: "any" }).table("app.browser").get("k").catch((error) => error.reason);
  }, endpoint);
  assert.equal(direct, "no_answer");
});
