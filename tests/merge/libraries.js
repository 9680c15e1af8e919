// Editors with the same interface for both libraries. Every edit returns its update.

import * as Automerge from "@automerge/automerge";
import * as Y from "yjs";

/** Returns a seeded function that picks an integer below its argument. */
export function seeded(seed) {
  return (limit) => (seed = (seed * 48271) % 0x7fffffff) % limit;
}

class YjsEditor {
  doc = new Y.Doc();

  #edit(change) {
    let update = Uint8Array.of(0, 0);
    const keep = (bytes) => (update = bytes);
    this.doc.on("update", keep);
    this.doc.transact(change);
    this.doc.off("update", keep);
    return update;
  }

  create = () => this.splice(0, 0, "start");
  apply = (bytes) => Y.applyUpdate(this.doc, bytes);
  save = () => Y.encodeStateAsUpdate(this.doc);
  batch = (updates) => Y.mergeUpdates(updates);

  splice(index, removed, inserted) {
    return this.#edit(() => {
      this.doc.getText("text").delete(index, removed);
      this.doc.getText("text").insert(index, inserted);
    });
  }

  editAnything(pick) {
    const [text, map, list] = [this.doc.getText("text"), this.doc.getMap("map"), this.doc.getArray("list")];
    const values = [pick(999), -0.5, 0.1, 2n ** 60n, null, "é", { b: [true, undefined], a: Uint8Array.of(1) }, Uint8Array.of(255)];
    const edits = [
      () => text.insert(pick(text.length + 1), "a😀é語"),
      () => text.insert(text.length, "z"),
      () => text.delete(pick(text.length + 1), 2),
      () => this.doc.getText("rich").insert(0, "bold", { bold: true }),
      () => this.doc.getText("rich").insertEmbed(0, { image: "a.png" }),
      () => map.set("plain", pick(999)),
      () => map.set("plain", pick(999)) + map.set("plain", pick(999)),
      () => map.set("nested", Y.Array.from([values, new Y.Text("inner")])),
      () => map.get("nested")?.push([pick(999)]),
      () => list.insert(pick(list.length + 1), [pick(999), values, values.at(-1), "last"]),
      () => list.push([pick(999)]),
      () => list.length > 0 && list.delete(pick(list.length)),
      () => this.doc.getXmlFragment("xml").push([new Y.XmlElement("p"), new Y.XmlText("words")]),
      () => this.doc.getMap("docs").set("child", new Y.Doc({ guid: `${pick(999)}` })),
    ];
    return this.#edit(edits[pick(edits.length)]);
  }

  state() {
    return {
      version: Y.decodeStateVector(Y.encodeStateVector(this.doc)),
      text: this.doc.getText("text").toString(),
      rich: this.doc.getText("rich").toString(),
      map: this.doc.getMap("map").toJSON(),
      list: this.doc.getArray("list").toJSON(),
      xml: this.doc.getXmlFragment("xml").toString(),
      child: this.doc.getMap("docs").get("child")?.guid,
    };
  }
}

// `Automerge.change` copies the text on every edit, so this uses the handle beneath it.
class AutomergeEditor {
  handle = Automerge.getBackend(Automerge.init());

  #edit(change) {
    change();
    this.handle.commit();
    return this.handle.getLastLocalChange();
  }

  create = () => this.#edit(() => this.handle.putObject("_root", "text", "start"));
  apply = (bytes) => this.handle.loadIncremental(bytes);
  save = () => this.handle.save();
  splice = (index, removed, inserted) => this.#edit(() => this.handle.splice("/text", index, removed, inserted));
  state = () => ({ version: this.handle.getHeads(), ...this.handle.materialize("/") });
  batch = (updates) => this.handle.saveBundle(updates.map((update) => Automerge.decodeChange(update).hash));

  editAnything(pick) {
    const edits = [
      () => this.handle.splice("/text", 0, 0, "a😀é語".repeat(1 + pick(40))),
      () => this.handle.mark("/text", { start: 0, end: 1 }, "bold", pick(2) === 0),
      () => this.handle.put("_root", "count", pick(999), "counter"),
      () => this.handle.putObject("_root", `key${pick(3)}`, { list: [pick(999), 0.1, null], bytes: Uint8Array.of(255) }),
    ];
    return this.#edit(edits[pick(edits.length)]);
  }
}

/** Opens an editor on these updates. */
export function open(library, updates) {
  const editor = library === "yjs" ? new YjsEditor() : new AutomergeEditor();
  // Automerge takes time in proportion to the document for each call.
  for (const update of library === "yjs" ? updates : [Buffer.concat(updates)]) editor.apply(new Uint8Array(update));
  return editor;
}

/** One update per keystroke: mostly letters, with some backspaces and jumps of the cursor. */
export function keystrokes(editor, count, pick) {
  let [length, cursor] = [editor.state().text.length, 0];
  return Array.from({ length: count }, () => {
    if (pick(50) === 0) cursor = pick(length + 1);
    const isBackspace = cursor > 0 && pick(10) === 0;
    length += isBackspace ? -1 : 1;
    return isBackspace ? editor.splice(--cursor, 1, "") : editor.splice(cursor++, 0, String.fromCharCode(97 + pick(26)));
  });
}
