// The console of a development cluster without logins.

import assert from "node:assert/strict";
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
