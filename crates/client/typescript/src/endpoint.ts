// What the client knows about one node, and the probes that tell it.

import { fromFailure, MeridianError } from "./errors.js";
import type { Peer, Wire } from "./exchange.js";
import type { Http } from "./http.js";
import { json, post } from "./request.js";
import { within } from "./time.js";

const SILENCE_MS = 200;
const AVOID_MS = 10_000;

export class Endpoint implements Peer {
  readonly wire: Wire;
  datacenter: string | undefined;
  /** The datacenters of the cluster, as the last probe listed them. */
  cluster: string[] = [];
  /** Any bytes count, because a probe can queue behind other requests, in a browser or on a slow link. */
  heardAt = 0;
  /** Whether the node has answered since it last failed. */
  isAlive = false;
  /** Why the last probe named no datacenter. */
  probeError: MeridianError | undefined;
  readonly #http: Http;
  readonly #probeTimeoutMs: number;
  #probe: Promise<boolean> | undefined;
  #fastestMs: number | undefined;
  #probedAt = 0;
  #avoidedUntil = 0;

  constructor(readonly url: string, http: Http, probeTimeoutMs: number) {
    this.wire = http.wire(url);
    this.#http = http;
    this.#probeTimeoutMs = probeTimeoutMs;
  }

  get isAvoided(): boolean {
    return this.#avoidedUntil > 0 && performance.now() < this.#avoidedUntil;
  }

  avoid(): void {
    this.isAlive = false;
    this.#avoidedUntil = performance.now() + AVOID_MS;
  }

  /** Returns whether the node answered. Concurrent calls share a probe. */
  probe(): Promise<boolean> {
    return (this.#probe ??= this.#ask().finally(() => (this.#probe = undefined)));
  }

  /** As `probe`, but returns undefined as soon as the node is silent. The probe continues. */
  async check(): Promise<boolean | undefined> {
    const probe = this.probe();
    const since = Math.max(this.#probedAt, this.heardAt);
    const answered = await within(since + SILENCE_MS + 2 * (this.#fastestMs ?? 0) - performance.now(), probe);
    return answered ?? (this.heardAt > since || undefined);
  }

  async #ask(): Promise<boolean> {
    const started = (this.#probedAt = performance.now());
    try {
      const reply = await this.#http.ask(this, post<"v1.GetRoutesRequest">("routes", {}), this.#probeTimeoutMs);
      const { datacenter, nodes = [] } = json<"v1.GetRoutesResponse">(reply);
      this.datacenter = datacenter;
      this.cluster = [...new Set(nodes.map((it) => it.datacenter))];
      this.probeError = undefined;
    } catch (cause) {
      const error = fromFailure(cause, this.url, "not_applied");
      const isAnswer = error.code !== undefined || !error.retryable;
      this.probeError = isAnswer ? error : new MeridianError("not_reached", error.message, { cause: error.cause, retryable: true });
      // A node that is too busy to name its datacenter could be in any.
      if (!isAnswer || (error.retryable && this.datacenter === undefined)) {
        this.avoid();
        return false;
      }
    }
    this.#fastestMs = Math.min(this.#fastestMs ?? Infinity, performance.now() - started);
    this.isAlive = true;
    return true;
  }
}

/** Probes all endpoints at once, and returns the first that answers and is accepted. */
export function firstAlive(endpoints: Endpoint[], timeoutMs: number, accepts: (it: Endpoint) => boolean): Promise<Endpoint | undefined> {
  const answers = endpoints.map(async (it) => ((await it.probe()) && accepts(it) ? it : Promise.reject(new Error("unusable"))));
  return within(timeoutMs, Promise.any(answers).catch(() => undefined));
}

export function baseUrl(endpoint: string): string {
  if (!/^https?:\/\/[^?#@]+$/.test(endpoint)) {
    throw new RangeError("an endpoint must be a URL such as http://127.0.0.1:8001, without a login or query");
  }
  return new URL(endpoint).href.replace(/\/$/, "");
}
