// Sends requests, with retries and failover.

import { base64 } from "@scure/base";
import { stringify } from "lossless-json";
import { bytes, type Data, percentEncode, positive, type Schemas, text } from "./encoding.js";
import { type Effect, fromFailure, fromProblem, MeridianError } from "./errors.js";
import type { ClientOptions, MergeFault } from "./options.js";
import type { SessionTokens } from "./session-tokens.js";

export const PAUSE_MS = 20;
const MAX_TIMER_MS = 2 ** 31 - 1;
/** After these errors the same node is asked again, because it knows the write id. */
const SAME_NODE = ["timeout", "failed"];

export type Query = Record<string, Data | number | boolean | undefined>;

export interface Request {
  method: "GET" | "POST" | "PUT" | "DELETE";
  /** Relative to `/v1/`. */
  path: string;
  query?: Query;
  headers?: Record<string, string | undefined>;
  body?: string | Uint8Array<ArrayBuffer>;
  /** Unset for a read. A `repeatable` write is harmless even if an earlier attempt took effect. */
  write?: "repeatable" | "once";
  session?: SessionTokens;
}

export interface Reply {
  status: number;
  headers: Headers;
  body: Uint8Array;
  /** Whether an earlier attempt may have taken effect. */
  isRepeat: boolean;
}

interface Attempt {
  endpoint: string;
  timeoutMs: number;
  /** Aborted if the attempt runs out of time. */
  controller: AbortController;
  isRepeat: boolean;
}

export function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

/** A request with a JSON body, in which a bigint keeps all its digits. */
export function post<Name extends keyof Schemas>(path: string, body: Schemas[Name]): Request {
  const refuseNaN = (name: string, value: unknown): unknown => {
    // It would become null, which selects the default.
    if (typeof value === "number" && !Number.isFinite(value)) throw new RangeError(`${name} cannot be ${value}`);
    return value;
  };
  return { method: "POST", path, body: stringify(body, refuseNaN) };
}

export function json<Name extends keyof Schemas>(reply: Pick<Reply, "body">): Schemas[Name] {
  return JSON.parse(text(reply.body)) as Schemas[Name];
}

export class Transport {
  readonly timeoutMs: number;
  readonly maxResponseBytes: number;
  readonly attempts: number;
  readonly #authorization: string | undefined;
  readonly #fetch: typeof fetch;
  readonly #onMergeFault: (fault: MergeFault) => void;
  /** A failed endpoint moves to the end. */
  #endpoints: string[];

  constructor(endpoints: readonly string[], options: ClientOptions) {
    if (endpoints.length === 0) throw new RangeError("give at least one endpoint");
    this.#endpoints = [...new Set(endpoints.map(baseUrl))];
    this.timeoutMs = Math.min(positive("timeoutMs", options.timeoutMs ?? 5000), MAX_TIMER_MS);
    this.maxResponseBytes = positive("maxResponseBytes", options.maxResponseBytes ?? 256 << 20);
    this.attempts = positive("attempts", options.attempts ?? 3);
    this.#authorization = authorization(options);
    this.#fetch = (url, init) => (options.fetch ?? fetch)(url, init);
    this.#onMergeFault = options.onMergeFault ?? ((fault) => console.warn("meridian: a merge function failed", fault));
  }

  /** A reply that `decode` throws on counts as lost. */
  async call<T>(request: Request, decode: (reply: Reply) => T): Promise<T> {
    const [result, fault] = await this.retry(request, async (response, { isRepeat }) => {
      const { status, headers } = response;
      const body = await this.#read(response, request);
      return [decode({ status, headers, body, isRepeat }), headers.get("meridian-merge-fault")] as const;
    });
    if (fault !== null) {
      const parts = new URLSearchParams(fault.replace(/[&+]/g, encodeURIComponent).replaceAll("; ", "&"));
      this.#onMergeFault({ function: parts.get("function") ?? "", reason: parts.get("reason") ?? "" });
    }
    return result;
  }

  /** Sends a request until `receive` accepts a response, or another attempt is unsafe or useless. */
  async retry<T>(
    request: Request,
    receive: (response: Response, attempt: Attempt) => Promise<T>,
    signal?: AbortSignal,
  ): Promise<T> {
    const send = this.#prepare(request);
    const deadline = performance.now() + this.timeoutMs;
    const endpoints = this.#endpoints;
    let worst: MeridianError | undefined;
    for (let index = 0, attempts = 0; ; ) {
      signal?.throwIfAborted();
      const endpoint = endpoints[index % endpoints.length]!;
      const timeoutMs = Math.max(deadline - performance.now(), 1);
      const attempt = { endpoint, timeoutMs, controller: new AbortController(), isRepeat: worst?.effect === "unknown" };
      const abort = (): void => attempt.controller.abort(new Error("timed out"));
      const timer = setTimeout(abort, timeoutMs);
      signal?.addEventListener("abort", abort);
      let error: MeridianError;
      try {
        return await receive(await send(attempt), attempt);
      } catch (cause) {
        attempt.controller.abort();
        signal?.throwIfAborted();
        error = fromFailure(cause, endpoint, effectOf(request));
      } finally {
        clearTimeout(timer);
        signal?.removeEventListener("abort", abort);
      }
      if (!worst || importance(error) >= importance(worst)) worst = error;
      if (!error.retryable) throw worst;
      if (!SAME_NODE.includes(error.reason)) {
        this.avoid(endpoint);
        index += 1;
      }
      if (error.effect === "unknown" && request.write === "once") throw worst;
      // An unreachable node costs no attempt, as long as there are others.
      const isFree = error.reason === "not_reached" && index < endpoints.length;
      const pause = isFree ? 0 : PAUSE_MS * 2 ** attempts++;
      if (attempts >= this.attempts || performance.now() + pause >= deadline) throw worst;
      await sleep(pause);
    }
  }

  avoid(endpoint: string): void {
    this.#endpoints = [...this.#endpoints.filter((it) => it !== endpoint), endpoint];
  }

  /** Encodes the request first, so that a bad argument is not taken for a network failure. */
  #prepare(request: Request): (attempt: Attempt) => Promise<Response> {
    const { method, path, body, session } = request;
    const headers = new Headers(typeof body === "string" ? { "content-type": "application/json" } : {});
    for (const [name, value] of Object.entries({ ...request.headers, authorization: this.#authorization })) {
      if (value !== undefined) headers.set(name, value);
    }
    let query = "";
    for (const [name, value] of Object.entries(request.query ?? {})) {
      if (value !== undefined) query += `&${name}=${percentEncode(typeof value === "object" ? value : String(value))}`;
    }
    return async ({ endpoint, timeoutMs, controller: { signal } }) => {
      // The node gives up first, so that its error can state the effect.
      const url = `${endpoint}/v1/${path}?timeout=${Math.ceil(timeoutMs * 0.9)}ms${query}`;
      const send = (): Promise<Response> => this.#fetch(url, { method, headers, body, signal, cache: "no-store", redirect: "manual" });
      const response = await (session?.exchange(headers, send) ?? send());
      const code = response.headers.get("meridian-error");
      // Siblings and a missing key are results of a read.
      if (response.ok || response.status === 300 || code === "MER-0006") return response;
      if (code !== null) throw fromProblem(json<"Problem">({ body: await this.#read(response, request) }));
      // A proxy may fail after it has passed the request on.
      const details = { effect: effectOf(request), retryable: response.status >= 500 };
      throw new MeridianError("bad_response", `${endpoint} answered HTTP ${response.status}`, details);
    };
  }

  async #read(response: Response, request: Request): Promise<Uint8Array> {
    let size = 0;
    const limited = new TransformStream<Uint8Array, Uint8Array>({
      transform: (chunk, output) => {
        size += chunk.length;
        if (size > this.maxResponseBytes) output.terminate();
        else output.enqueue(chunk);
      },
    });
    const body = await new Response(response.body?.pipeThrough(limited)).arrayBuffer();
    if (size <= this.maxResponseBytes) return new Uint8Array(body);
    throw new MeridianError("bad_response", "the response exceeds maxResponseBytes", { effect: effectOf(request) });
  }
}

function effectOf(request: Request): Effect {
  return request.write ? "unknown" : "not_applied";
}

/** An unknown outcome comes first, and an answer says more than an unreachable node. */
function importance(error: MeridianError): number {
  return error.effect === "unknown" ? 2 : Number(error.reason !== "not_reached");
}

function baseUrl(endpoint: string): string {
  if (!/^https?:\/\/[^?#@]+$/.test(endpoint)) {
    throw new RangeError("an endpoint must be a URL such as http://127.0.0.1:8001, without a login or query");
  }
  return new URL(endpoint).href.replace(/\/$/, "");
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
