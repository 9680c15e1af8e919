// Requests and replies, and the rules for repeating them.

import { stringify } from "lossless-json";
import { type Data, type Schemas, text } from "./encoding.js";
import type { Effect } from "./errors.js";
import type { ResponseHeaders } from "./exchange.js";
import type { Consistency } from "./options.js";
import type { SessionTokens } from "./session-tokens.js";

export type Query = Record<string, Data | Data[] | number | boolean | undefined>;

export interface Request {
  method: "GET" | "POST" | "PUT" | "DELETE";
  /** Relative to `/v1/`. */
  path: string;
  query?: Query;
  headers?: Record<string, string | undefined>;
  body?: string | Uint8Array<ArrayBuffer>;
  /** Unset for a read. A `command` depends on the key's state, and `once` has no write id. */
  write?: "plain" | "atomic" | "command" | "once";
  /** Unset for administration and watches. */
  consistency?: Consistency;
  session?: SessionTokens;
  isWatch?: boolean;
}

export interface Reply {
  status: number;
  headers: ResponseHeaders;
  body: Uint8Array;
  /** Whether an earlier attempt may have taken effect. */
  isRepeat: boolean;
}

/** A request with a JSON body, in which a bigint keeps all its digits. */
export function post<Name extends keyof Schemas>(path: string, body: Schemas[Name]): Request {
  const refuseNaN = (name: string, value: unknown): unknown => {
    // It would become null, which selects the default.
    if (typeof value === "number" && !Number.isFinite(value)) throw new RangeError(`${name} cannot be ${value}`);
    return value;
  };
  return { method: "POST", path, body: stringify(body, refuseNaN) };
}

export function json<Name extends keyof Schemas>(reply: Pick<Reply, "body">): Schemas[Name] {
  return JSON.parse(text(reply.body)) as Schemas[Name];
}

export function effectOf(request: Request): Effect {
  return request.write ? "unknown" : "not_applied";
}

/** Where a request can be sent again although an earlier attempt may have taken effect. */
export function repeatScope({ write = "plain", consistency = "ONE" }: Request): "anywhere" | "datacenter" | "nowhere" {
  if (write === "plain") return "anywhere";
  // Only overlapping quorums make sure that the next replica knows a command's write id.
  return write === "atomic" || (write === "command" && /QUORUM|SERIAL|ALL/.test(consistency)) ? "datacenter" : "nowhere";
}
