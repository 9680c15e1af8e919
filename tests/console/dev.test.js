// The console of a development cluster without logins.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { after, before, test } from "node:test";
import { fileURLToPath } from "node:url";
import { button, region, shows, showsValues, startBrowser, startCluster, withPage, write } from "./harness.js";
import { mockLargeCluster } from "./large-cluster.js";

let browser, cluster;

before(async () => {
  cluster = await startCluster(fileURLToPath(new URL("topology.toml", import.meta.url)));
  browser = await startBrowser();
});

after(() => Promise.all([browser?.close(), cluster?.stop()]));

const post = (path, json, headers) => cluster.api(path, { method: "POST", body: JSON.stringify(json), headers });

test("the README's partition example works by clicks", () =>
  withPage(browser, cluster.url, { expected: /503.*EACH_QUORUM/ }, async (page) => {
    await page.getByRole("link", { name: "Keys" }).click();
    await button(page, "Open app.notes / greeting").click();
    const [us, eu, ap] = ["us", "eu", "ap"].map((name) => region(page, `Client in ${name}`));
    const [replicas, idle] = [region(page, "Replicas"), page.getByText("waiting for the nodes")];
    await write(us, "hello", "EACH_QUORUM");
    await showsValues(eu, ["hello"]);

    await button(page, "Partition us and eu").click();
    await idle.waitFor({ state: "hidden" });
    await button(page, "Isolate us").click();
    await idle.waitFor({ state: "hidden" });
    await write(us, "howdy", "LOCAL_QUORUM");
    await showsValues(us, ["howdy"]);
    await write(eu, "good day", "LOCAL_QUORUM");
    await replicas.getByRole("row", { name: /^eu-1.*eu-1:1\s*good day/ }).waitFor();
    await write(us, "hi", "EACH_QUORUM");
    assert.match(await us.getByRole("alert").innerText(), /EACH_QUORUM.*eu/);

    await button(page, "Heal all").click();
    await showsValues(ap, ["howdy", "good day"]);
    await shows(replicas, "3 replicas agree");
    const vector = replicas.getByRole("row", { name: /^ap-1/ }).getByRole("cell").last();
    assert.deepEqual((await vector.innerText()).split(/\s+/), ["us-1:2", "eu-1:1"]);
    await write(ap, "hello, all", "EACH_QUORUM", "Resolve");
    for (const editor of [us, eu, ap]) await showsValues(editor, ["hello, all"]);
    assert.equal((await cluster.meridian("get", "app.notes", "greeting", "--consistency", "all")).trim(), "hello, all");
  }));

test("keys and values with HTML stay text, and binary siblings resolve exactly", () =>
  withPage(browser, `${cluster.url}#keys`, {}, async (page) => {
    await page.getByText("New table").click();
    await page.getByLabel("Table name").fill("app.raw");
    await page.keyboard.press("Enter");
    await page.waitForURL(/app\.raw$/);
    const [key, value] = ['<img src=x onerror="alert(1)">/../?#%', "</bdi><script>alert(2)</script>"];
    const [path, binary] = [`v1/kv/app/raw/${encodeURIComponent(key)}?consistency=ALL`, Uint8Array.of(255, 13, 10, 0)];
    for (const body of [value, binary]) assert.equal((await cluster.api(path, { method: "PUT", body })).status, 204);

    await button(page, "List keys").click();
    await page.getByRole("link", { name: key, exact: true }).click();
    const eu = region(page, "Client in eu");
    await showsValues(eu, [value, "ff 0d 0a 00"]);
    await shows(region(page, "Replicas"), value);
    assert.equal(await page.locator("main img, main script").count(), 0);

    // A value that arrives while the user types is not overwritten.
    await eu.getByLabel("New value").fill("draft");
    await cluster.api(path, { method: "PUT", body: "meanwhile" });
    await shows(eu, "The key has changed since you began to type.");
    await eu.getByLabel("Write at").selectOption("ALL");
    await button(eu, "Write").click();
    await showsValues(eu, ["draft", "meanwhile"]);

    await cluster.api(path, { method: "PUT", body: binary });
    await button(eu.getByRole("listitem").filter({ hasText: "binary" }), "Keep").click();
    await showsValues(eu, ["ff 0d 0a 00"]);
    assert.deepEqual(new Uint8Array(await (await cluster.api(path)).arrayBuffer()), binary);

    // The same key, in the list of hot keys.
    await page.route("**/v1/hot*", (route) => route.fulfill({ json: { keys: [{ table: "app.raw", key, node: "us-1", operations: 9 }] } }));
    await page.getByRole("link", { name: "Overview" }).click();
    await page.getByRole("link", { name: key, exact: true }).click();
    await button(eu, "Delete").click();
    await shows(eu, "The key has no value.");
    assert.equal((await cluster.api(path)).status, 404);
  }));

test("a partition is browsed and edited, and a concurrent write is not overwritten", () =>
  withPage(browser, `${cluster.url}#keys`, { expected: /409.*items/ }, async (page) => {
    await page.getByText("New table").click();
    await page.getByLabel("Table name").fill("app.chat");
    await page.getByLabel("Policy").selectOption("siblings with sort keys");
    await button(page, "Create table").click();
    await page.waitForURL(/app\.chat$/);
    const path = "v1/items/app/chat/lobby";
    const put = (number, value) => ({ sort_key: `\x02ann\0\x15${String.fromCharCode(number)}`, put: value });
    await post(path, { writes: Array.from({ length: 52 }, (_, at) => put(at + 1, `message ${at + 1}`)) });
    await button(page, "List keys").click();
    await page.getByRole("link", { name: "lobby" }).click();
    const items = region(page, "Items");
    const row = (sortKey) => items.getByRole("row").filter({ has: page.getByText(sortKey, { exact: true }) });
    await button(items, "Next page").click();
    await showsValues(row('"ann", 51'), ["message 51"]);
    await items.getByLabel("Order").selectOption("descending");
    await button(page, "List items").click();
    await shows(items.getByRole("row").nth(1), "message 52");

    await button(row('"ann", 52'), "Edit").click();
    await page.getByLabel("New value").fill("<img src=x>");
    await post(path, { writes: [put(52, "meanwhile")] });
    await button(page, "Save").click();
    await shows(page, "The item has changed, so nothing was written.");
    await showsValues(row('"ann", 52'), ["message 52", "meanwhile"]);
    await button(page, "Save").click();
    await showsValues(row('"ann", 52'), ["<img src=x>"]);

    await page.getByLabel("New value").fill("hi");
    for (const [sortKey, result] of [["bob", "is not quoted text"], ['"ann", 1', "sort key exists"], ['"bob", 2026-01-31T12:00:00Z', '"bob", 1769860800000']]) {
      await page.getByLabel("Sort key", { exact: true }).fill(sortKey);
      await button(page, "Add").click();
      await shows(page, result);
    }
    await post(path, { writes: [put(51, "kept")] });
    await button(page, "Refresh").click();
    await button(items.getByRole("listitem").filter({ hasText: "kept" }), "Keep").click();
    await showsValues(row('"ann", 51'), ["kept"]);
    await button(row('"ann", 51'), "Delete").click();
    await row('"ann", 51').waitFor({ state: "hidden" });
    await items.getByLabel("Prefix").fill('"ann"');
    await items.getByLabel("Before").fill('"ann", 51');
    await button(page, "List items").click();
    await button(page, "Delete range").click();
    await shows(items, "No items found.");
    const left = await (await cluster.api(path)).json();
    assert.deepEqual(left.items.map((it) => it.values[0].value), ["<img src=x>", "hi"]);
  }));

test("tuples are read and written as in the SDKs", () =>
  withPage(browser, cluster.url, {}, async (page) => {
    const cases = JSON.parse(await readFile(new URL("../../crates/client/conformance/sort-keys.json", import.meta.url)));
    const vectors = cases.flatMap((it) => it.steps).filter((it) => it.call[0] === "sort_key.encode");
    const typed = (part) => {
      if (part.bytes !== undefined) return `0x${Buffer.from(part.bytes, "latin1").toString("hex")}`;
      return part.time ? new Date(part.time).toISOString() : (part.integer ?? part.float ?? JSON.stringify(part));
    };
    const found = await page.evaluate(async (texts) => {
      const { parseSortKey, toHex, tupleParts } = await import("/console/sort-key.js");
      const parse = (text) => parseSortKey(text, "tuple");
      return texts.map(parse).map((key) => [key, parse(tupleParts(key).join(", "))].map(toHex));
    }, vectors.map((it) => it.call[1].map(typed).join()));
    assert.ok(vectors.length > 0);
    assert.deepEqual(found, vectors.map((it) => [it.expect, it.expect]));
  }));

test("an index shows the progress of its build and answers queries", () =>
  withPage(browser, cluster.url, { prepare: () => cluster.meridian("table", "create", "app.users") }, async (page) => {
    await cluster.meridian("index", "create", "app.users", "by-age", "--field", "age");
    for (const [key, age] of [["<b>ann</b>", 30], ["bob", 9], ["eve", "30"]]) await cluster.meridian("put", "app.users", key, JSON.stringify({ age }), "--consistency", "all");
    const building = { name: "by-age", field: "age", ready: false, percent: 40, building: ["eu-1"], not_json: 0 };
    await page.route("**/v1/indexes/list", (route) => route.fulfill({ json: { indexes: [building], unreachable: ["ap-1"] } }));
    await page.goto(`${cluster.url}#keys/app.users`);
    await shows(region(page, "Indexes"), "40%, building on eu-1");
    await shows(region(page, "Indexes"), "No answer from ap-1");
    await page.unrouteAll();
    await shows(region(page, "Indexes"), "ready");
    const query = region(page, "Query");
    for (const [label, bound, keys] of [["At least", "9", ["bob", "<b>ann</b>"]], ["Equals", '"30"', ["eve"]]]) {
      await query.getByLabel(label).fill(bound);
      await button(query, "Query").click();
      await query.getByRole("link", { name: keys[0] }).waitFor();
      assert.deepEqual(await query.getByRole("link").allInnerTexts(), keys);
      await query.getByLabel(label).clear();
    }
    await query.getByRole("link").click();
    await showsValues(region(page, "Client in us"), ['{"age":"30"}']);
  }));

test("a failing merge is found, and resolved without its bad value", () =>
  withPage(browser, cluster.url, { prepare: () => cluster.meridian("table", "create", "app.spoiled", "--policy", "merge:union-json", "--set", "validate=false") }, async (page) => {
    for (const value of ["[1]", "<b>bad</b>", "[2]"]) await cluster.meridian("put", "app.spoiled", "k", value, "--consistency", "all");
    await page.goto(`${cluster.url}#keys/app.spoiled/k`);
    for (const name of ["us", "eu"]) await shows(region(page, `Client in ${name}`), "The merge function union-json failed: ");
    await page.goto(`${cluster.url}#keys/app.spoiled`);
    const conflicts = region(page, "Conflicts");
    await button(conflicts, "Find conflicts").click();
    await button(conflicts.getByRole("row", { name: "[2] -> <b>bad</b>" }), "Merge the others").click();
    await shows(conflicts, "No conflicts found.");
    assert.equal((await cluster.meridian("get", "app.spoiled", "k", "--consistency", "all")).trim(), "[1,2]");
  }));

test("a bounded counter is created, shared and spent, with all its digits", () =>
  withPage(browser, `${cluster.url}#keys/redis.db0/stock`, { expected: /409.*bounded-counters/ }, async (page) => {
    const [us, eu] = ["us", "eu"].map((name) => region(page, `Client in ${name}`));
    const change = async (editor, action, amount) => {
      await editor.getByLabel("Amount").fill(amount);
      await button(editor, action).click();
    };
    await us.getByText("New bounded counter").click();
    await us.getByLabel("Bound", { exact: true }).fill("9007199254741001");
    await change(us, "Create counter", "90");
    await eu.getByRole("row", { name: /^eu [1-9]\d$/ }).waitFor();
    await shows(eu, "Never below 9007199254741001;");
    await change(eu, "Take", "2");
    await shows(us.getByLabel("Bounded counter"), "9007199254741089");
    await change(us, "Take", "89");
    await shows(us, "Sold out");
    await change(us, "Add", "4");
    await shows(eu.getByLabel("Bounded counter"), "9007199254741093");
  }));

test("the overview and the ring follow the cluster, and a hidden tab sends nothing", () =>
  withPage(browser, cluster.url, { prepare: (page) => page.clock.install() }, async (page) => {
    await shows(page.getByRole("group", { name: "Link between us and eu" }), "no lag");
    const latency = page.getByRole("figure", { name: "Latency" }).getByRole("definition").last();
    while (!/\d/.test(await latency.innerText())) await cluster.api("v1/kv/redis/db0/load", { method: "PUT", body: "1" });

    await page.getByRole("link", { name: "Ring" }).click();
    await page.getByRole("group", { name: "Ring of eu" }).getByRole("row", { name: /eu-1.*100%/ }).waitFor();
    await shows(page, "No vnodes are moving.");

    await page.getByRole("link", { name: "Overview" }).click();
    await button(page, "Kill eu-1").focus();
    await page.keyboard.press("Enter");
    await button(page, "eu-1: stopped").waitFor();
    await shows(page.getByRole("list", { name: "Findings" }), "eu-1");
    await shows(page.getByRole("group", { name: "Link between us and eu" }), "unreachable");
    // The button has kept the focus through all updates.
    await page.getByText("Killing").waitFor({ state: "hidden" });
    await page.keyboard.press("Enter");
    await button(page, "eu-1: up").waitFor();
    await page.getByText("Starting").waitFor({ state: "hidden" });

    await page.evaluate(() => Object.defineProperty(document, "hidden", { value: true, configurable: true }));
    // A request that had started earlier can have a successor queued; the overview never has.
    await page.evaluate(() => {
      const send = fetch;
      window.polls = 0;
      window.fetch = (url, options) => ((window.polls += url === "v1/overview"), send(url, options));
    });
    await page.clock.fastForward(60_000);
    assert.equal(await page.evaluate(() => window.polls), 0);
    await page.evaluate(() => delete document.hidden);
    await page.waitForFunction(() => window.polls > 0);
  }));

test("a hundred nodes fit on the page, with the progress of a topology change", () =>
  withPage(browser, cluster.url, { prepare: mockLargeCluster }, async (page) => {
    await button(page, "sa-20: up").waitFor();
    assert.equal(await page.getByRole("group", { name: /^Link between/ }).count(), 10);
    await shows(page.getByRole("group", { name: "Link between us and eu" }), "lag 2.5 s");
    const overflows = await page.locator(".topology").evaluate((it) => it.parentElement.scrollWidth > it.parentElement.clientWidth);
    assert.equal(overflows, false);
    // Each of 99 nodes reports 10 reads a second, of which one in 100 takes 50 ms and the others 1 ms.
    const figures = (name) => page.getByRole("figure", { name }).getByRole("definition");
    await figures("Throughput").getByText("990/s").waitFor();
    assert.deepEqual(await figures("Latency").allInnerTexts(), ["1 ms", "1 ms", "1 ms", "50 ms"]);
    assert.deepEqual(await figures("Replication lag").allInnerTexts(), ["–"], "us cannot reach sa");

    await region(page, "Streams").getByRole("row", { name: "eu-12 shop move 3 GB 6 GB 50 MB/s 2 min" }).waitFor();
    await shows(region(page, "Streams"), "waiting for ap-7");
    await region(page, "Backups").getByRole("row", { name: "follow <b>s3</b> no longer reporting" }).waitFor();
    const rows = region(page, "Nodes").getByRole("row");
    for (const fullest of [rows.nth(1), rows.last()]) {
      await button(page, "Sort by Disk used").click();
      await fullest.filter({ hasText: /eu-12.*95%/ }).waitFor();
    }

    await page.getByRole("link", { name: "Ring" }).click();
    await shows(page, "150 of 600 vnodes moved");
    await page.getByRole("group", { name: "Ring of sa" }).getByRole("row", { name: /^sa-20 615 15%/ }).waitFor();
  }));

test("another site can neither inject faults nor frame the page", async () => {
  const headers = { Origin: "http://other.example" };
  assert.equal((await post("v1/dev", { kill: { node: "eu-1" } }, headers)).status, 403);
  assert.equal((await post("v1/dev/nodes/eu-1/kv/redis/db0:mget", { keys: ["a"] }, headers)).status, 403);
  assert.equal((await post("v1/dev/nodes/eu-1/dev", { kill: { node: "eu-1" } })).status, 400);
  assert.equal((await cluster.api("v1/dev/nodes/missing/kv/redis/db0/a")).status, 400);
  const policy = (await cluster.api("")).headers.get("content-security-policy");
  assert.match(policy, /default-src 'none'.*frame-ancestors 'none'/);
  assert.doesNotMatch(policy, /unsafe|\*/);
});

test("the page says when its node is unreachable, and recovers", () =>
  withPage(browser, cluster.url, { expected: /ERR_(CONNECTION|EMPTY_RESPONSE|SOCKET)/ }, async (page) => {
    await button(page, "us-1: up").waitFor();
    await cluster.meridian("dev", "kill", "us-1");
    const outage = page.getByText("Node us-1 is unreachable.");
    await outage.waitFor();
    await cluster.meridian("dev", "start", "us-1");
    await outage.waitFor({ state: "hidden" });
  }));
