import type { Schemas } from "./encoding.js";

/** What a failed call did: nothing, or a write that may have been applied or may still be. */
export type Effect = "not_applied" | "unknown";

interface Details extends ErrorOptions {
  code?: string;
  effect?: Effect;
  retryable?: boolean;
}

/** A failed call. */
export class MeridianError extends Error {
  override readonly name: string = "MeridianError";
  /** The `MER-nnnn` of docs/reference/errors.md, if a node sent one. */
  readonly code: string | undefined;
  readonly effect: Effect;
  /** Whether the same request may succeed later. Check `effect` before repeating a write. */
  readonly retryable: boolean;

  constructor(
    /** The name of the code, or else `not_reached`, `no_answer`, `bad_response`, `conflict` or that of a subclass. */
    readonly reason: string,
    message: string,
    details: Details = {},
  ) {
    super(message, details);
    this.code = details.code;
    this.effect = details.effect ?? "not_applied";
    this.retryable = details.retryable ?? false;
  }
}

/** After `none_left_here`, a retry can succeed once other datacenters have shared the rest. */
export type Refusal = "condition_failed" | "sold_out" | "none_left_here";

/** A decrement or an atomic batch changed nothing. It is thrown because any result object would be truthy. */
export class RefusedError extends MeridianError {
  override readonly name = "RefusedError";
  declare readonly reason: Refusal;

  constructor(
    reason: Refusal,
    /** In a batch, the positions of the failed conditions and of the refused decrements. */
    readonly failed: number[] = [],
  ) {
    const steps = failed.length > 0 ? ` at step ${failed.join(", ")}` : "";
    super(reason, `${reason}${steps}; nothing was written`, { retryable: reason === "none_left_here" });
  }
}

/** Some keys of `Table.batch` or `Table.multiGet` failed. The effect is `not_applied` only if nothing can have been written. */
export class BatchError<T = boolean> extends MeridianError {
  override readonly name = "BatchError";

  constructor(
    /** The result or the error of each key, in order. */
    readonly results: (T | MeridianError)[],
  ) {
    const errors = results.filter((it) => it instanceof MeridianError);
    const isClean = !results.some((it) => it === true) && errors.every((it) => it.effect === "not_applied");
    super("batch_failed", `${errors.length} of ${results.length} keys failed: ${errors[0]?.message}`, {
      cause: errors[0],
      effect: isClean ? "not_applied" : "unknown",
      retryable: errors.every((it) => it.retryable),
    });
  }
}

const withoutLocalQuorum = new WeakSet<MeridianError>();

/** `isRepeat` says that an earlier attempt, which the node may not know of, had an unknown effect. */
export function fromProblem(problem: Schemas["Problem"], isRepeat = false): MeridianError {
  const { code, title, detail, retryable } = problem;
  const effect = problem.effect === "not_applied" && !isRepeat ? "not_applied" : "unknown";
  const error = new MeridianError(title, `${code} ${effect}: ${detail}`, { code, effect, retryable });
  const hasReplicas = !problem.missing?.some((it) => it.replicas === 0);
  if (title === "unavailable" && problem.level?.startsWith("LOCAL_") && hasReplicas) withoutLocalQuorum.add(error);
  return error;
}

export function lacksLocalQuorum(error: unknown): boolean {
  return error instanceof MeridianError && withoutLocalQuorum.has(error);
}

/** The refusal of a repeated write proves nothing about the first attempt. */
export function refusedRepeat(): MeridianError {
  const message = "a repeated write was refused, but its first attempt may have been applied";
  return new MeridianError("no_answer", message, { effect: "unknown" });
}

export function hasReason(error: unknown, reason: string): boolean {
  return error instanceof MeridianError && error.reason === reason;
}

/** REST has one code for all refusals of the catalog, so only the text tells them apart. */
export function lacksKeyspace(error: unknown): boolean {
  return hasReason(error, "catalog_refused") && /keyspace `.*` does not exist/.test(String(error));
}

export function notReached(cause: unknown, endpoint: string, inner = cause): MeridianError {
  return new MeridianError("not_reached", `cannot connect to ${endpoint}: ${String(inner)}`, { cause, retryable: true });
}

/** Only the `fetch` of Node tells that a connection was never made. Every other failure has the effect `ifSent`. */
export function fromFailure(cause: unknown, endpoint: string, ifSent: Effect): MeridianError {
  if (cause instanceof MeridianError) return cause;
  const inner = cause instanceof Error ? (cause.cause ?? cause) : cause;
  if (isUnconnected(inner)) return notReached(cause, endpoint, inner);
  const consequence = ifSent === "unknown" ? "; the write may have been applied" : "";
  const message = `${endpoint} did not answer: ${String(inner)}${consequence}`;
  return new MeridianError("no_answer", message, { cause, effect: ifSent, retryable: true });
}

function isUnconnected(error: unknown): boolean {
  if (error instanceof AggregateError) return error.errors.every(isUnconnected);
  const { syscall, code } = (error ?? {}) as { syscall?: string; code?: string };
  return syscall === "connect" || syscall === "getaddrinfo" || code === "UND_ERR_CONNECT_TIMEOUT";
}
