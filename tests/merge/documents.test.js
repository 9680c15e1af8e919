// Shared documents on real nodes, judged by the libraries themselves. `documents` runs this file.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { glob, readFile } from "node:fs/promises";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual, promisify } from "node:util";
import * as Automerge from "@automerge/automerge";
import { startCluster } from "../console/cluster.js";
import { keystrokes, open, seeded } from "./libraries.js";

const UPDATES = Number(process.env.UPDATES);
/** Paces the watched keystrokes for a measurement. From 100 ms on, each has its own checkpoint. */
const KEYSTROKE_MS = Number(process.env.KEYSTROKE_MS ?? 0);
const LIBRARIES = ["yjs", "automerge"];
/** A key has room for at least so many keystrokes of either library. */
const ROOM = 20_000;

/** Fails a test that hangs; no result depends on it. */
const PATIENCE_MS = 180_000 + 5 * UPDATES;

let cluster, us, eu, ap;

async function eventually(what, condition) {
  const deadline = Date.now() + PATIENCE_MS;
  while (!(await condition())) {
    assert.ok(Date.now() < deadline, `timed out waiting until ${what}`);
    await sleep(500);
  }
}

async function call(url, options) {
  // Loading a large document blocks this process, which then misses that an idle connection was closed.
  const response = await fetch(url, { ...options, headers: { ...options?.headers, connection: "close" } });
  if (!response.ok) assert.fail(`${url}: ${response.status} ${await response.text()}`);
  return response;
}

const put = (node, key, body, headers) => call(`${node}/v1/kv/docs/${key}`, { method: "PUT", body, headers });
const get = async (node, key) => Buffer.from(await (await call(`${node}/v1/kv/docs/${key}`)).arrayBuffer());
const bytesOf = ({ value }) => (typeof value === "string" ? Buffer.from(value) : Buffer.from(value.base64, "base64"));

/** Each update is a write of its own. Batches only save HTTP requests. */
async function putAll(node, path, updates) {
  const [table, key] = path.split("/");
  for (let start = 0; start < updates.length; start += 50) {
    const items = updates.slice(start, start + 50).map((update) => ({ key, value: { base64: Buffer.from(update).toString("base64") } }));
    const { results } = await (await call(`${node}/v1/kv/docs/${table}:batch`, { method: "POST", body: JSON.stringify({ items }) })).json();
    assert.deepEqual(results.filter((result) => !result.ok?.applied), []);
  }
}

/** The most siblings that a reachable replica stores. */
async function siblings(node, key) {
  const { replicas } = await (await call(`${node}/v1/replicas/docs/${key}`)).json();
  return Math.max(...replicas.map((replica) => replica.values?.length ?? 0));
}

/** Yields the changes of a watch with deltas, and counts the bytes of all its events. */
async function* deltas(node, key, received) {
  const { body } = await call(`${node}/v1/watch/docs/${key}?deltas=true`, { signal: AbortSignal.timeout(PATIENCE_MS) });
  let rest = "";
  for await (const text of body.pipeThrough(new TextDecoderStream())) {
    received.bytes += Buffer.byteLength(text);
    const events = (rest + text).split("\n\n");
    rest = events.pop();
    yield* events.filter((event) => event.startsWith("event: change")).map((event) => JSON.parse(event.slice(event.indexOf("{"))));
  }
}

async function timed(t, what, work) {
  const start = performance.now();
  const result = await work();
  t.diagnostic(`${what}: ${Math.round(performance.now() - start)} ms`);
  return result;
}

describe("shared documents", () => {
  before(async () => {
    cluster = await startCluster("tests/console/topology.toml");
    const { nodes } = JSON.parse(await cluster.meridian("dev", "status", "--json"));
    [us, eu, ap] = ["us-1", "eu-1", "ap-1"].map((name) => `http://${nodes.find((node) => node.name === name).rest}`);
  });
  after(() => cluster?.stop());

  test("a function that tables use cannot be replaced by registering its name", async () => {
    for (const library of LIBRARIES) {
      await cluster.meridian("table", "create", `docs.${library}`, "--policy", `merge:${library}`);
      await assert.rejects(cluster.meridian("merge", "register", library, "examples/merge/profile.json"), /built-in/);
    }
  });

  test("the editors of the example converge", async () => {
    const { stdout } = await promisify(execFile)(process.execPath, ["examples/editors/editors.js", us, eu], { timeout: PATIENCE_MS });
    assert.match(stdout, /Partitioned\n {2}us: Buy green tea\n {2}eu: Buy tea and honey\n/);
    assert.match(stdout, /Healed\n {2}us: (Buy green tea and honey)\n {2}eu: \1\n/);
  });

  const typed = {};
  for (const library of LIBRARIES) {
    test(`${library}: ${UPDATES} updates through a partition`, async (t) => {
      const [key, first] = [`${library}/typed`, open(library, []).create()];
      const sides = [us, eu].map((node, index) => {
        const editor = open(library, [first]);
        return { node, editor, updates: [first, ...keystrokes(editor, UPDATES / 2, seeded(index + 1))] };
      });
      const expected = open(library, sides.map(({ editor }) => editor.save())).state();
      typed[library] = { expected, bytes: Buffer.concat(sides.flatMap(({ updates }) => updates)).length };

      await cluster.meridian("dev", "partition", "eu", "*", "--wait");
      // After a failure, later tests would otherwise wait for folds that a partition prevents.
      t.after(() => cluster.meridian("dev", "heal"));
      await timed(t, "writing", () => Promise.all(sides.map(({ node, updates }) => putAll(node, key, updates))));
      for (const { node, editor, updates } of sides) {
        assert.deepEqual(open(library, [await get(node, key)]).state(), editor.state());
        const count = await siblings(node, key);
        t.diagnostic(`stored siblings: ${count}`);
        // A key keeps each write that the other side lacks, until it is out of room.
        if (updates.length <= ROOM) assert.equal(count, updates.length);
        else assert.ok(count >= ROOM && count < 3 * ROOM);
      }
      await cluster.meridian("dev", "heal");
      await timed(t, "converging", async () => {
        for (const node of [us, eu, ap]) {
          await eventually(`${node} has every update`, async () => isDeepStrictEqual(open(library, [await get(node, key)]).state(), expected));
        }
      });
    });
  }

  // These wait for background folds, so they run together.
  describe("folds", { concurrency: true }, () => {
    const folded = (key) => eventually(`${key} is folded`, async () => (await get(us, key)) && (await siblings(us, key)) < 8);

    for (const library of LIBRARIES) {
      test(`${library}: a quiet document becomes small`, async (t) => {
        const [key, { expected, bytes }] = [`${library}/typed`, typed[library]];
        await folded(key);
        await eventually("the document is compact", async () => (await get(us, key)).length < bytes / 3);
        const value = await timed(t, "reading", () => get(us, key));
        t.diagnostic(`${bytes} bytes of updates became ${value.length}`);
        assert.deepEqual(open(library, [value]).state(), expected);
        if (library === "automerge") assert.equal(Automerge.load(value).text, expected.text);
      });

      test(`${library}: updates wait in a fold for their dependency`, async () => {
        const [key, editor] = [`${library}/gap`, open(library, [])];
        const updates = [editor.create(), ...keystrokes(editor, 500, seeded(3))];
        const late = updates.splice(1, 3);
        await putAll(us, key, updates.reverse());
        await folded(key);
        assert.notDeepEqual(open(library, [await get(us, key)]).state(), editor.state());
        await putAll(us, key, late);
        assert.deepEqual(open(library, [await get(us, key)]).state(), editor.state());
      });

      test(`${library}: every kind of content survives, in any order and with overlaps`, async () => {
        const [key, pick, first] = [`${library}/mixed`, seeded(4), open(library, []).create()];
        const [editors, updates] = [[0, 1, 2].map(() => open(library, [first])), [first]];
        for (let step = 0; step < 200; step++) {
          const editor = editors[pick(3)];
          updates.push(pick(4) > 0 ? editor.editAnything(pick) : editor.batch([editor.editAnything(pick), editor.editAnything(pick)]));
          if (pick(10) === 0) editor.apply(editors[pick(3)].save());
          if (step < 100 && pick(20) === 0) updates.push(editor.save());
        }
        const expected = open(library, updates).state();
        await putAll(us, key, updates.reduce((shuffled, update, count) => shuffled.toSpliced(pick(count + 1), 0, update), []));
        assert.deepEqual(open(library, [await get(us, key)]).state(), expected);
        await folded(key);
        assert.deepEqual(open(library, [await get(us, key)]).state(), expected);
        assert.doesNotMatch(await readFile(join(cluster.data, "us-1/log"), "utf8"), /cannot compact.*mixed/);
      });

      test(`${library}: a bad value is refused, or without validation is reported and loses nothing`, async () => {
        const [key, editor] = [`unchecked_${library}/bad`, open(library, [])];
        const first = editor.create();
        const bad = Buffer.from(first.subarray(0, -3));
        await assert.rejects(put(us, `${library}/bad`, bad), /400 .*truncated/);
        await cluster.meridian("table", "create", `docs.unchecked_${library}`, "--policy", `merge:${library}`, "--set", "validate=false");
        await putAll(us, key, [bad, first, ...keystrokes(editor, 150, seeded(5))]);
        const response = await call(`${us}/v1/kv/docs/${key}`, { headers: { accept: "application/json" } });
        assert.match(decodeURIComponent(response.headers.get("meridian-merge-fault")), new RegExp(`function=${library};.*key=bad;.*truncated`));
        const { values, context } = await response.json();
        const recovered = open(library, values.map(bytesOf).filter((value) => !value.equals(bad)));
        await put(us, key, recovered.save(), { "meridian-context": context });
        assert.deepEqual(open(library, [await get(us, key)]).state(), editor.state());
      });
    }

    test("yjs: a watched keystroke costs under 1 KB, and a removal resets the copy", async (t) => {
      const [key, editor, received, count] = ["yjs/watched", open("yjs", []), { bytes: 0 }, 300];
      await put(us, `${key}?consistency=ALL`, editor.splice(0, 0, "x".repeat(900_000)));
      const changes = deltas(eu, key, received);
      t.after(() => changes.return());
      let copy;
      async function receive() {
        const { delta, values = [] } = (await changes.next()).value;
        if (!delta) copy = open("yjs", []);
        for (const value of values) copy.apply(bytesOf(value));
      }
      const shows = async (text) => {
        while (copy.state().text !== text) await receive();
      };
      await receive();
      received.bytes = 0;
      for (const [index, update] of keystrokes(editor, count, seeded(6)).entries()) {
        if (index === count - 1) await folded(key);
        await Promise.all([put(us, key, update), receive(), sleep(KEYSTROKE_MS)]);
      }
      await shows(editor.state().text);
      t.diagnostic(`bytes per keystroke: ${Math.round(received.bytes / count)}`);
      assert.ok(received.bytes < count * 1000);

      await call(`${us}/v1/kv/docs/${key}?consistency=ALL`, { method: "DELETE" });
      await shows("");
      await put(us, key, open("yjs", []).create());
      await shows("start");
    });

    test("automerge: changes that contradict each other are reported and kept", async () => {
      const key = "automerge/shared-actor";
      const changes = Array.from({ length: 20 }, (_, index) => Automerge.getLastLocalChange(Automerge.from({ index, bytes: crypto.getRandomValues(new Uint8Array(5000)) }, "aa")));
      await putAll(us, key, changes);
      await folded(key);
      const value = await get(us, key);
      assert.ok(changes.every((change) => value.includes(change)));
      // Only the replica that folds the key reports it.
      const logs = await Array.fromAsync(glob(join(cluster.data, "*/log")), (file) => readFile(file, "utf8"));
      assert.match(logs.join(""), /cannot compact.*automerge.*shared-actor.*duplicate seq/);
    });
  });
});
