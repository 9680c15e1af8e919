import { Client, text } from "meridian-client";

const client = new Client(["http://127.0.0.1:8001"]);
const lists = await client.createTable("app.lists", { ifNotExists: true });
await lists.put("eve", "milk");
await lists.update("eve", (siblings) => [...siblings.map(text), "tea"].join());
console.log((await lists.get("eve")).text); // milk,tea

for await (const event of await lists.watch({ prefix: "e", initial: true })) {
  if (event.type === "change") console.log(text(event.key), event.values.length);
  else if (event.initialDone) break;
}
