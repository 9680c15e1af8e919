// One HTTP exchange with a node.

import { base64 } from "@scure/base";
import { bytes, percentEncode, positive } from "./encoding.js";
import { fromFailure, fromProblem, MeridianError } from "./errors.js";
import type { ClientOptions } from "./options.js";
import { effectOf, json, type Query, type Request } from "./request.js";

export type Send = (endpoint: string, timeoutMs: number, signal: AbortSignal) => Promise<Response>;

export class Http {
  readonly maxResponseBytes: number;
  readonly #authorization: string | undefined;
  readonly #fetch: typeof fetch;

  constructor(options: ClientOptions) {
    this.maxResponseBytes = positive("maxResponseBytes", options.maxResponseBytes ?? 256 << 20);
    this.#authorization = authorization(options);
    this.#fetch = (url, init) => (options.fetch ?? fetch)(url, init);
  }

  /** Makes a single attempt. */
  async ask(endpoint: string, request: Request, timeoutMs: number): Promise<{ body: Uint8Array }> {
    const controller = new AbortController();
    const timer = setTimeout(() => controller.abort(new Error("timed out")), timeoutMs);
    try {
      return { body: await this.read(await this.prepare(request)(endpoint, timeoutMs, controller.signal), request) };
    } catch (cause) {
      controller.abort();
      throw fromFailure(cause, endpoint, effectOf(request));
    } finally {
      clearTimeout(timer);
    }
  }

  /** Encodes the request first, so that a bad argument is not taken for a network failure. */
  prepare(request: Request): Send {
    const { method, path, body, consistency, session } = request;
    const headers = new Headers(typeof body === "string" ? { "content-type": "application/json" } : {});
    for (const [name, value] of Object.entries({ ...request.headers, authorization: this.#authorization })) {
      if (value !== undefined) headers.set(name, value);
    }
    let query = "";
    for (const [name, given] of Object.entries({ ...request.query, consistency } as Query)) {
      if (given === undefined) continue;
      for (const value of [given].flat()) query += `&${name}=${percentEncode(typeof value === "object" ? value : String(value))}`;
    }
    return async (endpoint, timeoutMs, signal) => {
      // The node gives up first, so that its error can state the effect.
      const url = `${endpoint}/v1/${path}?timeout=${Math.ceil(timeoutMs * 0.9)}ms${query}`;
      const send = (): Promise<Response> => this.#fetch(url, { method, headers, body, signal, cache: "no-store", redirect: "manual" });
      const response = await (session?.exchange(headers, send) ?? send());
      const code = response.headers.get("meridian-error");
      // Siblings and a missing key are results of a read.
      if (response.ok || response.status === 300 || code === "MER-0006") return response;
      if (code !== null) throw fromProblem(json<"Problem">({ body: await this.read(response, request) }));
      // A proxy may fail after it has passed the request on.
      const details = { effect: effectOf(request), retryable: response.status >= 500 };
      throw new MeridianError("bad_response", `${endpoint} answered HTTP ${response.status}`, details);
    };
  }

  async read(response: Response, request: Request): Promise<Uint8Array> {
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
