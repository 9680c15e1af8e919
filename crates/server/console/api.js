// Requests to the node that served the page, the login, and polling.

import { redraw } from "./dom.js";
import { hex, toBase64, utf8 } from "./format.js";

/** Longer than the node's default timeout, so that the node's own error arrives first. */
const TIMEOUT_MS = 8_000;

/** Longer than any timeout that a node allows: only the node can tell whether a change was applied. */
const CHANGE_TIMEOUT_MS = 125_000;

let answeredAt = 0;

export const connection = {
  /** Credentials stay in memory: no cookie or storage holds them. */
  authorization: "",
  needsLogin: false,
  /** When the node stopped answering, or 0. */
  lostAt: 0,
};

/** @param {string} user empty for a token or the single password @param {string} secret */
export function setCredentials(user, secret) {
  connection.authorization = `Basic ${toBase64(utf8(`${user || "default"}:${secret}`))}`;
}

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/**
 * @typedef {object} Options
 * @property {string} [method]
 * @property {unknown} [json] a body, which makes the request a POST
 * @property {Uint8Array<ArrayBuffer>} [body]
 * @property {string} [context] a causal context
 * @property {string} [via] the node of a development cluster to relay to
 * @property {boolean} [changes] whether the request changes anything
 * @property {boolean} [once] adds a write ID, because a browser may resend a request by itself
 * @property {boolean} [exact] returns numbers as their digits, which can exceed a double
 * @property {(message: string) => unknown} [onMergeFault] hears that the table's merge function failed on this read
 */

/** `crypto.randomUUID` is missing on a page without TLS. */
const writeId = () => [4, 2, 2, 2, 6].map((size) => Array.from(crypto.getRandomValues(new Uint8Array(size)), hex).join("")).join("-");

/** @param {string} json */
const quoteNumbers = (json) => json.replace(/"(?:[^"\\]|\\.)*"|(-?\d[\d.e+-]*)/g, (token, digits) => (digits ? `"${digits}"` : token));

/** @param {string} header the value of `Meridian-Merge-Fault` */
function describeMergeFault(header) {
  const parts = new URLSearchParams(header.replaceAll("+", "%2B").replaceAll("&", "%26").replaceAll("; ", "&"));
  return `The merge function ${parts.get("function")} failed: ${parts.get("reason")}`;
}

/**
 * Returns the JSON response, or throws an error whose message is meant for the user.
 * @param {string} path relative to the page, so that a proxy can add a prefix
 * @param {Options} [options] @returns {Promise<any>}
 */
export async function request(path, { method, json, body, context, via, changes, once, exact, onMergeFault } = {}) {
  const headers = new Headers({ Accept: "application/json", "X-Requested-With": "console" });
  if (connection.authorization) headers.set("Authorization", connection.authorization);
  if (context) headers.set("Meridian-Context", context);
  if (once) headers.set("Idempotency-Key", writeId());
  const url = via ? path.replace("v1/", `v1/dev/nodes/${encodeURIComponent(via)}/`) : path;
  const sentAt = performance.now();
  let response, reply;
  try {
    response = await fetch(url, {
      method: method ?? (json ? "POST" : "GET"),
      body: json ? JSON.stringify(json) : body,
      headers,
      cache: "no-store",
      signal: AbortSignal.timeout(changes ? CHANGE_TIMEOUT_MS : TIMEOUT_MS),
    });
    // A proxy's error page fails to parse, and so counts as no answer.
    const text = response.status === 204 ? "null" : await response.text();
    reply = JSON.parse(exact ? quoteNumbers(text) : text);
  } catch (cause) {
    // One slow request does not make a node unreachable while it answers others.
    if (answeredAt <= sentAt) connection.lostAt ||= Date.now();
    throw new Error(`The node did not answer${changes ? "; the change may still be applied" : ""}.`, { cause });
  }
  [connection.lostAt, answeredAt] = [0, performance.now()];
  if (response.status === 401 && !via) connection.needsLogin = true;
  const mergeFault = response.headers.get("Meridian-Merge-Fault");
  if (mergeFault) onMergeFault?.(describeMergeFault(mergeFault));
  // A refused write comes with status 409, and a failed check of `/health` with 503.
  if (response.ok || reply.applied === false || (path === "health" && !reply.detail)) return reply;
  throw new Error(reply.detail ?? `HTTP ${response.status}`);
}

/**
 * The latest result of a repeated request. It has at most one request in flight.
 * @template T
 */
export class Poll {
  /** @type {T | undefined} */
  value;
  error = "";
  #due = 0;
  #running = Promise.resolve();
  #waiting = 0;
  #every;
  #load;

  /** @param {number} every milliseconds between requests @param {() => Promise<T>} load */
  constructor(every, load) {
    this.#every = every;
    this.#load = load;
  }

  /** Starts a request if one is due. */
  tick() {
    if (this.#waiting === 0 && performance.now() >= this.#due) void this.refresh();
  }

  /** Loads a value that is newer than this call. */
  refresh() {
    this.#waiting += 1;
    this.#running = this.#running.then(async () => {
      const started = performance.now();
      try {
        this.value = await this.#load();
        this.error = "";
      } catch (error) {
        this.error = messageOf(error);
      }
      this.#due = started + (this.error ? Math.min(this.#every, 5_000) : this.#every);
      this.#waiting -= 1;
      redraw();
    });
    return this.#running;
  }
}

/** The progress and error of something that the user started. */
export class Task {
  /** What is running, or an empty string. */
  running = "";
  error = "";

  /** Does nothing while an earlier run lasts. @param {string} what @param {() => Promise<unknown>} work */
  async run(what, work) {
    if (this.running) return;
    [this.running, this.error] = [what, ""];
    try {
      await work();
    } catch (error) {
      this.error = messageOf(error);
    }
    this.running = "";
    redraw();
  }
}
