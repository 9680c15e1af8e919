//! The table of commands. `COMMAND` shows it, so it is also their documentation.

use meridian_auth::Level::{Admin, Read, Write};

use super::spec::Right::{AnyUser, ClusterAdmin, Monitor, Nothing, PubSub, Table};
use super::spec::Scope::{Alone, Anywhere, Immediate, Multi};
use super::spec::{Class, Command, row, sub, unknown_subcommand};
use super::streams::{self, entries, groups, pending};
use super::{
    bits, bounded, clients, cluster, collection_scan, connection, copy, expire, extensions, hashes,
    hyperloglog, info, introspection, keys, lists, pops, pubsub, scan, scripts, server, sets, sort,
    sorted_algebra, sorted_sets, strings, transactions, wait,
};

const READ: Class = Class(&["readonly", "fast"], Table(Read), Anywhere);
const WRITE: Class = Class(&["write", "denyoom", "fast"], Table(Write), Anywhere);
const READ_COUNTED: Class = Class(&["readonly", "fast", "movablekeys"], Table(Read), Anywhere);
const WRITE_COUNTED: Class =
    Class(&["write", "denyoom", "fast", "movablekeys"], Table(Write), Anywhere);
const BLOCKING: Class = Class(&["write", "blocking"], Table(Write), Anywhere);
const BLOCKING_COUNTED: Class =
    Class(&["write", "blocking", "movablekeys"], Table(Write), Anywhere);
const BLOCKING_READ: Class = Class(&["readonly", "blocking", "movablekeys"], Table(Read), Anywhere);
/// The commands of a script are checked when it calls them.
const SCRIPT: Class = Class(&["noscript", "stale", "movablekeys"], Table(Read), Multi);
const READ_SCRIPT: Class =
    Class(&["readonly", "noscript", "stale", "movablekeys"], Table(Read), Multi);
const NO_AUTH: Class = Class(&["noscript", "loading", "stale", "fast", "no_auth"], Nothing, Alone);
const CHANNEL: Class =
    Class(&["pubsub", "noscript", "loading", "stale", "fast"], PubSub(Read), Alone);
const ADMIN: Class = Class(&["noscript", "loading", "stale", "fast"], ClusterAdmin, Alone);
/// For commands that reveal no data and affect no other client.
const OPEN: Class = Class(ADMIN.0, AnyUser, Alone);

const NONE: (i8, i8, i8) = (0, 0, 0);
const ONE: (i8, i8, i8) = (1, 1, 1);
const ALL: (i8, i8, i8) = (1, -1, 1);
const BUT_FIRST: (i8, i8, i8) = (2, -1, 1);
const BUT_LAST: (i8, i8, i8) = (1, -2, 1);
const PAIRS: (i8, i8, i8) = (1, -1, 2);
const TWO: (i8, i8, i8) = (1, 2, 1);
const SECOND: (i8, i8, i8) = (2, 2, 1);
const THIRD: (i8, i8, i8) = (3, 3, 1);
/// No upper limit on the arguments of a subcommand.
const ANY: usize = usize::MAX;

/// All commands, sorted by name.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Command] = &[
    row("append", 3, WRITE, ONE, "string", "Appends to a value.", strings::append),
    row("asking", 1, OPEN, NONE, "connection", "For clients of a Redis Cluster; does nothing.", cluster::accept),
    row("auth", -2, NO_AUTH, NONE, "connection", "Authenticates the connection.", connection::auth),
    row("bitcount", -2, READ, ONE, "bitmap", "Counts the set bits.", bits::bitcount),
    row("bitfield", -2, WRITE, ONE, "bitmap", "Reads and changes integers inside a value.", bits::bitfield),
    row("bitfield_ro", -2, READ, ONE, "bitmap", "Reads integers inside a value.", bits::bitfield_ro),
    row("bitop", -4, WRITE, BUT_FIRST, "bitmap", "Stores a bitwise combination of values.", bits::bitop),
    row("bitpos", -3, READ, ONE, "bitmap", "Finds the first set or clear bit.", bits::bitpos),
    row("blmove", 6, BLOCKING, TWO, "list", "Waits for an element and moves it.", pops::blmove),
    row("blmpop", -5, BLOCKING_COUNTED, NONE, "list", "Waits for elements and pops them.", pops::blmpop),
    row("blpop", -3, BLOCKING, BUT_LAST, "list", "Waits for an element and pops the first.", pops::blpop),
    row("brpop", -3, BLOCKING, BUT_LAST, "list", "Waits for an element and pops the last.", pops::brpop),
    row("brpoplpush", 4, BLOCKING, TWO, "list", "Waits for an element and moves the last.", pops::brpoplpush),
    row("bzmpop", -5, BLOCKING_COUNTED, NONE, "sorted-set", "Waits for members and pops them.", pops::bzmpop),
    row("bzpopmax", -3, BLOCKING, BUT_LAST, "sorted-set", "Waits for a member and pops the highest.", pops::bzpopmax),
    row("bzpopmin", -3, BLOCKING, BUT_LAST, "sorted-set", "Waits for a member and pops the lowest.", pops::bzpopmin),
    row("client", -2, ADMIN, NONE, "connection", "Names and lists connections.", unknown_subcommand).with(&[
        sub("getname", 2..=2, clients::getname).needs(AnyUser),
        sub("getredir", 2..=2, clients::getredir).needs(AnyUser),
        sub("id", 2..=2, clients::id).needs(AnyUser),
        sub("info", 2..=2, clients::info).needs(AnyUser),
        sub("kill", 3..=ANY, clients::kill),
        sub("list", 2..=ANY, clients::list).needs(Monitor),
        sub("no-evict", 3..=3, clients::no_evict).needs(AnyUser),
        sub("no-touch", 3..=3, clients::no_evict).needs(AnyUser),
        sub("reply", 3..=3, clients::reply).needs(AnyUser),
        sub("setinfo", 4..=4, clients::setinfo).needs(AnyUser),
        sub("setname", 3..=3, clients::setname).needs(AnyUser),
        sub("unblock", 3..=4, clients::unblock),
    ]),
    row("cluster", -2, OPEN, NONE, "server", "Describes the cluster.", cluster::unknown).with(&[
        sub("info", 2..=2, cluster::info),
        sub("keyslot", 3..=3, cluster::keyslot),
        sub("myid", 2..=2, cluster::myid),
        sub("nodes", 2..=2, cluster::nodes),
        sub("shards", 2..=2, cluster::shards),
        sub("slots", 2..=2, cluster::slots),
    ]),
    row("command", -1, OPEN, NONE, "server", "Describes the commands.", introspection::command).runs(Multi).with(&[
        sub("count", 2..=2, introspection::count),
        sub("docs", 2..=ANY, introspection::docs),
        sub("getkeys", 3..=ANY, introspection::getkeys),
        sub("info", 2..=ANY, introspection::info),
        sub("list", 2..=ANY, introspection::list),
    ]),
    row("config", -2, OPEN, NONE, "server", "Shows settings.", unknown_subcommand).runs(Multi).with(&[
        sub("get", 3..=ANY, server::config_get),
        sub("resetstat", 2..=ANY, server::config_set),
        sub("rewrite", 2..=ANY, server::config_set),
        sub("set", 2..=ANY, server::config_set),
    ]),
    row("consistency", -1, OPEN, NONE, "connection", "Gets or sets the consistency level.", extensions::consistency),
    // Whether and where it writes depends on its arguments, so only its requests need more.
    row("copy", -3, WRITE, TWO, "generic", "Copies a key.", copy::copy).needs(Table(Read)),
    row("dbsize", 1, READ, NONE, "server", "Counts the keys.", scan::dbsize).runs(Multi),
    row("decr", 2, WRITE, ONE, "string", "Subtracts one from a number.", strings::decr),
    row("decrby", 3, WRITE, ONE, "string", "Subtracts from a number.", strings::decrby),
    row("del", -2, WRITE, ALL, "generic", "Deletes keys.", keys::del),
    row("discard", 1, OPEN, NONE, "transactions", "Discards a transaction.", transactions::discard).runs(Immediate),
    row("echo", 2, OPEN, NONE, "connection", "Returns its argument.", connection::echo).runs(Anywhere),
    row("eval", -3, SCRIPT, NONE, "scripting", "Runs a Lua script.", scripts::eval),
    row("eval_ro", -3, READ_SCRIPT, NONE, "scripting", "Runs a read-only Lua script.", scripts::eval_ro),
    row("evalsha", -3, SCRIPT, NONE, "scripting", "Runs a cached Lua script.", scripts::evalsha),
    row("evalsha_ro", -3, READ_SCRIPT, NONE, "scripting", "Runs a cached read-only Lua script.", scripts::evalsha_ro),
    row("exec", 1, OPEN, NONE, "transactions", "Executes a transaction.", transactions::exec).runs(Immediate),
    row("exists", -2, READ, ALL, "generic", "Counts the keys that have a value.", keys::exists),
    row("expire", -3, WRITE, ONE, "generic", "Sets the seconds until a key expires.", expire::expire),
    row("expireat", -3, WRITE, ONE, "generic", "Sets a key's expiry as a Unix time.", expire::expireat),
    row("expiretime", 2, READ, ONE, "generic", "Returns a key's expiry as a Unix time.", expire::expiretime),
    row("flushall", -1, WRITE, NONE, "server", "Empties the numbered databases.", server::flushall).needs(ClusterAdmin).runs(Alone),
    row("flushdb", -1, WRITE, NONE, "server", "Empties the table.", server::flushdb).needs(Table(Admin)).runs(Alone),
    row("get", 2, READ, ONE, "string", "Returns a value.", strings::get),
    row("getbit", 3, READ, ONE, "bitmap", "Returns one bit.", bits::getbit),
    row("getdel", 2, WRITE, ONE, "string", "Returns a value and deletes it.", strings::getdel),
    row("getex", -2, WRITE, ONE, "string", "Returns a value and changes its expiry.", strings::getex),
    row("getrange", 4, READ, ONE, "string", "Returns a part of a value.", strings::getrange),
    row("getset", 3, WRITE, ONE, "string", "Sets a value and returns the old one.", strings::getset),
    row("hdel", -3, WRITE, ONE, "hash", "Deletes fields.", hashes::hdel),
    row("hello", -1, NO_AUTH, NONE, "connection", "Negotiates the protocol version.", connection::hello),
    row("hexists", 3, READ, ONE, "hash", "Checks whether a field exists.", hashes::hexists),
    row("hget", 3, READ, ONE, "hash", "Returns a field's value.", hashes::hget),
    row("hgetall", 2, READ, ONE, "hash", "Returns all fields and their values.", hashes::hgetall),
    row("hincrby", 4, WRITE, ONE, "hash", "Adds to the number in a field.", hashes::hincrby),
    row("hincrbyfloat", 4, WRITE, ONE, "hash", "Increments by a floating-point number.", hashes::hincrbyfloat),
    row("hkeys", 2, READ, ONE, "hash", "Returns all fields.", hashes::hkeys),
    row("hlen", 2, READ, ONE, "hash", "Counts the fields.", hashes::hlen),
    row("hmget", -3, READ, ONE, "hash", "Returns the values of fields.", hashes::hmget),
    row("hmset", -4, WRITE, ONE, "hash", "Sets fields.", hashes::hmset),
    row("hrandfield", -2, READ, ONE, "hash", "Returns fields at random.", hashes::hrandfield),
    row("hscan", -3, READ, ONE, "hash", "Returns a page of fields.", collection_scan::hscan),
    row("hset", -4, WRITE, ONE, "hash", "Sets fields.", hashes::hset),
    row("hsetnx", 4, WRITE, ONE, "hash", "Sets a field if it does not exist.", hashes::hsetnx),
    row("hstrlen", 3, READ, ONE, "hash", "Returns the length of a field's value.", hashes::hstrlen),
    row("hvals", 2, READ, ONE, "hash", "Returns all values.", hashes::hvals),
    row("incr", 2, WRITE, ONE, "string", "Adds one to a number.", strings::incr),
    row("incrby", 3, WRITE, ONE, "string", "Adds to a number.", strings::incrby),
    row("incrbyfloat", 3, WRITE, ONE, "string", "Increments by a floating-point number.", strings::incrbyfloat),
    row("info", -1, OPEN, NONE, "server", "Describes the node.", info::info).runs(Multi),
    row("keys", 2, READ, NONE, "generic", "Returns all keys that match a pattern.", scan::keys).runs(Multi),
    row("latency", -2, ADMIN, NONE, "server", "Empty: see the node's metrics.", unknown_subcommand).needs(Monitor).with(&[
        sub("histogram", 2..=ANY, server::latency),
        sub("history", 3..=3, server::latency),
        sub("latest", 2..=2, server::latency),
        sub("reset", 2..=ANY, server::latency),
    ]),
    row("lindex", 3, READ, ONE, "list", "Returns the element at an index.", lists::lindex),
    row("linsert", 5, WRITE, ONE, "list", "Inserts an element beside another.", lists::linsert),
    row("llen", 2, READ, ONE, "list", "Returns a list's length.", lists::llen),
    row("lmove", 5, WRITE, TWO, "list", "Moves an element from one list to another.", lists::lmove),
    row("lmpop", -4, WRITE_COUNTED, NONE, "list", "Pops from the first list that has elements.", pops::lmpop),
    row("lpop", -2, WRITE, ONE, "list", "Removes and returns the first elements.", lists::lpop),
    row("lpos", -3, READ, ONE, "list", "Returns the indexes of matching elements.", lists::lpos),
    row("lpush", -3, WRITE, ONE, "list", "Prepends elements to a list.", lists::lpush),
    row("lpushx", -3, WRITE, ONE, "list", "Prepends elements to an existing list.", lists::lpushx),
    row("lrange", 4, READ, ONE, "list", "Returns a range of elements.", lists::lrange),
    row("lrem", 4, WRITE, ONE, "list", "Removes matching elements.", lists::lrem),
    row("lset", 4, WRITE, ONE, "list", "Replaces the element at an index.", lists::lset),
    row("ltrim", 4, WRITE, ONE, "list", "Keeps only a range of elements.", lists::ltrim),
    row("memory", -2, READ, SECOND, "server", "Estimates the bytes of a key.", unknown_subcommand).with(&[
        sub("doctor", 2..=2, server::memory_doctor),
        sub("malloc-stats", 2..=2, server::memory_malloc_stats),
        sub("purge", 2..=2, server::memory_purge),
        sub("stats", 2..=2, server::memory_stats),
        sub("usage", 3..=ANY, keys::memory_usage),
    ]),
    row("meridian.bdecrby", 3, WRITE, ONE, "generic", "Takes from a bounded counter.", bounded::decrby),
    row("meridian.bget", 2, READ, ONE, "generic", "Returns the value of a bounded counter.", bounded::get),
    row("meridian.bincrby", -3, WRITE, ONE, "generic", "Adds to a bounded counter.", bounded::incrby),
    row("meridian.binfo", 2, READ, ONE, "generic", "Returns a bounded counter with its shares.", bounded::info),
    row("meridian.del", -2, WRITE, ONE, "generic", "Deletes the values that were read.", extensions::del),
    row("meridian.faults", -1, OPEN, NONE, "connection", "Sets how failed merges are reported.", extensions::faults),
    // Whether and where it writes depends on its arguments, so only its requests need more.
    row("meridian.field", -4, WRITE, THIRD, "hash", "Runs a command on a hash field.", extensions::field).needs(Table(Read)),
    row("meridian.get", 2, READ, ONE, "string", "Returns all values and their context.", extensions::get),
    row("meridian.order", -1, OPEN, NONE, "connection", "Gets or sets the order of pipelined commands.", extensions::pipeline),
    row("meridian.set", -3, WRITE, ONE, "string", "Replaces the values that were read.", extensions::set),
    row("mget", -2, READ, ALL, "string", "Returns many values.", strings::mget),
    row("move", 3, WRITE, ONE, "generic", "Moves a key to another database.", copy::move_to),
    row("mset", -3, WRITE, PAIRS, "string", "Sets several values.", strings::mset),
    row("msetnx", -3, WRITE, PAIRS, "string", "Sets several keys if none exists.", strings::msetnx),
    row("multi", 1, OPEN, NONE, "transactions", "Begins a transaction.", transactions::multi).runs(Immediate),
    row("object", -2, READ, SECOND, "generic", "Returns the equivalent Redis encoding.", unknown_subcommand).with(&[
        sub("encoding", 3..=3, keys::object_encoding),
        sub("freq", 2..=ANY, keys::object_access),
        sub("idletime", 2..=ANY, keys::object_access),
        sub("refcount", 3..=3, keys::object_refcount),
    ]),
    row("persist", 2, WRITE, ONE, "generic", "Removes a key's expiry.", expire::persist),
    row("pexpire", -3, WRITE, ONE, "generic", "Sets the milliseconds until a key expires.", expire::pexpire),
    row("pexpireat", -3, WRITE, ONE, "generic", "Sets a key's expiry in Unix milliseconds.", expire::pexpireat),
    row("pexpiretime", 2, READ, ONE, "generic", "Returns a key's expiry in Unix milliseconds.", expire::pexpiretime),
    row("pfadd", -2, WRITE, ONE, "hyperloglog", "Adds items to a HyperLogLog.", hyperloglog::pfadd),
    row("pfcount", -2, READ, ALL, "hyperloglog", "Estimates the number of distinct items.", hyperloglog::pfcount),
    row("pfmerge", -2, WRITE, ALL, "hyperloglog", "Merges HyperLogLogs.", hyperloglog::pfmerge),
    row("ping", -1, OPEN, NONE, "connection", "Answers.", connection::ping).runs(Anywhere),
    row("psetex", 4, WRITE, ONE, "string", "Sets a value and its expiry in milliseconds.", strings::psetex),
    row("psubscribe", -2, CHANNEL, NONE, "pubsub", "Subscribes to channel patterns.", pubsub::psubscribe),
    row("pttl", 2, READ, ONE, "generic", "Returns a key's TTL in milliseconds.", expire::pttl),
    row("publish", 3, CHANNEL, NONE, "pubsub", "Publishes a message.", pubsub::publish).needs(PubSub(Write)).runs(Anywhere),
    row("pubsub", -2, CHANNEL, NONE, "pubsub", "Inspects the datacenter's subscriptions.", unknown_subcommand).with(&[
        sub("channels", 2..=3, pubsub::channels),
        sub("numpat", 2..=2, pubsub::numpat),
        sub("numsub", 2..=ANY, pubsub::numsub),
        sub("shardchannels", 2..=3, pubsub::channels),
        sub("shardnumsub", 2..=ANY, pubsub::numsub),
    ]),
    row("punsubscribe", -1, CHANNEL, NONE, "pubsub", "Unsubscribes from patterns.", pubsub::punsubscribe).needs(AnyUser),
    row("quit", -1, NO_AUTH, NONE, "connection", "Closes the connection.", connection::quit).runs(Immediate),
    row("randomkey", 1, READ, NONE, "generic", "Returns a random key.", scan::randomkey).runs(Multi),
    row("readonly", 1, OPEN, NONE, "connection", "For clients of a Redis Cluster; does nothing.", cluster::accept),
    row("readwrite", 1, OPEN, NONE, "connection", "For clients of a Redis Cluster; does nothing.", cluster::accept),
    row("rename", 3, WRITE, TWO, "generic", "Renames a key.", copy::rename),
    row("renamenx", 3, WRITE, TWO, "generic", "Renames a key if the new name is unused.", copy::renamenx),
    row("reset", 1, NO_AUTH, NONE, "connection", "Resets the connection.", connection::reset).runs(Immediate),
    row("role", 1, OPEN, NONE, "server", "Returns the replication role.", server::role),
    row("rpop", -2, WRITE, ONE, "list", "Removes and returns the last elements.", lists::rpop),
    row("rpoplpush", 3, WRITE, TWO, "list", "Moves the last element to the front of a list.", lists::rpoplpush),
    row("rpush", -3, WRITE, ONE, "list", "Appends elements to a list.", lists::rpush),
    row("rpushx", -3, WRITE, ONE, "list", "Appends elements to an existing list.", lists::rpushx),
    row("sadd", -3, WRITE, ONE, "set", "Adds members.", sets::sadd),
    row("scan", -2, READ, NONE, "generic", "Returns a page of keys.", scan::scan).runs(Multi),
    row("scard", 2, READ, ONE, "set", "Counts the members.", sets::scard),
    row("script", -2, ADMIN, NONE, "scripting", "Manages the script cache.", unknown_subcommand).needs(Table(Read)).runs(Multi).with(&[
        sub("debug", 2..=ANY, scripts::debug),
        sub("exists", 3..=ANY, scripts::exists),
        sub("flush", 2..=ANY, scripts::flush).needs(ClusterAdmin),
        sub("help", 2..=2, scripts::help),
        sub("kill", 2..=2, scripts::kill),
        sub("load", 3..=3, scripts::load),
    ]),
    row("sdiff", -2, READ, ALL, "set", "Returns the difference of sets.", sets::sdiff),
    row("sdiffstore", -3, WRITE, ALL, "set", "Stores the difference of sets.", sets::sdiffstore),
    row("select", 2, OPEN, NONE, "connection", "Selects the database.", connection::select),
    row("session", -1, OPEN, NONE, "connection", "Makes the connection part of a session.", extensions::session),
    row("set", -3, WRITE, ONE, "string", "Sets a value.", strings::set),
    row("setbit", 4, WRITE, ONE, "bitmap", "Sets or clears one bit.", bits::setbit),
    row("setex", 4, WRITE, ONE, "string", "Sets a value and its expiry in seconds.", strings::setex),
    row("setnx", 3, WRITE, ONE, "string", "Sets a key if it does not exist.", strings::setnx),
    row("setrange", 4, WRITE, ONE, "string", "Replaces a part of a value.", strings::setrange),
    row("sinter", -2, READ, ALL, "set", "Returns the intersection of sets.", sets::sinter),
    row("sintercard", -3, READ_COUNTED, NONE, "set", "Counts the members that are in all sets.", sets::sintercard),
    row("sinterstore", -3, WRITE, ALL, "set", "Stores the intersection of sets.", sets::sinterstore),
    row("sismember", 3, READ, ONE, "set", "Checks whether a member exists.", sets::sismember),
    // The slow log holds keys and values of all tables.
    row("slowlog", -2, ADMIN, NONE, "server", "Shows the latest slow commands.", unknown_subcommand).with(&[
        sub("get", 2..=3, server::slowlog_get),
        sub("len", 2..=2, server::slowlog_len),
        sub("reset", 2..=2, server::slowlog_reset),
    ]),
    row("smembers", 2, READ, ONE, "set", "Returns all members.", sets::sunion),
    row("smismember", -3, READ, ONE, "set", "Checks whether members exist.", sets::smismember),
    row("smove", 4, WRITE, TWO, "set", "Moves a member to another set.", sets::smove),
    // Only `STORE` writes, so only its request needs more.
    row("sort", -2, WRITE_COUNTED, ONE, "generic", "Sorts a list, set or sorted set.", sort::sort).needs(Table(Read)),
    row("sort_ro", -2, READ_COUNTED, ONE, "generic", "Sorts without storing the result.", sort::sort),
    row("spop", -2, WRITE, ONE, "set", "Removes members and returns them.", pops::spop),
    row("spublish", 3, CHANNEL, ONE, "pubsub", "Publishes to a sharded channel.", pubsub::spublish).needs(PubSub(Write)).runs(Anywhere),
    row("srandmember", -2, READ, ONE, "set", "Returns members at random.", sets::srandmember),
    row("srem", -3, WRITE, ONE, "set", "Removes members.", sets::srem),
    row("sscan", -3, READ, ONE, "set", "Returns a page of members.", collection_scan::sscan),
    row("ssubscribe", -2, CHANNEL, ALL, "pubsub", "Subscribes to sharded channels.", pubsub::ssubscribe),
    row("strlen", 2, READ, ONE, "string", "Returns the length of a value.", strings::strlen),
    row("subscribe", -2, CHANNEL, NONE, "pubsub", "Subscribes to channels.", pubsub::subscribe),
    row("substr", 4, READ, ONE, "string", "Returns a part of a value.", strings::getrange),
    row("sunion", -2, READ, ALL, "set", "Returns the union of sets.", sets::sunion),
    row("sunionstore", -3, WRITE, ALL, "set", "Stores the union of sets.", sets::sunionstore),
    row("sunsubscribe", -1, CHANNEL, ALL, "pubsub", "Unsubscribes from sharded channels.", pubsub::sunsubscribe).needs(AnyUser),
    row("time", 1, OPEN, NONE, "server", "Returns the node's time.", server::time).runs(Anywhere),
    row("touch", -2, READ, ALL, "generic", "Counts the keys that have a value.", keys::exists),
    row("ttl", 2, READ, ONE, "generic", "Returns a key's TTL in seconds.", expire::ttl),
    row("type", 2, READ, ONE, "generic", "Returns a key's data type.", keys::key_type),
    row("unlink", -2, WRITE, ALL, "generic", "Deletes keys.", keys::del),
    row("unsubscribe", -1, CHANNEL, NONE, "pubsub", "Unsubscribes from channels.", pubsub::unsubscribe).needs(AnyUser),
    row("unwatch", 1, OPEN, NONE, "transactions", "Stops watching all keys.", transactions::unwatch).runs(Multi),
    row("wait", 3, OPEN, NONE, "generic", "Waits until replicas have this connection's writes.", wait::wait).runs(Multi),
    row("waitaof", 4, OPEN, NONE, "generic", "Not supported; see `storage.sync`.", wait::waitaof).runs(Multi),
    row("watch", -2, ADMIN, ALL, "transactions", "Aborts EXEC if a key changes.", transactions::watch).needs(Table(Read)).runs(Immediate),
    row("xack", -4, WRITE, ONE, "stream", "Acknowledges delivered entries.", pending::xack),
    row("xadd", -5, WRITE, ONE, "stream", "Appends an entry.", entries::xadd),
    row("xautoclaim", -6, WRITE, ONE, "stream", "Takes over the next idle deliveries.", pending::xautoclaim),
    row("xclaim", -6, WRITE, ONE, "stream", "Takes over deliveries.", pending::xclaim),
    row("xdel", -3, WRITE, ONE, "stream", "Removes entries.", entries::xdel),
    row("xgroup", -2, WRITE, SECOND, "stream", "Manages consumer groups.", unknown_subcommand).with(&[
        sub("create", 5..=ANY, groups::position),
        sub("createconsumer", 5..=5, groups::createconsumer),
        sub("delconsumer", 5..=5, groups::delconsumer),
        sub("destroy", 4..=4, groups::destroy),
        sub("help", 2..=2, groups::help),
        sub("setid", 5..=ANY, groups::position),
    ]),
    row("xinfo", -2, READ, SECOND, "stream", "Describes a stream, its groups or their consumers.", unknown_subcommand).with(&[
        sub("consumers", 4..=4, streams::info::consumers),
        sub("groups", 3..=3, streams::info::groups),
        sub("help", 2..=2, streams::info::help),
        sub("stream", 3..=ANY, streams::info::stream),
    ]),
    row("xlen", 2, READ, ONE, "stream", "Counts the entries.", entries::xlen),
    row("xpending", -3, READ, ONE, "stream", "Lists unacknowledged deliveries.", pending::xpending),
    row("xrange", -4, READ, ONE, "stream", "Returns a range of entries.", entries::xrange),
    row("xread", -4, BLOCKING_READ, NONE, "stream", "Returns or waits for later entries.", streams::read::xread),
    row("xreadgroup", -7, BLOCKING_COUNTED, NONE, "stream", "Delivers entries to a consumer.", streams::read::xread),
    row("xrevrange", -4, READ, ONE, "stream", "Returns a range in reverse order.", entries::xrange),
    row("xsetid", -3, WRITE, ONE, "stream", "Sets the last ID.", entries::xsetid),
    row("xtrim", -4, WRITE, ONE, "stream", "Removes the oldest entries.", entries::xtrim),
    row("zadd", -4, WRITE, ONE, "sorted-set", "Adds members or updates their scores.", sorted_sets::zadd),
    row("zcard", 2, READ, ONE, "sorted-set", "Counts the members.", sorted_sets::zcard),
    row("zcount", 4, READ, ONE, "sorted-set", "Counts the members between two scores.", sorted_sets::zcount),
    row("zdiff", -3, READ_COUNTED, NONE, "sorted-set", "Returns the difference of sorted sets.", sorted_algebra::zdiff),
    row("zdiffstore", -4, WRITE_COUNTED, ONE, "sorted-set", "Stores the difference of sorted sets.", sorted_algebra::zdiffstore),
    row("zincrby", 4, WRITE, ONE, "sorted-set", "Adds to a member's score.", sorted_sets::zincrby),
    row("zinter", -3, READ_COUNTED, NONE, "sorted-set", "Returns the intersection.", sorted_algebra::zinter),
    row("zintercard", -3, READ_COUNTED, NONE, "sorted-set", "Counts the intersection.", sorted_algebra::zintercard),
    row("zinterstore", -4, WRITE_COUNTED, ONE, "sorted-set", "Stores the intersection.", sorted_algebra::zinterstore),
    row("zlexcount", 4, READ, ONE, "sorted-set", "Counts a lexicographic range.", sorted_sets::zlexcount),
    row("zmpop", -4, WRITE_COUNTED, NONE, "sorted-set", "Pops from the first non-empty key.", pops::zmpop),
    row("zmscore", -3, READ, ONE, "sorted-set", "Returns the scores of members.", sorted_sets::zmscore),
    row("zpopmax", -2, WRITE, ONE, "sorted-set", "Removes the highest members and returns them.", pops::zpopmax),
    row("zpopmin", -2, WRITE, ONE, "sorted-set", "Removes the lowest members and returns them.", pops::zpopmin),
    row("zrandmember", -2, READ, ONE, "sorted-set", "Returns members at random.", sorted_sets::zrandmember),
    row("zrange", -4, READ, ONE, "sorted-set", "Returns a range of members.", sorted_sets::zrange),
    row("zrangebylex", -4, READ, ONE, "sorted-set", "Returns a lexicographic range.", sorted_sets::zrangebylex),
    row("zrangebyscore", -4, READ, ONE, "sorted-set", "Returns the members between two scores.", sorted_sets::zrangebyscore),
    row("zrangestore", -5, WRITE, TWO, "sorted-set", "Stores a range of members.", sorted_sets::zrangestore),
    row("zrank", -3, READ, ONE, "sorted-set", "Returns a member's rank.", sorted_sets::zrank),
    row("zrem", -3, WRITE, ONE, "sorted-set", "Removes members.", sorted_sets::zrem),
    row("zremrangebylex", 4, WRITE, ONE, "sorted-set", "Removes a lexicographic range.", sorted_sets::zremrangebylex),
    row("zremrangebyrank", 4, WRITE, ONE, "sorted-set", "Removes a range of members.", sorted_sets::zremrangebyrank),
    row("zremrangebyscore", 4, WRITE, ONE, "sorted-set", "Removes the members between two scores.", sorted_sets::zremrangebyscore),
    row("zrevrange", -4, READ, ONE, "sorted-set", "Returns a range in reverse order.", sorted_sets::zrevrange),
    row("zrevrangebylex", -4, READ, ONE, "sorted-set", "Returns a lexicographic range in reverse order.", sorted_sets::zrevrangebylex),
    row("zrevrangebyscore", -4, READ, ONE, "sorted-set", "Returns a score range in reverse order.", sorted_sets::zrevrangebyscore),
    row("zrevrank", -3, READ, ONE, "sorted-set", "Returns a member's reverse rank.", sorted_sets::zrevrank),
    row("zscan", -3, READ, ONE, "sorted-set", "Returns a page of members.", collection_scan::zscan),
    row("zscore", 3, READ, ONE, "sorted-set", "Returns a member's score.", sorted_sets::zscore),
    row("zunion", -3, READ_COUNTED, NONE, "sorted-set", "Returns the union.", sorted_algebra::zunion),
    row("zunionstore", -4, WRITE_COUNTED, ONE, "sorted-set", "Stores the union.", sorted_algebra::zunionstore),
];

/// Commands that are left out on purpose, and the reason that their error gives.
pub(crate) const UNSUPPORTED: &[(&str, &str)] = &[
    (
        "fcall fcall_ro function",
        "Redis Functions are unavailable; run the code as a script with EVAL or EVALSHA",
    ),
    (
        "geoadd geodist geohash geopos georadius georadius_ro georadiusbymember \
         georadiusbymember_ro geosearch geosearchstore",
        "there are no geo commands",
    ),
    ("lcs", "read both values and compare them in the client"),
    (
        "dump migrate restore",
        "the Redis serialization format is unavailable; copy values with ordinary reads and \
         writes",
    ),
    (
        "bgrewriteaof bgsave lastsave save",
        "there are no RDB or AOF files; writes go to the write-ahead log, which is synced \
         according to `storage.sync`",
    ),
    (
        "failover psync replconf replicaof shutdown slaveof sync",
        "every node accepts writes; manage replicas with `meridian layout`, and stop a node with \
         SIGTERM",
    ),
];
