// One open key: an editor for each datacenter that the page can reach, and the replicas.

import { Poll, request } from "./api.js";
import { BoundedCounter } from "./bounded.js";
import { h } from "./dom.js";
import { Editor, LEVELS, defaultLevel } from "./editor.js";
import { groupBy, percentEncode, sum, toBase64 } from "./format.js";
import { replicaTable, signature } from "./replicas.js";
import { isAddressable, tablePath } from "./route.js";
import { button, data, note, problem, select } from "./widgets.js";

const EVERY_MS = 2_000;

/** Each refresh moves the whole row from every replica, so a larger key is refreshed only on request. */
const MAX_LIVE_BYTES = 64_000;

export class OpenKey {
  #cluster;
  #table;
  #key;
  #level;
  #written;
  /** By datacenter. @type {Map<string, Editor>} */
  #editors = new Map();
  /** What the editors' values were read for. They are read again only when it changes. */
  #loadedFor = "";
  /** @type {Poll<Inspection | null>} */
  #state = new Poll(EVERY_MS, () => this.#load());

  /** @param {import("./cluster.js").Cluster} cluster @param {Table} table @param {Uint8Array} key @param {() => unknown} written */
  constructor(cluster, table, key, written) {
    this.#written = () => {
      written();
      return this.#reload();
    };
    this.#cluster = cluster;
    this.#table = table;
    this.#key = key;
    this.#level = defaultLevel(cluster.caller);
  }

  /** A running node in each datacenter of a development cluster; otherwise only the page's node. */
  #coordinators() {
    const { dev, self } = this.#cluster;
    if (!dev.value) return [{ datacenter: "", node: self ?? "", via: "" }];
    return [...groupBy(dev.value.nodes, (node) => node.datacenter)].map(([datacenter, nodes]) => {
      const { name } = nodes.find((it) => it.name === self) ?? nodes.find((it) => it.state === "running") ?? nodes[0];
      return { datacenter, node: name, via: name === self ? "" : name };
    });
  }

  #newEditor() {
    const path = (/** @type {string} */ route) => `${tablePath(this.#table.name, route)}/${percentEncode(this.#key)}`;
    const counter = this.#table.options.policy === "typed" ? new BoundedCounter(path("bounded-counters"), this.#written) : undefined;
    return new Editor(path("kv"), defaultLevel(this.#cluster.caller), this.#written, counter);
  }

  /** A bounded counter is small, and its shares move in the background. */
  get #isCounter() {
    return [...this.#editors.values()].some((editor) => editor.isCounter);
  }

  /** @param {{ datacenter: string, via: string }} coordinator */
  #editorOf({ datacenter, via }) {
    const editor = this.#editors.get(datacenter) ?? this.#newEditor();
    editor.via = via;
    this.#editors.set(datacenter, editor);
    return editor;
  }

  /** Replicas behind a partition are asked through a node of their own datacenter. @returns {Promise<Inspection>} */
  async #inspect() {
    const json = { table: this.#table.name, key_base64: toBase64(this.#key) };
    /** @param {string} via @returns {Promise<Inspection>} */
    const ask = (via) => request("v1/inspect-key?timeout=3s", { json, via });
    const { vnode, replicas } = await ask("");
    const isCutOff = (/** @type {string} */ datacenter) => replicas.some((it) => it.error && it.datacenter === datacenter);
    const relays = this.#coordinators().filter((it) => it.via && this.#cluster.processOf(it.via) === "running" && isCutOff(it.datacenter));
    const answers = await Promise.allSettled(
      relays.map(async ({ via, datacenter }) => (await ask(via)).replicas.filter((it) => it.datacenter === datacenter)));
    const relayed = answers.flatMap((it) => (it.status === "fulfilled" ? it.value : []));
    return { vnode, replicas: replicas.map((own) => (own.error && relayed.find((it) => it.node === own.node)) || own) };
  }

  async #load() {
    const inspection = this.#table.options.policy === "typed" ? null : await this.#inspect();
    const coordinators = this.#coordinators();
    const state = JSON.stringify([coordinators, inspection?.replicas.map(signature)]);
    const hasChanged = state !== this.#loadedFor || this.#isCounter;
    this.#loadedFor = state;
    const editors = coordinators.map((it) => this.#editorOf(it)).filter((editor) => hasChanged || editor.hasFailed);
    await Promise.all(editors.map((editor) => editor.load(this.#level)));
    return inspection;
  }

  #reload() {
    this.#loadedFor = "";
    return this.#state.refresh();
  }

  get #isLive() {
    const inspection = this.#state.value;
    if (inspection === undefined || this.#isCounter) return true;
    const isSmall = (/** @type {Replica} */ { entries, entry_count: total }) =>
      entries.length === total && sum(entries, (entry) => entry.value_bytes) <= MAX_LIVE_BYTES;
    return inspection !== null && inspection.replicas.every(isSmall);
  }

  tick() {
    const { caller, dev, overview } = this.#cluster;
    const knowsNodes = !caller.monitor || ((overview.value || overview.error) && (!caller.dev || dev.value || dev.error));
    if (knowsNodes && isAddressable(this.#key) && this.#isLive) this.#state.tick();
  }

  /** @param {boolean} canWrite */
  render(canWrite) {
    if (!isAddressable(this.#key)) return problem("A browser cannot address this key. Use meridian get.");
    const inspection = this.#state.value;
    const chooseLevel = (/** @type {string} */ level) => {
      this.#level = level;
      void this.#reload();
    };
    const editors = this.#coordinators().map((it) =>
      this.#editorOf(it).render(it.datacenter ? `Client in ${it.datacenter}` : "Value", it.node, canWrite));
    return [
      h("div", { class: "row key-title" },
        h("h2", {}, data(this.#key, 400)),
        note(this.#isLive ? "Updates live" : "Updates on request"),
        select("Read at", LEVELS, this.#level, chooseLevel),
        button("Refresh", () => this.#reload())),
      problem(this.#state.error),
      inspection !== undefined && h("div", { class: "clients" }, editors),
      inspection && replicaTable(inspection),
      inspection === null && note("Typed tables merge concurrent writes themselves, so the console does not list their replicas."),
    ];
  }
}
