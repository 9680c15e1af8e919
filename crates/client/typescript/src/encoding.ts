// Keys, values and numbers in URLs and JSON.

import { base64 } from "@scure/base";
import type { components } from "./openapi.js";

/** The JSON bodies of the REST API. */
export type Schemas = components["schemas"];

/** A key or a value. Text is stored as UTF-8. */
export type Data = string | Uint8Array;

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** Decodes UTF-8. Throws a `TypeError` for other bytes. */
export function text(data: Uint8Array): string {
  return decoder.decode(data);
}

function wellFormed(data: string): string {
  // Encoding would replace the surrogate, so that different keys became the same.
  if (/\p{Surrogate}/u.test(data)) throw new TypeError("the string has a lone surrogate");
  return data;
}

/** A call of `TextEncoder` costs more than a loop over a short text. */
function shortAscii(data: string): Uint8Array<ArrayBuffer> | undefined {
  if (data.length > 256) return undefined;
  const encoded = new Uint8Array(data.length);
  for (let at = 0; at < data.length; at++) {
    const code = data.charCodeAt(at);
    if (code >= 0x80) return undefined;
    encoded[at] = code;
  }
  return encoded;
}

/** Returns a copy, so that a retry is unaffected by later changes to the caller's array. */
export function bytes(data: Data): Uint8Array<ArrayBuffer> {
  if (typeof data === "string") return shortAscii(data) ?? encoder.encode(wellFormed(data));
  if (data instanceof Uint8Array) return new Uint8Array(data);
  throw new TypeError(`expected a string or Uint8Array, not ${typeof data}`);
}

export function toJson(data: Data): Schemas["Bytes"] {
  return typeof data === "string" ? wellFormed(data) : { base64: base64.encode(bytes(data)) };
}

export function fromJson(data: Schemas["Bytes"]): Uint8Array {
  return typeof data === "string" ? encoder.encode(data) : base64.decode(data.base64);
}

export function percentEncode(data: Data): string {
  if (typeof data === "string") return encodeURIComponent(wellFormed(data));
  return Array.from(bytes(data), (byte) =>
    byte < 0x80 ? encodeURIComponent(String.fromCharCode(byte)) : `%${byte.toString(16)}`,
  ).join("");
}

/** `fetch` removes the segments `.` and `..` from a path, even if they are percent-encoded. */
export function isDotSegment(key: Data): boolean {
  if (typeof key === "string") return key === "." || key === "..";
  return !(key.length > 2) && [".", ".."].includes(percentEncode(key));
}

export function keySegment(key: Data): string {
  if (isDotSegment(key)) throw new RangeError('the keys "." and ".." cannot be used in this call');
  if (key.length === 0) throw new RangeError("the key is empty");
  return percentEncode(key);
}

export function splitName(name: string): [keyspace: string, table: string] {
  const [, keyspace, table] = /^([a-z0-9_-]{1,48})\.([a-z0-9_-]{1,48})$/.exec(name) ?? [];
  if (!keyspace || !table) throw new RangeError(`invalid table name "${name}"; use keyspace.table, of a-z, 0-9, _ and -`);
  return [keyspace, table];
}

export function positive(name: string, value: number): number {
  if (!Number.isSafeInteger(value) || value < 1) throw new RangeError(`${name} must be a positive integer`);
  return value;
}

export function int64(value: number | bigint): number | bigint {
  if (typeof value === "bigint" ? BigInt.asIntN(64, value) === value : Number.isSafeInteger(value)) return value;
  throw new RangeError(`${value} is neither a safe integer nor a bigint of 64 bits`);
}
