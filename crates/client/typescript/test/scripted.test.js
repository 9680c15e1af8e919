// Outcomes that a real cluster does not produce on demand.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, PATIENCE_MS } from "./installed.js";
import { serve } from "./servers.js";

const problem = (title, effect = "not_applied", retryable = true) => ({ code: "MER-9999", title, effect, retryable });
const answer = (body, status = 200, headers = {}) => (response) => response.writeHead(status, headers).end(JSON.stringify(body));
const refuse = (...args) => answer(problem(...args), 500, { "meridian-error": "MER-9999" });
const stream = (events) => (response) => response.setHeader("content-type", "text/event-stream").end(events);
const LOST = (response) => response.destroy();
const FOUND = answer(1, 200, { etag: '"1"', "meridian-stamp": "1.0" });
const MISSING = answer({}, 404, { "meridian-error": "MER-0006" });
const STORED = answer(undefined, 204);

async function start(t, ...script) {
  const requests = [];
  const server = await serve(t, (request, response) => (script[requests.push(request) - 1] ?? STORED)(response));
  return { ...server, requests };
}

const answerProbes = async (url, init) => (url.includes("/v1/routes") ? Response.json({ datacenter: "us" }) : fetch(url, init));
const table = (nodes, options) => new Client(nodes.map((it) => it.url), { timeoutMs: PATIENCE_MS, fetch: answerProbes, ...options }).table("app.kv");

test("an update that may have been applied is not run again", async (t) => {
  for (const script of [FOUND, MISSING].map((read) => [read, LOST, refuse("condition_failed", "not_applied", false)])) {
    const node = await start(t, ...script);
    await assert.rejects(table([node]).update("k", () => "v"), { effect: "unknown" });
    assert.equal(node.requests.length, script.length);
  }
});

test("a partial context is reported before the write returns", async (t) => {
  const node = await start(t, answer(undefined, 204, { "meridian-partial-context": "table=app.kv; key=a%3B+; keys=2" }));
  const reports = [];
  const kv = table([node], { onPartialContext: (it) => reports.push(it) });
  assert.deepEqual([await kv.put("k", "v"), await kv.put("k", "v")], [true, true]);
  assert.deepEqual(reports, [{ table: "app.kv", key: "a;+", keys: 2 }]);
});

test("a proxy's 409 is no result of an increment", async (t) => {
  const node = await start(t, answer({ value: 1 }, 409));
  await assert.rejects(table([node]).at("ONE").counter("n").increment(), { reason: "bad_response", effect: "unknown" });
});

test("below the quorum levels, an increment moves on only while nothing can have been applied", async (t) => {
  const nodes = [await start(t), await start(t, refuse("stopping")), await start(t, answer("", 502)), await start(t)];
  nodes[0].stop();
  await assert.rejects(table(nodes).at("ONE").counter("n").increment(), { reason: "bad_response", effect: "unknown" });
  assert.deepEqual(nodes.map((it) => it.requests.length), [0, 1, 1, 0]);
});

test("after a timeout the same node gets the same write id and login", async (t) => {
  const nodes = [await start(t, refuse("timeout", "unknown")), await start(t)];
  await table(nodes, { user: "ann", password: "hörse" }).put("k", "v");
  const [first, second] = nodes[0].requests.map((it) => it.headers);
  assert.deepEqual(second, first);
  assert.match(String(first["idempotency-key"]), /^\w{8}-\w{4}-7/);
  assert.equal(first.authorization, `Basic ${Buffer.from("ann:hörse").toString("base64")}`);
});

test("a login leaves loopback in plaintext only on request", async (t) => {
  const node = await start(t);
  // This reaches the same listener, but is no loopback address.
  const outside = { url: node.url.replace("127.0.0.1", "0.0.0.0") };
  for (const login of [{ token: "t" }, { password: "p" }, { user: "ann", password: "p" }]) {
    assert.throws(() => table([node, outside], login), /allowPlaintextLogin/);
  }
  // A client connects only at its first call.
  assert.throws(() => new Client("http://127.0.0.1.example", { token: "t" }), /allowPlaintextLogin/);
  assert.ok(new Client(["https://db.example", "http://localhost:1", "http://127.8.9.1", "http://[::1]:1"], { token: "t" }));
  for (const options of [{}, { token: "t", allowPlaintextLogin: true }]) await table([outside], options).put("k", "v");
  assert.deepEqual(node.requests.map((it) => it.headers.authorization), [undefined, "Bearer t"]);
});

test("an item that fails in a repeated batch may have been applied", async (t) => {
  const failed = answer({ results: [{ error: problem("unavailable") }] });
  const kv = table([await start(t, failed, LOST, failed)]);
  for (const effect of ["not_applied", "unknown"]) await assert.rejects(kv.batch([{ key: "k", value: "v" }]), { effect });
});

test("a write that is refused or fails has no truthy result", async (t) => {
  const check = { check: 1, ifPresent: true };
  for (const [call, body, reason] of [
    [(kv) => kv.boundedCounter("n").decrement(), { refusal: "sold_out" }, "sold_out"],
    [(kv) => kv.atomicBatch([{ key: "n", add: -1 }]), { failed: [0], refusal: "none_left_here" }, "none_left_here"],
    [(kv) => kv.atomicBatch([{ key: "p", item: check }]), { failed: [0] }, "condition_failed"],
    [(kv) => kv.partition("p").batch([check]), { failed: [0] }, "condition_failed"],
  ]) {
    const node = await start(t, answer({ applied: false, ...body }));
    await assert.rejects(call(table([node])), { name: "RefusedError", reason, effect: "not_applied", failed: body.failed ?? [] });
    assert.equal(node.requests.length, 1);
  }
  const kv = table([await start(t, answer({ applied: false, failed: [0] }), answer({ results: [{ ok: { applied: true } }, { error: problem("overloaded") }] }))]);
  assert.equal(await kv.partition("p").put(1, "v", { ifAbsent: true }), false);
  await assert.rejects(kv.batch([{ key: "a", value: "v" }, { key: "b", value: "v" }]), ({ name, effect, results }) => {
    assert.deepEqual([name, effect, results[0], results[1].reason], ["BatchError", "unknown", true, "overloaded"]);
    return true;
  });
});

test("a multi-get asks again for keys that did not fit", async (t) => {
  const ok = (value) => ({ ok: { values: [{ value }] } });
  const node = await start(t, answer({ results: [ok("1"), { error: problem("answer_full") }] }), answer({ results: [ok("2")] }));
  assert.deepEqual((await table([node]).multiGet(["a", "b"])).map((it) => it.text), ["1", "2"]);
});

test("a multi-get throws if a key fails, whose error would read as a missing value", async (t) => {
  const node = await start(t, answer({ results: [{ ok: { values: [{ value: "1" }] } }, { error: problem("not_merged") }] }));
  await assert.rejects(table([node]).multiGet(["a", "b"]), ({ name, results }) => name === "BatchError" && results[0].text === "1");
});

test("below the quorum levels, the put of an item is repeated, but not a condition, a range delete or a decrement", async (t) => {
  const node = await start(t, LOST, answer({ applied: true }), LOST, LOST, LOST, LOST);
  const [items, counter] = [table([node]).at("ONE").partition("p"), table([node]).at("ONE").boundedCounter("n")];
  assert.equal(await items.put(1, "v"), true);
  for (const call of [
    () => items.put(1, "v", { ifAbsent: true }),
    () => items.delete(1, { ifVersion: "1" }),
    () => items.deleteRange({}),
    () => counter.decrement(),
  ]) {
    await assert.rejects(call, { effect: "unknown" });
  }
  const ids = node.requests.map((it) => it.headers["idempotency-key"] ?? assert.fail("no write id"));
  assert.deepEqual(ids.map((id) => ids.indexOf(id)), [0, 0, 2, 3, 4, 5]);
});

test("only the bounds that are no bytes are sent with their type", async (t) => {
  const range = { start: new Uint8Array([1]), end: "a" };
  for (const call of [(kv) => kv.partition("p").deleteRange(range), (kv) => kv.atomicBatch([{ key: "p", item: { deleteRange: range } }])]) {
    const [node, typed] = [await start(t, answer({ applied: true, failed: [] })), []];
    const observe = (url, init) => {
      if (init?.method === "POST") typed.push(init.body.match(/typed_\w+/g));
      return answerProbes(url, init);
    };
    await call(table([node], { fetch: observe }));
    assert.deepEqual(typed, [["typed_end"]]);
  }
});

test("a repeated write that is refused may have been applied", async (t) => {
  for (const call of [(kv) => kv.boundedCounter("n").decrement(), (kv) => kv.partition("p").put(1, "v", { ifAbsent: true })]) {
    const node = await start(t, LOST, answer({ applied: false }));
    await assert.rejects(call(table([node])), { effect: "unknown" });
    assert.equal(node.requests.length, 2);
  }
});

test("a query goes on after an empty page", async (t) => {
  const node = await start(t, answer({ matches: [], next: "c1" }), answer({ matches: [{ key: "k", values: [{ value: "1" }] }] }));
  assert.equal((await table([node]).index("i").query({ eq: 2n ** 63n }).next()).value.text, "1");
  assert.match(node.requests[1].url, /cursor=c1&eq=9223372036854775808&/);
});

test("the wait for an index ends at its timeout or drop", async (t) => {
  const building = answer({ indexes: [{ name: "i", percent: 40 }] });
  const index = table([await start(t, building, building, answer({ indexes: [] }))]).index("i");
  await assert.rejects(index.wait({ timeoutMs: 0 }), /40% built/);
  await assert.rejects(index.wait(), /has no index/);
});

test("responses are limited in size and time", async (t) => {
  const large = "x".repeat(200);
  const kv = table([await start(t, answer(large), stream(`data: ${large}`))], { maxResponseBytes: 100 });
  await assert.rejects(kv.get("k"), /maxResponseBytes/);
  await assert.rejects(kv.watch(), /maxResponseBytes/);
  const hung = await serve(t, (_, response) => response.write("x"));
  await assert.rejects(table([hung], { timeoutMs: 50 }).get("k"), { reason: "no_answer", effect: "not_applied" });
});

test("a watch throws when its streams keep breaking, and can go on from its cursor", async (t) => {
  const expired = stream(`event: failure\ndata: ${JSON.stringify(problem("cursor_expired", "not_applied", false))}\n\n`);
  const node = await start(t, stream("event: other\ndata: ?\n\nid: c1\nevent: checkpoint\ndata: {}\n\n"), stream(""), expired);
  const watch = await table([node], { attempts: 1 }).watch();
  assert.equal((await watch.next()).value.cursor, "c1");
  await assert.rejects(watch.next(), { reason: "no_answer" });
  await assert.rejects(watch.next(), { reason: "cursor_expired" });
  assert.deepEqual(node.requests.map((it) => it.headers["last-event-id"]), [undefined, "c1", "c1"]);
});

test("bad arguments send nothing", async (t) => {
  const node = await start(t);
  const kv = table([node]);
  for (const call of [
    () => new Client("localhost:8001"),
    () => new Client(node.url).table("app.kv/.."),
    ...["token", ["a,b"], [1], [..."123456789"]].map((tokens) => () => new Client(node.url).session(tokens)),
    () => kv.get(""),
    () => kv.get("\ud800"),
    () => kv.put(".", null),
    () => kv.put("k", "v", { context: "a\nb" }),
    () => kv.update("..", () => "v"),
    () => kv.touch("k"),
    () => kv.batch([{ key: "k" }]),
    () => kv.atomicBatch([{ key: "k", value: "v", table: "other.kv" }]),
    () => kv.counter("n").increment(2 ** 53),
    () => kv.counter("n").increment(2n ** 63n),
    () => kv.list("l").remove("v", NaN),
    ...[1.5, 2n ** 64n, new Date(NaN), { float: NaN }, [undefined], [[1]]].map((key) => () => kv.partition("p").put(key, "v")),
    ...[undefined, 5, new Date(), { before: 5 }, { end: undefined }].map((range) => () => kv.partition("p").deleteRange(range)),
    () => kv.partition("p").put(1, null),
    () => kv.partition("p").batch([{ deleteRange: {}, ifVersion: "1" }]),
    () => kv.index("i").page({ eq: undefined }),
    () => kv.boundedCounter("n").decrement(-1),
  ]) {
    await assert.rejects(async () => call(), { name: /^(Type|Range)Error$/ }, String(call));
  }
  assert.equal(node.requests.length, 0);
});
