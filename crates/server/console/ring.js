// Who owns which part of the ring, and how far topology changes have got.

import { Poll, messageOf, request } from "./api.js";
import { h, redraw, svg } from "./dom.js";
import { count, duration, naturalOrder, percent } from "./format.js";
import { badge, card, note, problem, select, table } from "./widgets.js";

const EVERY_MS = 5_000;
const COLORS = 8;

/** Arcs of radius 100 over the given vnodes. @param {number[]} vnodes ascending @param {number} total */
function arcs(vnodes, total) {
  const point = (/** @type {number} */ vnode) => {
    const angle = (vnode / total) * 2 * Math.PI;
    return `${(100 * Math.sin(angle)).toFixed(2)} ${(-100 * Math.cos(angle)).toFixed(2)}`;
  };
  return vnodes.map((vnode, at) => `${vnodes[at - 1] === vnode - 1 ? "" : `M${point(vnode)}`}A100 100 0 0 1 ${point(vnode + 1)}`).join("");
}

/** Each node's vnodes in one datacenter. @param {Ring} ring */
function ownership({ datacenter, nodes, width, replicas }) {
  const total = replicas.length / width;
  const owners = nodes.map((name) => ({ name, led: 0, held: /** @type {number[]} */ ([]) }));
  replicas.forEach((position, at) => {
    if (position === 0) return;
    owners[position - 1].held.push(Math.floor(at / width));
    if (at % width === 0) owners[position - 1].led += 1;
  });
  owners.sort((a, b) => naturalOrder(a.name, b.name));
  return { datacenter, total, width, owners };
}

/** @param {string} datacenter @param {Migration} move */
function migration(datacenter, move) {
  const facts = [
    move.planned > 0 && `${move.moved} of ${count(move.planned, "vnode")} moved`,
    move.replicas !== move.wanted && `replication factor ${move.replicas} → ${move.wanted}`,
    move.copying > 0 && `${move.copying} copying`,
    move.catching_up > 0 && `${move.catching_up} catching up`,
    move.leaving > 0 && `${move.leaving} to drop`,
    move.left_ms && `about ${duration(move.left_ms)} left`,
  ];
  const blockers = [...Object.keys(move.missing), ...move.waits_for];
  const name = `${move.keyspace} in ${datacenter}`;
  return h("li", {},
    h("div", { class: "row" },
      h("b", {}, name),
      note(facts.filter(Boolean).join(", ")),
      blockers.length > 0 && badge("warn", `waiting for ${blockers.join(", ")}`),
      move.lost > 0 && badge("bad", `${count(move.lost, "replica")} without a source`)),
    h("progress", { "aria-label": name, max: move.planned || null, value: move.planned ? move.moved : null }));
}

export class RingPage {
  #cluster;
  #keyspace = "";
  /** By datacenter. @type {Map<string, string>} */
  #selected = new Map();

  /** @type {Poll<{ keyspaces: string[], keyspace: string, version: string, rings: ReturnType<typeof ownership>[] }>} */
  #rings = new Poll(EVERY_MS, async () => {
    /** @type {{ keyspaces: { name: string }[] }} */
    const list = await request("v1/keyspaces");
    const keyspaces = list.keyspaces.map((it) => it.name);
    const keyspace = keyspaces.includes(this.#keyspace) ? this.#keyspace : (keyspaces[0] ?? "");
    const known = this.#rings.value?.keyspace === keyspace ? this.#rings.value : undefined;
    // The node leaves out the rings while their version is the known one.
    /** @type {{ version: string, rings: Ring[] }} */
    const { version, rings } = await request("v1/routes", { json: { keyspace, known_version: known?.version ?? "" } });
    const current = known?.version === version ? known.rings : rings.filter((ring) => ring.width > 0).map(ownership);
    return { keyspaces, keyspace, version, rings: current };
  });

  /** @type {Poll<{ datacenter: string, layout?: Layout, error?: string }[]>} */
  #layouts = new Poll(EVERY_MS, () => {
    const datacenters = new Set(this.#cluster.overview.value?.nodes.map((node) => node.datacenter));
    const load = (/** @type {string} */ datacenter) =>
      request("v1/layout?timeout=3s", { json: { datacenter } }).then(
        (layout) => ({ datacenter, layout }),
        (error) => ({ datacenter, error: messageOf(error) }));
    return Promise.all([...datacenters].map(load));
  });

  /** @param {import("./cluster.js").Cluster} cluster */
  constructor(cluster) {
    this.#cluster = cluster;
  }

  tick() {
    this.#rings.tick();
    if (this.#cluster.caller.monitor && this.#cluster.overview.value) this.#layouts.tick();
  }

  render() {
    const { keyspaces = [], keyspace = "", rings } = this.#rings.value ?? {};
    const choose = (/** @type {string} */ name) => {
      this.#keyspace = name;
      void this.#rings.refresh();
    };
    return [
      this.#changes(),
      card("Ring ownership", keyspaces.length > 0 && select("Keyspace", keyspaces, this.#keyspace || keyspace, choose),
        problem(this.#rings.error),
        note(rings?.length === 0
          ? "You have no role on any keyspace."
          : "The inner ring shows the share of vnodes that each node leads. The outer ring shows the token ranges that the selected node stores."),
        h("div", { class: "rings" }, rings?.map((ring) => this.#ring(ring)))),
    ];
  }

  #changes() {
    if (!this.#cluster.caller.monitor) return card("Topology changes", null, note("Topology changes need the role monitor."));
    const layouts = this.#layouts.value;
    const moves = layouts?.flatMap(({ datacenter, layout }) => layout?.moving.map((it) => migration(datacenter, it)) ?? []);
    const versions = layouts?.flatMap(({ datacenter, layout }) => (layout ? [`${datacenter} ${layout.version}`] : []));
    const failed = layouts?.filter((it) => it.error) ?? [];
    return card("Topology changes", versions && note(`Layout versions: ${versions.join(", ")}`),
      !moves && note("Loading…"),
      moves?.length === 0 && note(`No vnodes are moving${failed.length > 0 ? " in the datacenters that answered" : ""}.`),
      !!moves?.length && h("ul", { class: "moves" }, moves),
      failed.map(({ datacenter, error }) => problem(`${datacenter}: ${error}`)));
  }

  /** @param {ReturnType<typeof ownership>} ring */
  #ring({ datacenter, total, width, owners }) {
    const layout = this.#layouts.value?.find((it) => it.datacenter === datacenter)?.layout;
    const selected = owners.find((owner) => owner.name === this.#selected.get(datacenter)) ?? owners[0];
    const colorOf = (/** @type {typeof owners[0]} */ owner) => `color${owners.indexOf(owner) % COLORS}`;
    let start = 0;
    const shares = owners.map((owner) => {
      const offset = -start;
      start += owner.led;
      return svg("circle", {
        class: `share ${colorOf(owner)}`,
        r: 76,
        pathLength: total,
        "stroke-dasharray": `${owner.led} ${total}`,
        "stroke-dashoffset": offset,
        transform: "rotate(-90)",
      });
    });
    const rows = owners.map((owner) => {
      const onclick = () => {
        this.#selected.set(datacenter, owner.name);
        redraw();
      };
      return [
        [h("button", { type: "button", class: `plain line ${colorOf(owner)}`, "aria-pressed": String(owner === selected), onclick }, owner.name),
          layout?.nodes[owner.name]?.leaves && badge("warn", "leaving")],
        owner.held.length.toLocaleString("en"),
        percent(owner.held.length / total),
        percent(owner.led / total),
      ];
    });
    return h("div", { class: "ring", role: "group", "aria-label": `Ring of ${datacenter}` },
      h("div", { class: "dial" },
        svg("svg", { viewBox: "-110 -110 220 220", "aria-hidden": "true" },
          svg("circle", { class: "ranges track", r: 100 }),
          svg("path", { class: `ranges ${colorOf(selected)}`, d: arcs(selected.held, total) }),
          shares),
        h("div", {}, h("h3", {}, datacenter), note(count(owners.length, "node")), note(count(total, "vnode")), note(count(width, "replica")))),
      table(["Node", ">Vnodes", ">Stores", ">Leads"], rows));
  }
}
