// The console of a node that requires a login.

import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { button, region, shows, showsValues, startBrowser, startCluster, withPage, write } from "./harness.js";

const PASSWORD = "pässword of all users";
const ROLES = { reader: "read:app.notes", writer: "write:app", watcher: "monitor" };

let browser, cluster;

before(async () => {
  cluster = await startCluster("one-node", "bootstrap-password");
  const file = join(cluster.data, "password");
  await writeFile(file, PASSWORD);
  for (const [user, role] of Object.entries(ROLES)) {
    await cluster.meridian("user", "create", user, "--role", role, "--new-password-file", file);
  }
  await cluster.meridian("user", "create", "guest", "--role", "read:app", "--new-password-file", file);
  for (const table of ["app.notes", "app.secrets"]) await cluster.meridian("table", "create", table, "--policy", "siblings");
  for (const value of ["one", "two"]) await cluster.meridian("put", "app.notes", "k", value);
  browser = await startBrowser();
});

after(() => Promise.all([browser?.close(), cluster?.stop()]));

async function logIn(page, user, secret = PASSWORD) {
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password or token").fill(secret);
  await page.keyboard.press("Enter");
}

const asUser = (user, hash, steps) =>
  withPage(browser, cluster.url + hash, { expected: /401/ }, async (page) => {
    await logIn(page, user);
    await steps(page);
  });

test("a page without TLS beyond loopback sends a password only if told to", () => {
  const prepare = (page) => page.addInitScript(() => Object.defineProperty(globalThis, "isSecureContext", { value: false }));
  return withPage(browser, `${cluster.url}#keys/app.notes/k`, { expected: /401/, prepare }, async (page) => {
    await logIn(page, "reader");
    assert.equal(await page.locator("form:invalid").count(), 1);
    await page.getByLabel("Send it in plaintext").check();
    await logIn(page, "reader");
    await showsValues(region(page, "Value"), ["one", "two"]);
  });
});

test("a reader sees siblings but no way to change them", () =>
  asUser("reader", "#keys/app.notes/k", async (page) => {
    await showsValues(region(page, "Value"), ["one", "two"]);
    await shows(region(page, "Replicas"), "local-1:2");
    assert.equal(await page.getByRole("button", { name: /Keep|Resolve|Write|Delete/ }).count(), 0);
    assert.deepEqual(await page.getByLabel("Table", { exact: true }).getByRole("option").allInnerTexts(), ["app.notes"]);
    await page.getByRole("link", { name: "Overview" }).click();
    await shows(page, "needs the role monitor");
  }));

test("a reader sees items, indexes and bounded counters but no way to change them", async () => {
  for (const command of [
    "table create app.chat --sort-key",
    "item put app.chat lobby first hello",
    "table create app.stock --policy typed",
    "bounded add app.stock tea 7",
    "index create app.secrets by-owner --field owner",
  ]) {
    await cluster.meridian(...command.split(" "));
  }
  await asUser("guest", "#keys", async (page) => {
    for (const [path, text] of [["app.chat/lobby", "hello"], ["app.stock/tea", "7 available here"], ["app.secrets", "by-owner"]]) {
      await page.goto(`${cluster.url}#keys/${path}`);
      await shows(page, text);
      assert.equal(await page.getByRole("button", { name: /Add|Take|Edit|Delete/ }).count(), 0);
    }
  });
});

test("empty Redis databases are listed only on request", async () => {
  await cluster.meridian("counter", "increment", "redis.db15", "visits");
  await withPage(browser, `${cluster.url}#keys`, { expected: /401/ }, async (page) => {
    await logIn(page, "", "bootstrap-password");
    const databases = page.getByLabel("Table", { exact: true }).getByRole("option", { name: /^redis\./ });
    // The page checks the databases in order, so this one is the last.
    await databases.filter({ hasText: "db15" }).waitFor({ state: "attached" });
    assert.deepEqual(await databases.allInnerTexts(), ["redis.db15"]);

    await page.goto(`${cluster.url}#keys/redis.db3`);
    await shows(page, "No keys found.");
    await databases.filter({ hasText: "db3" }).waitFor({ state: "attached" });
    assert.deepEqual(await databases.allInnerTexts(), ["redis.db3", "redis.db15"]);

    await button(page, "Show all Redis databases").click();
    assert.equal(await databases.count(), 16);
  });
});

test("a monitor sees the cluster but no values and no faults", () =>
  asUser("watcher", "", async (page) => {
    await button(page, "local-1: up").waitFor();
    await page.goto(`${cluster.url}#keys/app.notes/k`);
    await shows(page, "Reading needs the role read on app.notes.");
    await page.getByRole("link", { name: "Overview" }).click();
    assert.equal(await page.getByRole("button", { name: /Kill|Heal/ }).count(), 0);
  }));

test("the node enforces the roles, whatever the page offers", async () => {
  const inspect = (table) => JSON.stringify({ table, key_base64: "aw==" });
  for (const [method, path, body, allowed] of [
    ["GET", "v1/overview", undefined, ["watcher"]],
    ["GET", "v1/dev", undefined, ["watcher"]],
    ["POST", "v1/dev", '{"heal_all":{}}', []],
    ["POST", "v1/inspect-key", inspect("app.notes"), ["reader", "writer"]],
    ["POST", "v1/inspect-key", inspect("app.secrets"), ["writer"]],
    ["POST", "v1/dev/nodes/local-1/inspect-key", inspect("app.secrets"), ["writer"]],
    ["PUT", "v1/dev/nodes/local-1/kv/app/notes/other", "v", ["writer"]],
  ]) {
    assert.equal((await cluster.api(path, { method, body })).status, 401, path);
    for (const user of Object.keys(ROLES)) {
      const headers = { Authorization: `Basic ${Buffer.from(`${user}:${PASSWORD}`).toString("base64")}` };
      const response = await cluster.api(path, { method, body, headers });
      assert.equal(response.ok ? "allowed" : response.status, allowed.includes(user) ? "allowed" : 403, `${user} ${path}`);
    }
  }
});

test("a writer resolves siblings until the user is dropped", () =>
  asUser("writer", "#keys/app.notes/k", async (page) => {
    await write(region(page, "Value"), "three", "QUORUM", "Resolve");
    await showsValues(region(page, "Value"), ["three"]);
    await cluster.meridian("user", "drop", "writer");
    await shows(page, "Your login is no longer valid.");
    assert.equal(await page.getByText("three").count(), 0);

    await logIn(page, "writer");
    await page.getByRole("alert").waitFor();
    await logIn(page, "", "bootstrap-password");
    await button(page, "Log out default").click();
    await page.getByRole("heading", { name: "Log in" }).waitFor();
  }));
