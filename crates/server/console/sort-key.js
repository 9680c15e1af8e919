// Sort keys as the user types and reads them. Tuples have the encoding of the SDKs.

import { describeBytes, hex, utf8 } from "./format.js";

/** An example of each notation. @type {Record<string, string>} */
export const NOTATIONS = { text: "any text", tuple: '"ann", 42, 2026-01-31T12:00:00Z', hex: "00ff" };

const [BYTES, TEXT, ZERO, DOUBLE, FALSE, TRUE] = [0x01, 0x02, 0x14, 0x21, 0x26, 0x27];

/** @param {Uint8Array} bytes */
export const toHex = (bytes) => Array.from(bytes, hex).join("");

/** @param {string} text */
function fromHex(text) {
  if (!/^([0-9a-f]{2})*$/i.test(text)) throw new Error(`${text} is not a sequence of hexadecimal bytes.`);
  return (text.match(/../g) ?? []).map((pair) => parseInt(pair, 16));
}

/** @param {number} tag @param {Iterable<number>} bytes */
const escaped = (tag, bytes) => [tag, ...[...bytes].flatMap((byte) => (byte === 0 ? [0, 0xff] : byte)), 0];

/** Converts between a double's bytes and their sortable form. @param {Uint8Array} bytes @param {boolean} isNegative */
const flipped = (bytes, isNegative) => bytes.map((byte, at) => byte ^ (isNegative ? 0xff : at === 0 ? 0x80 : 0));

/** @param {bigint} value */
function encodeInteger(value) {
  const digits = [];
  for (let rest = value < 0n ? -value : value; rest > 0n; rest >>= 8n) digits.unshift(Number(rest & 0xffn));
  if (digits.length > 8) throw new Error(`${value} has more than 64 bits.`);
  return value < 0n ? [ZERO - digits.length, ...digits.map((byte) => byte ^ 0xff)] : [ZERO + digits.length, ...digits];
}

/** @param {string} part */
function encodePart(part) {
  if (part.startsWith('"')) return escaped(TEXT, utf8(JSON.parse(part)));
  if (part.startsWith("0x")) return escaped(BYTES, fromHex(part.slice(2)));
  if (part === "true" || part === "false") return [part === "true" ? TRUE : FALSE];
  if (/^-?\d+$/.test(part)) return encodeInteger(BigInt(part));
  const time = /^\d{4}-.*T.*(Z|[+-]\d\d:\d\d)$/.test(part) ? Date.parse(part) : NaN;
  if (!Number.isNaN(time)) return encodeInteger(BigInt(time));
  if (Number.isNaN(Number(part))) throw new Error(`${part} is not quoted text, a number, a boolean or a time with its zone.`);
  const bytes = new Uint8Array(8);
  new DataView(bytes.buffer).setFloat64(0, Number(part));
  return [DOUBLE, ...flipped(bytes, bytes[0] >= 0x80)];
}

/** Throws an error whose message is meant for the user. @param {string} text @param {string} notation */
export function parseSortKey(text, notation) {
  if (notation === "text") return utf8(text);
  if (notation === "hex") return Uint8Array.from(fromHex(text.replaceAll(" ", "")));
  const parts = [...text.matchAll(/\s*("(?:[^"\\]|\\.)*"|[^\s,"]+)\s*(?:,|$)/gy)];
  if (parts.map((it) => it[0]).join("") !== text) throw new Error(`Write a tuple like this: ${NOTATIONS.tuple}`);
  return Uint8Array.from(parts.flatMap((it) => encodePart(it[1])));
}

/** The part that `body` starts with, and its size. @param {number} tag @param {Uint8Array} body @returns {[string, number] | undefined} */
function decodePart(tag, body) {
  if (tag === FALSE || tag === TRUE) return [String(tag === TRUE), 0];
  if (tag === BYTES || tag === TEXT) {
    const end = body.findIndex((byte, at) => byte === 0 && body[at + 1] !== 0xff);
    if (end < 0) return undefined;
    const bytes = body.subarray(0, end).filter((_, at) => body[at - 1] !== 0);
    if (tag === BYTES) return [`0x${toHex(bytes)}`, end + 1];
    return isText(bytes) ? [JSON.stringify(describeBytes(bytes, bytes.length).text), end + 1] : undefined;
  }
  if (tag === DOUBLE && body.length >= 8) {
    const value = new DataView(flipped(body.subarray(0, 8), body[0] < 0x80).buffer).getFloat64(0);
    return [(Object.is(value, -0) ? "-0" : String(value)).replace(/^-?\d+$/, "$&.0"), 8];
  }
  const size = Math.abs(tag - ZERO);
  if (size > Math.min(body.length, 8)) return undefined;
  const digits = BigInt(`0x0${toHex(body.subarray(0, size))}`);
  return [String(tag < ZERO ? digits - (1n << BigInt(8 * size)) + 1n : digits), size];
}

/** @param {Uint8Array} bytes */
const isText = (bytes) => bytes.length === 0 || describeBytes(bytes, bytes.length).remark === "";

/** The parts in the notation that `parseSortKey` reads, or undefined if the key is not a tuple. @param {Uint8Array} key */
export function tupleParts(key) {
  const parts = [];
  for (let at = 0; at < key.length; ) {
    const found = decodePart(key[at], key.subarray(at + 1));
    if (!found) return undefined;
    parts.push(found[0]);
    at += 1 + found[1];
  }
  return parts;
}

/** A table does not record how its sort keys were encoded. @param {Uint8Array[]} keys */
export function guessNotation(keys) {
  const isPrintable = keys.every((key) => isText(key) && key.every((byte) => byte >= 0x20));
  if (!isPrintable && keys.every(tupleParts)) return "tuple";
  return keys.every(isText) ? "text" : "hex";
}
