// Parses HTTP/1.1 responses (RFC 9112). `node:http` takes several times the CPU of a whole call.

import type { Bytes } from "./node.js";

/** A causal context of 64 KiB and a session token fit, in base64. */
const MAX_HEAD_BYTES = 256 << 10;
const STATUS_LINE = /^HTTP\/1\.[01] [1-5]\d\d[ \r]/;
const CHUNK_LINE = /^[\da-f]{1,12}[ \t]*(?:;|\r\n$)/i;

export interface Listener {
  began(status: number, headers: Map<string, string>): void;
  /** Returns whether there is room for more. */
  received(chunk: Uint8Array): boolean;
}

type State = "head" | "body" | "until close" | "chunk size" | "chunk" | "chunk end" | "trailers" | "complete";

/** Parses one response. It throws if the bytes are no HTTP, or their framing is ambiguous. */
export class ResponseParser {
  /** Whether the connection can carry another request after this response. */
  isReusable = false;
  /** False if the listener has asked for a pause. */
  hasRoom = true;
  readonly #listener: Listener;
  #state: State = "head";
  /** The incomplete head or line. */
  #text = "";
  /** The missing bytes of the body or chunk. */
  #left = 0;

  constructor(listener: Listener) {
    this.#listener = listener;
  }

  get isComplete(): boolean {
    return this.#state === "complete";
  }

  get endsAtClose(): boolean {
    return this.#state === "until close";
  }

  /** Keeps no reference to `data`. */
  feed(data: Bytes, size: number): void {
    this.hasRoom = true;
    let at = 0;
    while (at < size && this.#state !== "complete") at += this.#left > 0 ? this.#copy(data, at, size) : this.#scan(data, at, size);
    if (at < size) this.isReusable = false;
  }

  #copy(data: Bytes, at: number, size: number): number {
    const chunk = new Uint8Array(Math.min(this.#left, size - at));
    chunk.set(new Uint8Array(data.buffer, data.byteOffset + at, chunk.length));
    this.#left -= chunk.length;
    if (this.#left === 0) this.#state = this.#state === "chunk" ? "chunk end" : "complete";
    this.hasRoom = this.#listener.received(chunk);
    return chunk.length;
  }

  /** Reads towards the end of the head or line, in steps that decode little of the body after it. */
  #scan(data: Bytes, at: number, size: number): number {
    const isHead = this.#state === "head";
    const ending = isHead ? "\r\n\r\n" : "\r\n";
    const known = this.#text.length;
    const text = this.#text + data.toString("latin1", at, Math.min(size, at + known + (isHead ? 1024 : 16)));
    const found = text.indexOf(ending, known - ending.length);
    if (found < 0) {
      if (text.length > MAX_HEAD_BYTES) throw new Error("the response's headers are too long");
      if (isHead && !"HTTP/".startsWith(text.slice(0, 5))) throw new Error("the response is not HTTP/1.1");
      this.#text = text;
      return text.length - known;
    }
    this.#text = "";
    if (isHead) this.#head(text.slice(0, found + 2));
    else this.#line(text.slice(0, found + 2));
    return found + ending.length - known;
  }

  #head(text: string): void {
    if (!STATUS_LINE.test(text)) throw new Error("the response is not HTTP/1.1");
    const status = Number(text.slice(9, 12));
    if (status < 200) return;
    const headers = fields(text);
    const length = headers.get("content-length");
    const coding = headers.get("transfer-encoding");
    if ((headers.get("content-encoding") ?? "identity") !== "identity") throw new Error("the response is compressed, which was not asked for");
    this.isReusable = text[7] === "1" && !/close/i.test(headers.get("connection") ?? "");
    if (status === 204 || status === 304) {
      this.#state = "complete";
    } else if (coding !== undefined) {
      if (coding.toLowerCase() !== "chunked" || length !== undefined) throw new Error("the response has an invalid Transfer-Encoding");
      this.#state = "chunk size";
    } else if (length !== undefined) {
      if (!/^\d{1,15}$/.test(length)) throw new Error("the response has an invalid Content-Length");
      this.#left = Number(length);
      this.#state = this.#left > 0 ? "body" : "complete";
    } else {
      this.isReusable = false;
      this.#left = Infinity;
      this.#state = "until close";
    }
    this.#listener.began(status, headers);
  }

  #line(text: string): void {
    if (this.#state === "trailers") {
      if (text === "\r\n") this.#state = "complete";
    } else if (this.#state === "chunk end" && text === "\r\n") {
      this.#state = "chunk size";
    } else if (this.#state === "chunk size" && CHUNK_LINE.test(text)) {
      this.#left = parseInt(text, 16);
      this.#state = this.#left > 0 ? "chunk" : "trailers";
    } else {
      throw new Error("the response has an invalid chunk");
    }
  }
}

/** Joins repeated fields, as `fetch` does. Each line of `head` ends with CRLF. */
function fields(head: string): Map<string, string> {
  const headers = new Map<string, string>();
  for (let at = head.indexOf("\r\n") + 2; at < head.length; ) {
    const colon = head.indexOf(":", at);
    const end = head.indexOf("\r\n", at);
    if (colon <= at || colon > end || head[at]! <= " " || head[colon - 1]! <= " ") throw new Error("the response has an invalid header");
    const name = head.slice(at, colon).toLowerCase();
    const value = head.slice(colon + 1, end).trim();
    const earlier = headers.get(name);
    headers.set(name, earlier === undefined ? value : `${earlier}, ${value}`);
    at = end + 2;
  }
  return headers;
}
