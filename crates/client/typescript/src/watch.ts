// Streams changes as server-sent events. `EventSource` could neither log in nor change nodes.

import { createParser, type EventSourceMessage } from "eventsource-parser";
import { parse } from "lossless-json";
import type { BoundedState } from "./bounded.js";
import { type Data, fromJson, type Schemas } from "./encoding.js";
import type { Endpoint } from "./endpoint.js";
import { fromFailure, fromProblem, MeridianError } from "./errors.js";
import type { Exchange } from "./exchange.js";
import type { MergeFault } from "./options.js";
import type { Request } from "./request.js";
import { Item, type Value, valuesOf } from "./row.js";
import type { Scope } from "./scope.js";
import { PAUSE_MS, sleep } from "./time.js";
import type { Transport } from "./transport.js";

/** A node sends a heartbeat every 4 s. */
const SILENCE_MS = 6000;

export interface WatchOptions {
  key?: Data;
  prefix?: Data;
  /** Resumes after this `Checkpoint.cursor`. */
  cursor?: string;
  /** Delivers the existing keys too. */
  initial?: boolean;
  /** Deliver a key again when it expires. */
  expiries?: boolean;
  /** Delivers only what was added to a lattice: see `Change.delta`. Implies `initial` and `expiries`. */
  deltas?: boolean;
}

/** The state of a key after one or more writes. */
export interface Change {
  type: "change";
  key: Uint8Array;
  deleted: boolean;
  /** Merge the values into your copy of the key or items, instead of replacing it. */
  delta?: boolean;
  /** Its value or siblings, in a table that is not typed. */
  values: Value[];
  /** Its first 1,000 elements, in a typed table. */
  contents?: Schemas["KeyPage"];
  /** The changed items of a partition. One without values was deleted or has expired. */
  items: Item[];
  /** Set in place of `contents` if the key is a Redis stream. */
  stream?: {
    /** The stream is delivered from its start, so its earlier entries must be dropped. */
    reset: boolean;
    /** The changed entries. One without fields was deleted. */
    entries: (Schemas["StreamEntry"] & { origin: number })[];
    expires: number | null;
  };
  /** More changes of the partition or stream follow, which can belong to the same batch. */
  partial: boolean;
  /** This continues the key's last partial event. Otherwise it replaces such events. */
  continued: boolean;
  /** Set if the key is a bounded counter. */
  bounded?: Pick<BoundedState, "value" | "bound">;
  mergeFault?: MergeFault;
}

/** A position from which a watch can resume, on any node. */
export interface Checkpoint {
  type: "checkpoint";
  cursor: string;
  /** False until all existing keys that `initial` asked for have been delivered. */
  initialDone: boolean;
}

export type WatchEvent = Change | Checkpoint;

/** The OpenAPI document does not describe the data of events. */
interface ChangeJson {
  key: Schemas["Bytes"];
  deleted: boolean;
  values?: Schemas["Value"][];
  contents?: Schemas["KeyPage"];
  items?: Schemas["Item"][];
  stream?: Change["stream"];
  delta?: boolean;
  partial?: boolean;
  continued?: boolean;
  merge_fault?: MergeFault;
}

/** One response. It is read only on demand, so a slow consumer holds the node back. */
class Connection {
  readonly messages: EventSourceMessage[] = [];
  readonly #decoder = new TextDecoder();
  readonly #parser;
  readonly #exchange: Exchange;

  constructor(exchange: Exchange, readonly endpoint: Endpoint, maxBufferSize: number) {
    if (!exchange.headers.get("content-type")?.startsWith("text/event-stream")) {
      throw new MeridianError("bad_response", `${endpoint.url} sent no event stream`);
    }
    this.#exchange = exchange;
    this.#parser = createParser({
      maxBufferSize,
      onEvent: (message) => this.messages.push(message),
      onError: (cause) => {
        if (cause.type !== "max-buffer-size-exceeded") return;
        throw new MeridianError("bad_response", "an event exceeds maxResponseBytes", { cause });
      },
    });
  }

  async read(): Promise<void> {
    const timer = setTimeout(() => this.#exchange.fail(new Error("the stream fell silent")), SILENCE_MS);
    const chunk = await this.#exchange.read().finally(() => clearTimeout(timer));
    if (!chunk) throw new Error("the stream ended");
    this.#parser.feed(this.#decoder.decode(chunk, { stream: true }));
  }

  close(): void {
    this.#exchange.fail(new Error("the watch was closed"));
  }
}

/**
 * Delivers the latest state of each changed key at least once, and resumes on another endpoint by
 * itself. If none is available it throws, and can be iterated again. Leaving the loop closes it.
 */
export class Watch implements AsyncIterableIterator<WatchEvent> {
  readonly #closed = new AbortController();
  readonly #transport: Transport;
  readonly #request: Request;
  #cursor: string | undefined;
  #connection: Connection | undefined;
  #failedAt: Endpoint | undefined;
  #previous: Promise<unknown> = Promise.resolve();

  private constructor(scope: Scope, { key, prefix, cursor, initial, expiries, deltas }: WatchOptions) {
    if (key !== undefined && prefix !== undefined) throw new RangeError("give a key or a prefix, not both");
    const path = key === undefined ? scope.path("watch") : scope.keyPath("watch", key);
    this.#transport = scope.transport;
    const query = deltas ? { prefix, deltas, initial: true, expiries: true } : { prefix, initial, expiries };
    this.#request = { method: "GET", path, query, isWatch: true };
    this.#cursor = cursor;
  }

  static async open(scope: Scope, options: WatchOptions): Promise<Watch> {
    const watch = new Watch(scope, options);
    await watch.#connect();
    return watch;
  }

  #connect(): Promise<Connection> {
    return this.#transport.retry(
      { ...this.#request, headers: { "last-event-id": this.#cursor } },
      async (exchange, { endpoint }) => {
        const connection = new Connection(exchange, endpoint, this.#transport.http.maxResponseBytes);
        // A new watch reports the writes after its first checkpoint.
        while (this.#cursor === undefined && connection.messages.length === 0) await connection.read();
        this.#connection = connection;
        return connection;
      },
      { closed: this.#closed.signal, failedAt: this.#failedAt },
    );
  }

  next(): Promise<IteratorResult<WatchEvent, undefined>> {
    // Overlapping calls take turns, as in a generator.
    const result = this.#previous.then(async () => {
      try {
        return { value: await this.#receive() };
      } catch (error) {
        if (this.#closed.signal.aborted) return this.return();
        throw error;
      }
    });
    this.#previous = result.catch(() => undefined);
    return result;
  }

  async #receive(): Promise<WatchEvent> {
    for (let failures = 0; ; ) {
      const connection = this.#connection ?? (await this.#connect());
      this.#closed.signal.throwIfAborted();
      try {
        const message = connection.messages.shift();
        const event = message && decode(message);
        if (event?.type === "checkpoint") this.#cursor = event.cursor;
        if (event) return event;
        if (!message) await connection.read();
        // A heartbeat shows that the connection works.
        if (connection.messages.length === 0) failures = 0;
      } catch (cause) {
        connection.close();
        this.#connection = undefined;
        const error = fromFailure(cause, connection.endpoint.url, "not_applied");
        if (!error.retryable || this.#closed.signal.aborted) throw error;
        this.#failedAt = connection.endpoint;
        this.#failedAt.avoid();
        if (++failures > this.#transport.attempts) throw error;
        await sleep(PAUSE_MS * failures);
      }
    }
  }

  /** Ends the iteration, even while it waits for an event. */
  close(): void {
    this.#closed.abort();
    this.#connection?.close();
  }

  return(): Promise<IteratorReturnResult<undefined>> {
    this.close();
    return Promise.resolve({ done: true, value: undefined });
  }

  [Symbol.asyncIterator](): this {
    return this;
  }
}

function decode({ event, id, data }: EventSourceMessage): WatchEvent | undefined {
  if (event === "failure") throw fromProblem(JSON.parse(data) as Schemas["Problem"]);
  if (event === "checkpoint" && id !== undefined) {
    return { type: event, cursor: id, initialDone: (JSON.parse(data) as { initial_done: boolean }).initial_done };
  }
  if (event !== "change") return undefined;
  const change = JSON.parse(data) as ChangeJson;
  const { key, deleted, values, contents, items = [], stream, partial = false, continued = false, merge_fault } = change;
  return {
    type: event,
    key: fromJson(key),
    deleted,
    delta: change.delta,
    values: valuesOf(values),
    contents,
    items: items.map((it) => new Item(it)),
    stream,
    partial,
    continued,
    bounded: contents?.type === "bounded" ? exactCounter(data) : undefined,
    mergeFault: merge_fault,
  };
}

/** `JSON.parse` would round a large bound. */
function exactCounter(data: string): Change["bounded"] {
  const { contents } = parse(data, null, String) as { contents: { value: string; bound: string } };
  return { value: BigInt(contents.value), bound: BigInt(contents.bound) };
}
