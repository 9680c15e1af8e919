// The buttons that partition, heal, kill and start parts of a development cluster.

import { h } from "./dom.js";
import { button, problem } from "./widgets.js";

/** @typedef {import("./cluster.js").Cluster} Cluster */

/** @param {Cluster} cluster @param {string} from @param {string} to */
export function linkButton(cluster, from, to) {
  if (!cluster.canInjectFaults) return null;
  const [verb, progress, action] = cluster.isPartitioned(from, to)
    ? ["Heal", "Healing", "heal"]
    : ["Partition", "Partitioning", "partition"];
  const apply = () => cluster.apply(`${progress} ${from} and ${to}; waiting for the nodes to notice…`, { [action]: { from, to } });
  return button(verb, apply, { kind: "small", label: `${verb} ${from} and ${to}`, off: cluster.fault.running !== "" });
}

/** @param {Cluster} cluster @param {string} node */
export function nodeButton(cluster, node) {
  const state = cluster.processOf(node);
  if (!cluster.canInjectFaults || !state) return null;
  const [verb, action] = state === "stopped" ? ["Start", "start"] : ["Kill", "kill"];
  const isSelf = node === cluster.self;
  return button(verb, () => cluster.apply(`${verb}ing ${node}…`, { [action]: { node } }), {
    kind: "small",
    label: `${verb} ${node}`,
    title: isSelf ? `${node} serves this page. Kill it from the console of another node.` : undefined,
    off: isSelf || cluster.fault.running !== "",
  });
}

/** The running action, and a button that ends all link faults. @param {Cluster} cluster */
export function faultStatus(cluster) {
  const faults = cluster.dev.value?.faults ?? [];
  const heal = () => cluster.apply("Healing all links; waiting for the nodes to reconnect…", { heal_all: {} });
  const off = faults.length === 0 || cluster.fault.running !== "";
  return h("div", { class: "row" },
    h("span", { class: "note", role: "status" }, cluster.fault.running || faults.join("; ")),
    cluster.canInjectFaults && button("Heal all", heal, { kind: "small", off }));
}

/** @param {Cluster} cluster */
export const faultError = (cluster) => problem(cluster.fault.error);
