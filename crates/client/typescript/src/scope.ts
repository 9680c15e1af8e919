import { type Data, keySegment, splitName } from "./encoding.js";
import type { Consistency } from "./options.js";
import type { SessionTokens } from "./session-tokens.js";
import type { Reply, Request, Transport } from "./transport.js";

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

  path(route: string): string {
    return `${route}/${this.keyspace}/${this.#table}`;
  }

  keyPath(route: string, key: Data): string {
    return `${this.path(route)}/${keySegment(key)}`;
  }

  call<T>(request: Request, decode: (reply: Reply) => T): Promise<T> {
    const { session, consistency } = this;
    const call = (): Promise<T> => this.transport.call({ ...request, session, query: { ...request.query, consistency } }, decode);
    return session ? session.admit(call) : call();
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
