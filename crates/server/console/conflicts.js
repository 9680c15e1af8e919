// The keys of a table that have siblings, a failing merge or discarded values.

import { Task, request } from "./api.js";
import { h } from "./dom.js";
import { count, toBytes } from "./format.js";
import { Pager } from "./pager.js";
import { keyLink } from "./route.js";
import { badge, button, card, data, note, problem, table } from "./widgets.js";

/** @type {Record<string, string>} */
const KINDS = { siblings: "siblings", merge_failed: "merge failed", discarded: "1 is current, lww discarded the rest" };

export class Conflicts {
  #table;
  /** Listing scans the table, so it waits for a click. @type {Pager<Conflict> | undefined} */
  #list;
  /** @type {{ concurrent_writes: number, discarded_writes: number, unreachable: string[], counts_only: boolean } | undefined} */
  #summary;
  #resolving = new Task();

  /** @param {Table} table */
  constructor(table) {
    this.#table = table;
  }

  #find() {
    this.#resolving = new Task();
    this.#list = new Pager(async (page) => (this.#summary = await request("v1/conflicts/list", { json: { table: this.#table.name, ...page } })), "conflicts");
    return this.#list.load();
  }

  /** @param {string} id @param {number[]} keep */
  #resolve(id, keep) {
    return this.#resolving.run("Resolving…", async () => {
      await request("v1/conflicts/resolve", { json: { table: this.#table.name, id, keep }, changes: true });
      await this.#list?.load();
    });
  }

  /** @param {Conflict} conflict @param {boolean} mayWrite */
  #conflict({ id, key_base64, sort_key_base64, kind, reason, versions }, mayWrite) {
    const [key, off] = [toBytes({ base64: key_base64 }), !mayWrite || this.#resolving.running !== ""];
    const allBut = (/** @type {number} */ dropped) => versions.map((it) => it.number).filter((it) => it !== dropped);
    const row = (/** @type {ConflictVersion} */ { number, name, datacenter, written_ms, value_base64, value_bytes, difference }) => [
      [String(number), name && note(name)],
      datacenter,
      written_ms !== null && new Date(written_ms).toLocaleString("en-GB"),
      value_base64 === null ? note("no value") : data(toBytes({ base64: value_base64 }), 200, value_bytes),
      h("bdi", { class: "data" }, difference),
      h("div", { class: "row tight" },
        button("Keep only this", () => this.#resolve(id, [number]), { off }),
        kind === "merge_failed" && button("Merge the others", () => this.#resolve(id, allBut(number)), { off })),
    ];
    return h("div", { class: "stack", "data-key": id },
      h("div", { class: "row tight" },
        h("a", { href: keyLink(this.#table.name, key) }, data(key, 120)),
        sort_key_base64 !== null && data(toBytes({ base64: sort_key_base64 }), 120),
        badge("warn", KINDS[kind] ?? kind)),
      reason !== "" && note(reason),
      table(["Version", "Datacenter", "Written", "Value", "Difference from 1", "Resolve"], versions.map(row)));
  }

  /** @param {boolean} mayWrite @returns {Child} */
  render(mayWrite) {
    if (this.#table.options.policy === "typed" && !this.#table.sort_key) return false;
    const summary = this.#summary;
    return card("Conflicts", button("Find conflicts", () => this.#find()),
      summary && [
        note(`About ${count(summary.concurrent_writes, "concurrent write")} since the nodes started, ${summary.discarded_writes} discarded by lww.`),
        summary.unreachable.length > 0 && badge("warn", `No answer from ${summary.unreachable.join(", ")}`),
      ],
      problem(this.#resolving.error),
      summary?.counts_only
        ? note("To list discarded values from now on, set keep_discarded on the table.")
        : this.#list?.render("conflicts", (conflicts) => conflicts.map((it) => this.#conflict(it, mayWrite))));
  }
}
