import { type Data, keySegment, splitName } from "./encoding.js";
import { lacksLocalQuorum, MeridianError } from "./errors.js";
import type { Consistency } from "./options.js";
import type { Reply, Request } from "./request.js";
import type { SessionTokens } from "./session-tokens.js";
import type { Transport } from "./transport.js";

/** Addresses requests to one table at one consistency level. */
export class Scope {
  readonly keyspace: string;
  readonly #table: string;

  constructor(
    readonly transport: Transport,
    readonly name: string,
    readonly consistency: Consistency,
    readonly session?: SessionTokens,
  ) {
    [this.keyspace, this.#table] = splitName(name);
  }

  /** At the serial levels, a causal context is a condition. */
  isCondition(context: string | undefined): boolean {
    return context !== undefined && this.consistency.endsWith("SERIAL");
  }

  path(route: string): string {
    return `${route}/${this.keyspace}/${this.#table}`;
  }

  keyPath(route: string, key: Data): string {
    return `${this.path(route)}/${keySegment(key)}`;
  }

  call<T>(request: Request, decode: (reply: Reply) => T): Promise<T> {
    const { session, consistency } = this;
    // V8 copies by spread on a slow path.
    const { method, path, query, headers, body, write } = request;
    const addressed = { method, path, query, headers, body, write, consistency, session };
    return session ? session.admit(() => this.transport.call(addressed, decode)) : this.transport.call(addressed, decode);
  }

  /** For a reply with a result per key. A node that has a local quorum for none of them is left. */
  async callMany<T>(request: Request, decode: (reply: Reply) => (T | MeridianError)[]): Promise<(T | MeridianError)[]> {
    let results: (T | MeridianError)[] = [];
    try {
      return await this.call(request, (reply) => {
        results = decode(reply);
        if (results[0] instanceof MeridianError && results.every(lacksLocalQuorum)) throw results[0];
        return results;
      });
    } catch (error) {
      if (error === results[0]) return results;
      throw error;
    }
  }

  async *pages<T extends { next?: string | null }>(request: Request, decode: (reply: Reply) => T): AsyncGenerator<T> {
    let cursor: string | undefined;
    do {
      const page = await this.call({ ...request, query: { limit: 1000, ...request.query, cursor } }, decode);
      yield page;
      cursor = page.next ?? undefined;
    } while (cursor !== undefined);
  }
}
