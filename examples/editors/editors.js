// Two editors keep typing through a partition of a development cluster, and then converge.
// Usage: node editors.js [URL of a node in us] [URL of a node in eu]

import { setTimeout as sleep } from "node:timers/promises";
import * as Y from "yjs";
import { request, sync } from "./sync.js";

const [usNode = "http://127.0.0.1:8001", euNode = "http://127.0.0.1:8004"] = process.argv.slice(2);
const KEYSTROKE_MS = 30;
const path = `editors/notes/${crypto.randomUUID()}`;
const done = new AbortController();

/** @type {(route: string, body: object) => Promise<Response>} */
const post = (route, body) =>
  request(`${usNode}/v1/${route}`, { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body) });

await post("keyspaces", { name: "editors", if_not_exists: true });
await post("tables", { name: "editors.notes", options: { policy: "siblings", merge: { function: "yjs" } }, if_not_exists: true });

const [us, eu] = [usNode, euNode].map((node) => {
  const doc = new Y.Doc();
  sync(doc, node, path, done.signal);
  return doc.getText("note");
});

/** @type {(text: Y.Text, index: number, words: string) => Promise<void>} */
async function type(text, index, words) {
  for (const letter of words) {
    text.insert(index, letter);
    index += letter.length;
    await sleep(KEYSTROKE_MS);
  }
}

async function converged() {
  while (us.toString() !== eu.toString()) await sleep(KEYSTROKE_MS);
}

/** @param {string} stage */
const show = (stage) => console.log(`${stage}\n  us: ${us}\n  eu: ${eu}`);

await type(us, 0, "Buy tea");
await converged();
show("Connected");

await post("dev", { partition: { from: "eu", to: "*" } });
await Promise.all([type(us, 4, "green "), type(eu, 7, " and honey")]);
show("Partitioned");

await post("dev", { heal: { from: "eu", to: "*" } });
await converged();
show("Healed");
done.abort();
