//! How each command is called. `COMMAND` shows this table, so it is also the documentation.

use std::sync::LazyLock;

use super::{
    Desk, Understood, bits, blocking, channels, clients, cluster, combined, connection, contexts,
    counters, expire, hashes, keys, lists, scan, scripts, server, sets, sorted, strings,
    transaction,
};
use crate::resp::args::Args;

/// One command.
pub(in crate::resp) struct Command {
    /// Its name.
    pub(in crate::resp) name: &'static str,
    /// Arguments with the name; negative: at least so many.
    pub(in crate::resp) arity: i8,
    /// Redis's words for what it does.
    pub(in crate::resp) flags: &'static [&'static str],
    /// First key, last key (negative: from the end), and the step between two.
    pub(in crate::resp) keys: (i8, i8, i8),
    /// Redis's group.
    pub(in crate::resp) group: &'static str,
    /// One line.
    pub(in crate::resp) summary: &'static str,
    /// Whether it may come before the password.
    pub(super) before_auth: bool,
    pub(super) understand: fn(&mut Desk<'_>, Args<'_>) -> Understood,
}

impl Command {
    pub(super) fn accepts(&self, args: usize) -> bool {
        let wanted = usize::from(self.arity.unsigned_abs());
        if self.arity < 0 { args >= wanted } else { args == wanted }
    }

    /// Whether it is about keys.
    pub(super) fn has_keys(&self) -> bool {
        self.keys != NONE || self.counts_keys()
    }

    /// Whether it reads or writes keys.
    pub(super) fn is_of_data(&self) -> bool {
        self.has_keys() && !matches!(self.group, "pubsub" | "scripting" | "transactions")
    }

    /// Whether the number of its keys comes before them, behind the key that it may have beside them.
    pub(super) fn counts_keys(&self) -> bool {
        self.flags.contains(&MOVABLE)
    }
}

const READ: &[&str] = &["readonly", "fast"];
const WRITE: &[&str] = &["write", "denyoom", "fast"];
/// Their number comes before the keys, so no place says where they are: `COMMAND GETKEYS` does.
const MOVABLE: &str = "movablekeys";
const READ_COUNTED: &[&str] = &["readonly", "fast", MOVABLE];
const WRITE_COUNTED: &[&str] = &["write", "denyoom", "fast", MOVABLE];
const BLOCKING: &[&str] = &["write", "blocking"];
const BLOCKING_COUNTED: &[&str] = &["write", "blocking", MOVABLE];
const SCRIPT: &[&str] = &["noscript", "stale", MOVABLE];
const READ_SCRIPT: &[&str] = &["readonly", "noscript", "stale", MOVABLE];
const NO_AUTH: &[&str] = &["noscript", "loading", "stale", "fast", "no_auth"];
const CHANNEL: &[&str] = &["pubsub", "noscript", "loading", "stale", "fast"];
const CONTROL: &[&str] = &["noscript", "loading", "stale", "fast"];

/// A row of the table.
const fn row(
    name: &'static str,
    arity: i8,
    flags: &'static [&'static str],
    keys: (i8, i8, i8),
    group: &'static str,
    summary: &'static str,
    understand: fn(&mut Desk<'_>, Args<'_>) -> Understood,
) -> Command {
    Command { name, arity, flags, keys, group, summary, before_auth: false, understand }
}

const fn before_auth(command: Command) -> Command {
    Command { before_auth: true, ..command }
}

const NONE: (i8, i8, i8) = (0, 0, 0);
const ONE: (i8, i8, i8) = (1, 1, 1);
const ALL: (i8, i8, i8) = (1, -1, 1);
const BUT_FIRST: (i8, i8, i8) = (2, -1, 1);
const BUT_LAST: (i8, i8, i8) = (1, -2, 1);
const PAIRS: (i8, i8, i8) = (1, -1, 2);
const TWO: (i8, i8, i8) = (1, 2, 1);
const SECOND: (i8, i8, i8) = (2, 2, 1);
const THIRD: (i8, i8, i8) = (3, 3, 1);

/// All commands, by name.
#[rustfmt::skip]
pub(in crate::resp) static COMMANDS: [Command; 194] = [
    row("append", 3, WRITE, ONE, "string", "Appends to a value.", counters::append),
    row("asking", 1, CONTROL, NONE, "connection", "For clients of a Redis Cluster; does nothing.", cluster::agreed),
    before_auth(row("auth", -2, NO_AUTH, NONE, "connection", "Authenticates the connection.", connection::auth)),
    row("bitcount", -2, READ, ONE, "bitmap", "Counts the set bits.", bits::bitcount),
    row("bitfield", -2, WRITE, ONE, "bitmap", "Reads and changes integers inside a value.", bits::bitfield),
    row("bitfield_ro", -2, READ, ONE, "bitmap", "Reads integers inside a value.", bits::bitfield_ro),
    row("bitop", -4, WRITE, BUT_FIRST, "bitmap", "Stores a bitwise combination of values.", bits::bitop),
    row("bitpos", -3, READ, ONE, "bitmap", "Finds the first set or clear bit.", bits::bitpos),
    row("blmove", 6, BLOCKING, TWO, "list", "Waits for an element and moves it.", blocking::blmove),
    row("blmpop", -5, BLOCKING_COUNTED, NONE, "list", "Waits for elements and pops them.", blocking::blmpop),
    row("blpop", -3, BLOCKING, BUT_LAST, "list", "Waits for an element and pops the first.", blocking::blpop),
    row("brpop", -3, BLOCKING, BUT_LAST, "list", "Waits for an element and pops the last.", blocking::brpop),
    row("brpoplpush", 4, BLOCKING, TWO, "list", "Waits for an element and moves the last.", blocking::brpoplpush),
    row("bzmpop", -5, BLOCKING_COUNTED, NONE, "sorted-set", "Waits for members and pops them.", blocking::bzmpop),
    row("bzpopmax", -3, BLOCKING, BUT_LAST, "sorted-set", "Waits for a member and pops the highest.", blocking::bzpopmax),
    row("bzpopmin", -3, BLOCKING, BUT_LAST, "sorted-set", "Waits for a member and pops the lowest.", blocking::bzpopmin),
    row("client", -2, CONTROL, NONE, "connection", "Names and lists connections.", clients::client),
    row("cluster", -2, CONTROL, NONE, "server", "Describes the cluster.", cluster::cluster),
    row("command", -1, CONTROL, NONE, "server", "Describes the commands.", server::command),
    row("config", -2, CONTROL, NONE, "server", "Shows settings.", server::config),
    row("consistency", -1, CONTROL, NONE, "connection", "Gets or sets the consistency level.", connection::consistency),
    row("copy", -3, WRITE, TWO, "generic", "Copies a key.", keys::copy),
    row("dbsize", 1, READ, NONE, "server", "Counts the keys.", server::dbsize),
    row("decr", 2, WRITE, ONE, "string", "Subtracts one from a number.", counters::decr),
    row("decrby", 3, WRITE, ONE, "string", "Subtracts from a number.", counters::decrby),
    row("del", -2, WRITE, ALL, "generic", "Deletes keys.", keys::del),
    row("discard", 1, CONTROL, NONE, "transactions", "Discards a transaction.", transaction::discard),
    row("echo", 2, CONTROL, NONE, "connection", "Returns its argument.", connection::echo),
    row("eval", -3, SCRIPT, NONE, "scripting", "Runs a Lua script.", scripts::eval),
    row("eval_ro", -3, READ_SCRIPT, NONE, "scripting", "Runs a read-only Lua script.", scripts::eval_ro),
    row("evalsha", -3, SCRIPT, NONE, "scripting", "Runs a cached Lua script.", scripts::evalsha),
    row("evalsha_ro", -3, READ_SCRIPT, NONE, "scripting", "Runs a cached read-only Lua script.", scripts::evalsha_ro),
    row("exec", 1, CONTROL, NONE, "transactions", "Executes a transaction.", transaction::exec),
    row("exists", -2, READ, ALL, "generic", "Counts the keys that have a value.", keys::exists),
    row("expire", -3, WRITE, ONE, "generic", "Sets the seconds until a key expires.", expire::expire),
    row("expireat", -3, WRITE, ONE, "generic", "Sets a key's expiry as a Unix time.", expire::expireat),
    row("expiretime", 2, READ, ONE, "generic", "Returns a key's expiry as a Unix time.", expire::expiretime),
    row("flushall", -1, WRITE, NONE, "server", "Empties the numbered databases.", server::flush_all),
    row("flushdb", -1, WRITE, NONE, "server", "Empties the table.", server::flush_database),
    row("get", 2, READ, ONE, "string", "Returns a value.", strings::get),
    row("getbit", 3, READ, ONE, "bitmap", "Returns one bit.", bits::getbit),
    row("getdel", 2, WRITE, ONE, "string", "Returns a value and deletes it.", counters::getdel),
    row("getex", -2, WRITE, ONE, "string", "Returns a value and changes its expiry.", counters::getex),
    row("getrange", 4, READ, ONE, "string", "Returns a part of a value.", counters::getrange),
    row("getset", 3, WRITE, ONE, "string", "Sets a value and returns the old one.", counters::getset),
    row("hdel", -3, WRITE, ONE, "hash", "Deletes fields.", hashes::hdel),
    before_auth(row("hello", -1, NO_AUTH, NONE, "connection", "Negotiates the protocol version.", connection::hello)),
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
    row("hscan", -3, READ, ONE, "hash", "Returns a page of fields.", hashes::hscan),
    row("hset", -4, WRITE, ONE, "hash", "Sets fields.", hashes::hset),
    row("hsetnx", 4, WRITE, ONE, "hash", "Sets a field if it does not exist.", hashes::hsetnx),
    row("hstrlen", 3, READ, ONE, "hash", "Returns the length of a field's value.", hashes::hstrlen),
    row("hvals", 2, READ, ONE, "hash", "Returns all values.", hashes::hvals),
    row("incr", 2, WRITE, ONE, "string", "Adds one to a number.", counters::incr),
    row("incrby", 3, WRITE, ONE, "string", "Adds to a number.", counters::incrby),
    row("incrbyfloat", 3, WRITE, ONE, "string", "Increments by a floating-point number.", counters::incrbyfloat),
    row("info", -1, CONTROL, NONE, "server", "Describes the node.", server::info),
    row("keys", 2, READ, NONE, "generic", "Returns all keys that match a pattern.", scan::keys),
    row("latency", -2, CONTROL, NONE, "server", "Empty: see the node's metrics.", server::latency),
    row("lindex", 3, READ, ONE, "list", "Returns the element at an index.", lists::lindex),
    row("linsert", 5, WRITE, ONE, "list", "Inserts an element beside another.", lists::linsert),
    row("llen", 2, READ, ONE, "list", "Returns a list's length.", lists::llen),
    row("lmove", 5, WRITE, TWO, "list", "Moves an element from one list to another.", lists::lmove),
    row("lmpop", -4, WRITE_COUNTED, NONE, "list", "Pops from the first list that has elements.", lists::lmpop),
    row("lpop", -2, WRITE, ONE, "list", "Removes and returns the first elements.", lists::lpop),
    row("lpos", -3, READ, ONE, "list", "Returns the indexes of matching elements.", lists::lpos),
    row("lpush", -3, WRITE, ONE, "list", "Prepends elements to a list.", lists::lpush),
    row("lpushx", -3, WRITE, ONE, "list", "Prepends elements to an existing list.", lists::lpushx),
    row("lrange", 4, READ, ONE, "list", "Returns a range of elements.", lists::lrange),
    row("lrem", 4, WRITE, ONE, "list", "Removes matching elements.", lists::lrem),
    row("lset", 4, WRITE, ONE, "list", "Replaces the element at an index.", lists::lset),
    row("ltrim", 4, WRITE, ONE, "list", "Keeps only a range of elements.", lists::ltrim),
    row("memory", -2, READ, SECOND, "server", "Estimates the bytes of a key.", keys::memory),
    row("meridian.del", -2, WRITE, ONE, "generic", "Deletes the values that were read.", contexts::del),
    row("meridian.faults", -1, CONTROL, NONE, "connection", "Sets how failed merges are reported.", contexts::faults),
    row("meridian.field", -4, WRITE, THIRD, "hash", "Runs a command on a hash field.", hashes::field),
    row("meridian.get", 2, READ, ONE, "string", "Returns all values and their context.", contexts::get),
    row("meridian.set", -3, WRITE, ONE, "string", "Replaces the values that were read.", contexts::set),
    row("mget", -2, READ, ALL, "string", "Returns many values.", strings::mget),
    row("move", 3, WRITE, ONE, "generic", "Moves a key to another database.", keys::move_to),
    row("mset", -3, WRITE, PAIRS, "string", "Sets several values.", strings::mset),
    row("msetnx", -3, WRITE, PAIRS, "string", "Sets several keys if none exists.", strings::msetnx),
    row("multi", 1, CONTROL, NONE, "transactions", "Begins a transaction.", transaction::multi),
    row("object", -2, READ, SECOND, "generic", "Returns the equivalent Redis encoding.", keys::object),
    row("persist", 2, WRITE, ONE, "generic", "Removes a key's expiry.", expire::persist),
    row("pexpire", -3, WRITE, ONE, "generic", "Sets the milliseconds until a key expires.", expire::pexpire),
    row("pexpireat", -3, WRITE, ONE, "generic", "Sets a key's expiry in Unix milliseconds.", expire::pexpireat),
    row("pexpiretime", 2, READ, ONE, "generic", "Returns a key's expiry in Unix milliseconds.", expire::pexpiretime),
    row("pfadd", -3, WRITE, ONE, "hyperloglog", "Adds items to a HyperLogLog.", sorted::pfadd),
    row("pfcount", -2, READ, ALL, "hyperloglog", "Estimates the number of distinct items.", sorted::pfcount),
    row("pfmerge", -2, WRITE, ALL, "hyperloglog", "Merges HyperLogLogs.", sorted::pfmerge),
    row("ping", -1, CONTROL, NONE, "connection", "Answers.", connection::ping),
    row("psetex", 4, WRITE, ONE, "string", "Sets a value and its expiry in milliseconds.", strings::psetex),
    row("psubscribe", -2, CHANNEL, NONE, "pubsub", "Subscribes to channel patterns.", channels::psubscribe),
    row("pttl", 2, READ, ONE, "generic", "Returns a key's TTL in milliseconds.", expire::pttl),
    row("publish", 3, CHANNEL, NONE, "pubsub", "Publishes a message.", channels::publish),
    row("pubsub", -2, CHANNEL, NONE, "pubsub", "Inspects subscriptions on this node.", channels::pubsub),
    row("punsubscribe", -1, CHANNEL, NONE, "pubsub", "Unsubscribes from patterns.", channels::punsubscribe),
    before_auth(row("quit", -1, NO_AUTH, NONE, "connection", "Closes the connection.", connection::quit)),
    row("randomkey", 1, READ, NONE, "generic", "Returns a random key.", keys::randomkey),
    row("readonly", 1, CONTROL, NONE, "connection", "For clients of a Redis Cluster; does nothing.", cluster::agreed),
    row("readwrite", 1, CONTROL, NONE, "connection", "For clients of a Redis Cluster; does nothing.", cluster::agreed),
    row("rename", 3, WRITE, TWO, "generic", "Renames a key.", keys::rename),
    row("renamenx", 3, WRITE, TWO, "generic", "Renames a key if the new name is unused.", keys::renamenx),
    before_auth(row("reset", 1, NO_AUTH, NONE, "connection", "Resets the connection.", connection::reset)),
    row("role", 1, CONTROL, NONE, "server", "Returns the replication role.", server::role),
    row("rpop", -2, WRITE, ONE, "list", "Removes and returns the last elements.", lists::rpop),
    row("rpoplpush", 3, WRITE, TWO, "list", "Moves the last element to the front of a list.", lists::rpoplpush),
    row("rpush", -3, WRITE, ONE, "list", "Appends elements to a list.", lists::rpush),
    row("rpushx", -3, WRITE, ONE, "list", "Appends elements to an existing list.", lists::rpushx),
    row("sadd", -3, WRITE, ONE, "set", "Adds members.", sets::sadd),
    row("scan", -2, READ, NONE, "generic", "Returns a page of keys.", scan::scan),
    row("scard", 2, READ, ONE, "set", "Counts the members.", sets::scard),
    row("script", -2, CONTROL, NONE, "scripting", "Manages the script cache.", scripts::script),
    row("sdiff", -2, READ, ALL, "set", "Returns the difference of sets.", sets::sdiff),
    row("sdiffstore", -3, WRITE, ALL, "set", "Stores the difference of sets.", sets::sdiffstore),
    row("select", 2, CONTROL, NONE, "connection", "Selects the database.", connection::select),
    row("session", -1, CONTROL, NONE, "connection", "Makes the connection part of a session.", connection::session),
    row("set", -3, WRITE, ONE, "string", "Sets a value.", strings::set),
    row("setbit", 4, WRITE, ONE, "bitmap", "Sets or clears one bit.", bits::setbit),
    row("setex", 4, WRITE, ONE, "string", "Sets a value and its expiry in seconds.", strings::setex),
    row("setnx", 3, WRITE, ONE, "string", "Sets a key if it does not exist.", strings::setnx),
    row("setrange", 4, WRITE, ONE, "string", "Replaces a part of a value.", counters::setrange),
    row("sinter", -2, READ, ALL, "set", "Returns the intersection of sets.", sets::sinter),
    row("sintercard", -3, READ_COUNTED, NONE, "set", "Counts the members that are in all sets.", sets::sintercard),
    row("sinterstore", -3, WRITE, ALL, "set", "Stores the intersection of sets.", sets::sinterstore),
    row("sismember", 3, READ, ONE, "set", "Checks whether a member exists.", sets::sismember),
    row("slowlog", -2, CONTROL, NONE, "server", "Shows the latest slow commands.", server::slowlog),
    row("smembers", 2, READ, ONE, "set", "Returns all members.", sets::smembers),
    row("smismember", -3, READ, ONE, "set", "Checks whether members exist.", sets::smismember),
    row("smove", 4, WRITE, TWO, "set", "Moves a member to another set.", sets::smove),
    row("spop", -2, WRITE, ONE, "set", "Removes members and returns them.", sets::spop),
    row("spublish", 3, CHANNEL, ONE, "pubsub", "Publishes to a sharded channel.", channels::spublish),
    row("srandmember", -2, READ, ONE, "set", "Returns members at random.", sets::srandmember),
    row("srem", -3, WRITE, ONE, "set", "Removes members.", sets::srem),
    row("sscan", -3, READ, ONE, "set", "Returns a page of members.", sets::sscan),
    row("ssubscribe", -2, CHANNEL, ALL, "pubsub", "Subscribes to sharded channels.", channels::ssubscribe),
    row("strlen", 2, READ, ONE, "string", "Returns the length of a value.", strings::strlen),
    row("subscribe", -2, CHANNEL, NONE, "pubsub", "Subscribes to channels.", channels::subscribe),
    row("substr", 4, READ, ONE, "string", "Returns a part of a value.", counters::getrange),
    row("sunion", -2, READ, ALL, "set", "Returns the union of sets.", sets::sunion),
    row("sunionstore", -3, WRITE, ALL, "set", "Stores the union of sets.", sets::sunionstore),
    row("sunsubscribe", -1, CHANNEL, ALL, "pubsub", "Unsubscribes from sharded channels.", channels::sunsubscribe),
    row("time", 1, CONTROL, NONE, "server", "Returns the node's time.", server::time),
    row("touch", -2, READ, ALL, "generic", "Counts the keys that have a value.", keys::exists),
    row("ttl", 2, READ, ONE, "generic", "Returns a key's TTL in seconds.", expire::ttl),
    row("type", 2, READ, ONE, "generic", "Returns a key's data type.", keys::kind),
    row("unlink", -2, WRITE, ALL, "generic", "Deletes keys.", keys::del),
    row("unsubscribe", -1, CHANNEL, NONE, "pubsub", "Unsubscribes from channels.", channels::unsubscribe),
    row("unwatch", 1, CONTROL, NONE, "transactions", "Stops watching all keys.", transaction::unwatch),
    row("wait", 3, CONTROL, NONE, "generic", "Counts the replicas that have this connection's writes.", server::wait),
    row("waitaof", 4, CONTROL, NONE, "generic", "Not supported; see `storage.sync`.", server::wait_for_disks),
    row("watch", -2, CONTROL, ALL, "transactions", "Aborts EXEC if a key changes.", transaction::watch),
    row("zadd", -4, WRITE, ONE, "sorted-set", "Adds members or updates their scores.", sorted::zadd),
    row("zcard", 2, READ, ONE, "sorted-set", "Counts the members.", sorted::zcard),
    row("zcount", 4, READ, ONE, "sorted-set", "Counts the members between two scores.", sorted::zcount),
    row("zdiff", -3, READ_COUNTED, NONE, "sorted-set", "Returns the difference of sorted sets.", combined::zdiff),
    row("zdiffstore", -4, WRITE_COUNTED, ONE, "sorted-set", "Stores the difference of sorted sets.", combined::zdiffstore),
    row("zincrby", 4, WRITE, ONE, "sorted-set", "Adds to a member's score.", sorted::zincrby),
    row("zinter", -3, READ_COUNTED, NONE, "sorted-set", "Returns the intersection.", combined::zinter),
    row("zintercard", -3, READ_COUNTED, NONE, "sorted-set", "Counts the intersection.", combined::zintercard),
    row("zinterstore", -4, WRITE_COUNTED, ONE, "sorted-set", "Stores the intersection.", combined::zinterstore),
    row("zlexcount", 4, READ, ONE, "sorted-set", "Counts a lexicographic range.", sorted::zlexcount),
    row("zmpop", -4, WRITE_COUNTED, NONE, "sorted-set", "Pops from the first non-empty key.", combined::zmpop),
    row("zmscore", -3, READ, ONE, "sorted-set", "Returns the scores of members.", sorted::zmscore),
    row("zpopmax", -2, WRITE, ONE, "sorted-set", "Removes the highest members and returns them.", sorted::zpopmax),
    row("zpopmin", -2, WRITE, ONE, "sorted-set", "Removes the lowest members and returns them.", sorted::zpopmin),
    row("zrandmember", -2, READ, ONE, "sorted-set", "Returns members at random.", sorted::zrandmember),
    row("zrange", -4, READ, ONE, "sorted-set", "Returns a range of members.", sorted::zrange),
    row("zrangebylex", -4, READ, ONE, "sorted-set", "Returns a lexicographic range.", sorted::zrangebylex),
    row("zrangebyscore", -4, READ, ONE, "sorted-set", "Returns the members between two scores.", sorted::zrangebyscore),
    row("zrangestore", -5, WRITE, TWO, "sorted-set", "Stores a range of members.", sorted::zrangestore),
    row("zrank", -3, READ, ONE, "sorted-set", "Returns a member's rank.", sorted::zrank),
    row("zrem", -3, WRITE, ONE, "sorted-set", "Removes members.", sorted::zrem),
    row("zremrangebylex", 4, WRITE, ONE, "sorted-set", "Removes a lexicographic range.", sorted::zremrangebylex),
    row("zremrangebyrank", 4, WRITE, ONE, "sorted-set", "Removes a range of members.", sorted::zremrangebyrank),
    row("zremrangebyscore", 4, WRITE, ONE, "sorted-set", "Removes the members between two scores.", sorted::zremrangebyscore),
    row("zrevrange", -4, READ, ONE, "sorted-set", "Returns a range in reverse order.", sorted::zrevrange),
    row("zrevrangebylex", -4, READ, ONE, "sorted-set", "Returns a lexicographic range in reverse order.", sorted::zrevrangebylex),
    row("zrevrangebyscore", -4, READ, ONE, "sorted-set", "Returns a score range in reverse order.", sorted::zrevrangebyscore),
    row("zrevrank", -3, READ, ONE, "sorted-set", "Returns a member's reverse rank.", sorted::zrevrank),
    row("zscan", -3, READ, ONE, "sorted-set", "Returns a page of members.", sorted::zscan),
    row("zscore", 3, READ, ONE, "sorted-set", "Returns a member's score.", sorted::zscore),
    row("zunion", -3, READ_COUNTED, NONE, "sorted-set", "Returns the union.", combined::zunion),
    row("zunionstore", -4, WRITE_COUNTED, ONE, "sorted-set", "Stores the union.", combined::zunionstore),
];

/// The lower-case name as a number that sorts as the name does. No name exceeds 16 bytes.
fn sort_key(name: &[u8]) -> Option<u128> {
    let mut padded = [0; 16];
    padded.get_mut(..name.len())?.copy_from_slice(name);
    padded.make_ascii_lowercase();
    Some(u128::from_be_bytes(padded))
}

/// The command with this name, in any case.
pub(super) fn find(name: &[u8]) -> Option<&'static Command> {
    static KEYS: LazyLock<Vec<u128>> = LazyLock::new(|| {
        COMMANDS.iter().map(|it| sort_key(it.name.as_bytes()).unwrap_or(u128::MAX)).collect()
    });
    let command = &COMMANDS[KEYS.binary_search(&sort_key(name)?).ok()?];
    // The padding hides trailing zero bytes.
    (command.name.len() == name.len()).then_some(command)
}
