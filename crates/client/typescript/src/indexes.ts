// Secondary indexes on fields of JSON values.

import { fromJson, positive, type Schemas } from "./encoding.js";
import { MeridianError } from "./errors.js";
import { entries, type Limits, type Page, type PageOptions } from "./pages.js";
import { json, post, type Query, type Request } from "./request.js";
import { Row, valuesOf } from "./row.js";
import type { Scope } from "./scope.js";
import { PAUSE_MS, sleep } from "./time.js";

const MAX_PAUSE_MS = 1000;

type Scalar = string | number | bigint | boolean;

/** What the field must be: equal to `eq`, or within the other bounds. An array is for the leading fields of an index on several. */
export type Bounds = Partial<Record<"eq" | "gt" | "gte" | "lt" | "lte", Scalar | readonly Scalar[]>>;

export interface IndexStatus {
  name: string;
  field: string;
  /** Whether every node that answered has built it. */
  ready: boolean;
  percent: number;
  /** The nodes that are still building it. */
  building: string[];
  /** How many values the replicas have skipped because they are not JSON. */
  notJson: number;
  /** The nodes that did not answer. */
  unreachable: string[];
}

/** A handle for an index of a table. */
export class Index {
  readonly #scope: Scope;

  constructor(scope: Scope, readonly name: string) {
    this.#scope = scope;
  }

  /** Starts to index a field, such as `address.city`. Returns whether the index is new. */
  async create(field: string, { ifNotExists = false } = {}): Promise<boolean> {
    const body = { table: this.#scope.name, name: this.name, field, if_not_exists: ifNotExists };
    return this.#change(post<"v1.CreateIndexRequest">("indexes", body), ifNotExists);
  }

  /** Returns whether the index existed. */
  async drop({ ifExists = false } = {}): Promise<boolean> {
    const body = { table: this.#scope.name, name: this.name, if_exists: ifExists };
    return this.#change(post<"v1.DropIndexRequest">("indexes/drop", body), ifExists);
  }

  async #change(request: Request, isRepeatable: boolean): Promise<boolean> {
    const write = isRepeatable ? "plain" : "once";
    return (await this.#scope.transport.call({ ...request, write }, json<"v1.SchemaChanged">)).changed ?? false;
  }

  /** Waits until every reachable node has built the index. */
  async wait({ timeoutMs = 600_000 } = {}): Promise<IndexStatus> {
    const deadline = performance.now() + timeoutMs;
    for (let pause = PAUSE_MS; ; pause = Math.min(2 * pause, MAX_PAUSE_MS)) {
      const status = (await listIndexes(this.#scope)).find((it) => it.name === this.name);
      if (!status) throw new MeridianError("invalid_argument", `${this.#scope.name} has no index "${this.name}"`);
      if (status.ready) return status;
      if (performance.now() + pause > deadline) {
        throw new MeridianError("timeout", `index "${this.name}" is ${status.percent}% built; the build continues`, { retryable: true });
      }
      await sleep(pause);
    }
  }

  /** One page of the matching rows. Pass its `next` as `cursor`, with the same bounds. */
  async page({ limit = 100, cursor, ...bounds }: Bounds & PageOptions = {}): Promise<Page<Row>> {
    const query: Query = { limit: positive("limit", limit), cursor };
    for (const [name, bound] of Object.entries(bounds)) query[name] = encodeBound(name, bound);
    const path = this.#scope.keyPath("indexes", this.name);
    const { matches, next } = await this.#scope.call({ method: "GET", path, query }, json<"IndexPage">);
    return { items: matches.map(rowOf), next: next ?? undefined };
  }

  /** All matching rows, or the first `limit`, fetched page by page. */
  query({ limit, pageRows, ...bounds }: Bounds & Limits = {}): AsyncGenerator<Row> {
    return entries((page) => this.page({ ...bounds, ...page }), { limit, pageRows });
  }
}

export async function listIndexes(scope: Scope): Promise<IndexStatus[]> {
  const request = post<"v1.ListIndexesRequest">("indexes/list", { table: scope.name });
  const { indexes = [], unreachable = [] } = await scope.transport.call(request, json<"v1.ListIndexesResponse">);
  return indexes.map(({ name = "", field = "", ready = false, percent = 0, building = [], not_json: notJson = 0 }) => (
    { name, field, ready, percent, building, notJson, unreachable }
  ));
}

function rowOf({ key, values, context, sort_key: encoded = null, version }: Schemas["IndexMatch"]): Row {
  const sortKey = encoded === null ? undefined : fromJson(encoded);
  return new Row(fromJson(key), valuesOf(values), context ?? undefined, undefined, sortKey, version ?? undefined);
}

function encodeBound(name: string, bound: unknown): string {
  if (!/^(eq|[gl]te?)$/.test(name)) throw new TypeError(`unknown bound "${name}"; use eq, gt, gte, lt or lte`);
  if (Array.isArray(bound)) return `[${bound.map((part) => encodeBound(name, part)).join(",")}]`;
  if (typeof bound === "bigint") return String(bound);
  if (typeof bound === "string" || typeof bound === "boolean" || Number.isFinite(bound)) return JSON.stringify(bound);
  // Taking undefined for no bound would turn the lookup of a missing value into a full scan.
  throw new TypeError(`${name} must be a string, a finite number or a boolean`);
}
