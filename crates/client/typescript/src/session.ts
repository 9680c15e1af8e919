import type { Consistency } from "./options.js";
import { Scope } from "./scope.js";
import { SessionTokens } from "./session-tokens.js";
import { Table } from "./table.js";
import type { Transport } from "./transport.js";

/**
 * On any node and at any level, a request of a session reflects those that completed before it
 * started, or fails with `session_behind`. Eight requests run at a time; further ones wait.
 */
export class Session {
  readonly #transport: Transport;
  readonly #consistency: Consistency;
  readonly #tokens: SessionTokens;

  constructor(transport: Transport, consistency: Consistency, tokens: readonly string[]) {
    this.#transport = transport;
    this.#consistency = consistency;
    this.#tokens = new SessionTokens(tokens);
  }

  /** `Client.session` resumes the session from these, also in another process. */
  get tokens(): string[] {
    return this.#tokens.current;
  }

  /** A handle whose reads and writes are part of the session. Its watches are not. */
  table(name: string): Table {
    return new Table(new Scope(this.#transport, name, this.#consistency, this.#tokens));
  }
}
