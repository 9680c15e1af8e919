import { bytes, type Data, type Schemas } from "./encoding.js";
import { json, post, type Query, type Reply } from "./request.js";
import type { Scope } from "./scope.js";
import { writeId } from "./write-id.js";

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

  async change<T>(body: Schemas[(keyof Schemas & `${string}Update`) | "Flag"], decode: (reply: Reply) => T): Promise<T> {
    const request = { ...post(this.#path, body), query: this.#query };
    return this.#scope.call({ ...request, headers: { "idempotency-key": writeId() }, write: "command" }, decode);
  }
}
