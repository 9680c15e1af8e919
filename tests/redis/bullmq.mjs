// BullMQ with its default settings: the producer on one node, and a worker on each of the others.
// Takes the addresses of three nodes.
import assert from "node:assert/strict";
import console from "node:console";
import process from "node:process";
import { setTimeout } from "node:timers/promises";
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";

const JOBS = 20;
const [first, ...others] = process.argv.slice(2).map((address) => {
  const [host, port] = address.split(":");
  return { connection: { host, port: Number(port) } };
});

const processors = {
  double: (job) => 2 * job.data,
  flaky: (job) => (job.attemptsMade < 2 ? Promise.reject(new Error("not yet")) : job.attemptsMade),
  broken: () => Promise.reject(new Error("broken")),
  sum: async (job) => Object.values(await job.getChildrenValues()).reduce((a, b) => a + b),
};

// BullMQ only logs most errors of the server, and tries again.
function strict(client) {
  return client.on("error", (error) => {
    console.error(error);
    process.exit(1);
  });
}

async function until(what, holds) {
  const deadline = Date.now() + 120_000;
  while (!(await holds())) {
    assert.ok(Date.now() < deadline, `timed out waiting for ${what}`);
    await setTimeout(20);
  }
}

async function results(queue, result) {
  const numbers = [...Array(JOBS).keys()];
  const jobs = await queue.addBulk(numbers.map((data) => ({ name: "double", data })));
  assert.deepEqual(await Promise.all(jobs.map(result)), numbers.map((n) => 2 * n));
  assert.equal((await queue.getJob(jobs[3].id)).returnvalue, 6);
}

async function delays(queue, result) {
  const late = await queue.add("double", 1, { delay: 3_600_000 });
  assert.equal(await result(await queue.add("double", 2, { delay: 50 })), 4);
  assert.equal(await late.getState(), "delayed");
  await late.promote();
  assert.equal(await result(late), 2);
}

async function retries(queue, result) {
  assert.equal(await result(await queue.add("flaky", 0, { attempts: 3, backoff: 10 })), 2);
  await assert.rejects(result(await queue.add("broken", 0, { attempts: 2 })), { message: "broken" });
}

async function flow({ name: queueName }, result) {
  const producer = strict(new FlowProducer(first));
  const children = [1, 2, 3].map((data) => ({ name: "double", queueName, data }));
  assert.equal(await result((await producer.add({ name: "sum", queueName, children })).job), 12);
  await producer.close();
}

async function check(name) {
  const queue = strict(new Queue(name, first));
  const events = strict(new QueueEvents(name, others[0]));
  events.setMaxListeners(0);
  queue.setMaxListeners(0);
  const completed = [];
  events.on("completed", ({ jobId }) => completed.push(jobId));
  // The listener misses the events before its first read.
  let isListening = false;
  events.on("resumed", () => (isListening = true));
  await until("the first event", () => queue.resume().then(() => isListening));

  const runs = { double: 0, flaky: 0, broken: 0, sum: 0 };
  const run = async (job) => {
    runs[job.name] += 1;
    return processors[job.name](job);
  };
  const workers = others.map((node) => strict(new Worker(name, run, node)));
  await until("both workers", async () => (await queue.getWorkers()).length === workers.length);
  for (const step of [results, delays, retries, flow]) {
    await step(queue, (job) => job.waitUntilFinished(events, 120_000));
  }

  assert.deepEqual(runs, { double: JOBS + 5, flaky: 3, broken: 2, sum: 1 });
  const counts = Object.entries(await queue.getJobCounts()).filter(([, count]) => count > 0);
  assert.deepEqual(Object.fromEntries(counts), { completed: JOBS + 7, failed: 1 });
  const stored = (await queue.getCompleted()).map((job) => job.id);
  await until("an event for each job", () => completed.length >= stored.length);
  assert.deepEqual(completed.sort(), stored.sort());
  await Promise.all([...workers, events, queue].map((client) => client.close()));
  console.log("passed:", name);
}

await check("{tagged}");
await check("untagged");
