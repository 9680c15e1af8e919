// Keeps a Yjs document in sync with a key of a `merge:yjs` table, over REST.

import { setTimeout as sleep } from "node:timers/promises";
import { EventSourceParserStream } from "eventsource-parser/stream";
import * as Y from "yjs";

const RETRY_MS = 1000;
const CURSOR_EXPIRED = 410;

/**
 * Like `fetch`, but throws on an error status.
 * @param {string} url
 * @param {RequestInit} options
 */
export async function request(url, options) {
  const response = await fetch(url, options);
  if (!response.ok) throw new Error(`${url}: ${await response.text()}`);
  return response;
}

/**
 * Sends local edits and applies those of other editors, until `signal` aborts.
 * @param {Y.Doc} doc
 * @param {string} node The URL of a node in the editor's datacenter.
 * @param {string} path KEYSPACE/TABLE/KEY
 * @param {AbortSignal} signal
 */
export function sync(doc, node, path, signal) {
  /** @type {Uint8Array[]} */
  const unsent = [];

  // A write needs no context, and repeating one is harmless.
  async function send() {
    while (unsent.length > 0) {
      const count = unsent.length;
      await request(`${node}/v1/kv/${path}`, { method: "PUT", body: Buffer.from(Y.mergeUpdates(unsent)), signal });
      unsent.splice(0, count);
    }
  }

  let cursor = "";

  // The first event holds the document, and later ones the new updates. A Yjs document cannot drop
  // updates, so an application that replaces or deletes keys needs a new one unless `delta` is set.
  async function watch() {
    const response = await fetch(`${node}/v1/watch/${path}?deltas=true`, { headers: { "last-event-id": cursor }, signal });
    if (response.status === CURSOR_EXPIRED) cursor = "";
    if (!response.ok) throw new Error(await response.text());
    const events = response.body?.pipeThrough(new TextDecoderStream()).pipeThrough(new EventSourceParserStream());
    for await (const { event, id, data } of events ?? []) {
      cursor = id ?? cursor;
      if (event === "failure") {
        if (!JSON.parse(data).retryable) cursor = "";
        throw new Error(data);
      }
      if (event !== "change") continue;
      for (const { value } of JSON.parse(data).values ?? []) {
        Y.applyUpdate(doc, typeof value === "string" ? Buffer.from(value) : Buffer.from(value.base64, "base64"), node);
      }
    }
    throw new Error("the watch ended");
  }

  /** @param {() => Promise<void>} task */
  async function retry(task) {
    while (!signal.aborted) {
      try {
        return await task();
      } catch (error) {
        if (signal.aborted) return;
        console.error(`retrying on ${node}: ${error}`);
        await sleep(RETRY_MS);
      }
    }
  }

  doc.on("update", (update, origin) => {
    if (origin !== node && !signal.aborted && unsent.push(update) === 1) retry(send);
  });
  retry(watch);
}
