// Encodes sort keys so that their bytes have the order of their values, in the format of the
// FoundationDB tuple layer. Types do not interleave, so keep to one type in each position.

import { bytes, text } from "./encoding.js";

/** A floating-point part. A plain number must be an integer, because 2 would sort before 1.5. */
export interface Float {
  float: number;
}

export type SortKeyPart = string | Uint8Array | number | bigint | boolean | Date | Float;

/** Text and bytes are stored as they are. Any other single value is a tuple of one. */
export type SortKey = SortKeyPart | readonly SortKeyPart[];

type Decoded = Exclude<SortKeyPart, Date>;

const [BYTES, TEXT, ZERO, DOUBLE, FALSE, TRUE] = [0x01, 0x02, 0x14, 0x21, 0x26, 0x27];

/** The stored bytes of a sort key. A time becomes its Unix milliseconds. */
export function encodeSortKey(key: SortKey): Uint8Array {
  if (typeof key === "string" || key instanceof Uint8Array) return bytes(key);
  return Uint8Array.from([key].flat().flatMap(encodePart));
}

/**
 * The parts of an encoded tuple. A time is a number, and an integer is a bigint only if a number
 * cannot hold it. Throws a `TypeError` for other bytes.
 */
export function decodeSortKey(key: Uint8Array): Decoded[] {
  const [data, parts] = [bytes(key), [] as Decoded[]];
  for (let at = 0; at < data.length; ) {
    const [part, size] = decodePart(data[at]!, data.subarray(at + 1));
    parts.push(part);
    at += 1 + size;
  }
  return parts;
}

function encodePart(part: SortKeyPart): number[] {
  if (typeof part === "string" || part instanceof Uint8Array) {
    return [typeof part === "string" ? TEXT : BYTES, ...[...bytes(part)].flatMap((byte) => (byte === 0 ? [0, 0xff] : byte)), 0];
  }
  if (typeof part === "boolean") return [part ? TRUE : FALSE];
  if (typeof part === "bigint") return encodeInteger(part);
  if (typeof part === "number" || part instanceof Date) {
    if (Number.isSafeInteger(Number(part))) return encodeInteger(BigInt(Number(part)));
    throw new RangeError(`${String(part)} is not a safe integer or a time; use a bigint or { float }`);
  }
  if (typeof part?.float !== "number") throw new TypeError("a sort key consists of text, bytes, numbers, booleans and times");
  if (Number.isNaN(part.float)) throw new RangeError("a sort key cannot contain NaN");
  const data = new Uint8Array(8);
  new DataView(data.buffer).setFloat64(0, part.float);
  return [DOUBLE, ...flipped(data, data[0]! >= 0x80)];
}

function encodeInteger(value: bigint): number[] {
  const digits: number[] = [];
  for (let rest = value < 0n ? -value : value; rest > 0n; rest >>= 8n) digits.unshift(Number(rest & 0xffn));
  if (digits.length > 8) throw new RangeError("an integer in a sort key has at most 64 bits");
  return value < 0n ? [ZERO - digits.length, ...digits.map((byte) => byte ^ 0xff)] : [ZERO + digits.length, ...digits];
}

/** Converts between a double's bytes and their sortable form. */
function flipped(data: Uint8Array, isNegative: boolean): Uint8Array {
  return data.map((byte, at) => byte ^ (isNegative ? 0xff : at === 0 ? 0x80 : 0));
}

/** The part at the start of `body`, and the number of bytes that it takes there. */
function decodePart(tag: number, body: Uint8Array): [Decoded, number] {
  if (tag === FALSE || tag === TRUE) return [tag === TRUE, 0];
  const end = tag === BYTES || tag === TEXT ? body.findIndex((byte, at) => byte === 0 && body[at + 1] !== 0xff) : -1;
  if (end >= 0) {
    const data = body.subarray(0, end).filter((_, at) => body[at - 1] !== 0);
    return [tag === TEXT ? text(data) : data, end + 1];
  }
  if (tag === DOUBLE && body.length >= 8) {
    return [{ float: new DataView(flipped(body.subarray(0, 8), body[0]! < 0x80).buffer).getFloat64(0) }, 8];
  }
  const size = Math.abs(tag - ZERO);
  if (size > Math.min(body.length, 8)) throw new TypeError("the sort key is not an encoded tuple");
  const digits = body.subarray(0, size).reduce((sum, byte) => (sum << 8n) | BigInt(byte), 0n);
  const value = tag < ZERO ? digits - (1n << BigInt(8 * size)) + 1n : digits;
  return [Number.isSafeInteger(Number(value)) ? Number(value) : value, size];
}
