// Counters that never go below a bound.

import { parse } from "lossless-json";
import { int64, text } from "./encoding.js";
import { refusedRepeat } from "./errors.js";
import type { Key } from "./key.js";
import type { Reply } from "./request.js";

/** A bounded counter, as one datacenter knows it. */
export interface BoundedState {
  value: bigint;
  bound: bigint;
  /** How much this datacenter can take without the others. */
  available: bigint;
  /** The same for each datacenter. */
  shares: Record<string, bigint>;
}

export interface BoundedResult extends Pick<BoundedState, "value" | "available"> {
  applied: boolean;
  /** After `none_left_here`, a retry can succeed once other datacenters have shared the rest. */
  refusal?: "sold_out" | "none_left_here";
}

/** A counter of which each datacenter spends only its share. */
export class BoundedCounter {
  readonly #key: Key;

  constructor(key: Key) {
    this.#key = key;
  }

  async get(): Promise<BoundedState | undefined> {
    const { exists, value, bound, available, shares } = await this.#key.read({}, exact<BoundedState & { exists: boolean }>);
    return exists ? { value, bound, available, shares } : undefined;
  }

  /** A missing counter starts at `bound`, by default 0. An existing one must have `bound`. */
  async increment(amount: number | bigint = 1, { bound }: { bound?: number | bigint } = {}): Promise<BoundedResult> {
    if (int64(amount) < 0) throw new RangeError("amount cannot be negative; use decrement");
    return this.#key.change({ amount, bound: bound === undefined ? undefined : int64(bound) }, result);
  }

  /**
   * Takes the whole amount or nothing. A refusal is not an error, so check `applied`.
   * If this datacenter's share is too small, it waits for more, unless `local` is set.
   */
  async decrement(amount: number | bigint = 1, { local }: { local?: boolean } = {}): Promise<BoundedResult> {
    if (int64(amount) < 1) throw new RangeError("amount must be positive");
    return this.#key.change({ amount: -amount, local }, result);
  }
}

function exact<T>(reply: Reply): T {
  return parse(text(reply.body), null, BigInt) as T;
}

function result(reply: Reply): BoundedResult {
  const { applied, refusal, value, available } = exact<BoundedResult>(reply);
  if (reply.isRepeat && !applied) throw refusedRepeat();
  return { applied, refusal: refusal ?? undefined, value, available };
}
