// Turns the nodes' counters into the rates and percentiles of the last five minutes.

import { max, sum } from "./format.js";

export const WINDOW_MS = 300_000;

/** A longer pause between two samples, such as that of a hidden tab, is a gap in the charts. */
export const GAP_MS = 10_000;

/** @typedef {Record<string, number | undefined>} Point A missing figure is a gap. */
/** @typedef {{ now: NodeStats, then: NodeStats }} Interval */

/** @param {Interval[]} intervals @returns {Point} */
function percentiles(intervals) {
  /** @type {Map<number, number>} */
  const counts = new Map();
  for (const { now, then } of intervals) {
    for (const [bound, count] of Object.entries(now.latency)) {
      counts.set(Number(bound), (counts.get(Number(bound)) ?? 0) + count - (then.latency[bound] ?? 0));
    }
  }
  const buckets = [...counts].filter(([, count]) => count > 0).sort(([a], [b]) => a - b);
  const total = sum(buckets, ([, count]) => count);
  const at = (/** @type {number} */ share) => {
    let seen = 0;
    const bucket = buckets.find(([, count]) => (seen += count) >= total * share);
    return bucket && bucket[0] / 1e6;
  };
  return { p50: at(0.5), p95: at(0.95), p99: at(0.99), p999: at(0.999) };
}

/** The figures of a set of nodes over one interval. @param {Interval[]} intervals @returns {Point} */
export function measure(intervals) {
  if (intervals.length === 0) return {};
  /** Each node's own clock times its interval. @param {(stats: NodeStats) => number} of */
  const rate = (of) =>
    sum(intervals, ({ now, then }) => (Math.max(0, of(now) - of(then)) * 1000) / (now.uptime_ms - then.uptime_ms));
  const hitRate = (/** @type {string} */ level) => {
    const cache = (/** @type {NodeStats} */ stats) => stats.caches.find((it) => it.level === level);
    const [hits, misses] = [rate((it) => cache(it)?.hits ?? 0), rate((it) => cache(it)?.misses ?? 0)];
    return hits + misses > 0 ? hits / (hits + misses) : undefined;
  };
  const links = intervals.flatMap(({ now }) => now.links);
  return {
    reads: rate((it) => it.reads),
    writes: rate((it) => it.writes),
    errors: rate((it) => it.errors),
    ...percentiles(intervals),
    l1: hitRate("l1"),
    block: hitRate("block"),
    l2: hitRate("l2"),
    compacted: rate((it) => it.compaction_written_bytes),
    backlog: sum(intervals, ({ now }) => now.compaction_pending_bytes),
    lag: links.some((link) => link.replicates && typeof link.lag_ms !== "number") ? undefined : max(links, (link) => link.lag_ms ?? link.behind_ms),
  };
}

export class History {
  /** @type {{ time: number, points: Map<string, Point> }[]} */
  #samples = [];
  /** @type {Map<string, NodeStats | null>} */
  #last = new Map();

  /** @param {NodeOverview[]} nodes @param {number} time */
  add(nodes, time) {
    if (time - (this.#samples.at(-1)?.time ?? 0) > GAP_MS) this.#last.clear();
    /** @type {Map<string, Interval>} */
    const intervals = new Map();
    for (const { name, stats: now } of nodes) {
      const then = this.#last.get(name);
      // A lower uptime means that the node has restarted, and its counters with it.
      if (now && then && now.uptime_ms > then.uptime_ms) intervals.set(name, { now, then });
    }
    const points = new Map([...intervals].map(([name, interval]) => [name, measure([interval])]));
    points.set("", measure([...intervals.values()]));
    this.#last = new Map(nodes.map((node) => [node.name, node.stats]));
    this.#samples = [...this.#samples.filter((sample) => time - sample.time < WINDOW_MS), { time, points }];
  }

  /** @param {string} node empty for the whole cluster */
  of(node) {
    return this.#samples.map(({ time, points }) => ({ time, point: points.get(node) ?? {} }));
  }
}
