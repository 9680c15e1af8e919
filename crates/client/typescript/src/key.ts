import { v4 as uuid } from "uuid";
import { bytes, type Data, type Schemas } from "./encoding.js";
import type { Scope } from "./scope.js";
import { json, post, type Query, type Reply } from "./transport.js";

/** The requests that all data types are built on, for a key or a field of its map. */
export class Key {
  readonly #scope: Scope;
  readonly #path: string;
  readonly #query: Query;

  constructor(scope: Scope, route: string, key: Data, field?: Data) {
    this.#scope = scope;
    this.#path = scope.keyPath(route, key);
    this.#query = field === undefined ? {} : { field: bytes(field) };
  }

  read<T>(query: Query, decode: (reply: Reply) => T): Promise<T> {
    return this.#scope.call({ method: "GET", path: this.#path, query: { ...this.#query, ...query } }, decode);
  }

  async count(): Promise<number> {
    return ((await this.read({ count: true }, json<"PageOrCount">)) as { count: number }).count;
  }

  async all<T>(elements: (page: Schemas["KeyPage"]) => T[]): Promise<T[]> {
    const found: T[] = [];
    const pages = this.#scope.pages({ method: "GET", path: this.#path, query: this.#query }, json<"KeyPage">);
    for await (const page of pages) found.push(...elements(page));
    return found;
  }

  change<T>(body: Schemas[(keyof Schemas & `${string}Update`) | "Flag"], decode: (reply: Reply) => T): Promise<T> {
    // A browser itself resends a request if a reused connection breaks, which the write id makes
    // harmless. A move between slots refuses one.
    const headers = { "idempotency-key": "move" in body ? undefined : uuid() };
    return this.#scope.call({ ...post(this.#path, body), query: this.#query, headers, write: "once" }, decode);
  }
}
