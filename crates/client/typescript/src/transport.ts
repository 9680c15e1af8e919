// Starts calls, and holds the state that they share.

import { Call, type Receive } from "./call.js";
import { Datacenters } from "./datacenters.js";
import { positive } from "./encoding.js";
import { baseUrl, Endpoint } from "./endpoint.js";
import { Failback } from "./failback.js";
import { Http } from "./http.js";
import type { ClientOptions, MergeFault, PartialContext } from "./options.js";
import type { Reply, Request } from "./request.js";
import { Route } from "./route.js";
import { MAX_TIMER_MS } from "./time.js";

/** A probe outlives its call, and can keep a Node process from exiting while it connects. */
const MAX_PROBE_MS = 5000;

/** Decodes a header of the form `name=value; name=value`. */
function partsOf(header: string): URLSearchParams {
  return new URLSearchParams(header.replace(/[&+]/g, encodeURIComponent).replaceAll("; ", "&"));
}

export class Transport {
  readonly timeoutMs: number;
  readonly attempts: number;
  readonly http: Http;
  readonly datacenters: Datacenters;
  readonly #failback: Failback;
  readonly #onMergeFault: (fault: MergeFault) => void;
  readonly #onPartialContext: (report: PartialContext) => void;

  constructor(urls: readonly string[], options: ClientOptions) {
    if (urls.length === 0) throw new RangeError("give at least one endpoint");
    this.timeoutMs = Math.min(positive("timeoutMs", options.timeoutMs ?? 5000), MAX_TIMER_MS);
    this.attempts = positive("attempts", options.attempts ?? 3);
    this.http = new Http(options);
    const connectMs = Math.min(positive("connectTimeoutMs", options.connectTimeoutMs ?? 1000), this.timeoutMs / 2);
    const probeMs = Math.max(connectMs, Math.min(this.timeoutMs, MAX_PROBE_MS));
    const endpoints = [...new Set(urls.map(baseUrl))].map((url) => new Endpoint(url, this.http, probeMs));
    this.datacenters = new Datacenters(endpoints, connectMs, options);
    this.#failback = new Failback(this.datacenters, this.http, this.timeoutMs);
    this.#onMergeFault = options.onMergeFault ?? ((fault) => console.warn("meridian: a merge function failed", fault));
    this.#onPartialContext = options.onPartialContext
      ?? (({ table }) => console.warn(`meridian: a context in ${table} covers only part of a final fold`));
  }

  /** A reply that `decode` throws on counts as lost. */
  async call<T>(request: Request, decode: (reply: Reply) => T): Promise<T> {
    let fault: string | null | undefined;
    let partial: string | null | undefined;
    const result = await this.retry(request, async (exchange, { isRepeat }) => {
      const { status, headers } = exchange;
      fault = headers.get("meridian-merge-fault");
      partial = headers.get("meridian-partial-context");
      return decode({ status, headers, body: await this.http.read(exchange, request), isRepeat });
    });
    if (typeof fault === "string") {
      const parts = partsOf(fault);
      this.#onMergeFault({ function: parts.get("function") ?? "", reason: parts.get("reason") ?? "" });
    }
    if (typeof partial === "string") {
      const parts = partsOf(partial);
      this.#onPartialContext({ table: parts.get("table") ?? "", key: parts.get("key") ?? "", keys: Number(parts.get("keys") ?? 1) });
    }
    return result;
  }

  /** Sends a request until `receive` accepts a response, or another attempt is unsafe or useless. */
  async retry<T>(request: Request, receive: Receive<T>, watch?: { closed: AbortSignal; failedAt?: Endpoint }): Promise<T> {
    const { http, datacenters, attempts } = this;
    const prepared = http.prepare(request);
    const deadline = performance.now() + this.timeoutMs;
    watch?.closed.throwIfAborted();
    const locating = datacenters.locate();
    if (locating) await locating;
    this.#failback.poll();
    const route = new Route(datacenters, watch?.failedAt);
    const call = new Call({ http, prepared, receive, datacenters, route, deadline, attempts, watch: watch?.closed });
    return await (request.write ? this.#failback.write(call) : call.run());
  }
}
