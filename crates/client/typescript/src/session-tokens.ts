// The state of a session, which parallel requests share.

import type { ResponseHeaders } from "./exchange.js";

/** A request can carry this many tokens, and each parallel request leaves one. */
const MAX_TOKENS = 8;
const HEADER = "meridian-session";
/** nginx refuses a header over 8 KiB, so longer tokens go in one header each. */
const MAX_JOINED = 7000;

/** The session as one attempt has sent it. */
export interface SentTokens {
  tokens: readonly string[];
  headers: Record<string, string>;
}

export class SessionTokens {
  #tokens: readonly string[];
  #running = 0;
  readonly #waiting: (() => void)[] = [];

  constructor(tokens: readonly string[]) {
    const isToken = (it: unknown): boolean => typeof it === "string" && /^[\w+/=-]+$/.test(it);
    if (!Array.isArray(tokens) || !tokens.every(isToken)) throw new TypeError("expected the array of Session.tokens");
    this.#tokens = [...new Set<string>(tokens)];
    if (this.#tokens.length > MAX_TOKENS) throw new RangeError(`a session has at most ${MAX_TOKENS} tokens`);
  }

  get current(): string[] {
    return [...this.#tokens];
  }

  encode(): SentTokens {
    const tokens = this.#tokens;
    const joined = tokens.join() || "new";
    if (tokens.length < 2 || joined.length <= MAX_JOINED) return { tokens, headers: { [HEADER]: joined } };
    const parts = tokens.map((token, index) => [`${HEADER}-${index + 1}`, token] as const);
    return { tokens, headers: { [HEADER]: `parts=${tokens.length}`, ...Object.fromEntries(parts) } };
  }

  /** Replaces the tokens that were sent with that of the response. A failed condition has one too. */
  advance(sent: SentTokens, response: ResponseHeaders): void {
    const token = response.get(HEADER);
    if (token) this.#tokens = [...this.#tokens.filter((it) => it !== token && !sent.tokens.includes(it)), token];
  }

  /** Runs a request when there is room for its token, in the order of the calls. */
  async admit<T>(request: () => Promise<T>): Promise<T> {
    if (this.#running < MAX_TOKENS) this.#running += 1;
    else await new Promise<void>((resolve) => this.#waiting.push(resolve));
    try {
      return await request();
    } finally {
      const next = this.#waiting.shift();
      if (next) next();
      else this.#running -= 1;
    }
  }
}
