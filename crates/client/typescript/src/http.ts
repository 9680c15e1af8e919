// Turns requests into HTTP, and responses into results or errors.

import { base64 } from "@scure/base";
import { bytes, percentEncode, positive } from "./encoding.js";
import type { Endpoint } from "./endpoint.js";
import { fromFailure, fromProblem, MeridianError } from "./errors.js";
import { Exchange, type Wire } from "./exchange.js";
import { sendByFetch } from "./fetch.js";
import { HAS_SOCKETS, unref } from "./node.js";
import type { ClientOptions } from "./options.js";
import { Pool } from "./pool.js";
import { effectOf, json, type Request } from "./request.js";
import { WatchPool } from "./watch-pool.js";

const ORIGINAL_FETCH = globalThis.fetch;

/** A request that is checked and encoded, except for what differs between attempts. */
export interface Prepared {
  request: Request;
  query: string;
  headers: Record<string, string>;
}

export class Http {
  readonly maxResponseBytes: number;
  readonly #authorization: string | undefined;
  readonly #allowsPlaintextLogin: boolean;
  readonly #fetch: typeof fetch | undefined;

  constructor(options: ClientOptions) {
    this.maxResponseBytes = positive("maxResponseBytes", options.maxResponseBytes ?? 256 << 20);
    this.#authorization = authorization(options);
    this.#allowsPlaintextLogin = options.allowPlaintextLogin === true;
    this.#fetch = options.fetch;
  }

  /** An application that replaces the global `fetch`, for example with a mock, expects requests to use it. */
  wire(endpoint: string): Wire {
    const url = new URL(endpoint);
    if (this.#authorization !== undefined && !this.#allowsPlaintextLogin && !isPrivate(url)) {
      throw new RangeError(`${endpoint} would get the password or token in plaintext; use https:// or set allowPlaintextLogin`);
    }
    const calls = HAS_SOCKETS && !this.#fetch ? new Pool(url) : undefined;
    const watches = calls && new WatchPool(url, calls);
    return (message, exchange) => {
      if (!watches || globalThis.fetch !== ORIGINAL_FETCH) void sendByFetch(this.#fetch ?? fetch, message, exchange);
      else (message.isWatch ? watches : calls).send(message, exchange);
    };
  }

  /** Makes a single attempt in the background. A call that waits for it has its own timer. */
  async ask(endpoint: Endpoint, request: Request, timeoutMs: number): Promise<{ body: Uint8Array }> {
    const exchange = new Exchange(endpoint);
    const timer = unref(setTimeout(() => exchange.fail(new Error("timed out")), timeoutMs));
    try {
      await this.send(this.prepare(request), endpoint, timeoutMs, exchange);
      return { body: await this.read(exchange, request) };
    } catch (cause) {
      exchange.fail(cause);
      throw fromFailure(cause, endpoint.url, effectOf(request));
    } finally {
      clearTimeout(timer);
    }
  }

  /** Encodes the request first, so that a bad argument is not taken for a network failure. */
  prepare(request: Request): Prepared {
    const headers: Record<string, string> = typeof request.body === "string" ? { "content-type": "application/json" } : {};
    for (const name in request.headers) {
      const value = request.headers[name];
      if (value !== undefined) headers[name] = fieldValue(name, value);
    }
    if (this.#authorization !== undefined) headers.authorization = this.#authorization;
    let query = "";
    for (const name in request.query) {
      const given = request.query[name];
      if (given === undefined) continue;
      for (const value of Array.isArray(given) ? given : [given]) query += `&${name}=${percentEncode(typeof value === "object" ? value : String(value))}`;
    }
    if (request.consistency !== undefined) query += `&consistency=${percentEncode(request.consistency)}`;
    return { request, query, headers };
  }

  /** Waits for the headers of a result, and throws the error of any other response. */
  async send(prepared: Prepared, endpoint: Endpoint, timeoutMs: number, exchange: Exchange): Promise<void> {
    const { request, query } = prepared;
    const { method, body, session, isWatch = false } = request;
    // The node gives up first, so that its error can state the effect.
    const target = `/v1/${request.path}?timeout=${Math.ceil(timeoutMs * 0.9)}ms${query}`;
    const sent = session?.encode();
    await exchange.send({ method, target, headers: sent ? { ...prepared.headers, ...sent.headers } : prepared.headers, body, isWatch });
    const { status, headers } = exchange;
    if (sent) session?.advance(sent, headers);
    const code = headers.get("meridian-error");
    // Siblings and a missing key are results of a read.
    if (status <= 300 || code === "MER-0006") return;
    // Only these routes answer a refused write with 409 and no error code, and their callers decode it.
    if (status === 409 && !code && request.write === "command" && /^(batches|bounded-counters|items)\b/.test(request.path)) return;
    // A proxy may fail after it has passed the request on.
    if (!code) throw new MeridianError("bad_response", `${endpoint.url} answered HTTP ${status}`, { effect: effectOf(request), retryable: status >= 500 });
    throw fromProblem(json<"Problem">({ body: await this.read(exchange, request) }));
  }

  async read(exchange: Exchange, request: Request): Promise<Uint8Array> {
    const body = await exchange.body(this.maxResponseBytes);
    if (body) return body;
    throw new MeridianError("bad_response", "the response exceeds maxResponseBytes", { effect: effectOf(request) });
  }
}

/** Resolves no names, because the connection's own lookup could give another answer. */
function isPrivate({ protocol, hostname }: URL): boolean {
  return protocol === "https:" || /^(localhost|127(\.\d+){3}|\[::1\])$/.test(hostname);
}

/** Trims as `fetch` does. A line break would start another header. */
function fieldValue(name: string, value: string): string {
  const trimmed = String(value).trim();
  if (/[^\t -~\x80-\xff]/.test(trimmed)) throw new TypeError(`invalid character in the header ${name}`);
  return trimmed;
}

function authorization({ user, password, token }: ClientOptions): string | undefined {
  if (token !== undefined && (user ?? password) !== undefined) {
    throw new RangeError("give either a token, or a user and a password");
  }
  if (user !== undefined) {
    if (password === undefined || user.includes(":")) throw new RangeError("a user needs a password, and a name without a colon");
    return `Basic ${base64.encode(bytes(`${user}:${password}`))}`;
  }
  const secret = token ?? password;
  if (secret === undefined) return undefined;
  if (!/^[ -~]+$/.test(secret)) throw new RangeError("a token or single password must be printable ASCII");
  return `Bearer ${secret}`;
}
