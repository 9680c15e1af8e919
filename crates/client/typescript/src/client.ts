import { type Schemas, splitName } from "./encoding.js";
import { lacksKeyspace } from "./errors.js";
import type { ClientOptions, Consistency } from "./options.js";
import { json, post, type Request } from "./request.js";
import { Scope } from "./scope.js";
import { Session } from "./session.js";
import { Table } from "./table.js";
import { Transport } from "./transport.js";

export interface TableOptions extends Pick<Schemas["TableOptions"], "policy" | "compression" | "compaction"> {
  /** Accepts an existing table, unless it lacks the given `policy`, `merge`, `sortKey` or `defaultTtlMs`. */
  ifNotExists?: boolean;
  /** Whether each key is a partition of sorted items, which have the `policy`. */
  sortKey?: boolean;
  /** The replicas per datacenter, if the keyspace is missing. */
  replication?: Record<string, number>;
  /** The lifetime of values that are written without one. */
  defaultTtlMs?: number;
  /** The name of the merge function that resolves siblings. */
  merge?: string;
  /** What a read returns if that function fails. */
  onMergeFault?: Schemas["OnMergeFault"];
  /** A second request sets these, also on an existing table. If that fails, the table remains. */
  settings?: Record<string, string>;
}

/** A client of the REST API. It fails over as docs/reference/failover.md describes, and needs no closing. */
export class Client {
  readonly #transport: Transport;
  readonly #consistency: Consistency;

  /** @param endpoints The URLs of nodes or proxies, such as `http://127.0.0.1:8001`. */
  constructor(endpoints: string | readonly string[], options: ClientOptions = {}) {
    this.#transport = new Transport([endpoints].flat(), options);
    this.#consistency = options.consistency ?? "LOCAL_QUORUM";
  }

  /** The datacenter in which calls start, if it is known. A single endpoint is not asked for it. */
  get datacenter(): string | undefined {
    return this.#transport.datacenters.current;
  }

  /** A handle for `keyspace.table`. This does not check that the table exists. */
  table(name: string): Table {
    return new Table(new Scope(this.#transport, name, this.#consistency));
  }

  /** Starts a session, or resumes one from its `Session.tokens`. */
  session(tokens: readonly string[] = []): Session {
    return new Session(this.#transport, this.#consistency, tokens);
  }

  /** Creates `keyspace.table`, and its keyspace if that is missing. */
  async createTable(name: string, given: TableOptions = {}): Promise<Table> {
    const { ifNotExists, sortKey, replication, defaultTtlMs, merge, onMergeFault, settings, ...rest } = given;
    const options: Schemas["TableOptions"] = { ...rest, default_ttl_ms: defaultTtlMs };
    if (merge !== undefined) options.merge = { function: merge, on_fault: onMergeFault };
    else if (onMergeFault !== undefined) throw new RangeError("onMergeFault needs a merge function");
    const keyspace = post<"NewKeyspace">("keyspaces", { name: splitName(name)[0], replication, if_not_exists: true });
    const table = sortKey ? sortedTable(name, options, ifNotExists) : post<"NewTable">("tables", { name, options, if_not_exists: ifNotExists });
    const create = () => this.#transport.call({ ...table, write: ifNotExists ? "plain" : "once" }, json);
    // The table goes first, so that an invalid one leaves no new keyspace behind.
    const declareKeyspace = () => this.#transport.call({ ...keyspace, write: "plain" }, json);
    try {
      await create();
      // The node refuses an existing keyspace with fewer replicas.
      if (replication) await declareKeyspace();
    } catch (error) {
      if (!lacksKeyspace(error)) throw error;
      await declareKeyspace();
      await create();
    }
    if (Object.keys(settings ?? {}).length > 0) {
      const alter = post<"v1.AlterTableSettingsRequest">("table-settings/alter", { table: name, set: settings });
      await this.#transport.call({ ...alter, write: "plain" }, json);
    }
    return this.table(name);
  }
}

function sortedTable(table: string, { policy, merge, ...rest }: Schemas["TableOptions"], ifNotExists = false): Request {
  if (policy === "typed" || (policy === "lww" && merge)) throw new RangeError("items have the policy siblings, lww or a merge function");
  return post<"v1.CreateSortedTableRequest">("sorted-tables", {
    ...rest,
    table,
    policy: merge ? `merge:${merge.function}` : policy,
    on_merge_fault: merge?.on_fault,
    if_not_exists: ifNotExists,
  });
}
