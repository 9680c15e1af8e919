// Runs before a merge function, and converts between JSON texts and its values.
//
// An answer starts with a letter: `V` for a value, `R` for a rejection, `C` for a crash and `B` for
// a result that is not JSON. Changes here change the fuel that registered functions use.

/** @param {(text: string) => void} log */
(log) => {
  const { parse, rawJSON, stringify } = JSON;
  const { keys, getPrototypeOf, prototype: PLAIN } = Object;
  const { isArray } = Array;
  const { abs } = Math;
  const MAX_EXACT = Number.MAX_SAFE_INTEGER;
  const MISTAKES = [TypeError, RangeError, ReferenceError, SyntaxError, URIError, InternalError];

  /** A failure of the conversion, with its answer. */
  class Refusal {
    /** @param {string} answer */
    constructor(answer) {
      this.answer = answer;
    }
  }

  /** @type {{merge: (siblings: unknown[]) => unknown, bigint?: unknown, samples?: unknown}} */
  let exported;
  /** @type {Set<number> | null} The numbers beyond 2^53 in the siblings. `null` allows all. */
  let largeNumbers = null;

  /** Unlike an assignment, it also sets `__proto__`. @type {(object: object, key: string, value: unknown) => void} */
  const define = (object, key, value) =>
    Object.defineProperty(object, key, { value, writable: true, enumerable: true, configurable: true });

  /** @param {string} number @returns {string} Its significant digits. */
  const digits = (number) => number.replace(/e.*|\D/gi, "").replace(/^0+|0+$/g, "");

  /** @param {number} value @param {string} source @returns {number | bigint} */
  function readLarge(value, source) {
    if (/^-?\d+$/.test(source)) {
      if (exported.bigint === true) return BigInt(source);
      const remedy = "add `export const bigint = true` to receive it as a BigInt";
      throw new RangeError(`${source.slice(0, 40)} is beyond 2^53; ${remedy}`);
    }
    const written = digits(source);
    const isExact = (/** @type {number=} */ places) => digits(value.toExponential(places)) === written;
    if (!isExact() && !(written.length <= 100 && isExact(written.length - 1))) {
      throw new RangeError(`${source.slice(0, 40)} would be rounded`);
    }
    largeNumbers.add(value);
    return value;
  }

  /**
   * Copies a value with sorted keys, and refuses what `JSON.stringify` would lose silently.
   * @param {any} value
   * @param {(number: number | bigint) => unknown} convertLarge
   */
  function canonical(value, convertLarge) {
    if (typeof value !== "object") {
      // Adding 0 turns -0 into 0.
      if (typeof value === "number" && value <= MAX_EXACT && value >= -MAX_EXACT) return value + 0;
      if (typeof value === "string" || typeof value === "boolean") return value;
      if (typeof value === "number" || typeof value === "bigint") return convertLarge(value);
      throw new Refusal(`B${typeof value} is not a JSON value`);
    }
    if (value === null) return value;
    if (isArray(value)) {
      const copy = [...value];
      for (let at = copy.length - 1; at >= 0; at--) {
        if (typeof copy[at] !== "string") copy[at] = canonical(copy[at], convertLarge);
      }
      return copy;
    }
    if (typeof value.toJSON === "function") return canonical(value.toJSON(), convertLarge);
    if (getPrototypeOf(value) !== PLAIN) {
      const kind = PLAIN.toString.call(value).slice(8, -1);
      if (kind !== "Object") throw new Refusal(`Ba ${kind} is not a JSON value`);
    }
    const copy = {};
    for (const key of keys(value).sort()) {
      const field = value[key];
      if (field === undefined) continue;
      if (key === "__proto__") define(copy, key, canonical(field, convertLarge));
      else copy[key] = canonical(field, convertLarge);
    }
    return copy;
  }

  /** @param {string} text @param {number} index @returns {unknown} */
  function read(text, index) {
    try {
      let hasLarge = false;
      const value = canonical(parse(text), () => (hasLarge = true));
      if (!hasLarge) return value;
      // Only a reviver sees how a number was written, but it is slow.
      const exact = parse(text, (_, it, { source }) =>
        typeof it === "number" && abs(it) > MAX_EXACT ? readLarge(it, source) : it,
      );
      return canonical(exact, (number) => number);
    } catch (error) {
      const kind = error instanceof SyntaxError ? "not JSON: " : "";
      throw new Refusal(`Rsibling ${index + 1}: ${kind}${error.message}`);
    }
  }

  /** @param {number | bigint} value @returns {object} */
  function writeLarge(value) {
    if (typeof value === "bigint") return rawJSON(`${value}`);
    if (!Number.isFinite(value)) throw new Refusal(`B${value} is not a JSON number`);
    // With an exponent, it is read as a number again.
    if (largeNumbers?.has(value) ?? true) return rawJSON(value.toExponential());
    throw new Refusal(`Rthe result ${value} is beyond 2^53 and may be rounded; compute it as a BigInt`);
  }

  /** @param {unknown} value @returns {string} */
  const write = (value) => stringify(canonical(value, writeLarge));

  /** Formats a value for the log. */
  function show(/** @type {unknown} */ value) {
    if (typeof value !== "object" || value === null || value instanceof Error) return String(value);
    const plain = (/** @type {string} */ _, /** @type {unknown} */ it) =>
      typeof it === "bigint" ? `${it}n` : it instanceof Map || it instanceof Set ? [...it] : it;
    try {
      return stringify(value, plain);
    } catch {
      return "[circular]";
    }
  }

  /** Copies plain data, and keeps shared and circular references. */
  function clone(/** @type {any} */ value, /** @type {Map<object, object>} */ copies) {
    if (typeof value !== "object" || value === null) return value;
    if (value instanceof Date) return new Date(value);
    if (copies.has(value)) return copies.get(value);
    const copy = value instanceof Map ? new Map() : value instanceof Set ? new Set() : isArray(value) ? [] : {};
    copies.set(value, copy);
    if (copy instanceof Map) value.forEach((it, key) => copy.set(clone(key, copies), clone(it, copies)));
    else if (copy instanceof Set) value.forEach((it) => copy.add(clone(it, copies)));
    else if (!isArray(value) && PLAIN.toString.call(value) !== "[object Object]") {
      throw new TypeError("structuredClone copies only plain objects, arrays, maps, sets and dates");
    }
    for (const key of keys(value)) define(copy, key, clone(value[key], copies));
    return copy;
  }

  const print = (/** @type {unknown[]} */ ...values) => log(`${values.map(show).join(" ")}\n`);
  globalThis.console = { assert: (holds, ...values) => void (holds || print("Assertion failed:", ...values)) };
  for (const name of "log info warn error debug trace dir table group".split(" ")) console[name] = print;
  for (const name of "count groupEnd time timeEnd".split(" ")) console[name] = () => {};
  globalThis.structuredClone = (value) => clone(value, new Map());
  Math.random = () => {
    throw new TypeError("a merge function has no randomness");
  };
  const inexact =
    "acos acosh asin asinh atan atan2 atanh cbrt cos cosh exp expm1 hypot log log10 log1p log2 sin sinh tan tanh";
  for (const name of inexact.split(" ")) {
    Math[name] = () => {
      throw new TypeError(`Math.${name} is not available, because its result differs between machines`);
    };
  }

  return {
    /** Answers with a line of the exported names, and a line for each sample. */
    load(/** @type {typeof exported} */ module) {
      exported = module;
      const { merge, samples = [] } = module;
      if (typeof merge !== "function") {
        return "Cthe file does not export a function `merge`; write `export function merge(siblings)`";
      }
      if (!isArray(samples)) return "Cthe export `samples` is not an array";
      return `V${[keys(module).join(" ").replaceAll("\n", " "), ...Array.from(samples, write)].join("\n")}`;
    },

    merge(/** @type {string[]} */ texts) {
      largeNumbers = new Set();
      return `V${write((0, exported.merge)(texts.map(read)))}`;
    },

    explain(/** @type {{error: any, stack: unknown}} */ { error, stack }) {
      if (error instanceof Refusal) return error.answer;
      const isMistake = MISTAKES.some((kind) => error instanceof kind);
      let message = error instanceof Error && !isMistake ? error.message : show(error);
      if (/^ReferenceError: (module|exports|require) is not defined/.test(message)) {
        message += "; use `export` instead of CommonJS, and bundle any packages";
      }
      const place = /merge\.js:(\d+):(\d+)/.exec(`${error?.stack}${stack}`);
      return `${isMistake ? "C" : "R"}${message.slice(0, 200)}${place ? ` (line ${place[1]}, column ${place[2]})` : ""}`;
    },
  };
};
