// Handles for the data types of docs/data-types.md. A missing key reads as empty. Each update is
// atomic, and applies at most once.

import { parse } from "lossless-json";
import { bytes, type Data, fromJson, int64, type Schemas, text, toJson } from "./encoding.js";
import { MeridianError } from "./errors.js";
import type { Key } from "./key.js";
import { json, type Reply } from "./request.js";

/** An object, or pairs such as a `Map`, whose names can also be bytes. */
export type Entries<T> = Record<string, T> | Iterable<readonly [Data, T]>;
export type Scored = [member: Uint8Array, score: number];
export type Side = Schemas["ListSide"];

export interface ScoreRange {
  /** Both bounds are inclusive. */
  min?: number;
  max?: number;
  reverse?: boolean;
  offset?: number;
  /** At most 1,000. The default is the whole range. */
  limit?: number;
}

const PAGE_ELEMENTS = 1000;

const page = json<"KeyPage">;
const updated = json<"Updated">;
const listed = json<"ListResult">;

class Handle {
  constructor(protected readonly key: Key) {}
}

/** A number whose concurrent increments add up. */
export class Counter extends Handle {
  /** Returns the new value in this datacenter. */
  async increment(amount: number | bigint = 1): Promise<bigint> {
    return BigInt(await this.key.change({ increment: int64(amount) }, digits));
  }

  /** Adds in exact decimal arithmetic, and returns the digits of the new value. */
  async incrementFloat(amount: number): Promise<string> {
    return this.key.change({ increment_float: amount }, digits);
  }

  async get(): Promise<bigint> {
    const value = await this.getDecimal();
    if (/^-?\d+$/.test(value)) return BigInt(value);
    throw new MeridianError("not_countable", "the counter is not an integer; use getDecimal", { code: "MER-1011" });
  }

  /** The exact digits of a value that may have a fraction. */
  getDecimal(): Promise<string> {
    return this.key.read({}, digits);
  }
}

/** A counter that cannot be lowered. */
export class GrowOnlyCounter extends Handle {
  /** Returns the new value in this datacenter. */
  async increment(amount = 1): Promise<bigint> {
    return BigInt(await this.key.change({ increment: amount }, digits));
  }

  async get(): Promise<bigint> {
    return BigInt(await this.key.read({}, digits));
  }
}

/** A value that keeps all concurrent writes until the next one. */
export class Register extends Handle {
  async set(value: Data): Promise<void> {
    await this.key.change({ set: toJson(value) }, json<"Applied">);
  }

  async get(): Promise<Uint8Array[]> {
    return (await this.key.read({}, json<"Register">)).versions.map(fromJson);
  }
}

/** A switch in which on wins over a concurrent off. */
export class Flag extends Handle {
  async set(on: boolean): Promise<void> {
    await this.key.change({ on }, json<"Applied">);
  }

  async get(): Promise<boolean> {
    return (await this.key.read({}, json<"Flag">)).on;
  }
}

/** An approximate count of distinct items. */
export class HyperLogLog extends Handle {
  async add(...items: Data[]): Promise<void> {
    if (items.length > 0) await this.key.change({ add: items.map(toJson) }, json<"Applied">);
  }

  async estimate(): Promise<number> {
    return (await this.key.read({}, json<"Estimate">)).estimate;
  }
}

/** A set whose members cannot be removed. */
export type GrowOnlySet = Omit<MemberSet, "remove" | "pop">;

class Collection extends Handle {
  /** Removes members or fields. Returns how many existed. */
  async remove(...names: Data[]): Promise<number> {
    return names.length && (await this.key.change({ remove: names.map(toJson) }, updated)).removed;
  }

  count(): Promise<number> {
    return this.key.count();
  }
}

/** A set in which an addition wins over a concurrent removal. */
export class MemberSet extends Collection {
  /** Returns how many members were new. */
  async add(...members: Data[]): Promise<number> {
    return members.length && (await this.key.change({ add: members.map(toJson) }, updated)).added;
  }

  /** Removes and returns up to `count` random members, at most 1,000. */
  async pop(count = 1): Promise<Uint8Array[]> {
    return membersOf((await this.key.change({ pop: count }, updated)).popped);
  }

  async contains(member: Data): Promise<boolean> {
    return membersOf(await this.key.read({ member: bytes(member) }, page)).length > 0;
  }

  /** All members, in byte order. */
  members(): Promise<Uint8Array[]> {
    return this.key.all(membersOf);
  }
}

/** Members with scores. In a map field it has no `range` or `pop`. */
export class SortedSet extends Collection {
  /** Sets scores. Returns how many members were new. */
  async add(scores: Entries<number>): Promise<number> {
    const add = named(scores, toScore);
    return add.length && (await this.key.change({ add }, updated)).added;
  }

  /** Returns the new score. */
  async increment(member: Data, amount = 1): Promise<number> {
    const increment = named([[member, amount]], toScore);
    return this.key.change({ increment }, (reply) => scoresOf(updated(reply).incremented)[0]![1]);
  }

  /** Removes and returns the `count` lowest or highest members, at most 1,000. */
  async pop(count = 1, { highest = false } = {}): Promise<Scored[]> {
    return scoresOf((await this.key.change({ pop: highest ? { highest: count } : { lowest: count } }, updated)).popped);
  }

  async score(member: Data): Promise<number | undefined> {
    return scoresOf(await this.key.read({ member: bytes(member) }, page))[0]?.[1];
  }

  /** All members, fetched page by page. */
  scores(): Promise<Scored[]> {
    return this.key.all(scoresOf);
  }

  /** Members in the order of scores. Without a limit, they are fetched page by page. */
  async range({ min, max, reverse, offset = 0, limit }: ScoreRange = {}): Promise<Scored[]> {
    const members: Scored[] = [];
    for (;;) {
      const query = { min, max, reverse, offset: offset + members.length, limit: limit ?? PAGE_ELEMENTS };
      const found = scoresOf(await this.key.read(query, page));
      members.push(...found);
      if (limit !== undefined || found.length < PAGE_ELEMENTS) return members;
    }
  }
}

/** Named fields. The handles of other types reach a field through their `field` argument. */
export class FieldMap extends Collection {
  /** Returns how many fields were new. */
  async set(values: Entries<Data>): Promise<number> {
    const set = named(values, toJson);
    return set.length && (await this.key.change({ set }, updated)).added;
  }

  /** The string or number in a field. */
  async get(field: Data): Promise<Uint8Array | undefined> {
    const found = (await this.key.read({ field: bytes(field) }, page)).fields?.[0];
    if (!found || found.type === "string") return found && stringOf(found);
    throw new MeridianError("wrong_type", `the field holds a ${found.type}`, { code: "MER-1010" });
  }

  /** All fields, with undefined for those that hold neither a string nor a number. */
  async fields(): Promise<[field: Uint8Array, value: Uint8Array | undefined][]> {
    const parts = await this.key.all((it) => it.fields ?? []);
    // A collection in a field can span pages.
    const fields = new Map(parts.map((it) => [JSON.stringify(it.field), it]));
    return Array.from(fields.values(), (it) => [fromJson(it.field), stringOf(it)]);
  }
}

/** A list. An index counts from 0 at the left, or from -1 at the right. */
export class List extends Handle {
  /** Adds each value in turn. Returns the new length. */
  async push(values: readonly Data[], side: Side = "right"): Promise<number> {
    if (values.length === 0) return this.count();
    return (await this.key.change({ push: { values: values.map(toJson), side } }, listed)).length;
  }

  /** Removes and returns up to `count` elements. */
  async pop(count = 1, side: Side = "left"): Promise<Uint8Array[]> {
    return (await this.key.change({ pop: { count, side } }, listed)).values.map(fromJson);
  }

  /** Moves one element to a list of the same table, and returns it. */
  async move(destination: Data, from: Side = "left", to: Side = "right"): Promise<Uint8Array | undefined> {
    return (await this.key.change({ move: { destination: toJson(destination), from, to } }, listed)).values.map(fromJson)[0];
  }

  /** Replaces an element. Returns false if there is none at the index. */
  async set(index: number, value: Data): Promise<boolean> {
    return Boolean((await this.key.change({ set: { index, value: toJson(value) } }, listed)).changed);
  }

  /** Adds a value beside the first `pivot`. Returns false if there is none. */
  async insert(pivot: Data, value: Data, side: Side = "right"): Promise<boolean> {
    return Boolean((await this.key.change({ insert: { pivot: toJson(pivot), value: toJson(value), side } }, listed)).changed);
  }

  /** Removes all matches, or the first `count` from one side. Returns how many. */
  async remove(value: Data, count?: number, from: Side = "left"): Promise<number> {
    return (await this.key.change({ remove: { value: toJson(value), count, from } }, listed)).changed ?? 0;
  }

  /** Keeps the elements from `start` to `stop`, inclusive. Returns the new length. */
  async trim(start: number, stop: number): Promise<number> {
    return (await this.key.change({ trim: { start, stop } }, listed)).length;
  }

  /** The elements from `start` to `stop`, inclusive. */
  async range(start = 0, stop = -1): Promise<Uint8Array[]> {
    return (await this.key.read({ start, stop }, listed)).values.map(fromJson);
  }

  async count(): Promise<number> {
    return (await this.key.read({ start: 1, stop: 0 }, listed)).length;
  }
}

/** `JSON.parse` would round a counter to a double. */
function digits(reply: Reply): string {
  return (parse(text(reply.body), null, String) as Record<keyof Schemas["Counter"], string>).value;
}

function named<T, Json>(entries: Entries<T>, encode: (value: T) => Json): { name: Schemas["Bytes"]; value: Json }[] {
  const pairs = Symbol.iterator in entries ? [...entries] : Object.entries(entries);
  return pairs.map(([name, value]) => ({ name: toJson(name), value: encode(value) }));
}

function toScore(score: number): Schemas["Score"] {
  return score === Infinity ? "inf" : score === -Infinity ? "-inf" : score;
}

function scoresOf(contents?: Schemas["KeyContents"] | null): Scored[] {
  return (contents?.scores ?? []).map(({ member, score }) => [
    fromJson(member),
    score === "inf" ? Infinity : score === "-inf" ? -Infinity : score,
  ]);
}

function membersOf(contents?: Schemas["KeyContents"] | null): Uint8Array[] {
  return (contents?.members ?? []).map(fromJson);
}

function stringOf({ type, value }: Schemas["Field"]): Uint8Array | undefined {
  return type === "string" ? fromJson(value ?? "") : undefined;
}
