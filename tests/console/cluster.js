// Starts development clusters for the JavaScript tests.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";

export const MERIDIAN = process.env.MERIDIAN_BINARY ?? assert.fail("set MERIDIAN_BINARY");

/** Runs `meridian dev`, and returns the console's address as it was printed. */
export async function startCluster(topology, password) {
  const data = await mkdtemp(join(tmpdir(), "meridian-console-"));
  const settings = ["--set", "replication.request_timeout_ms=60000", ...(password ? ["--set", `listen.password=${password}`] : [])];
  const args = ["dev", "--data", data, "--topology", topology, "--ports", "auto", ...settings];
  const child = spawn(MERIDIAN, args, { stdio: ["ignore", "pipe", "pipe"] });
  const exited = once(child, "exit");
  let log = "";
  child.stderr.on("data", (text) => (log += text));
  const url = await new Promise((resolve, reject) => {
    createInterface(child.stdout).on("line", (line) => {
      const address = /^Web console: (\S+)$/.exec(line)?.[1];
      if (address) resolve(address);
      else if (line.startsWith("Try next")) reject(new Error("meridian dev printed no console address"));
    });
    exited.then(() => reject(new Error(`meridian dev exited: ${log}`)), reject);
  }).catch((error) => {
    child.kill();
    throw error;
  });
  const env = { ...process.env, MERIDIAN_DEV: data, ...(password && { MERIDIAN_PASSWORD: password }) };
  return {
    url,
    data,
    api: (path, options) => fetch(new URL(path, url), options),
    meridian: async (...words) => (await promisify(execFile)(MERIDIAN, words, { env })).stdout,
    async stop() {
      child.kill();
      await exited;
      await rm(data, { recursive: true });
    },
  };
}
