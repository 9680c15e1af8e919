// Keys and items with siblings, a failing merge or discarded values. See docs/conflicts.md.

import { base64 } from "@scure/base";
import type { Schemas } from "./encoding.js";
import { json, post } from "./request.js";
import type { Scope } from "./scope.js";

/** One of the competing writes. */
export interface ConflictVersion {
  number: number;
  /** The version that a read returns with this value. Unlike the number, it is stable. */
  name?: string;
  datacenter: string;
  writtenMs: number | undefined;
  /** Undefined for a delete. At most the first 64 KiB. */
  value: Uint8Array | undefined;
  size: number;
  /** From the first version, for people. */
  difference: string;
}

export interface Conflict {
  id: string;
  key: Uint8Array;
  sortKey: Uint8Array | undefined;
  /** `siblings`, `merge_failed`, or `discarded` with the current version first. */
  kind: string;
  /** Why the merge failed. */
  reason: string;
  versions: ConflictVersion[];
}

/** Any page can be empty. The counts are estimates since the nodes started. */
export interface ConflictPage {
  conflicts: Conflict[];
  next: string | undefined;
  concurrentWrites: number;
  discardedWrites: number;
  /** The nodes that did not answer. */
  unreachable: string[];
}

const decode = (text?: string | null): Uint8Array | undefined => (typeof text === "string" ? base64.decode(text) : undefined);

function toVersion(it: Schemas["v1.ConflictVersion"]): ConflictVersion {
  const { number = 0, datacenter = "", value_bytes: size = 0, difference = "" } = it;
  return { number, name: it.name || undefined, datacenter, writtenMs: it.written_ms ?? undefined, value: decode(it.value_base64), size, difference };
}

function toConflict(it: Schemas["v1.Conflict"]): Conflict {
  const { id = "", key_base64: key = "", kind = "", reason = "", versions = [] } = it;
  return { id, key: base64.decode(key), sortKey: decode(it.sort_key_base64), kind, reason, versions: versions.map(toVersion) };
}

export async function listConflicts({ name: table, consistency, transport }: Scope, cursor?: string): Promise<ConflictPage> {
  const request = post<"v1.ListConflictsRequest">("conflicts/list", { table, consistency, cursor });
  const page = await transport.call(request, json<"v1.ListConflictsResponse">);
  const { conflicts = [], concurrent_writes: concurrentWrites = 0, discarded_writes: discardedWrites = 0, unreachable = [] } = page;
  return { conflicts: conflicts.map(toConflict), next: page.next ?? undefined, concurrentWrites, discardedWrites, unreachable };
}

export async function resolveConflict({ name: table, consistency, transport }: Scope, id: string, keep: number[]): Promise<void> {
  const request = post<"v1.ResolveConflictRequest">("conflicts/resolve", { table, consistency, id, keep });
  await transport.call({ ...request, write: "once" }, json<"v1.ResolveConflictResponse">);
}
