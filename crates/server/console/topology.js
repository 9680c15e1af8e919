// The picture of datacenters, racks, nodes and the links between datacenters.

import { h, redraw } from "./dom.js";
import { linkButton, nodeButton } from "./faults.js";
import { count, duration, groupBy, max, naturalOrder, sum } from "./format.js";
import { badge } from "./widgets.js";

/** @typedef {import("./cluster.js").Cluster} Cluster */

/** With more nodes in a datacenter, each is drawn as a small chip. */
const MAX_LARGE_NODES = 6;

/** @param {Cluster} cluster @param {NodeOverview} node @returns {[tone: string, text: string]} */
export function nodeState(cluster, node) {
  const process = cluster.processOf(node.name);
  if (process && process !== "running") return ["bad", process];
  if (node.stats) return node.state === "suspect" ? ["warn", "suspect"] : ["good", "up"];
  // Gossip can report a node as up although this node has no link to it.
  if (node.state === "up") return ["warn", node.error.startsWith("unreachable") ? "unreachable" : "no data"];
  // Without a supervisor, nothing tells a dead node from one behind a partition.
  return process ? ["warn", "unreachable"] : [node.state === "down" ? "bad" : "warn", node.state];
}

/** Idle nodes compare so rarely that this much lag means nothing. */
const IDLE_LAG_MS = 35_000;

/** The worst of several nodes' views of a link. @param {DatacenterLink[]} views @returns {[tone: string, text: string]} */
export function linkState(views) {
  if (views.length === 0) return ["idle", "no data"];
  const [hints, writes, age] = [sum(views, (it) => it.hints), max(views, (it) => it.behind_writes), max(views, (it) => it.lag_ms ?? it.behind_ms)];
  const reachable = sum(views, (it) => it.reachable);
  const troubles = [
    reachable === 0 && "unreachable",
    reachable > 0 && reachable < sum(views, (it) => it.peers) && "partly up",
    views.some((it) => it.replicates && typeof it.lag_ms !== "number") && "lag unknown",
    (writes > 0 || age > IDLE_LAG_MS) && `lag ${age > 0 ? duration(age) : count(writes, "write")}`,
    hints > 0 && count(hints, "hint"),
  ].filter(Boolean);
  if (troubles.length === 0) return ["good", "no lag"];
  return [reachable === 0 ? "bad" : "warn", troubles.join(", ")];
}

/** What the nodes report about their peers in a datacenter. @param {NodeOverview[]} nodes @param {string} datacenter */
const viewsOf = (nodes, datacenter) => nodes.flatMap((node) => node.stats?.links.filter((it) => it.datacenter === datacenter) ?? []);

/** Puts each pair of columns in the first lane where it overlaps no other. @param {number} columns */
function lanes(columns) {
  // With many columns, the labels of neighbouring links would collide.
  const margin = columns > 3 ? 1 : 0;
  /** @type {{ from: number, to: number, lane: number }[]} */
  const placed = [];
  for (let span = 1; span < columns; span++) {
    for (let from = 0, to = span; to < columns; from++, to++) {
      const taken = new Set(placed.filter((it) => it.from < to + margin && from < it.to + margin).map((it) => it.lane));
      let lane = 0;
      while (taken.has(lane)) lane++;
      placed.push({ from, to, lane });
    }
  }
  return placed;
}

/** @param {Cluster} cluster @param {[string, NodeOverview[]][]} datacenters */
function links(cluster, datacenters) {
  const columns = datacenters.length;
  /** How far from its centre a datacenter attaches its link to another. @param {number} own @param {number} other */
  const port = (own, other) => 18 * ((other < own ? own - 1 - other : own + columns - 1 - other) - (columns - 2) / 2);
  return lanes(columns).map(({ from, to, lane }) => {
    const [[a, nodesOfA], [b, nodesOfB]] = [datacenters[from], datacenters[to]];
    const views = [...viewsOf(nodesOfA, b), ...viewsOf(nodesOfB, a)];
    let [tone, text] = linkState(views);
    if (cluster.isPartitioned(a, b)) {
      const hints = sum(views, (it) => it.hints);
      [tone, text] = ["bad", hints > 0 ? `partitioned, ${count(hints, "hint")}` : "partitioned"];
    }
    const roundTrip = max(views, (it) => it.round_trip_ms);
    // Each datacenter has two grid columns, so that a link runs from centre to centre.
    const style = `grid-area: 2 / ${2 * from + 2} / ${lane + 3} / ${2 * to + 2}; margin: 0 ${-port(to, from)}px 0 ${port(from, to)}px`;
    return h("div", { class: `link ${tone}`, style, role: "group", "aria-label": `Link between ${a} and ${b}` },
      h("div", { class: "label" },
        h("b", {}, `${a} ↔ ${b}`),
        badge(tone, text),
        tone === "good" && roundTrip > 0 && h("span", { class: "note", title: "Round-trip time" }, `RTT ${duration(roundTrip)}`),
        linkButton(cluster, a, b)));
  });
}

/** @param {Cluster} cluster @param {NodeOverview[]} nodes @param {string} selected @param {(node: string) => void} select */
export function topology(cluster, nodes, selected, select) {
  const datacenters = [...groupBy(nodes, (node) => node.datacenter)];
  const isDense = datacenters.some(([, members]) => members.length > MAX_LARGE_NODES);
  const drawNode = (/** @type {NodeOverview} */ node) => {
    const [tone, text] = nodeState(cluster, node);
    const onclick = () => {
      select(node.name === selected ? "" : node.name);
      redraw();
    };
    const label = `${node.name}: ${text}`;
    return h("li", { class: `node ${tone}` },
      h("button", { type: "button", "aria-label": label, title: label, "aria-pressed": String(node.name === selected), onclick },
        h("span", { class: "name" }, node.name),
        !isDense && h("span", { class: "note" }, node.name === cluster.self ? "this node" : text)),
      !isDense && nodeButton(cluster, node.name));
  };
  const boxes = datacenters.map(([name, members], at) => {
    const racks = [...groupBy(members, (node) => node.rack)].sort(([a], [b]) => naturalOrder(a, b));
    const [views, up] = [viewsOf(members, name), members.filter((node) => node.stats).length];
    return h("div", { class: "datacenter", style: `grid-area: 1 / ${2 * at + 1} / 2 / span 2`, role: "group", "aria-label": `Datacenter ${name}` },
      h("header", {},
        h("h3", {}, name),
        h("span", { class: "note" }, `${up} of ${members.length} reachable`),
        views.length > 0 && badge(...linkState(views), "Replication within the datacenter")),
      racks.map(([rack, inRack]) => h("div", { class: "rack" },
        h("span", { class: "note" }, `rack ${rack}`),
        h("ul", {}, inRack.sort((a, b) => naturalOrder(a.name, b.name)).map(drawNode)))));
  });
  return h("div", { class: "scroll" },
    h("div", { class: `topology ${isDense ? "dense" : ""}`, style: `--datacenters: ${datacenters.length}` }, boxes, links(cluster, datacenters)));
}
