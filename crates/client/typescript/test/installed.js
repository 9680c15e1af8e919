// The package, as `check` has installed it into an empty application.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";

const application = process.env.MERIDIAN_APPLICATION ?? assert.fail("run the tests through `check`");

const { resolve } = createRequire(`${application}/`);

export const ENTRY = resolve("meridian-client");
export const { Client, decodeSortKey, DELETE, encodeSortKey, Item, KEEP, Row, text } = await import(ENTRY);
export const { Cluster } = await import(resolve("meridian-client/testing"));

/** Fails a test that hangs; no result depends on it. */
export const PATIENCE_MS = 60_000;

export async function until(holds) {
  const patience = AbortSignal.timeout(PATIENCE_MS);
  while (!(await holds())) await sleep(20, undefined, { signal: patience });
}
