// One open partition of a table with sort keys: a range of its items, and the form that writes one.

import { Task, request } from "./api.js";
import { h } from "./dom.js";
import { LEVELS, defaultLevel } from "./editor.js";
import { percentEncode, toBase64, toBytes, utf8 } from "./format.js";
import { Pager } from "./pager.js";
import { isAddressable, tablePath } from "./route.js";
import { NOTATIONS, guessNotation, parseSortKey, toHex, tupleParts } from "./sort-key.js";
import { badge, button, card, control, data, form, input, note, problem, select, storedValue, table } from "./widgets.js";

const SHOWN_BYTES = 1_000;

/** @param {Uint8Array} bytes */
const toJson = (bytes) => ({ base64: toBase64(bytes) });

export class OpenPartition {
  #key;
  #path;
  #level;
  #written;
  /** Empty until the user or the first items have decided it. */
  #notation = "";
  #filter = { prefix: "", start: "", end: "", order: "ascending" };
  /** The range that is shown, which the filter may no longer describe. @type {{ bounds: [string, Uint8Array][], items: Pager<Item> } | undefined} */
  #range;
  /** With `item`, the draft replaces that version. @type {{ sortKey: string, value: string, item?: Item }} */
  #draft = { sortKey: "", value: "" };
  #listing = new Task();
  #write = new Task();

  /** @param {import("./cluster.js").Cluster} cluster @param {Table} table @param {Uint8Array} key @param {() => unknown} written */
  constructor(cluster, table, key, written) {
    this.#key = key;
    this.#path = `${tablePath(table.name, "items")}/${percentEncode(key)}`;
    this.#level = defaultLevel(cluster.caller);
    this.#written = written;
  }

  tick() {
    if (!this.#range && !this.#listing.error && isAddressable(this.#key)) this.#list();
  }

  /** @returns {[string, Uint8Array][]} */
  #bounds() {
    const parse = (/** @type {string} */ text) => parseSortKey(text, this.#notation || "text");
    const [prefix, start, end] = [this.#filter.prefix, this.#filter.start, this.#filter.end].map(parse);
    const bounds = { prefix, start, end };
    if (this.#notation === "tuple" && prefix.length > 0) {
      // Otherwise "a" would match "a\0b", whose zero byte is escaped as 00 ff.
      const limit = Uint8Array.from([...prefix, 0xff]);
      if (end.length === 0 || toHex(limit) < toHex(end)) bounds.end = limit;
    }
    // The node checks these against the type of the sort keys before it deletes the range.
    const typed = this.#notation === "hex" ? {} : { typed_start: start, typed_end: end };
    return Object.entries({ ...bounds, ...typed }).filter(([, bytes]) => bytes.length > 0);
  }

  #list() {
    this.#listing = new Task();
    void this.#listing.run("Loading…", async () => {
      const bounds = this.#bounds();
      const query = bounds.filter(([name]) => !name.startsWith("typed_")).map(([name, bytes]) => `&${name}=${percentEncode(bytes)}`).join("");
      /** @type {Pager<Item>} */
      const items = new Pager(`${this.#path}?consistency=${this.#level}&reverse=${this.#filter.order === "descending"}${query}`, "items");
      this.#range = { bounds, items };
      await items.load();
      if (items.rows.length > 0) this.#notation ||= guessNotation(items.rows.map((item) => toBytes(item.sort_key)));
    });
  }

  /** Applies one write, shows its result and returns whether its condition held. @param {object} write @returns {Promise<boolean>} */
  async #send(write) {
    const { applied } = await request(`${this.#path}?consistency=${this.#level}`, { json: { writes: [write] }, changes: true, once: true });
    this.#written();
    await this.#range?.items.load();
    return applied;
  }

  /** @param {Item} item @param {object} action */
  #change({ sort_key, version }, action) {
    return this.#write.run("Writing…", async () => {
      if (!(await this.#send({ sort_key, if_version: version, ...action }))) throw new Error("The item has changed, so nothing was written.");
    });
  }

  #writeDraft() {
    const draft = this.#draft;
    const { sortKey, value, item } = draft;
    return this.#write.run("Writing…", async () => {
      const target = item
        ? { sort_key: item.sort_key, if_version: item.version, ttl: "keep" }
        : { sort_key: toJson(parseSortKey(sortKey, this.#notation || "text")), condition: "absent" };
      if (await this.#send({ ...target, put: value })) {
        if (this.#draft === draft && draft.sortKey === sortKey && draft.value === value) this.#draft = { sortKey: "", value: "" };
        return;
      }
      if (!item) throw new Error("An item with this sort key exists, so nothing was written.");
      const newer = this.#range?.items.rows.find((it) => JSON.stringify(it.sort_key) === JSON.stringify(item.sort_key));
      draft.item = newer ?? item;
      throw new Error(`The item has changed, so nothing was written.${newer ? " Save again to replace what it has now." : ""}`);
    });
  }

  /** @param {[string, Uint8Array][]} bounds */
  #deleteButton(bounds) {
    const what = bounds.length > 0 ? "range" : "partition";
    const write = { delete_range: Object.fromEntries(bounds.map(([name, bytes]) => [name, toJson(bytes)])) };
    const remove = () => confirm(`Delete all items of the listed ${what}, on every page?`) && this.#write.run("Deleting…", () => this.#send(write));
    return button(`Delete ${what}`, remove, { kind: "small", off: this.#write.running !== "" });
  }

  /** @param {Item} item @returns {Child} */
  #sortKey(item) {
    const key = toBytes(item.sort_key);
    if (this.#notation !== "tuple") return data(this.#notation === "hex" ? utf8(toHex(key)) : key, SHOWN_BYTES);
    const parts = tupleParts(key);
    if (!parts) return [data(key, SHOWN_BYTES), note("not a tuple")];
    // A time is stored as an integer, which has 13 digits from 2001 to 2286.
    const times = parts.filter((part) => /^\d{13}$/.test(part)).map((part) => note(new Date(Number(part)).toISOString()));
    return [data(utf8(parts.join(", ")), SHOWN_BYTES), times];
  }

  /** @param {Item} item @param {boolean} canWrite @returns {Child[]} */
  #row(item, canWrite) {
    const [options, siblings] = [{ kind: "small", off: this.#write.running !== "" }, item.values.length];
    const show = (/** @type {StoredValue} */ { value, expires }) =>
      h("li", { "data-key": item.version },
        storedValue({ value, expires }, SHOWN_BYTES),
        canWrite && typeof value === "string" && button("Edit", () => (this.#draft = { sortKey: "", value, item }), options),
        canWrite && siblings > 1 && button("Keep", () => this.#change(item, { put: value, ...(expires ? { expires } : { ttl: "never" }) }), options));
    return [
      [this.#sortKey(item), siblings > 1 && h("div", {}, badge("warn", `${siblings} siblings`))],
      h("ul", { class: "values", "aria-label": "Values" }, item.values.map(show)),
      canWrite && button("Delete", () => confirm("Delete this item?") && this.#change(item, { delete: true }), options),
    ];
  }

  #filterForm() {
    const filter = this.#filter;
    return form("row", () => this.#list(),
      input("Prefix", filter.prefix, (text) => (filter.prefix = text)),
      input("From", filter.start, (text) => (filter.start = text)),
      input("Before", filter.end, (text) => (filter.end = text)),
      select("Order", ["ascending", "descending"], filter.order, (order) => (filter.order = order)),
      h("button", {}, "List items"));
  }

  #editor() {
    const [draft, placeholder] = [this.#draft, NOTATIONS[this.#notation || "text"]];
    return card(draft.item ? "Edit item" : "New item", null,
      form("stack editor", () => this.#writeDraft(),
        draft.item ? h("div", {}, this.#sortKey(draft.item)) : input("Sort key", draft.sortKey, (text) => (draft.sortKey = text), { placeholder, required: true }),
        control("textarea", { "aria-label": "New value", placeholder: "Value", rows: 2 }, draft.value, (text) => (draft.value = text)),
        h("div", { class: "row tight" },
          h("button", { class: "primary", "aria-disabled": this.#write.running !== "" && "true" }, draft.item ? "Save" : "Add"),
          draft.item && button("Cancel", () => (this.#draft = { sortKey: "", value: "" }))),
        problem(this.#write.error)));
  }

  /** @param {boolean} canWrite */
  render(canWrite) {
    if (!isAddressable(this.#key)) return problem("A browser cannot address this partition. Use meridian item.");
    const range = this.#range;
    const chooseLevel = (/** @type {string} */ level) => {
      this.#level = level;
      this.#list();
    };
    return [
      h("div", { class: "row key-title" },
        h("h2", {}, data(this.#key, 400)),
        select("Sort keys as", Object.keys(NOTATIONS), this.#notation || "text", (notation) => (this.#notation = notation)),
        select("Level", LEVELS, this.#level, chooseLevel),
        button("Refresh", () => range?.items.load())),
      canWrite ? this.#editor() : note("Writing needs the role write on this table."),
      card("Items", canWrite && !!range?.items.rows.length && this.#deleteButton(range.bounds),
        this.#filterForm(),
        problem(this.#listing.error || (range?.items.mergeFault ?? "")),
        range?.items.render("items", (items) =>
          h("div", { class: "listing" }, table(["Sort key", "Value", ">"], items.map((item) => this.#row(item, canWrite)))))),
    ];
  }
}
