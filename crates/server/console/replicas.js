// The table of what each replica stores for a key.

import { h } from "./dom.js";
import { count, groupBy, naturalOrder, toBytes } from "./format.js";
import { badge, card, data, note, table } from "./widgets.js";

/** Equal for replicas that hold the same entries. @param {Replica} replica */
export const signature = (replica) =>
  replica.error || `${replica.entry_count} ${JSON.stringify(replica.entries.map(({ dot, kind }) => [dot, kind]))}`;

/** @param {Replica[]} replicas */
function verdict(replicas) {
  const answered = replicas.filter((replica) => !replica.error);
  const states = new Set(answered.map(signature)).size;
  const silent = replicas.length - answered.length;
  return h("div", { class: "row tight", role: "status" },
    states > 1 && badge("warn", "replicas differ"),
    states === 1 && badge("good", answered.length === 1 ? "1 replica" : `${answered.length} replicas agree`),
    silent > 0 && badge("bad", `${silent} unavailable`));
}

/** @param {Inspection} inspection */
export function replicaTable({ vnode, replicas }) {
  const actors = groupBy(replicas.flatMap((replica) => replica.version_vector), (actor) => actor.node);
  const nodes = [...actors.keys()];
  const datacenters = [...groupBy(replicas, (replica) => replica.datacenter).values()];
  const sorted = datacenters.flatMap((members) => members.sort((a, b) => naturalOrder(a.node, b.node)));
  const chip = (/** @type {VectorEntry} */ { node, incarnation, counter, missing }) => {
    // A node that has crashed writes under a new incarnation, with new counters.
    const isAmbiguous = actors.get(node)?.some((other) => other.incarnation !== incarnation);
    return h("span", { class: `dot color${Math.max(0, nodes.indexOf(node)) % 8}`, title: `Incarnation ${incarnation}` },
      `${node}${isAmbiguous ? `·${incarnation.slice(-4)}` : ""}:${counter}`,
      missing > 0 && ` (${missing} missing)`);
  };
  const entry = (/** @type {ReplicaEntry} */ { dot, kind, value_base64: base64, value_bytes: bytes, written_ms: written }) =>
    h("li", { title: `Written ${new Date(written).toISOString()}` },
      chip(dot),
      kind === "value" ? data(toBytes({ base64 }), 80, bytes) : h("span", { class: "note" }, kind));
  const row = (/** @type {Replica} */ replica) => {
    const hidden = replica.entry_count - replica.entries.length;
    const entries = replica.entry_count === 0
      ? note("nothing stored")
      : h("ul", { class: "entries" }, replica.entries.map(entry), hidden > 0 && h("li", { class: "note" }, `and ${hidden} more`));
    return [
      h("b", {}, replica.node),
      replica.datacenter,
      replica.error ? badge("bad", replica.error) : entries,
      h("div", { class: "row tight" }, replica.version_vector.map(chip)),
    ];
  };
  return card("Replicas", verdict(replicas),
    table(["Node", "Datacenter", "Values and their dots", "Version vector"], sorted.map(row)),
    note(`Vnode ${vnode}, on ${count(replicas.length, "replica")}. A dot names one write by its node and a counter. `,
      "A version vector lists the writes to the vnode that a replica has seen."));
}
