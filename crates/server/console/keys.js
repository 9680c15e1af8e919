// The key browser: tables, their keys, and the open key.

import { Poll, Task, request } from "./api.js";
import { h } from "./dom.js";
import { naturalOrder, percentEncode, toBytes, utf8 } from "./format.js";
import { guide } from "./guide.js";
import { OpenKey } from "./key.js";
import { currentRoute, keyLink, tablePath } from "./route.js";
import { button, card, control, data, form, note, problem, select } from "./widgets.js";

const PAGE_KEYS = 50;

/** A page can be short or empty, so one click may take several requests. */
const MAX_REQUESTS_PER_PAGE = 20;

/** One page of a table's keys. */
class KeyList {
  /** @type {Uint8Array[]} */
  keys = [];
  /** @type {string | null} */
  next = null;
  task = new Task();

  /** @param {string} table @param {string} prefix @param {string | null} cursor */
  constructor(table, prefix, cursor) {
    this.prefix = prefix;
    this.start = cursor;
    void this.task.run("Loading…", async () => {
      for (let requests = 0; requests < MAX_REQUESTS_PER_PAGE && this.keys.length < PAGE_KEYS; requests++) {
        const query = new URLSearchParams({ limit: String(PAGE_KEYS - this.keys.length), prefix, ...(cursor && { cursor }) });
        /** @type {{ rows: { key: JsonBytes }[], next: string | null }} */
        const page = await request(`${tablePath(table)}?${query}`);
        this.keys.push(...page.rows.map((row) => toBytes(row.key)));
        this.next = cursor = page.next;
        if (!cursor) break;
      }
    });
  }
}

export class KeysPage {
  #cluster;
  /** @type {Poll<{ tables: Table[] }>} */
  #tables = new Poll(10_000, async () => {
    /** @type {{ tables: Table[] }} */
    const { tables } = await request("v1/tables");
    return { tables: tables.sort((a, b) => naturalOrder(a.name, b.name)) };
  });
  /** @type {{ table: Table, rights: Poll<Caller>, list?: KeyList } | undefined} */
  #open;
  /** @type {{ link: string, view: OpenKey } | undefined} */
  #key;
  #search = "";
  #newTable = { name: "", policy: "siblings" };
  #creating = new Task();

  /** @param {import("./cluster.js").Cluster} cluster */
  constructor(cluster) {
    this.#cluster = cluster;
  }

  /** Follows the page's address, and polls what is open. */
  tick() {
    this.#tables.tick();
    const route = currentRoute();
    const tables = this.#tables.value?.tables ?? [];
    const table = route.table ? tables.find((it) => it.name === route.table) : tables[0];
    if (table?.name !== this.#open?.table.name) {
      this.#search = "";
      this.#open = table && { table, rights: new Poll(10_000, () => request(`v1/whoami?table=${table.name}`)) };
    }
    this.#open?.rights.tick();
    if (!this.#open?.rights.value?.table?.read) {
      this.#key = undefined;
      return;
    }
    const [open, { name }] = [this.#open, this.#open.table];
    const relist = () => (open.list = new KeyList(name, open.list?.prefix ?? "", open.list?.start ?? null));
    if (!open.list) relist();
    const link = keyLink(name, route.key);
    if (route.key.length === 0) this.#key = undefined;
    else if (this.#key?.link !== link) this.#key = { link, view: new OpenKey(this.#cluster, open.table, route.key, relist) };
    this.#key?.view.tick();
  }

  /** Creates a table and, if needed, its keyspace. @param {string} name @param {string} policy @param {string} [key] */
  #create(name, policy, key) {
    return this.#creating.run("Creating…", async () => {
      if (!/^[^.]+\.[^.]+$/.test(name)) throw new Error("A table's name has the form keyspace.table.");
      // A schema change takes several rounds between all datacenters.
      const create = (/** @type {string} */ what, /** @type {object} */ json) =>
        request(`v1/${what}?timeout=30s`, { json, changes: true });
      await create("keyspaces", { name: name.split(".")[0], if_not_exists: true });
      await create("tables", { name, options: { policy }, if_not_exists: key !== undefined });
      await this.#tables.refresh();
      this.#newTable.name = "";
      location.hash = keyLink(name, key === undefined ? undefined : utf8(key));
    });
  }

  render() {
    const rights = this.#open?.rights.value?.table;
    const { table } = currentRoute();
    let hint = "Select a key, or type one and open it. A key that does not exist yet can be written.";
    if (!this.#tables.value) hint = "Loading…";
    else if (this.#creating.running) hint = "Creating the table…";
    else if (!this.#open) hint = table ? `There is no table ${table} on which you have a role.` : "You have no role on any table.";
    else if (rights && !rights.read) hint = `Reading needs the role read on ${this.#open.table.name}.`;
    const openExample = () => this.#create("app.notes", "siblings", "greeting");
    return h("div", { class: "browser" },
      h("div", { class: "stack" }, this.#sidebar(), this.#creator()),
      h("div", { class: "stack" },
        guide(this.#cluster, openExample),
        problem(this.#creating.error),
        h("div", { class: "stack", "data-key": this.#key?.link },
          this.#key ? this.#key.view.render(rights?.write ?? false) : h("div", { class: "card empty" }, note(hint)))));
  }

  #sidebar() {
    const open = this.#open;
    const names = this.#tables.value?.tables.map((table) => table.name) ?? [];
    const options = open?.table.options;
    return card("Keys", note(options?.merge ? `merged by ${options.merge.function}` : options?.policy),
      problem(this.#tables.error || (open?.rights.error ?? "")),
      select("Table", names, open?.table.name ?? "", (name) => (location.hash = keyLink(name))),
      open?.list && this.#list(open, open.list));
  }

  /** @param {{ table: Table, list?: KeyList }} open @param {KeyList} list */
  #list(open, list) {
    const { name } = open.table;
    const openKey = () => (location.hash = keyLink(name, utf8(this.#search)));
    const current = percentEncode(currentRoute().key);
    const item = (/** @type {Uint8Array} */ key) =>
      h("li", {}, h("a", { href: keyLink(name, key), "aria-current": percentEncode(key) === current && "true" }, data(key, 120)));
    return [
      form("stack", openKey,
        control("input", { "aria-label": "Key or prefix", placeholder: "Key or prefix", required: true }, this.#search, (text) => (this.#search = text)),
        h("div", { class: "row tight" },
          h("button", {}, "Open key"),
          button(this.#search ? "List by prefix" : "List keys", () => (open.list = new KeyList(name, this.#search, null))))),
      problem(list.task.error),
      list.keys.length > 0
        ? h("ul", { class: "keys", "aria-label": "Keys in ring order" }, list.keys.map(item))
        : !list.task.error && note(list.task.running || (list.next ? "No keys in this part of the ring." : "No keys found.")),
      list.next && button("Next page", () => (open.list = new KeyList(name, list.prefix, list.next)), { off: list.task.running !== "" }),
    ];
  }

  #creator() {
    const draft = this.#newTable;
    return h("details", { class: "card" },
      h("summary", {}, "New table"),
      form("stack", () => this.#create(draft.name, draft.policy),
        control("input", { "aria-label": "Table name", placeholder: "keyspace.table", required: true }, draft.name, (name) => (draft.name = name)),
        select("Policy", ["siblings", "lww", "typed"], draft.policy, (policy) => (draft.policy = policy)),
        note("Needs the role admin on the keyspace. A new keyspace gets the default replication."),
        h("button", {}, this.#creating.running || "Create table")));
  }
}
