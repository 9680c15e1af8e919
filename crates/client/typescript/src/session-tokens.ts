// The state of a session, which parallel requests share.

/** A request can carry this many tokens, and each parallel request leaves one. */
const MAX_TOKENS = 8;
const HEADER = "meridian-session";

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

  /** Sends the tokens, and replaces them with that of the response. A failed condition has one too. */
  async exchange(headers: Headers, send: () => Promise<Response>): Promise<Response> {
    const sent = this.#tokens;
    headers.set(HEADER, sent.join() || "new");
    const response = await send();
    const token = response.headers.get(HEADER);
    if (token) this.#tokens = [...this.#tokens.filter((it) => it !== token && !sent.includes(it)), token];
    return response;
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
