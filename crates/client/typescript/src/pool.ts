// HTTP/1.1 connections on Node, each with one request at a time, so that no call waits for another.
// Sockets never keep the process alive; the timer of a waiting call or watch does.

import type { Exchange, Message, Source } from "./exchange.js";
import { ResponseParser } from "./http1.js";
import { builtin, type Bytes, type Socket, unref } from "./node.js";

/** Shorter than the idle limits of nodes and common proxies, so that a request does not meet their close. */
const IDLE_MS = 4000;
const MAX_IDLE = 1024;
/** A larger body is written in parts, which show its progress. */
const PART_BYTES = 64 << 10;

/** The idle connections of all clients by origin, the most recently used last. */
const idle = new Map<string, Connection[]>();
let sweep: unknown;
/** All sockets read into this, because the parser copies what it keeps. */
let input: Bytes | undefined;

export class Pool {
  readonly #url: URL;
  readonly #origin: string;
  readonly #prefix: string;
  readonly #fields: string;
  readonly #buffers = builtin("buffer").Buffer;

  constructor(url: URL) {
    this.#url = url;
    this.#origin = url.origin;
    this.#prefix = url.pathname.replace(/\/$/, "");
    this.#fields = ` HTTP/1.1\r\nhost: ${url.host}\r\nuser-agent: meridian-client\r\n`;
  }

  send({ method, target, headers, body }: Message, exchange: Exchange, onEnd?: () => void): void {
    const size = typeof body === "string" ? this.#buffers.byteLength(body) : (body?.length ?? 0);
    let head = `${method} ${this.#prefix}${target}${this.#fields}`;
    for (const name in headers) head += `${name}: ${headers[name]}\r\n`;
    head += body === undefined ? "\r\n" : `content-length: ${size}\r\n\r\n`;
    const request = this.#buffers.allocUnsafe(head.length + size);
    request.write(head, 0, "latin1");
    if (typeof body === "string") request.write(body, head.length, "utf8");
    else if (body) request.set(body, head.length);

    let connection = idle.get(this.#origin)?.pop();
    if (connection && exchange.startedAt - connection.idleSince > IDLE_MS) {
      connection.cancel();
      connection = undefined;
    }
    (connection ?? new Connection(this.#url, (input ??= this.#buffers.allocUnsafe(PART_BYTES)))).start(request, exchange, onEnd);
  }
}

class Connection implements Source {
  idleSince = 0;
  readonly #origin: string;
  readonly #socket: Socket;
  #isConnected = false;
  #isPaused = false;
  #unwritten: Uint8Array | undefined;
  #running: { exchange: Exchange; parser: ResponseParser; onEnd: (() => void) | undefined } | undefined;

  constructor({ origin, protocol, hostname, port }: URL, buffer: Bytes) {
    const isTls = protocol === "https:";
    const host = hostname.replace(/^\[|\]$/g, "");
    this.#origin = origin;
    this.#socket = builtin(isTls ? "tls" : "net").connect({
      host,
      port: Number(port || (isTls ? 443 : 80)),
      servername: builtin("net").isIP(host) ? undefined : host,
      onread: { buffer, callback: (size) => this.#read(buffer, size) },
    });
    this.#socket.setNoDelay();
    this.#socket.unref();
    this.#socket
      .on(isTls ? "secureConnect" : "connect", () => this.#connected())
      .on("error", (cause) => this.#fail(cause))
      .on("end", () => (this.#running?.parser.endsAtClose ? this.#complete() : this.#fail(new Error("the connection was closed"))))
      .on("close", () => this.#fail(new Error("the connection was closed")));
  }

  start(request: Uint8Array, exchange: Exchange, onEnd: (() => void) | undefined): void {
    this.#running = { exchange, parser: new ResponseParser(exchange), onEnd };
    this.#unwritten = request;
    exchange.source = this;
    exchange.isUnsent = !this.#isConnected;
    if (this.#isConnected) this.#write();
  }

  resume(): void {
    if (!this.#isPaused) return;
    this.#isPaused = false;
    this.#socket.resume();
  }

  cancel(): void {
    this.#running?.onEnd?.();
    this.#running = this.#unwritten = undefined;
    this.#socket.destroy();
  }

  #connected(): void {
    this.#isConnected = true;
    if (this.#running) this.#running.exchange.isUnsent = false;
    this.#write();
  }

  #write(): void {
    const rest = this.#unwritten;
    if (!rest) return;
    if (rest.length <= PART_BYTES) {
      this.#unwritten = undefined;
      return this.#socket.write(rest);
    }
    this.#unwritten = rest.subarray(PART_BYTES);
    this.#socket.write(rest.subarray(0, PART_BYTES), (error) => {
      if (error) return;
      this.#running?.exchange.progressed();
      this.#write();
    });
  }

  /** Returns false to pause the socket. */
  #read(data: Bytes, size: number): boolean {
    try {
      if (!this.#running) throw new Error("the node sent bytes without a request");
      const { parser } = this.#running;
      parser.feed(data, size);
      if (parser.isComplete) this.#complete();
      else if (!parser.hasRoom) this.#isPaused = true;
    } catch (cause) {
      this.#fail(cause);
    }
    return !this.#isPaused;
  }

  #complete(): void {
    const { exchange, parser, onEnd } = this.#running!;
    this.#running = undefined;
    onEnd?.();
    exchange.completed();
    this.resume();
    const others = idle.get(this.#origin) ?? [];
    // A node can refuse a request before it has all of it.
    if (!parser.isReusable || this.#unwritten || others.length >= MAX_IDLE) return this.cancel();
    this.idleSince = performance.now();
    if (others.push(this) === 1) idle.set(this.#origin, others);
    sweep ??= unref(setTimeout(closeIdle, IDLE_MS));
  }

  #fail(cause: unknown): void {
    const others = idle.get(this.#origin) ?? [];
    if (others.includes(this)) others.splice(others.indexOf(this), 1);
    this.#running?.exchange.fail(cause);
    this.cancel();
  }
}

function closeIdle(): void {
  const limit = performance.now() - IDLE_MS;
  for (const [origin, connections] of idle) {
    while (connections[0] && connections[0].idleSince <= limit) connections.shift()?.cancel();
    if (connections.length === 0) idle.delete(origin);
  }
  sweep = idle.size > 0 ? unref(setTimeout(closeIdle, IDLE_MS)) : undefined;
}
