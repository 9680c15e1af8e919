// Adds empty jobs one by one, then processes them, and prints the jobs per second over both phases.
// Usage: node jobs.mjs HOST:PORT QUEUE JOBS
import { performance } from "node:perf_hooks";
import process from "node:process";
import { Queue, Worker } from "bullmq";

const [address, name, count] = process.argv.slice(2);
const [host, port] = address.split(":");
const connection = { host, port: Number(port) };
const jobs = Number(count);

const queue = new Queue(name, { connection });
await queue.waitUntilReady();
const start = performance.now();
for (let n = 0; n < jobs; n++) {
  await queue.add("empty", {});
}
const worker = new Worker(name, async () => {}, { connection, concurrency: 10 });
await new Promise((resolve, reject) => {
  let left = jobs;
  worker.on("completed", () => --left === 0 && resolve());
  worker.on("failed", (_, error) => reject(error));
  worker.on("error", reject);
});
process.stdout.write(String((1000 * jobs) / (performance.now() - start)));
await Promise.all([worker.close(), queue.close()]);
