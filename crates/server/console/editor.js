// What a client of one coordinator reads for a key, and the form that writes or resolves it.

import { Task, messageOf, request } from "./api.js";
import { h } from "./dom.js";
import { toBytes, utf8 } from "./format.js";
import { badge, button, card, control, data, form, note, problem, select, storedValue } from "./widgets.js";

export const LEVELS = ["LOCAL_ONE", "ONE", "LOCAL_QUORUM", "QUORUM", "EACH_QUORUM", "ALL"];

/** @param {Caller} caller */
export const defaultLevel = ({ default_consistency: level }) => (LEVELS.includes(level) ? level : "LOCAL_QUORUM");

const SHOWN_BYTES = 4_000;

export class Editor {
  /** The node that the request is relayed to; empty for the node that serves the page. */
  via = "";
  /** @type {KeyRead | undefined} */
  #read;
  #readError = "";
  #mergeFault = "";
  #draft = "";
  /**
   * The read on which the draft is based. A write replaces only these values, so that one which
   * arrives while the user types becomes a sibling and is not lost.
   * @type {KeyRead | undefined}
   */
  #base;
  #write = new Task();
  #path;
  #level;
  #written;
  #counter;

  /**
   * @param {string} path the key's REST path @param {string} level @param {() => Promise<void>} written
   * @param {import("./bounded.js").BoundedCounter} [counter] the same key as a counter, in a typed table
   */
  constructor(path, level, written, counter) {
    this.#counter = counter;
    this.#path = path;
    this.#level = level;
    this.#written = written;
  }

  get isCounter() {
    return this.#read?.type === "bounded";
  }

  get hasFailed() {
    return this.#readError !== "";
  }

  /** @param {string} level */
  async load(level) {
    try {
      let mergeFault = "";
      const read = await request(`${this.#path}?consistency=${level}`, { via: this.via, onMergeFault: (message) => (mergeFault = message) });
      if (read.type === "bounded") await this.#counter?.load(level, this.via);
      [this.#read, this.#readError, this.#mergeFault] = [read, "", mergeFault];
    } catch (error) {
      [this.#read, this.#readError, this.#mergeFault] = [undefined, messageOf(error), ""];
    }
  }

  /** @param {string} query @param {import("./api.js").Options} options @param {() => void} [done] */
  #send(query, options, done) {
    return this.#write.run("Writing…", async () => {
      await request(`${this.#path}?consistency=${this.#level}${query}`, { ...options, via: this.via, changes: true });
      done?.();
      await this.#written();
    });
  }

  /** @param {string} text */
  #edit(text) {
    this.#base = text === "" ? undefined : this.#draft === "" ? this.#read : this.#base;
    this.#draft = text;
    this.#write.error = "";
  }

  #writeDraft() {
    const [draft, base] = [this.#draft, this.#base];
    if (draft === "") return;
    const ttl = base?.values?.some((value) => value.expires) ? "&ttl=keep" : "";
    void this.#send(ttl, { method: "PUT", body: utf8(draft), context: base?.context }, () => this.#draft === draft && this.#edit(""));
  }

  /** @param {StoredValue} stored @param {KeyRead} read @param {boolean} canWrite */
  #value({ value, expires }, read, canWrite) {
    const [bytes, off] = [toBytes(value), this.#write.running !== ""];
    const keep = () => this.#send(expires ? `&expires=${expires}` : "&ttl=never", { method: "PUT", body: bytes, context: read.context });
    const edit = () => ([this.#draft, this.#base] = [String(value), read]);
    return h("li", { "data-key": read.context },
      storedValue({ value, expires }, SHOWN_BYTES),
      canWrite && typeof value === "string" && button("Edit", edit, { kind: "small" }),
      canWrite && read.values?.length !== 1 &&
        button("Keep", keep, { kind: "small", off, title: "Replace all these siblings with this value" }));
  }

  /** @param {KeyRead} read @param {boolean} canWrite */
  #contents(read, canWrite) {
    if (this.isCounter) return this.#counter?.render(this.#level, this.via, canWrite);
    if (read.type) {
      const { next, ...page } = read;
      return [h("div", { class: "value" }, data(utf8(JSON.stringify(page, null, 2)), 4 * SHOWN_BYTES)), next && note("Only the first page is shown.")];
    }
    if (!read.values?.length) return note("The key has no value.");
    return h("ul", { class: "values", "aria-label": "Values" }, read.values.map((value) => this.#value(value, read, canWrite)));
  }

  /** @param {KeyRead | undefined} read */
  #form(read) {
    const [off, shown] = [this.#write.running !== "", read?.values?.length ?? 0];
    const isOutdated = this.#draft !== "" && JSON.stringify(this.#base?.values) !== JSON.stringify(read?.values);
    const placeholder = shown > 1 ? "A value that replaces all siblings" : "New value";
    return form("stack editor", () => this.#writeDraft(),
      !read?.type && control("textarea", { "aria-label": "New value", rows: 2, required: true, placeholder }, this.#draft, (text) => this.#edit(text)),
      isOutdated && note("The key has changed since you began to type. The write will not replace the newer values. ",
        button("Replace them too", () => (this.#base = read), { kind: "small" })),
      h("div", { class: "row tight" },
        select("Write at", LEVELS, this.#level, (level) => (this.#level = level)),
        !read?.type && h("button", { class: "primary", "aria-disabled": off && "true" }, shown > 1 && !isOutdated ? "Resolve" : "Write")),
      problem(this.#write.error));
  }

  /** @param {string} title @param {string} coordinator @param {boolean} canWrite */
  render(title, coordinator, canWrite) {
    const read = this.#read;
    const siblings = read?.values?.length ?? 0;
    const remove = () => confirm("Delete this key?") && this.#send("", { method: "DELETE", context: read?.context });
    return card(title,
      h("div", { class: "row tight" },
        note(coordinator && `via ${coordinator}`),
        canWrite && (siblings > 0 || !!read?.type) && button("Delete", remove, { kind: "small", off: this.#write.running !== "" })),
      siblings > 1 && h("div", {}, badge("warn", `${siblings} siblings`)),
      problem(this.#readError || this.#mergeFault),
      h("div", {}, read ? this.#contents(read, canWrite) : !this.hasFailed && note("Loading…")),
      canWrite ? this.#form(read) : note("Writing needs the role write on this table."),
      canWrite && read && !read.type && siblings === 0 && this.#counter?.creator(this.#level, this.via));
  }
}
