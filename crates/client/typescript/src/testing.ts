// A temporary cluster for a test in Node, as a thin layer over `meridian dev`. See docs/testing.md.

import { type ChildProcess, spawn } from "node:child_process";
import { env, stderr } from "node:process";
import { Client } from "./client.js";
import type { ClientOptions } from "./options.js";

/** Tests often share a busy machine. */
const TIMEOUT_MS = 30_000;
const MAX_ERROR_LENGTH = 16 << 10;

/** The cluster did not start, a command failed, or a name is not in the cluster. */
export class ClusterError extends Error {
  override readonly name = "ClusterError";
}

/** A node, with its listeners as `host:port`. */
export interface Node {
  readonly name: string;
  readonly datacenter: string;
  readonly grpc: string;
  readonly rest: string;
  readonly resp: string;
}

interface Status {
  folder: string;
  nodes: Node[];
  tls?: unknown;
}

interface Command {
  child: ChildProcess;
  /** Rejects with the error output if the command fails. */
  ended: Promise<void>;
}

function launch(words: string[], variables: Record<string, string> = {}): Command {
  // Meridian's variables could point the command at a real cluster.
  const inherited = Object.entries(env).filter(([name]) => !name.startsWith("MERIDIAN_"));
  const child = spawn(env.MERIDIAN_BINARY || "meridian", words, { env: { ...Object.fromEntries(inherited), ...variables } });
  let log = "";
  child.stderr.setEncoding("utf8").on("data", (text) => (log = (log + text).slice(-MAX_ERROR_LENGTH)));
  const ended = new Promise<void>((resolve, reject) => {
    child.on("error", (cause) => reject(new ClusterError(`cannot run meridian; put it on the PATH or set MERIDIAN_BINARY: ${cause.message}`, { cause })));
    child.on("close", (code) => (code === 0 ? resolve() : reject(new ClusterError(`meridian ${words.join(" ")}: ${log.trim()}`))));
  });
  return { child, ended };
}

function keepAlive(child: ChildProcess, keep: boolean): void {
  for (const handle of [child, child.stdin, child.stdout, child.stderr]) handle[keep ? "ref" : "unref"]();
}

/**
 * Real processes on free ports. `close` or the end of this process stops them and deletes their data.
 * A `target` is a datacenter, a node, `DATACENTER/@RACK` or `*`.
 */
export class Cluster {
  /** Has the nodes' data, logs and certificates. */
  readonly directory: string;
  /** All nodes, in the order of the topology. */
  readonly nodes: readonly Node[];
  readonly #scheme: string;
  readonly #dev: Command;

  private constructor(dev: Command, status: Status) {
    this.directory = status.folder;
    this.nodes = status.nodes.map(({ name, datacenter, grpc, rest, resp }) => ({ name, datacenter, grpc, rest, resp }));
    this.#scheme = status.tls ? "https" : "http";
    this.#dev = dev;
  }

  /**
   * Starts a cluster with these flags of `meridian dev`, and waits until it is ready. Without flags
   * it has the datacenters `us` and `eu`, with one node each.
   */
  static async create(...flags: string[]): Promise<Cluster> {
    // It cleans up when its input ends, even if this process is killed.
    const dev = launch(["dev", "--temporary", "--json", ...flags]);
    dev.child.stderr.on("data", (text) => stderr.write(text));
    const line = await new Promise<string>((resolve, reject) => {
      let output = "";
      dev.child.stdout.setEncoding("utf8").on("data", (text) => (output += text).endsWith("\n") && resolve(output));
      dev.ended.then(() => reject(new ClusterError("the cluster stopped before it was ready")), reject);
    });
    // A test that forgets to close its cluster must still end.
    keepAlive(dev.child, false);
    return new Cluster(dev, JSON.parse(line) as Status);
  }

  /** The node with this name, or the first one of a datacenter. */
  node(name: string): Node {
    return this.#select(name)[0];
  }

  /** The REST URLs of a datacenter or a node. */
  endpoints(name: string): string[] {
    return this.#select(name).map((it) => `${this.#scheme}://${it.rest}`);
  }

  #select(name: string): [Node, ...Node[]] {
    const [first, ...others] = this.nodes.filter((it) => it.datacenter === name || it.name === name);
    if (first) return [first, ...others];
    throw new ClusterError(`no datacenter or node \`${name}\`; the nodes are ${this.nodes.map((it) => it.name).join(", ")}`);
  }

  /** A client of a datacenter or a node. It also gets the endpoints of `options.failover`. */
  client(name: string, options: ClientOptions = {}): Client {
    const endpoints = [name, ...(options.failover ?? [])].flatMap((it) => this.endpoints(it));
    return new Client(endpoints, { timeoutMs: TIMEOUT_MS, ...options });
  }

  /** Cuts the links between two targets, and waits until the nodes have noticed. */
  async partition(a: string, b: string): Promise<void> {
    await this.run("dev", "partition", a, b, "--wait");
  }

  /** Ends all link faults. It starts no nodes. */
  async heal(): Promise<void> {
    await this.run("dev", "heal");
  }

  /** Kills the nodes of a target with SIGKILL. */
  async kill(target: string): Promise<void> {
    await this.run("dev", "kill", target);
  }

  /** Starts the stopped nodes of a target, with their data and ports. */
  async start(target: string): Promise<void> {
    await this.run("dev", "start", target);
  }

  /** Waits until all nodes are ready and every datacenter has the others' writes. */
  async converge(): Promise<void> {
    await this.run("dev", "converge");
  }

  /** Runs any `meridian` command against this cluster, and returns its output. */
  async run(...words: string[]): Promise<string> {
    const { child, ended } = launch(words, { MERIDIAN_DEV: this.directory, MERIDIAN_TIMEOUT: `${TIMEOUT_MS}ms` });
    child.stdin.destroy();
    let output = "";
    child.stdout.setEncoding("utf8").on("data", (text) => (output += text));
    await ended;
    return output;
  }

  /** Stops the nodes and deletes their data. */
  async close(): Promise<void> {
    keepAlive(this.#dev.child, true);
    this.#dev.child.stdin.destroy();
    await this.#dev.ended;
  }
}
