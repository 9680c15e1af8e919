// Servers that end with their test.

import { once } from "node:events";
import { createServer, request as send } from "node:http";
import { connect, createServer as createTcpServer } from "node:net";
import { pipeline } from "node:stream";
import { setTimeout as sleep } from "node:timers/promises";

export async function serve(t, handler) {
  const server = createServer({ maxHeaderSize: 128 << 10 }, handler).listen(0, "127.0.0.1");
  await once(server, "listening");
  const stop = () => server.close().closeAllConnections();
  t.after(stop);
  return { url: `http://127.0.0.1:${server.address().port}`, stop };
}

export async function serveTcp(t, handler) {
  const sockets = [];
  const server = createTcpServer({ noDelay: true }, (socket) => {
    sockets.push(socket.on("error", () => socket.destroy()));
    handler(socket);
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  t.after(() => {
    server.close();
    for (const socket of sockets) socket.destroy();
  });
  return { url: `http://127.0.0.1:${server.address().port}`, sockets };
}

/** A TCP relay. The node's bytes pass through `filters`. */
export function relayTo(endpoint, ...filters) {
  const { hostname, port } = new URL(endpoint);
  return (socket) => {
    const node = connect({ host: hostname, port, noDelay: true });
    socket.on("close", () => node.destroy()).pipe(node);
    pipeline(node, ...filters, socket, () => socket.destroy());
  };
}

/** Passes on 500 kB/s. */
export async function* slowly(chunks) {
  for await (const chunk of chunks) {
    for (let at = 0; at < chunk.length; at += 10_000) {
      const piece = chunk.subarray(at, at + 10_000);
      yield piece;
      await sleep(piece.length / 500);
    }
  }
}

/** Refuses the headers that nginx refuses by default. */
export function strictly(handler) {
  return (request, response) => {
    const sizes = Object.entries(request.headers).map(([name, value]) => `${name}: ${value}\r\n`.length);
    if (Math.max(...sizes) > 8 << 10 || sizes.reduce((a, b) => a + b) > 32 << 10) response.writeHead(400).end();
    else handler(request, response);
  };
}

/** A reverse proxy. It drops the node's response to each request for which `loses` returns true. */
export function forwardTo(endpoint, loses = () => false) {
  return (request, response) => {
    const { method, headers, url: path } = request;
    const upstream = send(endpoint, { method, headers, path, agent: false }, (reply) => {
      if (loses(request)) response.destroy();
      // `pipeline` throws if its destination is already destroyed.
      if (response.destroyed) return upstream.destroy();
      response.writeHead(reply.statusCode, reply.headers).flushHeaders();
      pipeline(reply, response, () => upstream.destroy());
    });
    request.pipe(upstream).on("error", () => response.destroy());
  };
}
