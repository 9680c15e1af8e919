// The secondary indexes of a table, their builds, and a query on one.

import { Poll, request } from "./api.js";
import { h } from "./dom.js";
import { number, toBytes, utf8 } from "./format.js";
import { Pager } from "./pager.js";
import { keyLink, tablePath } from "./route.js";
import { guessNotation, tupleParts } from "./sort-key.js";
import { badge, card, data, form, input, note, problem, select, storedValue, table } from "./widgets.js";

const EVERY_MS = 5_000;

/** A JSON number, boolean or string stays as typed, which keeps all its digits. Anything else is text. @param {string} text */
function toBound(text) {
  try {
    return typeof JSON.parse(text) === "object" ? JSON.stringify(text) : text;
  } catch {
    return JSON.stringify(text);
  }
}

/** @param {IndexStatus} index @returns {Child[]} */
function statusRow({ name, field, ready, percent, building, not_json: skipped }) {
  const progress = [
    h("progress", { max: 100, value: percent, "aria-label": `Build of ${name}` }),
    note(`${percent}%, building on ${building.join(", ")}`),
  ];
  return [h("b", {}, name), h("span", { class: "data" }, field), ready ? badge("good", "ready") : progress, number(skipped)];
}

/** @param {Uint8Array} key */
function sortKey(key) {
  const parts = guessNotation([key]) === "tuple" && tupleParts(key);
  return h("div", {}, "Item ", data(parts ? utf8(parts.join(", ")) : key, 120));
}

export class Indexes {
  #table;
  /** @type {Poll<{ indexes: IndexStatus[], unreachable: string[] }>} */
  #status = new Poll(EVERY_MS, () => request("v1/indexes/list", { json: { table: this.#table } }));
  #chosen = "";
  #bounds = { eq: "", gte: "", lt: "" };
  /** @type {Pager<IndexMatch> | undefined} */
  #matches;

  /** @param {string} table */
  constructor(table) {
    this.#table = table;
  }

  tick() {
    this.#status.tick();
  }

  /** @param {string} index */
  #query(index) {
    const bounds = Object.entries(this.#bounds).filter(([, text]) => text !== "").map(([name, text]) => [name, toBound(text)]);
    this.#matches = new Pager(`${tablePath(this.#table, "indexes")}/${encodeURIComponent(index)}?${new URLSearchParams(bounds)}`, "matches");
    return this.#matches.load();
  }

  /** @param {string[]} names */
  #queryCard(names) {
    const [bounds, index] = [this.#bounds, names.includes(this.#chosen) ? this.#chosen : names[0]];
    const row = (/** @type {IndexMatch} */ { key, sort_key: item, values }) => [
      [h("a", { href: keyLink(this.#table, toBytes(key)) }, data(toBytes(key), 120)), item !== undefined && sortKey(toBytes(item))],
      h("ul", { class: "values" }, values.map((value) => h("li", {}, storedValue(value, 400)))),
    ];
    return card("Query", note('42 is a number and "42" is text. A query asks many nodes.'),
      form("row", () => this.#query(index),
        select("Index", names, index, (name) => (this.#chosen = name)),
        input("Equals", bounds.eq, (text) => (bounds.eq = text)),
        input("At least", bounds.gte, (text) => (bounds.gte = text)),
        input("Less than", bounds.lt, (text) => (bounds.lt = text)),
        h("button", { class: "primary" }, "Query")),
      this.#matches?.render("matches", (matches) => h("div", { class: "listing" }, table(["Key", "Value"], matches.map(row)))));
  }

  /** @returns {Child} */
  render() {
    const { indexes = [], unreachable = [] } = this.#status.value ?? {};
    return [
      problem(this.#status.error),
      this.#status.value && indexes.length === 0 && note("This table has no indexes."),
      indexes.length > 0 && [
        card("Indexes", unreachable.length > 0 && badge("warn", `No answer from ${unreachable.join(", ")}`),
          table(["Name", "Field", "State", ">Not JSON"], indexes.map(statusRow))),
        this.#queryCard(indexes.map((index) => index.name)),
      ],
    ];
  }
}
