// The test fixture that the package ships.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { existsSync } from "node:fs";
import { test } from "node:test";
import { promisify } from "node:util";
import { Cluster, PATIENCE_MS, until } from "./installed.js";

test("a cart keeps the writes of both sides", async (t) => {
  const cluster = await Cluster.create();
  t.after(() => cluster.close());
  const us = await cluster.client("us").createTable("shop.carts");
  const eu = cluster.client("eu").table("shop.carts");
  await cluster.partition("us", "eu");
  await Promise.all([us.put("ann", "milk"), eu.put("ann", "tea")]);
  await cluster.kill("eu");
  await cluster.start("eu");
  await cluster.heal();
  await cluster.converge();
  assert.equal((await eu.get("ann")).values.length, 2);
});

test("a client fails over, failures say why, and closing leaves nothing", async () => {
  const cluster = await Cluster.create();
  const table = await cluster.client("us", { failover: ["eu"], onDatacenterChange() {} }).createTable("shop.carts");
  await cluster.kill("us");
  await table.put("ann", "tea");
  assert.equal((await cluster.client("eu").table(table.name).get("ann")).text, "tea");
  assert.throws(() => cluster.client("ap"), /the nodes are us-1, eu-1/);
  await assert.rejects(cluster.converge(), /us-1 is not running/);
  await assert.rejects(Cluster.create("--topology", "moon"), /unknown topology/);
  await cluster.close();
  assert.ok(!existsSync(cluster.directory));
});

test("a process that forgets its cluster ends, and the cluster with it", async () => {
  const script = `import { Cluster } from "meridian-client/testing"; console.log((await Cluster.create("--datacenters", "us")).directory)`;
  const options = { cwd: process.env.MERIDIAN_APPLICATION, timeout: PATIENCE_MS };
  const { stdout } = await promisify(execFile)(process.execPath, ["--input-type=module", "--eval", script], options);
  assert.match(stdout, /meridian-dev-/);
  await until(() => !existsSync(stdout.trim()));
});
