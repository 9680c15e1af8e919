// One request to a node, and its response as it arrives.

import { notReached } from "./errors.js";

/** A response that nobody reads holds the node back once this much of it is buffered. */
const BUFFER_BYTES = 16 << 10;
const NO_HEADERS: ResponseHeaders = new Map();

export interface Message {
  method: string;
  /** The path and query, relative to the endpoint's URL. */
  target: string;
  /** Checked, and with names in lower case. */
  headers: Record<string, string>;
  body: string | Uint8Array<ArrayBuffer> | undefined;
  /** Whether the response is endless. */
  isWatch: boolean;
}

/** Takes names in lower case. */
export interface ResponseHeaders {
  get(name: string): string | null | undefined;
}

/** Sends a message to one node, and reports the response to the exchange. */
export type Wire = (message: Message, exchange: Exchange) => void;

/** Where a response comes from. */
export interface Source {
  /** Continues after `Exchange.received` has returned false. */
  resume(): void;
  cancel(cause: unknown): void;
}

export interface Peer {
  readonly url: string;
  readonly wire: Wire;
  /** When bytes last came from the node. */
  heardAt: number;
}

export class Exchange {
  /** Zero until the response begins. */
  status = 0;
  headers = NO_HEADERS;
  /** Set by the wire until the response is complete. */
  source: Source | undefined;
  /** Set by a wire that knows that it has sent nothing yet. */
  isUnsent = false;
  readonly startedAt = performance.now();
  #progressAt = 0;
  #chunks: Uint8Array[] = [];
  #size = 0;
  #bufferBytes = BUFFER_BYTES;
  #isComplete = false;
  #failure: { cause: unknown } | undefined;
  #wake: (() => void) | undefined;

  constructor(readonly peer: Peer) {}

  /** Whether bytes are moving. A slow link delivers in bursts, so a transfer may pause for as long as it has run. */
  get isMoving(): boolean {
    return performance.now() - this.#progressAt < this.#progressAt - this.startedAt;
  }

  /** Waits for the response's headers. After a whole response, it can send the request again. */
  async send(message: Message): Promise<void> {
    this.status = 0;
    this.#isComplete = false;
    if (!this.#failure) this.peer.wire(message, this);
    while (this.status === 0) await this.#change();
  }

  /** The rest of the body, or undefined if it exceeds the limit. */
  async body(maxBytes: number): Promise<Uint8Array | undefined> {
    this.#bufferBytes = Infinity;
    while (!this.#isComplete && this.#size <= maxBytes) await this.#change();
    return this.#size <= maxBytes ? this.#take() : undefined;
  }

  /** The next bytes of the body, or undefined at its end. */
  async read(): Promise<Uint8Array | undefined> {
    while (!this.#isComplete && this.#size === 0) await this.#change();
    return this.#size === 0 ? undefined : this.#take();
  }

  /** Ends an incomplete exchange, and only that. The reader gets the first cause. */
  fail(cause: unknown): void {
    const { source } = this;
    this.source = undefined;
    this.#failure ??= { cause: this.isUnsent ? notReached(cause, this.peer.url) : cause };
    source?.cancel(cause);
    this.#wake?.();
  }

  /** The network has taken another part of the request. */
  progressed(): void {
    this.#progressAt = performance.now();
  }

  began(status: number, headers: ResponseHeaders): void {
    this.status = status;
    this.headers = headers;
    this.#heard();
  }

  /** Keeps the chunk. Returns whether there is room for more. */
  received(chunk: Uint8Array): boolean {
    this.#chunks.push(chunk);
    this.#size += chunk.length;
    this.#heard();
    return this.#size < this.#bufferBytes;
  }

  completed(): void {
    this.source = undefined;
    this.#isComplete = true;
    this.#wake?.();
  }

  #heard(): void {
    this.peer.heardAt = this.#progressAt = performance.now();
    this.#wake?.();
  }

  #change(): Promise<void> {
    if (this.#failure) throw this.#failure.cause;
    return new Promise((resolve) => {
      this.#wake = resolve;
      this.source?.resume();
    });
  }

  /** Callers keep the result, so it is never a `Buffer` or a view of other data. */
  #take(): Uint8Array {
    const [chunks, size] = [this.#chunks, this.#size];
    this.#chunks = [];
    this.#size = 0;
    const first = chunks[0];
    if (first?.constructor === Uint8Array && first.length === size && first.buffer.byteLength === size) return first;
    const whole = new Uint8Array(size);
    let at = 0;
    for (const chunk of chunks) {
      whole.set(chunk, at);
      at += chunk.length;
    }
    return whole;
  }
}
