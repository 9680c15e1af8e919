// The connections of a client's watches of one node, on Node. Many watches share HTTP/2 connections,
// because one each would use up the node's connections, and leave none for calls.

import type { Exchange, Message } from "./exchange.js";
import { builtin, type Http2Session } from "./node.js";
import type { Pool } from "./pool.js";

/** This many get a connection each, so that most applications never ask a proxy for HTTP/2. */
const UNSHARED = 32;
/** nginx allows 128 streams on a connection, and a node 256. */
const MAX_STREAMS = 100;
/** A node sends heartbeats every 4 s, so a connection that is quiet for longer may be dead. */
const QUIET_MS = 5000;
const WINDOW_BYTES = 4 << 20;
const CANCEL = 8;

export class WatchPool {
  readonly #url: URL;
  readonly #pool: Pool;
  readonly #shared = new Set<SharedConnection>();
  #unshared = 0;

  constructor(url: URL, pool: Pool) {
    this.#url = url;
    this.#pool = pool;
  }

  send(message: Message, exchange: Exchange): void {
    if (this.#unshared < UNSHARED) return this.#sendUnshared(message, exchange);
    const connection = [...this.#shared].find((it) => it.hasRoom) ?? this.#connect();
    connection.add(message, exchange);
  }

  #sendUnshared(message: Message, exchange: Exchange): void {
    this.#pool.send(message, exchange, () => this.#unshared--);
    this.#unshared++;
  }

  #connect(): SharedConnection {
    const connection: SharedConnection = new SharedConnection(this.#url, {
      onClose: () => this.#shared.delete(connection),
      onRefusal: (message, exchange) => this.#sendUnshared(message, exchange),
    });
    this.#shared.add(connection);
    return connection;
  }
}

interface Owner {
  onClose: () => void;
  /** Takes a watch that was not sent, because the peer has no HTTP/2 or too few streams. */
  onRefusal: (message: Message, exchange: Exchange) => void;
}

class SharedConnection {
  readonly #prefix: string;
  readonly #owner: Owner;
  readonly #session: Http2Session;
  /** The watches that wait for the peer's settings. */
  readonly #waiting = new Map<Exchange, Message>();
  #streams = 0;
  /** Unknown until the settings arrive. */
  #maxStreams: number | undefined;
  #heardAt = performance.now();

  constructor(url: URL, owner: Owner) {
    this.#prefix = url.pathname.replace(/\/$/, "");
    this.#owner = owner;
    this.#session = builtin("http2").connect(url.origin, { settings: { enablePush: false } });
    this.#session.unref();
    this.#session
      .on("remoteSettings", ({ maxConcurrentStreams }) => this.#start(Math.min(maxConcurrentStreams, MAX_STREAMS)))
      // The streams get the error too, and the waiting watches meet it again on their own connections.
      .on("error", () => this.#start(0))
      .on("close", () => this.#start(0));
  }

  get hasRoom(): boolean {
    const isUsable = !this.#session.closed && !this.#session.destroyed && performance.now() - this.#heardAt < QUIET_MS;
    return isUsable && this.#streams + this.#waiting.size < (this.#maxStreams ?? MAX_STREAMS);
  }

  add(message: Message, exchange: Exchange): void {
    if (this.#maxStreams !== undefined) return this.#open(message, exchange);
    this.#waiting.set(exchange, message);
    exchange.source = { resume: () => undefined, cancel: () => this.#waiting.delete(exchange) && this.#closeIfUnused() };
  }

  #start(maxStreams: number): void {
    this.#maxStreams = maxStreams;
    this.#heardAt = performance.now();
    if (this.#streams === 0 && maxStreams > 0 && !this.#session.destroyed) this.#session.setLocalWindowSize(WINDOW_BYTES);
    const waiting = [...this.#waiting];
    this.#waiting.clear();
    for (const [exchange, message] of waiting) {
      if (this.hasRoom) this.#open(message, exchange);
      else this.#owner.onRefusal(message, exchange);
    }
    this.#closeIfUnused();
  }

  #open({ target, headers }: Message, exchange: Exchange): void {
    const stream = this.#session.request({ ...headers, ":path": this.#prefix + target, "user-agent": "meridian-client" });
    this.#streams++;
    exchange.source = { resume: () => stream.resume(), cancel: () => (stream.close(CANCEL), stream.resume()) };
    stream
      .on("response", (fields) => exchange.began(Number(fields[":status"]), { get: (name) => fields[name] as string | undefined }))
      .on("data", (chunk) => {
        this.#heardAt = performance.now();
        // A cancelled stream closes only once it is drained.
        if (exchange.source && !exchange.received(chunk)) stream.pause();
      })
      .on("end", () => exchange.status > 0 && exchange.completed())
      .on("error", (cause) => exchange.fail(cause))
      .on("close", () => {
        this.#streams--;
        exchange.fail(new Error("the stream was closed"));
        this.#closeIfUnused();
      });
  }

  #closeIfUnused(): void {
    if (this.#streams + this.#waiting.size > 0) return;
    this.#session.destroy();
    this.#owner.onClose();
  }
}
