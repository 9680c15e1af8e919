//! Operations as Redis commands.

use redis::{ConnectionLike, Value};

use super::operation::Collection::*;
use super::operation::*;

pub(super) struct Resp {
    connection: redis::Connection,
    /// The last `SELECT` and `CONSISTENCY` commands.
    selected: [String; 2],
    /// The first key of the current scenario.
    key: String,
    context: String,
}

impl Resp {
    pub(super) fn connect(address: &str, session: bool) -> Self {
        let client = redis::Client::open(format!("redis://{address}")).unwrap();
        let connection = client.get_connection().unwrap();
        connection.set_read_timeout(Some(meridian_tests::PATIENCE)).unwrap();
        let (selected, key, context) = Default::default();
        let mut resp = Self { connection, selected, key, context };
        if session {
            resp.send("SESSION ON").unwrap();
        }
        resp
    }

    fn send(&mut self, line: &str) -> Reply<Value> {
        let mut command = redis::Cmd::new();
        command.arg(Vec::from_iter(line.split_whitespace()));
        checked(self.connection.req_command(&command).unwrap())
    }

    fn numbers(&mut self, line: &str) -> Reply<Vec<u64>> {
        numbers(self.send(line)?)
    }

    /// Runs a `MULTI` block. Returns `None` if a watched key has changed.
    fn block(&mut self, lines: &[String]) -> Reply<Option<Vec<Value>>> {
        self.send("MULTI")?;
        let queued = lines.iter().try_for_each(|line| self.send(line).map(drop));
        let done = self.send("EXEC");
        match queued.and(done)? {
            Value::Nil => Ok(None),
            replies => items(replies).map(Some),
        }
    }

    fn write(&mut self, call: Call<'_>, value: Option<u64>, op: Op) -> Reply {
        let context = (op.condition() == If::Context).then_some(self.context.as_str());
        let line = write(call.keys[0], value.map(|it| call.value(it)), context, op.ttl());
        let line = match op.condition() {
            If::Always | If::Context => line,
            If::Absent => format!("{line} NX"),
            If::Present => format!("{line} XX"),
            If::Version => return Ok(Answer::Applied(self.block(&[line])?.is_some())),
        };
        Ok(Answer::Applied(self.send(&line)? != Value::Nil))
    }

    fn get(&mut self, key: &str) -> Reply {
        let mut values = Vec::new();
        for value in self.numbers(&format!("GET {key}"))? {
            values.push(match self.send(&format!("PEXPIRETIME {key}"))? {
                Value::Int(-1) => (value, None),
                deadline => (value, numbers(deadline)?.pop().map(hours_until)),
            });
        }
        Ok(Answer::Values(values))
    }

    fn scan(&mut self) -> Reply {
        let (mut cursor, mut keys) = (0, Vec::new());
        loop {
            let page = self.numbers(&format!("SCAN {cursor}"))?;
            cursor = page[0];
            keys.extend(&page[1..]);
            if cursor == 0 {
                return Ok(Answer::Numbers(sorted(keys)));
            }
        }
    }

    fn read_group(&mut self, key: &str) -> Reply<Vec<u64>> {
        let reply = self.send(&format!("XREADGROUP GROUP group ann COUNT 1 STREAMS {key} >"))?;
        let Some(stream) = items(reply)?.pop() else { return Ok(Vec::new()) };
        entries(&numbers(items(stream)?.remove(1))?)
    }

    fn typed(&mut self, op: Op, [key, second]: [&str; 2]) -> Reply<Vec<u64>> {
        let found = self.numbers(&match op {
            Op::Increment(_) => format!("INCR {key}"),
            Op::GetSet(value) => format!("GETSET {key} {value}"),
            Op::Script => format!("EVAL return(redis.call('INCR',KEYS[1])) 1 {key}"),
            Op::Add(Set, n, _) => format!("SADD {key} {n}"),
            Op::Add(Map, n, _) => format!("HSET {key} {n} {n}"),
            Op::Add(SortedSet, n, _) => format!("ZADD {key} {n} {n}"),
            Op::Add(List, n, _) => format!("RPUSH {key} {n}"),
            Op::Remove(Set, n) => format!("SREM {key} {n}"),
            Op::Remove(Map, n) => format!("HDEL {key} {n}"),
            Op::Remove(SortedSet, n) => format!("ZREM {key} {n}"),
            Op::Remove(List, n) => format!("LREM {key} 0 {n}"),
            Op::Pop(Set) => format!("SPOP {key}"),
            Op::Pop(SortedSet) => format!("ZPOPMIN {key}"),
            Op::Pop(List) => format!("LPOP {key}"),
            Op::Elements(Set) => format!("SMEMBERS {key}"),
            Op::Elements(Map) => format!("HGETALL {key}"),
            Op::Elements(SortedSet) => format!("ZRANGE {key} 0 -1 WITHSCORES"),
            Op::Elements(List) => format!("LRANGE {key} 0 -1"),
            Op::Count(Set) => format!("SCARD {key}"),
            Op::Count(Map) => format!("HLEN {key}"),
            Op::Count(SortedSet) => format!("ZCARD {key}"),
            Op::Count(List) => format!("LLEN {key}"),
            Op::Add(Stream, n, _) => format!("XADD {key} {n} {n} {n}"),
            Op::Remove(Stream, n) => format!("XDEL {key} {n}"),
            Op::Elements(Stream) => format!("XRANGE {key} - +"),
            Op::Count(Stream) => format!("XLEN {key}"),
            Op::Acknowledge(n) => format!("XACK {key} group {n}"),
            Op::Elements(Bounded) => format!("MERIDIAN.BGET {key}"),
            Op::AddBounded(n @ 0..) => format!("MERIDIAN.BINCRBY {key} {n}"),
            Op::AddBounded(n) => format!("MERIDIAN.BDECRBY {key} {}", -n),
            Op::Move => format!("LMOVE {key} {second} LEFT RIGHT"),
            _ => unreachable!("RESP has no {op:?}"),
        })?;
        match op {
            Op::Elements(Map | SortedSet) | Op::Pop(SortedSet) => {
                found.chunks(2).map(|it| pair(it[0], it[1])).collect()
            }
            Op::Elements(Stream) => entries(&found),
            _ => Ok(found),
        }
    }
}

impl Client for Resp {
    fn run(&mut self, op: Op, call: Call<'_>) -> Reply {
        let Call { table, keys, level, .. } = call;
        let wanted = [format!("SELECT {table}"), format!("CONSISTENCY {}", level.name())];
        if wanted != self.selected {
            wanted.iter().try_for_each(|line| self.send(line).map(drop))?;
            self.selected = wanted;
        }
        if self.key != keys[0] {
            // The previous scenario may have ended before its `EXEC`.
            self.send("UNWATCH")?;
            self.key = keys[0].to_owned();
        }
        let [key, second] = keys;
        let mut run = |line: String| self.send(&line).map(|_| DONE);
        match op {
            Op::Watch => run(format!("WATCH {key}")),
            Op::Rename => run(format!("RENAME {key} {second}")),
            Op::Batch([Some(a), Some(b)], _) => {
                run(format!("MSET {key} {} {second} {}", call.value(a), call.value(b)))
            }
            Op::CreateGroup => run(format!("XGROUP CREATE {key} group 0")),
            Op::Batch([None, None], _) => run(format!("DEL {key} {second}")),
            Op::Get => self.get(key),
            Op::GetContext => {
                let reply = self.send(&format!("MERIDIAN.GET {key}"))?;
                let (_, context): (Value, String) =
                    redis::from_redis_value(reply).map_err(Failure::malformed)?;
                self.context = context;
                Ok(DONE)
            }
            Op::MultiGet => {
                let rows = items(self.send(&format!("MGET {key} {second}"))?)?;
                rows.into_iter().map(numbers).collect::<Reply<_>>().map(Answer::Rows)
            }
            Op::Scan => self.scan(),
            Op::Put(value, ..) => self.write(call, Some(value), op),
            Op::Delete(_) => self.write(call, None, op),
            Op::Touch(ttl) => {
                let expire = ttl.deadline().map(|at| format!("PEXPIREAT {key} {at}"));
                let line = expire.unwrap_or_else(|| format!("PERSIST {key}"));
                Ok(Answer::Applied(self.numbers(&line)? == [1]))
            }
            Op::AtomicBatch(values, ttl) => {
                let lines = [0, 1]
                    .map(|at| write(keys[at], values[at].map(|it| call.value(it)), None, ttl));
                Ok(Answer::Applied(self.block(&lines)?.is_some()))
            }
            Op::Multi(other, _) => {
                match self.block(&[key, keys[other]].map(|it| format!("INCR {it}")))? {
                    Some(sums) => numbers(Value::Array(sums)).map(Answer::Numbers),
                    None => Ok(Answer::Applied(false)),
                }
            }
            Op::ReadGroup => self.read_group(key).map(Answer::Numbers),
            _ => match self.typed(op, keys) {
                Err(failure) if failure.code == "SOLDOUT" => Ok(Answer::Applied(false)),
                other => other.map(Answer::Numbers),
            },
        }
    }
}

fn write(key: &str, value: Option<String>, context: Option<&str>, ttl: Ttl) -> String {
    let ttl = if value.is_some() { ttl } else { Ttl::Unset };
    let line = value.map_or(format!("DEL {key}"), |value| format!("SET {key} {value}"));
    let line = context.map(|context| format!("MERIDIAN.{line} CTX {context}")).unwrap_or(line);
    match ttl {
        Ttl::Unset => line,
        Ttl::Hours(hours) => format!("{line} PX {}", hours * HOUR_MS),
        Ttl::Keep => format!("{line} KEEPTTL"),
        Ttl::Past => format!("{line} PXAT {}", ttl.deadline().unwrap()),
    }
}

/// A stream's entries, from the ID, field and value of each.
fn entries(numbers: &[u64]) -> Reply<Vec<u64>> {
    numbers.chunks(3).map(|it| pair(it[0], pair(it[1], it[2])?)).collect()
}

fn checked(reply: Value) -> Reply<Value> {
    let Value::ServerError(error) = reply else { return Ok(reply) };
    let message = error.details().unwrap_or_default();
    let mut words =
        message.split([' ', ':', '(', ')']).skip_while(|word| !word.starts_with("MER-"));
    Err(match words.next().zip(words.next()) {
        Some((code, effect)) => Failure::new(code, effect, message),
        None => Failure { code: error.code().to_owned(), message: message.to_owned() },
    })
}

fn items(reply: Value) -> Reply<Vec<Value>> {
    reply.into_sequence().map_err(Failure::malformed)?.into_iter().map(checked).collect()
}

/// All numbers and stream IDs in a reply, at any depth.
fn numbers(reply: Value) -> Reply<Vec<u64>> {
    match reply {
        Value::Nil => Ok(Vec::new()),
        Value::Int(value) => Ok(vec![number(value.to_string())?]),
        Value::BulkString(text) => Ok(vec![number(text.strip_suffix(b"-0").unwrap_or(&text))?]),
        other => Ok(items(other)?.into_iter().map(numbers).collect::<Reply<Vec<_>>>()?.concat()),
    }
}
