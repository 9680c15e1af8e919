import { Client } from "meridian-client";

const client = new Client("http://127.0.0.1:8001");
const users = await client.createTable("app.users", { policy: "lww", ifNotExists: true });
await users.put("ann", "hello");
console.log((await users.get("ann")).text);
