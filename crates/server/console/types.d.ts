// The parts of the REST API's responses that the console reads. Only the type checker loads this file.

type JsonBytes = string | { base64: string };

interface Caller {
  user: string;
  monitor: boolean;
  admin: boolean;
  dev: boolean;
  default_consistency: string;
  table?: { read: boolean; write: boolean };
}

interface Overview {
  cluster: string;
  node: string;
  nodes: NodeOverview[];
}

interface NodeOverview {
  name: string;
  datacenter: string;
  rack: string;
  state: string;
  error: string;
  stats: NodeStats | null;
}

interface NodeStats {
  uptime_ms: number;
  reads: number;
  writes: number;
  errors: number;
  latency: Record<string, number>;
  caches: { level: string; hits: number; misses: number }[];
  disk_bytes: number;
  compaction_written_bytes: number;
  compaction_pending_bytes: number;
  links: DatacenterLink[];
}

interface NodeStreams {
  name: string;
  disk_free_bytes: number;
  disk_size_bytes: number;
  streams: StreamStatus[];
  backups: BackupStatus[];
}

interface BackupStatus {
  command: string;
  location: string;
  state: string;
  detail: string;
  age_ms: number;
}

interface StreamStatus {
  keyspace: string;
  reason: string;
  received_bytes: number;
  remaining_bytes: number | null;
  bytes_per_second: number;
  remaining_ms: number | null;
  vnodes_to_receive: number;
  waiting_for: string[];
}

interface DatacenterLink {
  datacenter: string;
  peers: number;
  reachable: number;
  round_trip_ms: number;
  hints: number;
  behind_writes: number;
  behind_ms: number;
  replicates?: boolean;
  lag_ms?: number | null;
}

interface DevStatus {
  nodes: { name: string; datacenter: string; state: string; console: string }[];
  partitions: { from: string; to: string }[];
  faults: string[];
}

interface Finding {
  severity: string;
  what: string;
  help: string;
  nodes: string[];
}

type HealthReport = Record<string, { status: string; reason: string } | undefined>;

interface HotKey {
  table: string;
  key: JsonBytes;
  node: string;
  operations: number;
}

interface Ring {
  datacenter: string;
  nodes: string[];
  width: number;
  replicas: number[];
}

interface Layout {
  version: number;
  nodes: Record<string, { leaves: boolean } | undefined>;
  moving: Migration[];
}

interface Migration {
  keyspace: string;
  planned: number;
  moved: number;
  copying: number;
  catching_up: number;
  leaving: number;
  lost: number;
  missing: Record<string, number>;
  replicas: number;
  wanted: number;
  waits_for: string[];
  left_ms: number | null;
}

interface Table {
  name: string;
  /** The policy of the items, if the table has sort keys. */
  sort_key?: string;
  options: { policy?: string; merge?: { function: string } | null };
}

interface StoredValue {
  value: JsonBytes;
  expires?: number;
}

/** The values of a key, or the first page of a collection, which has a `type`. */
interface KeyRead {
  values?: StoredValue[];
  context?: string;
  type?: string;
  next?: string | null;
}

interface Item {
  sort_key: JsonBytes;
  values: StoredValue[];
  version: string;
}

interface IndexStatus {
  name: string;
  field: string;
  ready: boolean;
  percent: number;
  building: string[];
  not_json: number;
}

interface IndexMatch {
  key: JsonBytes;
  sort_key?: JsonBytes;
  values: StoredValue[];
}

/** The numbers are their exact digits. */
interface BoundedState {
  exists: boolean;
  value: string;
  bound: string;
  available: string;
  shares: Record<string, string>;
}

interface VectorEntry {
  node: string;
  incarnation: string;
  counter: number;
  missing: number;
}

interface ReplicaEntry {
  dot: VectorEntry;
  kind: string;
  value_base64: string;
  value_bytes: number;
  written_ms: number;
}

interface Replica {
  node: string;
  datacenter: string;
  error: string;
  entries: ReplicaEntry[];
  entry_count: number;
  version_vector: VectorEntry[];
}

interface ConflictVersion {
  number: number;
  name: string;
  datacenter: string;
  written_ms: number | null;
  value_base64: string | null;
  value_bytes: number;
  difference: string;
}

interface Conflict {
  id: string;
  key_base64: string;
  sort_key_base64: string | null;
  kind: string;
  reason: string;
  versions: ConflictVersion[];
}

interface Inspection {
  vnode: number;
  replicas: Replica[];
}

/** Anything that can be an element's content. `null` and `false` keep their place but show nothing. */
type Child = Node | string | null | undefined | false | Child[];
