// Reads and writes of one table.

import { type BatchStep, commit, isKeyWrite } from "./batch.js";
import { BoundedCounter } from "./bounded.js";
import { type ConflictPage, listConflicts, resolveConflict } from "./conflicts.js";
import { Counter, FieldMap, Flag, GrowOnlyCounter, type GrowOnlySet, HyperLogLog, List, MemberSet, Register, SortedSet } from "./datatypes.js";
import { bytes, type Data, fromJson, isDotSegment, positive, type Schemas, splitName, toJson } from "./encoding.js";
import { BatchError, fromProblem, hasReason, MeridianError, refusedRepeat } from "./errors.js";
import { Index, type IndexStatus, listIndexes } from "./indexes.js";
import { Key } from "./key.js";
import type { Consistency } from "./options.js";
import { type BatchResult, Partition } from "./partition.js";
import { json, post } from "./request.js";
import { Row, valuesOf, versioned } from "./row.js";
import { Scope } from "./scope.js";
import { DELETE, type Update, update, write } from "./update.js";
import { Watch, type WatchOptions } from "./watch.js";
import { writeId } from "./write-id.js";

export interface PutOptions {
  /** In a siblings table, values that this `Row.context` does not cover remain as siblings. */
  context?: string;
  /** Default: the table's TTL. */
  ttlMs?: number;
  ifAbsent?: boolean;
}

/** An item of a batch. */
export interface Write extends Omit<PutOptions, "ifAbsent"> {
  key: Data;
  /** Null deletes the key. */
  value: Data | null;
  /** In an atomic batch, another `keyspace.table` of the same keyspace. */
  table?: string;
}

/** A handle for a table at a consistency level. */
export class Table {
  readonly #scope: Scope;

  constructor(scope: Scope) {
    this.#scope = scope;
  }

  get name(): string {
    return this.#scope.name;
  }

  /** The same table at another level. */
  at(consistency: Consistency): Table {
    return new Table(new Scope(this.#scope.transport, this.name, consistency, this.#scope.session));
  }

  /** Reads a key's values and the causal context that replaces them. */
  async get(key: Data): Promise<Row> {
    if (isDotSegment(key)) return only(await this.#multiGet([key]));
    const { values, context } = await this.#scope.call({ method: "GET", path: this.#scope.keyPath("kv", key) }, versioned);
    return new Row(bytes(key), values, context);
  }

  /** Returns false if a condition fails: `ifAbsent`, or at a serial level the context. */
  async put(key: Data, value: Data, { context, ttlMs, ifAbsent }: PutOptions = {}): Promise<boolean> {
    if (isDotSegment(key) && !ifAbsent) return only(await this.#batch([{ key, value: bytes(value), context, ttlMs }], false));
    const query = ttlMs === undefined ? undefined : { ttl: `${positive("ttlMs", ttlMs)}ms` };
    return await write(this.#scope, key, value, { context, ifAbsent, query });
  }

  /** Deletes the values that `context` covers, or else those that a read would return. */
  async delete(key: Data, { context }: Pick<PutOptions, "context"> = {}): Promise<boolean> {
    if (isDotSegment(key)) return only(await this.#batch([{ key, value: null, context }], false));
    return write(this.#scope, key, DELETE, { context });
  }

  /**
   * Reads a key, passes its values to `change`, and stores the result in their place. `change` runs
   * again if the key changed meanwhile, so it should have no side effects. The key keeps its expiry.
   * After an error with an `unknown` effect, the change was applied once or not at all.
   */
  async update<T extends Update>(key: Data, change: (siblings: Uint8Array[]) => T | Promise<T>): Promise<T> {
    return update(this.#scope, bytes(key), change);
  }

  /** Expires a key of any type after `ttlMs`, or never. Returns whether it exists. */
  async touch(key: Data, ttlMs: number | null): Promise<boolean> {
    const body = { key: toJson(key), ttl_ms: ttlMs === null ? undefined : positive("ttlMs", ttlMs) };
    const request = post<"Touch">(`${this.#scope.path("kv")}:touch`, body);
    return (await this.#scope.call({ ...request, write: "once" }, json<"TouchResult">)).existed;
  }

  /** Reads several keys. Returns their rows in order, or throws a `BatchError` if some fail. */
  async multiGet(keys: readonly Data[]): Promise<Row[]> {
    const results = await this.#multiGet(keys);
    if (!results.every((it) => it instanceof Row)) throw new BatchError(results);
    return results;
  }

  async #multiGet(keys: readonly Data[]): Promise<(Row | MeridianError)[]> {
    if (keys.length === 0) return [];
    const names = keys.map(bytes);
    const request = post<"MultiGet">(`${this.#scope.path("kv")}:mget`, { keys: keys.map(toJson) });
    const rows = await this.#scope.callMany(request, (reply) => json<"EnvelopeResults">(reply).results.map((it, index) =>
      "ok" in it ? new Row(names[index]!, valuesOf(it.ok.values), it.ok.context ?? undefined) : fromProblem(it.error),
    ));
    const unread = names.filter((_, index) => hasReason(rows[index], "answer_full"));
    if (unread.length === names.length) return rows;
    const rest = await this.#multiGet(unread);
    return rows.map((row) => (hasReason(row, "answer_full") ? rest.shift()! : row));
  }

  /** Applies each write on its own. Returns the result of `put` for each, or throws a `BatchError` if some fail. */
  async batch(writes: readonly Write[]): Promise<boolean[]> {
    const results = await this.#batch(writes, false);
    if (!results.every((it) => typeof it === "boolean")) throw new BatchError(results);
    return results;
  }

  /** Applies all writes or none. Readers may see some before the others. */
  atomicBatch(writes: readonly Write[]): Promise<void>;
  /** With items and bounded counters. A failed condition or a refused decrement throws a `RefusedError`. */
  atomicBatch(steps: readonly BatchStep[], options?: { local?: boolean }): Promise<BatchResult>;
  async atomicBatch(steps: readonly BatchStep[], { local }: { local?: boolean } = {}): Promise<unknown> {
    if (!steps.every(isKeyWrite)) return commit(this.#scope, steps, local);
    // This request is repeatable at every level.
    await this.#batch(steps, true);
    return { applied: true, failed: [] };
  }

  async #batch(writes: readonly Write[], atomic: boolean): Promise<(boolean | MeridianError)[]> {
    if (writes.length === 0) return [];
    const items = writes.map(({ key, value, context, ttlMs, table = this.name }): Schemas["BatchItem"] => {
      const [keyspace, name] = splitName(table);
      if (keyspace !== this.#scope.keyspace) throw new RangeError("a batch cannot span keyspaces");
      return {
        table: table === this.name ? undefined : name,
        key: toJson(key),
        value: value === null ? null : toJson(value),
        context,
        ttl_ms: ttlMs === undefined ? undefined : positive("ttlMs", ttlMs),
        write_id: writeId(),
      };
    });
    const request = post<"Batch">(`${this.#scope.path("kv")}:batch`, { items, atomic });
    const kind = atomic ? "atomic" : items.some((it) => this.#scope.isCondition(it.context ?? undefined)) ? "command" : "plain";
    return this.#scope.callMany({ ...request, write: kind }, (reply) =>
      json<"WrittenResults">(reply).results.map((it) => {
        if (!("ok" in it)) return fromProblem(it.error, reply.isRepeat);
        return reply.isRepeat && !it.ok.applied ? refusedRepeat() : it.ok.applied;
      }),
    );
  }

  /** All rows whose key has the prefix, in token order, fetched page by page. */
  async *scan(prefix: Data = "", { pageRows = 1000 } = {}): AsyncGenerator<Row> {
    const query = { prefix: bytes(prefix), limit: pageRows, values: true };
    for await (const page of this.#scope.pages({ method: "GET", path: this.#scope.path("kv"), query }, json<"ScanPage">)) {
      for (const it of page.rows) yield new Row(fromJson(it.key), valuesOf(it.values), undefined, it.contents ?? undefined);
    }
  }

  /** Watches a key, a prefix or the whole table. Every write after this call resolves is reported. */
  watch(options: WatchOptions = {}): Promise<Watch> {
    return Watch.open(this.#scope, options);
  }

  /** The items with this partition key, in a table with sort keys. */
  partition(key: Data): Partition {
    return new Partition(this.#scope, key);
  }

  /** A handle for a secondary index. This does not check that the index exists. */
  index(name: string): Index {
    return new Index(this.#scope, name);
  }

  /** The table's secondary indexes, with the progress of their builds. */
  indexes(): Promise<IndexStatus[]> {
    return listIndexes(this.#scope);
  }

  /** One page of the table's conflicts. Pass its `next` as `cursor`. */
  conflicts({ cursor }: { cursor?: string } = {}): Promise<ConflictPage> {
    return listConflicts(this.#scope, cursor);
  }

  /** Keeps the version with this number. A table with a merge function takes several. */
  resolveConflict(id: string, ...keep: number[]): Promise<void> {
    return resolveConflict(this.#scope, id, keep);
  }

  /** The bounded counter at a key of a typed table. */
  boundedCounter(key: Data): BoundedCounter {
    return new BoundedCounter(new Key(this.#scope, "bounded-counters", key));
  }

  /** The counter at a key of a typed table, or in a field of its map. */
  counter(key: Data, field?: Data): Counter {
    return new Counter(new Key(this.#scope, "counters", key, field));
  }

  /** The register at a key of a typed table, or in a field of its map. */
  register(key: Data, field?: Data): Register {
    return new Register(new Key(this.#scope, "registers", key, field));
  }

  /** The flag at a key of a typed table, or in a field of its map. */
  flag(key: Data, field?: Data): Flag {
    return new Flag(new Key(this.#scope, "flags", key, field));
  }

  /** The grow-only counter at a key of a typed table, or in a field of its map. */
  growOnlyCounter(key: Data, field?: Data): GrowOnlyCounter {
    return new GrowOnlyCounter(new Key(this.#scope, "grow-only-counters", key, field));
  }

  /** The grow-only set at a key of a typed table, or in a field of its map. */
  growOnlySet(key: Data, field?: Data): GrowOnlySet {
    return new MemberSet(new Key(this.#scope, "grow-only-sets", key, field));
  }

  /** The HyperLogLog at a key of a typed table, or in a field of its map. */
  hyperloglog(key: Data, field?: Data): HyperLogLog {
    return new HyperLogLog(new Key(this.#scope, "hyperloglogs", key, field));
  }

  /** The set at a key of a typed table, or in a field of its map. */
  set(key: Data, field?: Data): MemberSet {
    return new MemberSet(new Key(this.#scope, "sets", key, field));
  }

  /** The sorted set at a key of a typed table, or in a field of its map. */
  sortedSet(key: Data, field?: Data): SortedSet {
    return new SortedSet(new Key(this.#scope, "sorted-sets", key, field));
  }

  /** The map at a key of a typed table. */
  map(key: Data): FieldMap {
    return new FieldMap(new Key(this.#scope, "maps", key));
  }

  /** The list at a key of a typed table. */
  list(key: Data): List {
    return new List(new Key(this.#scope, "lists", key));
  }
}

function only<T>([result]: (T | MeridianError)[]): T {
  if (result instanceof MeridianError) throw result;
  return result!;
}
