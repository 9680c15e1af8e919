// A bounded counter as one coordinator knows it, and the forms that create and change it.

import { Task, request } from "./api.js";
import { h } from "./dom.js";
import { utf8 } from "./format.js";
import { button, form, input, note, problem, table } from "./widgets.js";

/** @type {Record<string, string | undefined>} */
const REFUSALS = {
  sold_out: "Sold out: all datacenters together have too little.",
  none_left_here: "None left here: other datacenters hold the rest. Try again once they have shared it.",
};

export class BoundedCounter {
  /** @type {BoundedState | undefined} */
  #state;
  #amount = "1";
  #bound = "0";
  #write = new Task();
  #path;
  #written;

  /** @param {string} path the counter's REST path @param {() => Promise<void>} written */
  constructor(path, written) {
    this.#path = path;
    this.#written = written;
  }

  /** @param {string} level @param {string} via */
  async load(level, via) {
    this.#state = await request(`${this.#path}?consistency=${level}`, { via, exact: true });
  }

  /** @param {bigint} sign @param {string} level @param {string} via @param {string} [bound] */
  #add(sign, level, via, bound) {
    return this.#write.run("Writing…", async () => {
      if (!/^\d+$/.test(this.#amount)) throw new Error("The amount must be a whole number without a sign.");
      if (!/^-?\d+$/.test(bound ?? "0")) throw new Error("The bound must be a whole number.");
      // `JSON.stringify` cannot write all 64-bit integers.
      const body = utf8(`{"amount":${sign * BigInt(this.#amount)}${bound ? `,"bound":${BigInt(bound)}` : ""}}`);
      const { refusal } = await request(`${this.#path}?consistency=${level}`, { method: "POST", body, via, changes: true, once: true });
      await this.#written();
      if (refusal) throw new Error(REFUSALS[refusal] ?? refusal);
    });
  }

  #amountInput() {
    return input("Amount", this.#amount, (text) => (this.#amount = text), { inputmode: "numeric" });
  }

  /** For a key without a value. @param {string} level @param {string} via */
  creator(level, via) {
    return h("details", {},
      h("summary", {}, "New bounded counter"),
      form("stack", () => this.#add(1n, level, via, this.#bound),
        input("Bound", this.#bound, (text) => (this.#bound = text)),
        this.#amountInput(),
        note("It starts at the bound plus the amount."),
        h("button", {}, "Create counter"),
        problem(this.#write.error)));
  }

  /** @param {string} level @param {string} via @param {boolean} canWrite */
  render(level, via, canWrite) {
    if (!this.#state?.exists) return note("The key has no value.");
    const [{ value, bound, available, shares }, off] = [this.#state, this.#write.running !== ""];
    return h("div", { class: "stack editor" },
      h("div", {},
        h("output", { class: "counter", "aria-label": "Bounded counter" }, value),
        note(`Never below ${bound}; ${available} available here`)),
      table(["Datacenter", ">Share"], Object.entries(shares)),
      canWrite && h("div", { class: "row tight" },
        this.#amountInput(),
        button("Add", () => this.#add(1n, level, via), { off }),
        button("Take", () => this.#add(-1n, level, via), { off })),
      problem(this.#write.error));
  }
}
