// The datacenters that a client may use, and the one that it is in.

import type { Endpoint } from "./endpoint.js";
import { MeridianError } from "./errors.js";
import type { ClientOptions, DatacenterChange } from "./options.js";
import { within } from "./time.js";

const LOOK_INTERVAL_MS = 1000;

export class Datacenters {
  readonly #endpoints: Endpoint[];
  readonly #configured: string | undefined;
  readonly #failover: readonly string[];
  readonly #onChange: (change: DatacenterChange) => void;
  #current: string | undefined;
  #locating: Promise<void> | undefined;
  #isLocated = false;
  #areNamesChecked = false;
  #nextLook = 0;

  constructor(endpoints: Endpoint[], readonly connectTimeoutMs: number, { datacenter, failover = [], onDatacenterChange }: ClientOptions) {
    if (typeof failover === "string") throw new TypeError("failover must be an array of datacenters");
    this.#endpoints = endpoints;
    this.#current = this.#configured = datacenter;
    this.#failover = [...failover];
    this.#onChange = onDatacenterChange ?? (({ from, to }) => console.warn(`meridian: moved from datacenter ${from} to ${to}`));
  }

  /** A single endpoint, which may be a load balancer, leaves nothing to choose. */
  get needsProbes(): boolean {
    return this.#endpoints.length > 1 || this.#configured !== undefined || this.#failover.length > 0;
  }

  /** It changes if an earlier endpoint answers late, so that a slow start does not decide it. */
  get home(): string | undefined {
    return this.#configured ?? this.#endpoints.find((it) => it.datacenter !== undefined)?.datacenter;
  }

  get current(): string | undefined {
    return this.#current;
  }

  /** In the order in which a call tries them. */
  get allowed(): string[] {
    const others = this.#configured === undefined ? this.#endpoints.map((it) => it.datacenter) : [];
    return [...new Set([this.#current, this.home, ...others, ...this.#failover])].filter((it) => it !== undefined);
  }

  /** The endpoints that are in a datacenter, or may turn out to be. */
  candidates(datacenter: string | undefined): Endpoint[] {
    return this.#endpoints.filter((it) => it.datacenter === undefined || it.datacenter === datacenter);
  }

  /** A node or proxy that refuses probes is taken to be local, unless a datacenter is configured. */
  contains(datacenter: string | undefined, endpoint: Endpoint): boolean {
    return endpoint.datacenter === undefined ? this.#configured === undefined : endpoint.datacenter === datacenter;
  }

  /**
   * Throws if the node's cluster lacks a datacenter of the options. One success ends the checks, so that
   * the removal of a datacenter does not stop running clients.
   */
  checkNames(endpoint: Endpoint): void {
    if (this.#areNamesChecked || endpoint.cluster.length === 0) return;
    const unknown = [this.#configured, ...this.#failover].find((it) => it !== undefined && !endpoint.cluster.includes(it));
    this.#areNamesChecked = unknown === undefined;
    if (unknown === undefined) return;
    // The next call probes again, and so finds a datacenter that has joined since.
    endpoint.isAlive = false;
    throw new MeridianError("invalid_argument", `the cluster has no datacenter "${unknown}"; it has ${endpoint.cluster.join(", ")}`);
  }

  /** Probes in the background the endpoints that would decide home, but have never answered. */
  lookForHome(): void {
    if (this.#configured !== undefined || !this.needsProbes || this.#endpoints[0]?.datacenter !== undefined) return;
    if (performance.now() < this.#nextLook) return;
    this.#nextLook = performance.now() + LOOK_INTERVAL_MS;
    for (const endpoint of this.#endpoints) {
      if (endpoint.datacenter !== undefined) return;
      if (!endpoint.isAlive) void endpoint.probe();
    }
  }

  /** Learns the datacenters of the endpoints. Until home is known, it returns a promise to wait for. */
  locate(): Promise<void> | undefined {
    return this.#isLocated ? undefined : (this.#locating ??= this.#findHome().finally(() => (this.#isLocated = true)));
  }

  async #findHome(): Promise<void> {
    if (!this.needsProbes) return;
    const deadline = performance.now() + this.connectTimeoutMs;
    this.#nextLook = performance.now() + LOOK_INTERVAL_MS;
    const probes = this.#endpoints.map((it) => it.probe());
    if (this.#configured !== undefined) return;
    for (const [index, endpoint] of this.#endpoints.entries()) {
      // One hung node must not delay the first call, but several slow ones suggest a slow client.
      await within(deadline - performance.now(), index === 0 ? endpoint.check() : probes[index]!);
      if (endpoint.datacenter !== undefined) return;
    }
  }

  /** The datacenter in which a call starts. */
  enter(): string | undefined {
    return (this.#current ??= this.home);
  }

  moveTo(to: string): void {
    const from = this.#current;
    this.#current = to;
    // An exception in the callback must not fail a call that has succeeded.
    if (from !== undefined && from !== to) Promise.resolve({ from, to }).then(this.#onChange).catch(console.error);
  }
}
