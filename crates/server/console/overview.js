// The first page: topology, charts, health and hot keys.

import { Poll, request } from "./api.js";
import { charts } from "./charts.js";
import { h } from "./dom.js";
import { faultError, faultStatus, nodeButton } from "./faults.js";
import { count, duration, number, size, toBytes } from "./format.js";
import { NodeTable, backups, streams } from "./nodes.js";
import { keyLink } from "./route.js";
import { linkState, nodeState, topology } from "./topology.js";
import { badge, button, card, data, note, problem, table } from "./widgets.js";

/** These requests ask every node, and hot keys change only this often. */
const SLOW_MS = 10_000;

const CHECKS = ["node", "cluster", "data", "performance", "capacity"];
const MAX_FINDINGS = 50;

/** @type {Record<string, string | undefined>} */
const TONES = { ok: "good", degraded: "warn", failed: "bad", warning: "warn", failure: "bad" };

export class OverviewPage {
  #cluster;
  #selected = "";
  #nodes = new NodeTable();
  /** @type {Poll<HealthReport>} */
  #health = new Poll(SLOW_MS, () => request("health"));
  /** @type {Poll<{ findings: Finding[] }>} */
  #doctor = new Poll(SLOW_MS, () => request("v1/doctor?timeout=3s"));
  /** @type {Poll<{ keys: HotKey[] }>} */
  #hot = new Poll(SLOW_MS, () => request("v1/hot?timeout=3s"));
  /** @type {Poll<{ nodes: NodeStreams[] }>} */
  #streams = new Poll(SLOW_MS / 2, () => request("v1/streams?timeout=3s"));
  /** The nodes that were reachable when the findings were last requested. */
  #reachable = "";

  /** @param {import("./cluster.js").Cluster} cluster */
  constructor(cluster) {
    this.#cluster = cluster;
  }

  tick() {
    const nodes = this.#cluster.overview.value?.nodes;
    if (!this.#cluster.caller.monitor || !nodes) return;
    const reachable = nodes.map((node) => node.state).join();
    for (const poll of [this.#health, this.#doctor]) {
      if (reachable === this.#reachable) poll.tick();
      else void poll.refresh();
    }
    this.#reachable = reachable;
    this.#hot.tick();
    this.#streams.tick();
  }

  render() {
    const cluster = this.#cluster;
    if (!cluster.caller.monitor) {
      return card("Overview", null, note(`The overview needs the role monitor, which ${cluster.caller.user} does not have.`));
    }
    const nodes = cluster.overview.value?.nodes;
    const incoming = this.#streams.value?.nodes ?? [];
    const selected = nodes?.find((node) => node.name === this.#selected);
    const scope = selected
      ? h("div", { class: "row" }, note(selected.name), button("Show all nodes", () => (this.#selected = ""), { kind: "small" }))
      : note("All reachable nodes. Select a node to see it alone.");
    return [
      card("Topology", cluster.caller.dev && faultStatus(cluster),
        problem(cluster.overview.error),
        faultError(cluster),
        nodes ? topology(cluster, nodes, this.#selected, (name) => (this.#selected = name)) : note("Loading…"),
        selected && this.#details(selected)),
      streams(incoming),
      backups(incoming),
      h("div", { class: "split" },
        card("Activity", scope, charts(cluster.history.of(selected?.name ?? ""))),
        h("div", { class: "stack" }, this.#findings(), this.#hotKeys())),
      nodes && this.#nodes.render(cluster, nodes, incoming),
    ];
  }

  /** @param {NodeOverview} node */
  #details(node) {
    const { name, stats } = node;
    const address = this.#cluster.dev.value?.nodes.find((it) => it.name === name)?.console;
    const row = (/** @type {DatacenterLink} */ link) => [
      link.datacenter,
      badge(...linkState([link])),
      `${link.reachable} of ${link.peers}`,
      link.reachable > 0 ? duration(link.round_trip_ms) : "–",
      link.reachable > 0 ? number(link.behind_writes) : "–",
      number(link.hints),
    ];
    return h("div", { class: "details", role: "group", "aria-label": `Details of ${name}` },
      h("div", { class: "row" },
        h("h3", {}, name),
        badge(...nodeState(this.#cluster, node)),
        note(stats ? `up for ${duration(stats.uptime_ms)}, ${size(stats.disk_bytes)} on disk` : node.error),
        address && name !== this.#cluster.self && h("a", { href: address }, "Open its console"),
        nodeButton(this.#cluster, name)),
      stats && stats.links.length > 0 &&
        table(["Peers in", "State", ">Reachable", ">Round trip", ">Writes behind", ">Hints"], stats.links.map(row)));
  }

  #findings() {
    const checks = CHECKS.map((name) => {
      const { status = "", reason = "" } = this.#health.value?.[name] ?? {};
      return badge(TONES[status] ?? "idle", status && status !== "ok" ? `${name} ${status}` : name, reason || status);
    });
    const findings = this.#doctor.value?.findings;
    const item = (/** @type {Finding} */ { severity, what, help, nodes }) =>
      h("li", {},
        h("div", {}, badge(TONES[severity] ?? "idle", severity), " ", what),
        note(help, help && ". ", `Reported by ${nodes.length > 4 ? count(nodes.length, "node") : nodes.join(", ")}.`));
    return card("Health", note(`Checks of ${this.#cluster.self ?? "this node"}`),
      h("div", { class: "row tight" }, checks),
      problem(this.#doctor.error),
      findings?.length === 0 && note("No node reports a problem."),
      !!findings?.length && h("ul", { class: "findings", tabindex: 0, "aria-label": "Findings" }, findings.slice(0, MAX_FINDINGS).map(item)),
      findings && findings.length > MAX_FINDINGS && note(`meridian doctor lists all ${findings.length} findings.`));
  }

  #hotKeys() {
    const keys = this.#hot.value?.keys ?? [];
    const row = (/** @type {HotKey} */ hot) => {
      const key = toBytes(hot.key);
      return [h("a", { href: keyLink(hot.table, key) }, data(key, 60)), hot.table, hot.node, number(hot.operations)];
    };
    return card("Hot keys", note("Last 10 seconds"),
      problem(this.#hot.error),
      keys.length > 0 ? table(["Key", "Table", "Node", ">Ops/s"], keys.map(row)) : note("No key stands out."));
  }
}
