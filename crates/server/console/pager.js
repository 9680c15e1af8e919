// The pages of a range or query, one at a time.

import { Task, request } from "./api.js";
import { h } from "./dom.js";
import { button, note, problem } from "./widgets.js";

const PAGE_ROWS = 50;

/** A response can be short or empty, so one click may take several requests. */
const MAX_REQUESTS_PER_PAGE = 20;

/** @typedef {{ limit: number, cursor: string | null }} PageQuery */

/** @param {string} url */
const fromUrl = (url) => (/** @type {PageQuery} */ { limit, cursor }, /** @type {(message: string) => unknown} */ onMergeFault) =>
  request(`${url}&${new URLSearchParams({ limit: String(limit), ...(cursor && { cursor }) })}`, { onMergeFault });

/** @template T */
export class Pager {
  /** @type {T[]} */
  rows = [];
  /** Why the merge function failed on one of the rows, or an empty string. */
  mergeFault = "";
  /** @type {string | null} */
  #start = null;
  /** @type {string | null} */
  #next = null;
  #task = new Task();
  #fetch;
  #field;

  /**
   * @param {string | ((page: PageQuery, onMergeFault: (message: string) => unknown) => ReturnType<typeof request>)} source a URL with a query, or what fetches a page
   * @param {string} field where a response has its rows
   */
  constructor(source, field) {
    this.#fetch = typeof source === "string" ? fromUrl(source) : source;
    this.#field = field;
  }

  /** Loads a page, by default the current one again. Of overlapping loads, the last one counts. */
  load(start = this.#start) {
    const task = (this.#task = new Task());
    return task.run("Loading…", async () => {
      const rows = [];
      let cursor = start;
      let mergeFault = "";
      for (let requests = 0; requests < MAX_REQUESTS_PER_PAGE && rows.length < PAGE_ROWS; requests++) {
        const page = await this.#fetch({ limit: PAGE_ROWS - rows.length, cursor }, (message) => (mergeFault ||= message));
        rows.push(...page[this.#field]);
        cursor = page.next;
        if (!cursor) break;
      }
      if (task === this.#task) [this.rows, this.#start, this.#next, this.mergeFault] = [rows, start, cursor, mergeFault];
    });
  }

  /** @param {string} what the rows, as a plural @param {(rows: T[]) => Child} show @returns {Child} */
  render(what, show) {
    const { running, error } = this.#task;
    const options = { off: running !== "" };
    return [
      problem(error),
      this.rows.length > 0 ? show(this.rows) : !error && note(running || (this.#next ? `No ${what} on this page.` : `No ${what} found.`)),
      (this.#start || this.#next) && h("div", { class: "row tight" },
        this.#start && button("First page", () => this.load(null), options),
        this.#next && button("Next page", () => this.load(this.#next), options)),
    ];
  }
}
