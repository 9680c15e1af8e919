// The attempts of one request (docs/reference/failover.md).

import type { Endpoint } from "./endpoint.js";
import { fromFailure, lacksLocalQuorum, MeridianError } from "./errors.js";
import type { Send } from "./http.js";
import { effectOf, repeatScope, type Request } from "./request.js";
import type { Fault, Route } from "./route.js";
import { PAUSE_MS, sleep, within } from "./time.js";

const PROBE_INTERVAL_MS = 100;
const SILENT = new Error("the node is silent");

/** `isRepeat` says that an earlier attempt may have taken effect. */
export type Receive<T> = (response: Response, attempt: { endpoint: Endpoint; isRepeat: boolean }) => Promise<T>;

interface Plan<T> {
  request: Request;
  send: Send;
  receive: Receive<T>;
  route: Route;
  deadline: number;
  attempts: number;
  needsProbes: boolean;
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
    this.#scope = plan.attempts > 1 ? repeatScope(plan.request) : "nowhere";
  }

  get #remainingMs(): number {
    return this.#plan.deadline - performance.now();
  }

  async run(): Promise<T> {
    const { request, route, deadline, attempts, watch } = this.#plan;
    let mayStay = request.write !== undefined;
    let pause = PAUSE_MS;
    for (let next = await route.next(deadline); next; ) {
      const endpoint = next;
      let error: MeridianError;
      try {
        if (!(await this.#reach(endpoint))) {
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

  /**
   * Probes a node that is new or has failed, because `fetch` does not tell whether it has sent a
   * request. Returns false if the node turns out to be in another datacenter.
   */
  async #reach(endpoint: Endpoint): Promise<boolean> {
    const { route, needsProbes, watch } = this.#plan;
    if (needsProbes && !(endpoint.isAlive && route.accepts(endpoint))) {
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
    return route.accepts(endpoint);
  }

  /** Dying nodes must not use up the attempts before the call can leave their datacenter. */
  async #faultOfLoss(endpoint: Endpoint, error: MeridianError): Promise<Fault | undefined> {
    if (error.reason !== "no_answer" || this.#scope === "nowhere" || !this.#plan.needsProbes || this.#remainingMs <= 0) return undefined;
    return (await within(this.#remainingMs / 2, endpoint.check())) ? undefined : "down";
  }

  async #attempt(endpoint: Endpoint): Promise<T> {
    const { request, send, receive, route, attempts, needsProbes, watch } = this.#plan;
    watch?.throwIfAborted();
    // A node with a hung disk answers probes, so keep time for another one.
    const mayRepeat = this.#scope !== "nowhere" && this.#spent + 1 < attempts && route.hasAlternative(endpoint, "datacenter");
    const timeoutMs = Math.max(this.#remainingMs / (mayRepeat && (request.consistency ?? watch) ? 2 : 1), 1);
    const controller = new AbortController();
    const abort = (): void => controller.abort(new Error("timed out"));
    const timer = setTimeout(abort, timeoutMs);
    const stopProbes = needsProbes ? this.#monitor(endpoint, controller) : undefined;
    watch?.addEventListener("abort", abort);
    try {
      const response = await send(endpoint.url, timeoutMs, controller.signal);
      endpoint.heard();
      return await receive(response, { endpoint, isRepeat: this.#worst?.effect === "unknown" });
    } catch (cause) {
      controller.abort();
      throw controller.signal.reason === SILENT ? SILENT : cause;
    } finally {
      clearTimeout(timer);
      stopProbes?.();
      watch?.removeEventListener("abort", abort);
    }
  }

  /** Probes the node until the returned function is called, and aborts an attempt that can move on. */
  #monitor(endpoint: Endpoint, attempt: AbortController): () => void {
    let isOver = false;
    const check = async (): Promise<void> => {
      const answered = await endpoint.check();
      if (isOver) return;
      if (!answered) endpoint.avoid();
      if (!answered && this.#plan.route.hasAlternative(endpoint, this.#scope)) attempt.abort(SILENT);
      else timer = setTimeout(() => void check(), PROBE_INTERVAL_MS);
    };
    let timer = setTimeout(() => void check(), PROBE_INTERVAL_MS);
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
