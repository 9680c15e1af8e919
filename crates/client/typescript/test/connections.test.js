// The client's own connections on Node, against servers that control each byte.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { createServer as createHttp2Server } from "node:http2";
import { test } from "node:test";
import { setImmediate as turn, setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { Client, ENTRY, PATIENCE_MS, until } from "./installed.js";
import { serve, serveTcp, strictly } from "./servers.js";

const OK = 'HTTP/1.1 200 OK\r\nETag: "1"\r\nMeridian-Stamp:  1.0 \r\n';
const HELLO = `${OK}Content-Length: 5\r\n\r\nhello`;
const CHUNKED = `${OK}Transfer-Encoding: chunked\r\n\r\n`;
const FOUND = { etag: '"1"', "meridian-stamp": "1.0" };
const EVENTS = { "content-type": "text/event-stream" };
const CHECKPOINT = "id: c\nevent: checkpoint\ndata: {}\n\n";

const table = (urls, options) => new Client(urls, { timeoutMs: PATIENCE_MS, attempts: 1, ...options }).table("app.kv");
const onRequest = (reply) => (socket) => socket.on("data", () => reply(socket));
const times = (count, call) => Promise.all(Array.from({ length: count }, (_, number) => call(number)));
const isProbe = (request) => request.url.startsWith("/v1/routes");

test("every framing is read, whole or byte by byte, and a connection is kept only if it may be", async (t) => {
  for (const [response, connections] of [
    [HELLO, 1],
    [`HTTP/1.1 103 Early Hints\r\nContent-Length: 9\r\n\r\n${HELLO}`, 1],
    [`${CHUNKED}2;name=a-rather-long-extension\r\nhe\r\n03\r\nllo\r\n0\r\nTrailer: x\r\n\r\n`, 1],
    [`${OK}Connection: Close\r\nContent-Length: 5\r\n\r\nhello`, 2],
    [HELLO.replace("1.1", "1.0"), 2],
    [`${OK}\r\nhello`, 2],
  ]) {
    const scripts = [[response], [...response]];
    const node = await serveTcp(t, onRequest(async (socket) => {
      for (const piece of scripts.shift()) await turn(socket.write(piece));
      if (response.endsWith(" \r\n\r\nhello")) socket.end();
    }));
    const kv = table(node.url);
    for (const { values: [value] } of [await kv.get("k"), await kv.get("k")]) {
      assert.deepEqual([value.data, value.data.buffer.byteLength, value.stamp], [new TextEncoder().encode("hello"), 5, "1.0"]);
    }
    assert.equal(node.sockets.length, connections, response);
  }
});

test("a response that is cut short or ambiguous is no result", async (t) => {
  const responses = [
    HELLO.slice(0, -1),
    `${CHUNKED}5\r\nhello\r\n`,
    `${CHUNKED}4\r\nhello\r\n0\r\n\r\n`,
    `${CHUNKED}-5\r\nhello\r\n0\r\n\r\n`,
    `${OK}Content-Length: 4\r\nContent-Length: 5\r\n\r\nhello`,
    `${OK}Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n`,
    `${OK}Transfer-Encoding: gzip\r\n\r\nhello`,
    `${OK}Content-Length : 4\r\n\r\nhello`,
    `${OK}Content-Encoding: gzip\r\nContent-Length: 5\r\n\r\nhello`,
    `${OK}Long: ${"x".repeat(1 << 20)}\r\n\r\nhello`,
    "-ERR unknown command\r\n",
  ];
  for (const response of responses) {
    const node = await serveTcp(t, onRequest((socket) => socket.end(response)));
    await assert.rejects(table(node.url).get("k"), { reason: "no_answer" }, response.slice(0, 120));
  }
});

test("surplus bytes never become the next call's response", async (t) => {
  const node = await serveTcp(t, onRequest((socket) => socket.write(HELLO + HELLO.replace("hello", "wrong"))));
  const kv = table(node.url);
  assert.deepEqual([(await kv.get("k")).text, (await kv.get("k")).text, node.sockets.length], ["hello", "hello", 2]);
});

test("a write without a connection is not applied", async (t) => {
  const [closed, plain] = [await serve(t, () => {}), await serve(t, () => {})];
  closed.stop();
  for (const url of [closed.url, plain.url.replace("http", "https")]) {
    await assert.rejects(table(url).put("k", "v"), { reason: "not_reached", effect: "not_applied" });
  }
});

test("a call that is given up spares the others", async (t) => {
  const held = [];
  const node = await serve(t, (request, response) => request.method === "PUT" && held.push(response));
  const write = table(node.url).put("k", "v");
  await until(() => held.length === 1);
  await times(20, () => assert.rejects(table(node.url, { timeoutMs: 20 }).get("k"), { effect: "not_applied" }));
  held[0].writeHead(204).end();
  assert.equal(await write, true);
});

test("a slow reply is not a silent node, although its probes wait behind it", async (t) => {
  const other = await serve(t, (request, response) => (isProbe(request) ? response.end('{"datacenter":"us"}') : response.writeHead(503).end()));
  await times(2, async (number) => {
    let reads = 0;
    const slow = await serve(t, async (request, response) => {
      if (isProbe(request)) return reads > 0 || response.end('{"datacenter":"us"}');
      reads++;
      response.writeHead(200, FOUND);
      for (let left = 60; left > 0; left--) await sleep(10, response.write("x"));
      response.end();
    });
    const row = await table([slow.url, other.url], { attempts: 3, fetch: [undefined, fetch][number] }).get("k");
    assert.deepEqual([row.text, reads], ["x".repeat(60), 1]);
  });
});

test("a large value is sent and received whole", async (t) => {
  let stored;
  const node = await serve(t, async (request, response) => {
    if (request.method === "GET") return response.writeHead(200, FOUND).end(stored);
    stored = Buffer.concat(await request.toArray());
    response.writeHead(204).end();
  });
  const value = "é€😀".repeat(50_000);
  await table(node.url).put("k", value);
  assert.ok((await table(node.url).get("k")).text === value);
});

test("many watches share a few connections, and closing some spares the others", async (t) => {
  const [streams, sessions] = [new Map(), new Set()];
  const http2 = createHttp2Server().on("stream", (stream, headers) => {
    streams.set(/\/k(\d+)/.exec(headers[":path"])[1], stream);
    stream.respond(EVENTS);
    stream.write(CHECKPOINT);
  });
  http2.on("session", (session) => sessions.add(session.on("close", () => sessions.delete(session))));
  const node = await serveTcp(t, async (socket) => {
    await once(socket, "readable");
    const start = socket.read();
    if (!String(start).startsWith("PRI")) return socket.write(`HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n${CHECKPOINT}`);
    socket.unshift(start);
    http2.emit("connection", socket);
  });
  const kv = table(node.url);
  const watches = await times(232, (number) => kv.watch({ key: `k${number}` }));
  assert.deepEqual([node.sockets.length, sessions.size], [34, 2]);
  const last = watches.pop();
  for (const watch of watches) watch.close();
  await until(() => sessions.size === 1 && streams.get("230").closed);
  streams.get("231").write(`event: change\ndata: {"key":"k231","values":[{"value":"${"v".repeat(200_000)}"}]}\n\n`);
  await last.next();
  assert.equal((await last.next()).value.values[0].data.length, 200_000);
  last.close();
  await until(() => sessions.size === 0);
});

test("many watches work through a proxy without HTTP/2", async (t) => {
  const kv = table((await serve(t, (_, response) => response.writeHead(200, EVENTS).write(CHECKPOINT))).url);
  for (const watch of await times(40, () => kv.watch())) {
    assert.equal((await watch.next()).value.cursor, "c");
    watch.close();
  }
});

test("a long session goes in parts", async (t) => {
  const tokens = [..."abcdefgh"].map((letter) => letter.repeat(3000));
  const seen = [];
  const record = ({ headers }) => seen.push(Object.keys(headers).filter((it) => it.startsWith("meridian-session")).map((it) => headers[it]));
  const current = await serve(t, strictly((request, response) => response.writeHead(record(request) && 204).end()));
  const kv = new Client(current.url, { timeoutMs: PATIENCE_MS, attempts: 1 }).session(tokens).table("app.kv");
  for (const key of ["a", "b"]) await kv.put(key, "v");
  const parts = ["parts=8", ...tokens];
  assert.deepEqual(seen, [parts, parts]);
});

test("a replaced global fetch gets the requests", async (t) => {
  const node = await serve(t, (_, response) => response.writeHead(500).end());
  const { mock } = t.mock.method(globalThis, "fetch", async () => new Response(null, { status: 204 }));
  assert.deepEqual([await table(node.url).put("k", "v"), mock.callCount()], [true, 1]);
});

test("only a call that waits keeps the process alive", async (t) => {
  const mute = await serve(t, () => {});
  const node = await serve(t, (request, response) => (isProbe(request) ? response.end('{"datacenter":"us"}') : response.writeHead(204).end()));
  const program = `
    const { Client } = await import(${JSON.stringify(ENTRY)});
    await new Client(process.argv.slice(1), { timeoutMs: ${PATIENCE_MS} }).table("app.kv").put("k", "v");
    setImmediate(() => console.log(process.getActiveResourcesInfo().filter((it) => /TCP|Timeout/.test(it)).join() || "idle"));`;
  const { stdout } = await promisify(execFile)(process.execPath, ["--input-type=module", "-e", program, mute.url, node.url]);
  assert.equal(stdout, "idle\n");
});
