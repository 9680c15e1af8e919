// Chooses the node for each attempt of one call (docs/reference/failover.md).

import type { Datacenters } from "./datacenters.js";
import { type Endpoint, firstAlive } from "./endpoint.js";

/** A call considers leaving a datacenter after this many of its nodes have failed. */
const WITNESSES = 3;

/** Why a node cannot serve a call. One that was `down` can again as soon as it answers a probe. */
export type Fault = "down" | "refused" | "no_quorum";

export class Route {
  /** Keeps the call in its datacenter, because no other would recognise its write id. */
  isPinned = false;
  readonly #datacenters: Datacenters;
  readonly #lastResort: Endpoint | undefined;
  readonly #faults = new Map<Endpoint, Fault>();
  readonly #visits = new Map<Endpoint, number>();
  readonly #abandoned = new Set<string | undefined>();
  #chosen: string | undefined;

  constructor(datacenters: Datacenters, lastResort?: Endpoint) {
    this.#datacenters = datacenters;
    this.#lastResort = lastResort;
    if (lastResort) this.#faults.set(lastResort, "refused");
  }

  get #datacenter(): string | undefined {
    return (this.#chosen ??= this.#datacenters.enter());
  }

  /** Whether the call is about to give up on its datacenter. Otherwise `next` is `best`. */
  get isLeaving(): boolean {
    return !this.isPinned && this.#isFailing() && this.#datacenters.allowed.length > 1;
  }

  /** Returns undefined if no endpoint is in a datacenter that the call may use. */
  async next(deadline: number): Promise<Endpoint | undefined> {
    while (this.isLeaving) {
      const survivor = await this.#lastCheck(deadline);
      if (survivor) return survivor;
      this.#abandoned.add(this.#datacenter);
      this.#chosen = this.#otherDatacenter();
      if (this.#chosen === undefined) return this.#startOver();
    }
    return this.best();
  }

  /** The node to ask in the call's datacenter. */
  best(): Endpoint | undefined {
    let best: Endpoint | undefined;
    for (const endpoint of this.#candidates()) if (!best || this.#isBetter(endpoint, best)) best = endpoint;
    return best;
  }

  visits(endpoint: Endpoint): number {
    return this.#visits.get(endpoint) ?? 0;
  }

  failed(endpoint: Endpoint, fault: Fault | undefined): void {
    this.#visits.set(endpoint, this.visits(endpoint) + 1);
    if (fault === undefined) return void this.#faults.delete(endpoint);
    this.#faults.set(endpoint, fault);
    endpoint.avoid();
  }

  /** Takes the other calls along if this one had to give up on their datacenter. */
  served({ datacenter }: Endpoint): void {
    if (datacenter !== undefined && this.#abandoned.has(this.#datacenters.current)) this.#datacenters.moveTo(datacenter);
  }

  accepts(endpoint: Endpoint): boolean {
    return this.#datacenters.contains(this.#datacenter, endpoint);
  }

  hasAlternative(endpoint: Endpoint, scope: "anywhere" | "datacenter" | "nowhere"): boolean {
    if (scope === "nowhere") return false;
    if (this.#lastResort && this.#lastResort !== endpoint && this.visits(this.#lastResort) === 0) return true;
    if (this.#candidates().some((it) => it !== endpoint && !this.#isOut(it))) return true;
    return scope === "anywhere" && !this.isPinned && this.#otherDatacenter() !== undefined;
  }

  #candidates(): Endpoint[] {
    return this.#datacenters.candidates(this.#datacenter);
  }

  #otherDatacenter(): string | undefined {
    const others = this.#datacenters.allowed.filter((it) => it !== this.#datacenter && !this.#abandoned.has(it));
    return others.find((it) => this.#datacenters.candidates(it).length > 0);
  }

  #isOut(endpoint: Endpoint): boolean {
    const fault = this.#faults.get(endpoint);
    return fault === "down" ? !endpoint.isAlive : fault !== undefined;
  }

  #isFailing(): boolean {
    const candidates = this.#candidates();
    return candidates.filter((it) => this.#isOut(it)).length >= Math.min(WITNESSES, candidates.length);
  }

  async #lastCheck(deadline: number): Promise<Endpoint | undefined> {
    const candidates = this.#candidates();
    if (candidates.filter((it) => this.#faults.get(it) === "no_quorum").length >= WITNESSES) return undefined;
    const willing = candidates.filter((it) => (this.#faults.get(it) ?? "down") === "down");
    const timeoutMs = Math.min(this.#datacenters.connectTimeoutMs, (deadline - performance.now()) / 2);
    return firstAlive(willing, timeoutMs, (it) => this.accepts(it));
  }

  /** Every datacenter has failed, so the remaining attempts begin a new round. */
  #startOver(): Endpoint | undefined {
    this.#abandoned.clear();
    this.#faults.clear();
    this.#chosen = this.#lastResort?.datacenter;
    return this.#lastResort ?? this.best();
  }

  #isBetter(a: Endpoint, b: Endpoint): boolean {
    const order =
      Number(this.#isOut(a)) - Number(this.#isOut(b)) ||
      this.visits(a) - this.visits(b) ||
      Number(a.isAvoided) - Number(b.isAvoided) ||
      Number(a.datacenter === undefined) - Number(b.datacenter === undefined);
    return order < 0;
  }
}
