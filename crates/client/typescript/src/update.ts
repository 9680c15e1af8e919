// Writes of one key, and read-modify-write on top of them (ADR 0057).

import { bytes, type Data } from "./encoding.js";
import { hasReason, MeridianError } from "./errors.js";
import type { Query, Request } from "./request.js";
import { type Versioned, versioned } from "./row.js";
import type { Scope } from "./scope.js";
import { PAUSE_MS, sleep } from "./time.js";
import { writeId } from "./write-id.js";

const MAX_PAUSE_MS = 250;

/** Returned by the function of `Table.update` to delete the key. */
export const DELETE: unique symbol = Symbol("delete");
/** Returned by the function of `Table.update` to write nothing. */
export const KEEP: unique symbol = Symbol("keep");
export type Update = Data | typeof DELETE | typeof KEEP;

interface WriteOptions {
  context?: string;
  ifMatch?: string;
  ifAbsent?: boolean;
  /** Sets the expiry of a put. */
  query?: Query;
}

/** Returns false only if a condition failed and no attempt can have taken effect. */
export async function write(scope: Scope, key: Data, value: Data | typeof DELETE, { context, ifMatch, ifAbsent, query }: WriteOptions): Promise<boolean> {
  const isConditional = ifMatch !== undefined || ifAbsent || scope.isCondition(context);
  const request: Request = {
    method: value === DELETE ? "DELETE" : "PUT",
    path: scope.keyPath("kv", key),
    query: value === DELETE ? undefined : query,
    headers: { "meridian-context": context, "if-match": ifMatch, "if-none-match": ifAbsent ? "*" : undefined, "idempotency-key": writeId() },
    body: value === DELETE ? undefined : bytes(value),
    write: isConditional ? "command" : "plain",
  };
  try {
    return await scope.call(request, ({ status }) => {
      if (status === 204) return true;
      throw new MeridianError("bad_response", `a write was answered with HTTP ${status}`, { effect: "unknown" });
    });
  } catch (error) {
    if (hasReason(error, "condition_failed")) return false;
    throw error;
  }
}

export async function update<T extends Update>(
  scope: Scope,
  key: Data,
  change: (siblings: Uint8Array[]) => T | Promise<T>,
): Promise<T> {
  const deadline = performance.now() + scope.transport.timeoutMs;
  for (let pause = PAUSE_MS; ; pause = Math.min(2 * pause, MAX_PAUSE_MS)) {
    const read = await scope.call({ method: "GET", path: scope.keyPath("kv", key) }, versioned);
    const result = await change(read.values.map((it) => it.data));
    if (await replace(scope, key, read, result)) return result;
    const jittered = Math.random() * pause;
    if (performance.now() + jittered >= deadline) {
      throw new MeridianError("conflict", "other writers kept changing the key", { retryable: true });
    }
    await sleep(jittered);
  }
}

async function replace(scope: Scope, key: Data, { values, etags }: Versioned, value: Update): Promise<boolean> {
  if (value === KEEP) return true;
  if (values.length === 0) return value === DELETE || write(scope, key, value, { ifAbsent: true });
  const ifMatch = etags.join(",");
  if (values.length === 1) {
    try {
      return await write(scope, key, value, { ifMatch, query: { ttl: "keep" } });
    } catch (error) {
      // A merge function can show several stored values as one.
      if (!hasReason(error, "siblings")) throw error;
    }
  }
  const expires = Math.max(...values.map((it) => it.expiresMs ?? Infinity));
  return write(scope, key, value, { ifMatch, query: Number.isSafeInteger(expires) ? { expires } : { ttl: "never" } });
}
