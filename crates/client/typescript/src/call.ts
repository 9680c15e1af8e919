// The attempts of one request (docs/reference/failover.md).

import type { Datacenters } from "./datacenters.js";
import type { Endpoint } from "./endpoint.js";
import { fromFailure, lacksLocalQuorum, MeridianError } from "./errors.js";
import { Exchange } from "./exchange.js";
import type { Http, Prepared } from "./http.js";
import { effectOf, repeatScope } from "./request.js";
import type { Fault, Route } from "./route.js";
import { PAUSE_MS, sleep, within } from "./time.js";

const PROBE_INTERVAL_MS = 100;
/** A node counts the upload towards its timeout, which matters from this size. */
const LARGE_BODY_BYTES = 64 << 10;
const SILENT = new Error("the node is silent");

/** `isRepeat` says that an earlier attempt may have taken effect. */
export type Receive<T> = (exchange: Exchange, attempt: { endpoint: Endpoint; isRepeat: boolean }) => Promise<T>;

interface Plan<T> {
  http: Http;
  prepared: Prepared;
  receive: Receive<T>;
  datacenters: Datacenters;
  route: Route;
  deadline: number;
  attempts: number;
  /** Set for a watch, and aborted when that is closed. */
  watch?: AbortSignal;
}

export class Call<T> {
  readonly #plan: Plan<T>;
  readonly #scope: ReturnType<typeof repeatScope>;
  #spent = 0;
  #worst: MeridianError | undefined;

  constructor(plan: Plan<T>) {
    this.#plan = plan;
    this.#scope = plan.attempts > 1 ? repeatScope(plan.prepared.request) : "nowhere";
  }

  get #remainingMs(): number {
    return this.#plan.deadline - performance.now();
  }

  async run(): Promise<T> {
    const { prepared: { request }, datacenters, route, deadline, attempts, watch } = this.#plan;
    let mayStay = request.write !== undefined;
    let pause = PAUSE_MS;
    for (let next = route.isLeaving ? await route.next(deadline) : route.best(); next; ) {
      const endpoint = next;
      let error: MeridianError;
      try {
        if (datacenters.needsProbes && !(endpoint.isAlive && route.accepts(endpoint))) await this.#reach(endpoint);
        datacenters.checkNames(endpoint);
        if (!route.accepts(endpoint)) {
          next = await route.next(deadline);
          continue;
        }
        const result = await this.#attempt(endpoint);
        if (!watch) route.served(endpoint);
        return result;
      } catch (cause) {
        watch?.throwIfAborted();
        error = fromFailure(cause, endpoint.url, effectOf(request));
      }
      if (!this.#worst || importance(error) >= importance(this.#worst)) this.#worst = error;
      if (error.reason === "condition_failed") route.served(endpoint);
      if (!error.retryable) break;
      const fault = faultOf(error) ?? (watch ? "refused" : await this.#faultOfLoss(endpoint, error));
      route.failed(endpoint, fault);
      if (error.code === undefined) endpoint.avoid();
      if (error.effect === "unknown" && this.#scope === "nowhere") break;
      if (error.effect === "unknown" && this.#scope === "datacenter") route.isPinned = true;

      // The same node knows the write id.
      if (mayStay && ["timeout", "failed"].includes(error.reason)) mayStay = false;
      else next = await route.next(deadline);
      const isAgain = next !== undefined && route.visits(next) > 0;
      if ((isAgain || !fault) && ++this.#spent >= attempts) break;
      if (this.#remainingMs <= (isAgain ? pause : 0)) break;
      if (isAgain) {
        await sleep(pause);
        pause *= 2;
      }
    }
    throw this.#worst ?? new MeridianError("not_reached", "no endpoint is in the configured datacenter or its failover datacenters");
  }

  /** Probes a node that is new or has failed, to learn its datacenter, and so that a hung one gets no write. */
  async #reach(endpoint: Endpoint): Promise<void> {
    const { route, watch } = this.#plan;
    const probe = endpoint.probe();
    let answered = await within(this.#remainingMs / 2, endpoint.check());
    while (answered === undefined && this.#remainingMs > 0 && !route.hasAlternative(endpoint, "anywhere")) {
      watch?.throwIfAborted();
      answered = await within(Math.min(PROBE_INTERVAL_MS, this.#remainingMs), probe);
    }
    if (!answered || (endpoint.datacenter === undefined && !route.accepts(endpoint))) {
      const error = answered === undefined ? undefined : endpoint.probeError;
      throw error ?? new MeridianError("not_reached", `${endpoint.url} did not answer a probe`, { retryable: true });
    }
  }

  /** Dying nodes must not use up the attempts before the call can leave their datacenter. */
  async #faultOfLoss(endpoint: Endpoint, error: MeridianError): Promise<Fault | undefined> {
    if (error.reason !== "no_answer" || this.#scope === "nowhere" || !this.#plan.datacenters.needsProbes || this.#remainingMs <= 0) return undefined;
    return (await within(this.#remainingMs / 2, endpoint.check())) ? undefined : "down";
  }

  async #attempt(endpoint: Endpoint): Promise<T> {
    const { http, prepared, receive, route, deadline, attempts, watch } = this.#plan;
    const { consistency, body } = prepared.request;
    watch?.throwIfAborted();
    const exchange = new Exchange(endpoint);
    const remainingMs = Math.max(deadline - exchange.startedAt, 1);
    // A node with a hung disk answers probes, so keep time for another one.
    const mayRepeat = this.#scope !== "nowhere" && this.#spent + 1 < attempts && route.hasAlternative(endpoint, "datacenter");
    const shareMs = mayRepeat && (consistency ?? watch) ? remainingMs / 2 : remainingMs;
    const stopMonitor = this.#monitor(endpoint, exchange, shareMs);
    const abort = watch && ((): void => exchange.fail(watch.reason));
    if (abort) watch.addEventListener("abort", abort);
    try {
      await http.send(prepared, endpoint, (body?.length ?? 0) > LARGE_BODY_BYTES ? remainingMs : shareMs, exchange);
      endpoint.isAlive = true;
      return await receive(exchange, { endpoint, isRepeat: this.#worst?.effect === "unknown" });
    } catch (cause) {
      exchange.fail(cause);
      throw cause;
    } finally {
      stopMonitor();
      if (abort) watch.removeEventListener("abort", abort);
    }
  }

  /**
   * Until the returned function is called, ends the attempt when its share of the time is over, or its
   * node is silent and the call can move on. While bytes are moving, only the call's deadline ends it.
   */
  #monitor(endpoint: Endpoint, exchange: Exchange, shareMs: number): () => void {
    const { datacenters, route, deadline } = this.#plan;
    let [isOver, isChecking] = [false, false];
    const tick = (): void => {
      const { isMoving } = exchange;
      const leftMs = (isMoving ? deadline : exchange.startedAt + shareMs) - performance.now();
      if (leftMs <= 0) return exchange.fail(new Error("timed out"));
      timer = setTimeout(tick, Math.min(PROBE_INTERVAL_MS, leftMs));
      if (!datacenters.needsProbes || isMoving || isChecking) return;
      isChecking = true;
      void endpoint.check().then((answered) => {
        isChecking = false;
        if (isOver || answered || exchange.isMoving) return;
        endpoint.avoid();
        if (route.hasAlternative(endpoint, this.#scope)) exchange.fail(SILENT);
      });
    };
    let timer = setTimeout(tick, Math.min(PROBE_INTERVAL_MS, shareMs));
    return () => {
      isOver = true;
      clearTimeout(timer);
    };
  }
}

function faultOf(error: MeridianError): Fault | undefined {
  if (error.reason === "not_reached" || error.cause === SILENT) return "down";
  if (error.reason === "stopping") return "refused";
  return lacksLocalQuorum(error) ? "no_quorum" : undefined;
}

/** An unknown outcome comes first, and an answer says more than an unreachable node. */
function importance(error: MeridianError): number {
  return error.effect === "unknown" ? 2 : Number(error.reason !== "not_reached");
}
