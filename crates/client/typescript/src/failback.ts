// Returns a client to its home datacenter once that has the writes which it made elsewhere.

import type { Datacenters } from "./datacenters.js";
import { type Endpoint, firstAlive } from "./endpoint.js";
import { MeridianError } from "./errors.js";
import type { Http } from "./http.js";
import { json, post } from "./request.js";
import { within } from "./time.js";

const INTERVAL_MS = 1000;
const WAIT_MS = 2000;
const BACKOFF_MS = 10_000;
const UNCONFIRMED_MS = 30_000;

export class Failback {
  readonly #datacenters: Datacenters;
  readonly #http: Http;
  readonly #holdMs: number;
  readonly #writes = new Set<Promise<unknown>>();
  readonly #asked = new Set<Endpoint>();
  #hasWritten = false;
  #hold: Promise<number> | undefined;
  #nextCheck = 0;
  #refusedSince: number | undefined;

  constructor(datacenters: Datacenters, http: Http, timeoutMs: number) {
    this.#datacenters = datacenters;
    this.#http = http;
    this.#holdMs = Math.min(WAIT_MS, timeoutMs / 2);
  }

  /** Runs a write, which waits while the client is about to return. */
  async write<T>(call: { run(): Promise<T> }): Promise<T> {
    if (this.#hold) await this.#hold;
    const write = call.run();
    this.#hasWritten = true;
    this.#writes.add(write);
    try {
      return await write;
    } finally {
      this.#writes.delete(write);
    }
  }

  /** Starts a check in the background if one is due. Calls drive it, so a client needs no closing. */
  poll(): void {
    this.#datacenters.lookForHome();
    const { home, current } = this.#datacenters;
    if (home === undefined || current === undefined || home === current) {
      this.#refusedSince = undefined;
    } else if (performance.now() >= this.#nextCheck) {
      this.#nextCheck = Infinity;
      void this.#check(current, home).then((pause) => (this.#nextCheck = performance.now() + pause));
    }
  }

  /** Returns the pause before the next check. */
  async #check(away: string, home: string): Promise<number> {
    const datacenters = this.#datacenters;
    const node = await this.#nextNode(home);
    this.#hasWritten = this.#writes.size > 0;
    if (!node) this.#refusedSince = undefined;
    if (!node || !(await this.#mayReturn(node, away, home))) return INTERVAL_MS;
    const finish = (isConfirmed = false): number => {
      this.#hold = undefined;
      if (isConfirmed && datacenters.current === away) datacenters.moveTo(home);
      return isConfirmed ? INTERVAL_MS : BACKOFF_MS;
    };
    if (!this.#hasWritten) return finish(true);
    const confirmation = Promise.allSettled(this.#writes).then(() => this.#mayReturn(node, away, home));
    return (this.#hold = within(this.#holdMs, confirmation).then(finish));
  }

  /** The live nodes take turns, so that an isolated one cannot keep the client away. */
  async #nextNode(home: string): Promise<Endpoint | undefined> {
    const others = this.#datacenters.candidates(home).filter((it) => !this.#asked.has(it));
    const node = await firstAlive(others, this.#datacenters.connectTimeoutMs, (it) => it.datacenter === home);
    if (node) this.#asked.add(node);
    if (node || this.#asked.size === 0) return node;
    this.#asked.clear();
    return this.#nextNode(home);
  }

  async #mayReturn(node: Endpoint, away: string, home: string): Promise<boolean> {
    const request = post<"v1.AwaitReplicationRequest">("lag/wait", { datacenters: [home], sources: [away] });
    let isComplete = false;
    try {
      isComplete = json<"v1.AwaitReplicationResponse">(await this.#http.ask(node, request, WAIT_MS)).complete ?? false;
    } catch (error) {
      if (error instanceof MeridianError && !error.retryable) {
        this.#refusedSince ??= performance.now();
        return performance.now() - this.#refusedSince >= UNCONFIRMED_MS;
      }
    }
    this.#refusedSince = undefined;
    return isComplete;
  }
}
