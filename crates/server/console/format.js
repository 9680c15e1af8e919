// Numbers and bytes as text.

const precise = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const compact = new Intl.NumberFormat("en", { maximumSignificantDigits: 3, notation: "compact" });

/** @param {number} n */
export const number = (n) => compact.format(n);

/** @param {number} n @param {string} noun */
export const count = (n, noun) => `${n.toLocaleString("en")} ${noun}${n === 1 ? "" : "s"}`;

/** @param {number} share */
export const percent = (share) => `${precise.format(share * 100)}%`;

/** @param {number} n @param {[number, string][]} units in ascending order */
function scaled(n, units) {
  const [factor, unit] = units.findLast(([factor]) => n >= factor) ?? units[0];
  return `${precise.format(n / factor)} ${unit}`;
}

/** @param {number} bytes */
export const size = (bytes) => scaled(bytes, [[1, "B"], [1e3, "kB"], [1e6, "MB"], [1e9, "GB"], [1e12, "TB"]]);

/** @param {number} ms */
export const duration = (ms) =>
  ms === 0 ? "0 ms" : scaled(ms, [[1e-3, "µs"], [1, "ms"], [1e3, "s"], [6e4, "min"], [36e5, "h"], [864e5, "d"]]);

/** @param {number} ms Unix milliseconds */
export const clock = (ms) => new Date(ms).toLocaleTimeString("en-GB");

/** @param {string} text */
export const utf8 = (text) => new TextEncoder().encode(text);

/** @param {JsonBytes} json */
export function toBytes(json) {
  if (typeof json === "string") return utf8(json);
  const binary = atob(json.base64);
  return new Uint8Array(binary.length).map((_, at) => binary.charCodeAt(at));
}

/** @param {Uint8Array} key */
export const toBase64 = (key) => btoa(Array.from(key, (byte) => String.fromCharCode(byte)).join(""));

/** @param {number} byte */
export const hex = (byte) => byte.toString(16).padStart(2, "0");

/** @param {Uint8Array} key */
export function percentEncode(key) {
  const encode = (/** @type {number} */ byte) => {
    const char = String.fromCharCode(byte);
    return /[\w.~-]/.test(char) ? char : `%${hex(byte)}`;
  };
  return Array.from(key, encode).join("");
}

/** Reverses `percentEncode`. Unlike `decodeURIComponent`, it accepts any bytes. @param {string} text */
export function percentDecode(text) {
  const parts = text.split(/%([0-9a-f]{2})/i);
  return Uint8Array.from(parts.flatMap((part, at) => (at % 2 ? [parseInt(part, 16)] : [...utf8(part)])));
}

/** @param {Uint8Array} start the first bytes of a value @param {number} total the value's size */
export function describeBytes(start, total) {
  const cut = start.length < total;
  if (total === 0) return { text: "", remark: "empty" };
  try {
    // In streaming mode, a character that the cut has split is not an error.
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(start, { stream: cut });
    return { text, remark: cut ? `… ${size(total)}` : "" };
  } catch {
    return { text: Array.from(start, hex).join(" "), remark: `${cut ? "… " : ""}binary, ${size(total)}` };
  }
}

/** @template T @param {T[]} items @param {(item: T) => string} keyOf */
export function groupBy(items, keyOf) {
  /** @type {Map<string, T[]>} */
  const groups = new Map();
  for (const item of items) groups.set(keyOf(item), [...(groups.get(keyOf(item)) ?? []), item]);
  return groups;
}

/** @template T @param {T[]} items @param {(item: T) => number} of */
export const sum = (items, of) => items.reduce((total, item) => total + of(item), 0);

/** @template T @param {T[]} items @param {(item: T) => number} of */
export const max = (items, of) => items.reduce((most, item) => Math.max(most, of(item)), 0);

/** Orders `node-2` before `node-10`. */
export const naturalOrder = new Intl.Collator("en", { numeric: true }).compare;
