// Small elements that several pages use.

import { h, redraw } from "./dom.js";
import { describeBytes, toBytes } from "./format.js";

/** @param {string} title @param {Child} extra @param {Child[]} content */
export const card = (title, extra, ...content) =>
  h("section", { class: "card", "aria-label": title }, h("header", {}, h("h2", {}, title), extra), content);

/** @param {Child[]} text */
export const note = (...text) => h("p", { class: "note" }, text);

/** An error message, if there is one. @param {string} text */
export const problem = (text) => text !== "" && h("p", { class: "problem", role: "alert" }, text);

/** @param {string} tone `good`, `warn`, `bad` or `idle` @param {Child} text @param {string} [title] */
export const badge = (tone, text, title) => h("span", { class: `badge ${tone}`, title }, text);

/**
 * A button. An unavailable one keeps the keyboard focus, which `disabled` would drop.
 * @param {Child} text @param {() => unknown} action
 * @param {{ kind?: string, label?: string, title?: string, off?: boolean }} [options]
 */
export function button(text, action, { kind, label, title, off } = {}) {
  const onclick = () => {
    if (!off) action();
    redraw();
  };
  return h("button", { type: "button", class: kind, "aria-label": label, "aria-disabled": off && "true", title, onclick }, text);
}

/** @param {string} kind @param {() => unknown} action @param {Child[]} content */
export function form(kind, action, ...content) {
  /** @param {Event} event */
  const onsubmit = (event) => {
    event.preventDefault();
    action();
    redraw();
  };
  return h("form", { class: kind, onsubmit }, content);
}

/**
 * A form control that shows `value` and reports changes.
 * @param {string} tag @param {import("./dom.js").Props} props @param {string} value
 * @param {(value: string) => unknown} change @param {Child} [content]
 */
export function control(tag, props, value, change, content = []) {
  /** @param {{ target: HTMLInputElement }} event */
  const oninput = (event) => {
    change(event.target.value);
    redraw();
  };
  return h(tag, { spellcheck: "false", ...props, value, oninput }, content);
}

/** @param {string} label @param {string} value @param {(value: string) => unknown} change @param {import("./dom.js").Props} [props] */
export const input = (label, value, change, props = {}) =>
  h("label", { class: "field text" }, h("span", {}, label), control("input", props, value, change));

/** @param {string} label @param {string[]} options @param {string} value @param {(value: string) => unknown} change */
export function select(label, options, value, change) {
  const choices = options.map((option) => h("option", { value: option }, option));
  return h("label", { class: "field" }, h("span", {}, label), control("select", { "aria-label": label }, value, change, choices));
}

/**
 * @param {string[]} head A name that starts with `>` marks a column of numbers. @param {Child[][]} rows
 * @param {{ column: number, descending: boolean, choose: (column: number) => void }} [sort] makes the names buttons
 */
export function table(head, rows, sort) {
  const align = head.map((name) => name.startsWith(">") && "number");
  const titles = head.map((marked, at) => {
    const name = marked.replace(/^>/, "");
    const order = sort?.column === at && (sort.descending ? "descending" : "ascending");
    const title = sort ? button(name, () => sort.choose(at), { kind: "sort", label: `Sort by ${name}` }) : name;
    return h("th", { scope: "col", class: align[at], "aria-sort": order }, title);
  });
  const body = rows.map((row) => h("tr", {}, row.map((cell, at) => h("td", { class: align[at] }, cell))));
  return h("div", { class: "scroll" }, h("table", {}, h("thead", {}, h("tr", {}, titles)), h("tbody", {}, body)));
}

/** A key or value: its text, or hexadecimal if it is not UTF-8. @param {Uint8Array} bytes @param {number} limit @param {number} [size] */
export function data(bytes, limit, size = bytes.length) {
  const { text, remark } = describeBytes(bytes.subarray(0, limit), size);
  return h("span", {}, h("bdi", { class: "data" }, text), remark && h("span", { class: "remark" }, remark));
}

/** A value with its expiry. @param {StoredValue} stored @param {number} limit */
export const storedValue = ({ value, expires }, limit) =>
  h("div", { class: "value" }, data(toBytes(value), limit), expires !== undefined && note(`expires ${new Date(expires).toLocaleString("en-GB")}`));
