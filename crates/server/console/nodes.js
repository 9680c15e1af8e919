// The sortable table of nodes, and the tables of their streams and backups.

import { duration, groupBy, naturalOrder, number, percent, size, sum } from "./format.js";
import { nodeState } from "./topology.js";
import { badge, card, table } from "./widgets.js";

/** @typedef {{ order: string | number, cell: Child }} Value */
/** @typedef {(node: NodeOverview & { disk?: NodeStreams }, cluster: import("./cluster.js").Cluster) => Value} Column */

/** @param {"name" | "datacenter" | "rack"} field @returns {Column} */
const text = (field) => (node) => ({ order: node[field], cell: node[field] });

/** @param {(stats: NodeStats, disk?: NodeStreams) => number} of NaN if unknown @param {(value: number) => string} format @returns {Column} */
const figure = (of, format) => ({ stats, disk }) => {
  const value = stats ? of(stats, disk) : NaN;
  return Number.isNaN(value) ? { order: -1, cell: "–" } : { order: value, cell: format(value) };
};

/** @type {Record<string, Column>} */
const COLUMNS = {
  Node: text("name"),
  Datacenter: text("datacenter"),
  Rack: text("rack"),
  State: (node, cluster) => ({ order: nodeState(cluster, node)[1], cell: badge(...nodeState(cluster, node)) }),
  ">Data": figure((it) => it.disk_bytes, size),
  ">Disk used": figure((_, it) => (it ? 1 - it.disk_free_bytes / it.disk_size_bytes : NaN), percent),
  ">Disk free": figure((_, it) => it?.disk_free_bytes ?? NaN, size),
  ">Hints": figure((it) => sum(it.links, (link) => link.hints), number),
  ">Uptime": figure((it) => it.uptime_ms, duration),
};

export class NodeTable {
  #column = 0;
  #descending = false;

  /** @param {import("./cluster.js").Cluster} cluster @param {NodeOverview[]} nodes @param {NodeStreams[]} disks */
  render(cluster, nodes, disks) {
    const diskOf = new Map(disks.filter((it) => it.disk_size_bytes > 0).map((it) => [it.name, it]));
    const head = Object.keys(COLUMNS);
    const rows = nodes.map((node) => Object.values(COLUMNS).map((column) => column({ ...node, disk: diskOf.get(node.name) }, cluster)));
    rows.sort((...pair) => {
      const [a, b] = (this.#descending ? pair.reverse() : pair).map((row) => row[this.#column].order);
      return typeof a === "string" ? naturalOrder(a, String(b)) : a - Number(b);
    });
    const choose = (/** @type {number} */ column) => {
      this.#descending = column === this.#column ? !this.#descending : head[column].startsWith(">");
      this.#column = column;
    };
    const sort = { column: this.#column, descending: this.#descending, choose };
    return card("Nodes", null, table(head, rows.map((row) => row.map((it) => it.cell)), sort));
  }
}

/** @param {StreamStatus} stream */
function outlook({ waiting_for, remaining_ms, vnodes_to_receive }) {
  if (waiting_for.length > 0) return badge("warn", `waiting for ${waiting_for.join(", ")}`);
  if (vnodes_to_receive === 0) return "checking";
  return remaining_ms === null ? "–" : duration(remaining_ms);
}

/** @param {NodeStreams[]} nodes */
export function streams(nodes) {
  const rows = nodes.flatMap((node) => node.streams.map((it) => [
    node.name,
    it.keyspace,
    it.reason,
    size(it.received_bytes),
    it.remaining_bytes === null ? "–" : size(it.remaining_bytes),
    `${size(it.bytes_per_second)}/s`,
    outlook(it),
  ]));
  return rows.length > 0 && card("Streams", null, table(["Node", "Keyspace", "Reason", ">Received", ">Remaining", ">Rate", "Time left"], rows));
}

/** A running command reports every two seconds. */
const SILENT_MS = 30_000;

/** @param {BackupStatus} status */
function backupState({ state, age_ms }) {
  if (state === "running" && age_ms > SILENT_MS) return badge("warn", "no longer reporting");
  return state === "failed" ? badge("warn", state) : state;
}

/** @param {NodeStreams[]} nodes */
export function backups(nodes) {
  const reports = nodes.flatMap((node) => node.backups).sort((a, b) => a.age_ms - b.age_ms);
  const latest = [...groupBy(reports, (it) => `${it.command} ${it.location}`).values()].flatMap((it) => it.slice(0, 1));
  const rows = latest.map((it) => [it.command, it.location, backupState(it), it.detail, `${duration(it.age_ms)} ago`]);
  return rows.length > 0 && card("Backups", null, table(["Command", "Location", "State", "Detail", ">Reported"], rows));
}
