// The state that all pages share: the nodes, their history, and the faults of a development cluster.

import { Poll, Task, request } from "./api.js";
import { History } from "./history.js";

const EVERY_MS = 2_000;

export class Cluster {
  history = new History();
  /** A fault that is being applied. */
  fault = new Task();

  /** @type {Poll<Overview>} */
  overview = new Poll(EVERY_MS, async () => {
    const overview = await request("v1/overview");
    this.history.add(overview.nodes, Date.now());
    return overview;
  });

  /** @type {Poll<DevStatus>} */
  dev = new Poll(EVERY_MS, () => request("v1/dev"));

  /** Notices a changed role, and is the heartbeat of a user who may not see the overview. */
  #rights = new Poll(5_000, async () => (this.caller = await request("v1/whoami")));

  /** @param {Caller} caller */
  constructor(caller) {
    this.caller = caller;
  }

  tick() {
    this.#rights.tick();
    if (!this.caller.monitor) return;
    this.overview.tick();
    if (this.caller.dev) this.dev.tick();
  }

  /** The name of the node that serves the page, if the user may see it. */
  get self() {
    return this.overview.value?.node;
  }

  get canInjectFaults() {
    return this.caller.admin && this.dev.value !== undefined;
  }

  /** The process state of a development node. @param {string} name */
  processOf(name) {
    return this.dev.value?.nodes.find((node) => node.name === name)?.state;
  }

  /** @param {string} a @param {string} b */
  isPartitioned(a, b) {
    return this.dev.value?.partitions.some(({ from, to }) => (from === a && to === b) || (from === b && to === a)) ?? false;
  }

  /** @param {string} what @param {object} action */
  apply(what, action) {
    return this.fault.run(what, async () => {
      await request("v1/dev", { json: action, changes: true });
      await Promise.all([this.dev.refresh(), this.overview.refresh()]);
    });
  }
}
