// Version 1 of the module interface. Each merge runs in a new instance, so nothing is freed.

import { merge as mergeValues, samples as sampleValues } from "../assembly/merge";
import { reject, rejection } from "./error";
import { Json } from "./json";
import { LOG_BYTES, startLog } from "./log";
import { parse } from "./parse";

const REJECTED: i64 = -1;

export function meridian_abi(): i32 {
  return 1;
}

export function alloc(length: i32): usize {
  return heap.alloc(length);
}

export function merge(input: usize, length: i32): i64 {
  const siblings = new Array<string>();
  let next = input + 4;
  for (let left = load<u32>(input); left > 0; left--) {
    const size = load<u32>(next);
    siblings.push(decode(next + 4, size));
    next += 4 + size;
  }
  const merged = run(mergeValues, siblings);
  return rejection() === null ? packText(merged) : REJECTED;
}

export function samples(): i64 {
  let size = 4;
  for (let i = 0; i < sampleValues.length; i++) size += 4 + String.UTF8.byteLength(sampleValues[i]);
  const list = heap.alloc(size);
  store<u32>(list, sampleValues.length);
  let next = list + 4;
  for (let i = 0; i < sampleValues.length; i++) {
    const bytes = String.UTF8.encode(sampleValues[i]);
    store<u32>(next, bytes.byteLength);
    memory.copy(next + 4, changetype<usize>(bytes), bytes.byteLength);
    next += 4 + bytes.byteLength;
  }
  return pack(list, size);
}

export function meridian_error(): i64 {
  const reason = rejection();
  return packText(reason === null ? "" : reason);
}

export function meridian_log(): i64 {
  return pack(startLog(), LOG_BYTES);
}

// Replaces the `abort` import, which a module may not have.
function recordAbort(message: string | null, file: string | null, line: u32, column: u32): void {
  const place = file === null ? "" : ` at ${file}:${line}:${column}`;
  reject((message === null ? "aborted" : message) + place);
  unreachable();
}

// The user's function takes and returns either `string` or `Json`.
function run<F>(userMerge: F, siblings: string[]): string {
  if (rejection() !== null) return "";
  if (isString<returnof<F>>()) {
    return userMerge(siblings);
  } else {
    const values = siblings.map<Json>((sibling: string) => parse(sibling));
    return rejection() === null ? userMerge(values).toString() : "";
  }
}

// Decoding replaces invalid bytes, which would change the stored data.
function decode(start: usize, size: u32): string {
  const text = String.UTF8.decodeUnsafe(start, size);
  // Only ASCII has one character per byte.
  if (text.length == size) return text;
  const again = String.UTF8.encode(text);
  if (again.byteLength != size || memory.compare(changetype<usize>(again), start, size) != 0) {
    reject("a sibling is not UTF-8");
  }
  return text;
}

function packText(text: string): i64 {
  const bytes = String.UTF8.encode(text);
  return pack(changetype<usize>(bytes), bytes.byteLength);
}

function pack(start: usize, length: i32): i64 {
  return ((start as i64) << 32) | length;
}
