// Line charts of the recent history.

import { h, redraw, svg } from "./dom.js";
import { clock, duration, max, number, percent, size } from "./format.js";
import { GAP_MS, WINDOW_MS } from "./history.js";

/** @typedef {{ time: number, point: import("./history.js").Point }} Sample */
/**
 * @typedef {object} Chart
 * @property {string} title
 * @property {Record<string, string>} lines labels by figure
 * @property {(value: number) => string} format
 * @property {number} floor the lowest top of the axis
 * @property {[string, string]} [extra] a figure in bytes that only the legend shows, and its label
 */

/** @type {Chart[]} */
const CHARTS = [
  { title: "Throughput", lines: { reads: "Reads", writes: "Writes" }, format: (n) => `${number(n)}/s`, floor: 10 },
  { title: "Latency", lines: { p50: "P50", p95: "P95", p99: "P99", p999: "P99.9" }, format: duration, floor: 1 },
  { title: "Errors", lines: { errors: "Failed requests" }, format: (n) => `${number(n)}/s`, floor: 1 },
  { title: "Cache hit rate", lines: { l1: "Row", block: "Block", l2: "L2" }, format: percent, floor: 1 },
  { title: "Compaction", lines: { compacted: "Written" }, format: (n) => `${size(n)}/s`, floor: 1e6, extra: ["backlog", "Backlog"] },
  { title: "Replication lag", lines: { lag: "At most" }, format: duration, floor: 1000 },
];

/** The time under the pointer, which all charts share, or 0. */
let pointedAt = 0;

/** The next 1, 2 or 5 times a power of ten. @param {number} value */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return ([1, 2, 5].find((step) => step * power >= value) ?? 10) * power;
}

/** @param {Sample[]} samples @param {string} figure @param {(time: number) => number} x @param {number} top */
function trace(samples, figure, x, top) {
  let previous = 0;
  const steps = samples.map(({ time, point }) => {
    const value = point[figure];
    const joins = time - previous <= GAP_MS;
    previous = value === undefined ? 0 : time;
    if (value === undefined) return "";
    const at = `${x(time).toFixed(2)} ${(100 - (value / top) * 100).toFixed(2)}`;
    // The empty segment makes a lone sample visible as a dot.
    return joins ? `L${at}` : `M${at}h0`;
  });
  return steps.join("");
}

/** @param {Chart} chart @param {Sample[]} samples */
function draw({ title, lines, format, floor, extra }, samples) {
  const end = samples.at(-1)?.time ?? 0;
  // The axis grows by the minute, so that a fresh page is not mostly empty.
  const span = Math.min(WINDOW_MS, Math.ceil((end - (samples[0]?.time ?? 0) + 1) / 60_000) * 60_000);
  const x = (/** @type {number} */ time) => 100 - ((end - time) / span) * 100;
  const figures = Object.keys(lines);
  const top = roundUp(Math.max(floor, max(samples, ({ point }) => max(figures, (it) => point[it] ?? 0))));
  const pointed = pointedAt ? samples.find(({ time }) => time >= pointedAt) : undefined;
  const shown = (pointed ?? samples.at(-1))?.point ?? {};
  /** @param {string} label @param {number | undefined} value @param {Chart["format"]} as @param {string} [kind] */
  const entry = (label, value, as, kind) =>
    h("div", { class: kind }, h("dt", {}, label), h("dd", {}, value === undefined ? "–" : as(value)));
  /** @param {PointerEvent & { currentTarget: Element }} event */
  const onpointermove = ({ clientX, currentTarget }) => {
    const { right, width } = currentTarget.getBoundingClientRect();
    pointedAt = end - ((right - clientX) / width) * span;
    redraw();
  };
  const onpointerleave = () => {
    pointedAt = 0;
    redraw();
  };
  return h("figure", { class: "chart", "aria-label": title },
    h("figcaption", {}, title),
    h("dl", { class: "legend" },
      figures.map((figure, at) => entry(lines[figure], shown[figure], format, `line color${at}`)),
      extra && entry(extra[1], shown[extra[0]], size)),
    h("div", { class: "plot", "aria-hidden": "true" },
      h("div", { class: "axis y" }, [top, top / 2, 0].map((value) => h("span", {}, format(value)))),
      svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", onpointermove, onpointerleave },
        svg("path", { class: "grid", d: `M0 0H100M0 50H100M0 100H100${pointed ? `M${x(pointed.time)} 0V100` : ""}` }),
        figures.map((figure, at) => svg("path", { class: `color${at}`, d: trace(samples, figure, x, top) })).reverse()),
      h("div", { class: "axis x" }, h("span", {}, `${duration(span)} ago`), h("span", {}, end > 0 && clock(pointed?.time ?? end)))));
}

/** @param {Sample[]} samples */
export const charts = (samples) => h("div", { class: "charts" }, CHARTS.map((chart) => draw(chart, samples)));
