// The TypeScript client for Meridian. See docs/sdks.md.

export { Client, type TableOptions } from "./client.js";
export type { Counter, Entries, FieldMap, Flag, GrowOnlyCounter, GrowOnlySet, HyperLogLog, List, MemberSet, Register, Scored, ScoreRange, Side, SortedSet } from "./datatypes.js";
export { type Data, type Schemas, text } from "./encoding.js";
export { type Effect, MeridianError } from "./errors.js";
export type { ClientOptions, Consistency, MergeFault } from "./options.js";
export { Row, type Value } from "./row.js";
export type { PutOptions, Table, Write } from "./table.js";
export { DELETE, KEEP, type Update } from "./update.js";
export type { Change, Checkpoint, Watch, WatchEvent, WatchOptions } from "./watch.js";
