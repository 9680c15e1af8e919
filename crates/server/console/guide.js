// The network controls of the key browser, and the steps that lead a newcomer to a conflict.

import { h } from "./dom.js";
import { faultError, faultStatus, linkButton } from "./faults.js";
import { badge, button, card } from "./widgets.js";

/** @param {import("./cluster.js").Cluster} cluster @param {() => unknown} openExample */
export function guide(cluster, openExample) {
  const datacenters = [...new Set(cluster.dev.value?.nodes.map((node) => node.datacenter))];
  if (!cluster.canInjectFaults || datacenters.length < 2) return null;
  const [first, second] = datacenters;
  const link = (/** @type {string} */ a, /** @type {string} */ b) =>
    h("div", { class: "label" },
      h("b", {}, `${a} ↔ ${b}`),
      cluster.isPartitioned(a, b) ? badge("bad", "partitioned") : badge("good", "connected"),
      linkButton(cluster, a, b));
  // With only one link cut, anti-entropy would carry the first write around it before the user makes the second.
  const isolate = () => cluster.apply(`Isolating ${first}; waiting for the nodes to notice…`, { partition: { from: first, to: "*" } });
  const steps = [
    [button("Open app.notes / greeting", openExample, { kind: "small" }), " The table is created if it is missing."],
    `Write “hello” in ${first} at EACH_QUORUM.`,
    [button(`Isolate ${first}`, isolate, { kind: "small", off: cluster.fault.running !== "" }), " Writes at EACH_QUORUM are now refused."],
    `At LOCAL_QUORUM, write “howdy” in ${first} and “good day” in ${second}.`,
    "Heal. Neither write saw the other, so both stay as siblings.",
    "Keep one sibling, or type a value that resolves both.",
  ];
  return card("Network", faultStatus(cluster),
    faultError(cluster),
    h("div", { class: "row" }, datacenters.flatMap((a, at) => datacenters.slice(at + 1).map((b) => link(a, b)))),
    h("details", { open: true },
      h("summary", {}, "Watch a conflict arise and merge"),
      h("ol", { class: "steps" }, steps.map((step) => h("li", {}, step)))));
}
