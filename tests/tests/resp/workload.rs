//! Seeded random commands on a few keys, so that types, members and TTLs collide often.

use meridian_base::random::SplitMix64;

/// The first three share a slot, and the others have one each.
pub(crate) const KEYS: [&str; 6] = ["{t}a", "{t}b", "{t}c", "x", "y", "z"];
/// HyperLogLogs are strings in Redis but not in Meridian, so they have their own keys.
pub(crate) const SKETCHES: [&str; 3] = ["{t}h", "{t}i", "h"];
/// TTLs are multiples of this many seconds, so that the duration of a run does not matter.
pub(crate) const TTL_UNIT: i64 = 100_000;
/// The index of [`STREAMS`] in [`TEMPLATES`].
const STREAM_THEME: usize = 7;

/// Command templates by data type. `$name` is replaced by [`Workload::fill`], and `a|b` by one of
/// its alternatives, in which `+` separates words and `_` stands for no word. Random selections ask
/// for more members than a key can have, which makes their replies comparable.
pub(crate) const TEMPLATES: [&[&str]; 8] = [
    &[
        "SET $key $value _|_|NX|XX _|GET _|_|KEEPTTL|EX+$seconds|PX+$millis|EXAT+$at|PXAT+1|EX+0",
        "GET|STRLEN|GETDEL|INCR|DECR $key",
        "SETNX|GETSET|APPEND $key $value",
        "SETEX $key $seconds $value",
        "PSETEX $key $millis $value",
        "GETEX $key _|PERSIST|EX+$seconds|PXAT+$atmillis|EXAT+1",
        "GETRANGE|SUBSTR $key $index $index",
        "SETRANGE $key 0|1|5|-1 $value",
        "INCRBY|DECRBY $key $integer",
        "INCRBYFLOAT $key $float",
        "MSET $anykey $value _|$anykey+$value _|$anykey+$value",
        "MGET $anykey $anykey _|$anykey",
        "MSETNX {t}a|{t}b $value _|{t}b+$value|{t}c+$value",
        "MSETNX $key $value $other $value _|$other+$value",
        "SETBIT $key 0|3|7|8|21|-1 0|1|1|2",
        "GETBIT $key 0|2|7|10|500",
        "BITCOUNT $key _|$index+$index|$index+$index+BIT|$index+$index+BYTE",
        "BITPOS $key 0|1 _|$index|$index+$index|$index+$index+BIT",
        "BITOP AND|OR|XOR|NOT $key $other _|$other",
        "BITFIELD $key _|OVERFLOW+SAT|OVERFLOW+FAIL SET|INCRBY $bits 0|5|#1 $amount _|GET+$bits+3",
        "BITFIELD_RO $key GET $bits 0|5|#1 _|_|SET+u8+0+1",
    ],
    &[
        "SADD $key $member _|$member _|$member",
        "SADD|SREM|SMISMEMBER $key $member _|$member",
        "SISMEMBER $key $member",
        "SCARD|SMEMBERS $key",
        "SPOP|SRANDMEMBER $key 0|100|2000",
        "SMOVE $key $other $member",
        "SUNION|SINTER|SDIFF $key _|$other _|$other",
        "SUNIONSTORE|SINTERSTORE|SDIFFSTORE $key $other _|$other",
        "SINTERCARD 2 $key $other _|LIMIT+1",
        "SSCAN $key 0 _|MATCH+a*",
    ],
    &[
        "HSET|HMSET $key $member $value _|$member+$value",
        "HSETNX $key $member $value",
        "HGET|HEXISTS|HSTRLEN $key $member",
        "HMGET|HDEL $key $member _|$member",
        "HGETALL|HKEYS|HVALS|HLEN $key",
        "HINCRBY $key $member $integer",
        "HINCRBYFLOAT $key $member $float",
        "HRANDFIELD $key 0|100",
        "HSCAN $key 0",
    ],
    &[
        "ZADD $key $score $member $score $member",
        "ZADD $key _|NX|XX _|_|GT|LT _|CH $score $member _|$score+$member",
        "ZADD $key _|NX|XX _|GT|LT INCR $score $member",
        "ZINCRBY $key $score $member",
        "ZREM|ZMSCORE $key $member _|$member",
        "ZSCORE|ZRANK|ZREVRANK $key $member",
        "ZCARD $key",
        "ZCOUNT|ZREMRANGEBYSCORE $key $bound $bound",
        "ZRANGE|ZREVRANGE $key $index $index _|WITHSCORES",
        "ZRANGE $key $bound $bound BYSCORE _|REV _|LIMIT+$index+$index _|WITHSCORES",
        "ZRANGEBYSCORE|ZREVRANGEBYSCORE $key $bound $bound _|WITHSCORES _|LIMIT+$index+$index",
        "ZREMRANGEBYRANK $key $index $index",
        "ZPOPMIN|ZPOPMAX $key _|0|2",
        "ZMPOP 2 $key $other MIN|MAX _|COUNT+2",
        "BZPOPMIN|BZPOPMAX $key _|$other 0.002|0.002|-1",
        "BZMPOP 0.002 2 $key $other MIN|MAX _|COUNT+2",
        "ZRANDMEMBER $key 0|100",
        "ZUNION|ZINTER 2 $key $other _|WEIGHTS+2+-1 _|AGGREGATE+MIN|AGGREGATE+MAX _|WITHSCORES",
        "ZDIFF 2 $key $other _|WITHSCORES",
        "ZUNIONSTORE|ZINTERSTORE $key 2 $other $other _|WEIGHTS+0.5+0",
        "ZDIFFSTORE $key 2 $other $other",
        "ZINTERCARD 2 $key $other _|LIMIT+1",
        "ZRANGESTORE $key $other $index+$index|$bound+$bound+BYSCORE",
        "ZSCAN $key 0",
    ],
    &[
        "LPUSH|RPUSH $key $member $member _|$member _|$member",
        "LPUSH|RPUSH|LPUSHX|RPUSHX $key $member _|$member",
        "LPOP|RPOP $key _|_|0|2|100|-1|x|1+1",
        "LLEN $key",
        "LRANGE|LRANGE|LTRIM $key $index $index",
        "LINDEX $key $index",
        "LSET $key $index $member",
        "LINSERT $key BEFORE|AFTER|AFTER|INTO $member $member",
        "LREM $key $index $member",
        "LPOS $key $member _|RANK+$index _|COUNT+$index _|_|MAXLEN+$index",
        "LMOVE $key $other LEFT|RIGHT LEFT|RIGHT|RIGHT|UP",
        "RPOPLPUSH $key $other",
        "BLPOP|BRPOP $key _|$other 0.002|0.002|x",
        "BLMOVE $key $other LEFT|RIGHT LEFT|RIGHT 0.002",
        "BRPOPLPUSH $key $other 0.002",
        "BLMPOP 0.002 2 $key $other LEFT|RIGHT _|COUNT+$index",
        "LMPOP 2 $key $other LEFT|RIGHT _|COUNT+$index",
    ],
    &[
        "DEL|UNLINK|EXISTS|TOUCH $anykey _|$anykey _|$anykey",
        "TYPE|TTL|PTTL|EXPIRETIME|PEXPIRETIME|PERSIST $key",
        "EXPIRE $key $seconds|$seconds|-1 _|NX|XX",
        "PEXPIRE $key $millis",
        "EXPIREAT $key $at|$at|1 _|NX|XX|GT|LT|XX+LT",
        "PEXPIREAT $key $atmillis _|GT|LT",
        "RENAME|RENAMENX $key $other",
        "SORT|SORT_RO $key _|ALPHA|ALPHA _|DESC _|LIMIT+$index+$index _|GET+#+GET+no",
        "SORT $key ALPHA _|GET+no STORE $other",
        "SORT $key ALPHA|BY+{t}*|BY+{t}*->a GET {t}*|{t}*->b|x* _|GET+# _|STORE+$other",
        "COPY $key $other _|REPLACE",
        "COPY $key $other DB 1 _|REPLACE",
        "MOVE $key 1",
    ],
    &[
        // Lexicographic ranges are defined only where all scores are equal.
        "ZADD {t}lex 0 $member 0 $member",
        "ZLEXCOUNT|ZREMRANGEBYLEX {t}lex $lex $lex",
        "ZRANGEBYLEX|ZREVRANGEBYLEX {t}lex $lex $lex _|LIMIT+1+2",
        "PFADD {t}h|{t}i|h _|$member _|$member",
        "PFCOUNT {t}h|{t}i|h _|{t}h|{t}i",
        "PFMERGE {t}h|h {t}i|h",
    ],
    STREAMS,
];

/// `$stream`, `$group` and `$consumer` keep their values within a template. `$join` first creates
/// that consumer, because Redis 7.0, unlike 7.2, creates none for a command that finds no entry.
/// Idle times are zero or hours, so that the duration of a run does not matter.
const STREAMS: &[&str] = &[
    "XADD $stream $newid $member $value;XADD $stream $newid f 1;XADD $stream $newid f 2 f 3",
    "XADD $stream $newid f v;XGROUP CREATE $stream $group 0;XADD $stream $newid g w",
    "XADD $stream _|NOMKSTREAM $newid|$newid|$id $member $value _|_|$member+$value|odd",
    "XADD $stream _|NOMKSTREAM MAXLEN+$count|MAXLEN+=+5|MINID+$id|MAXLEN+~+100 $newid f v",
    "XTRIM $stream MAXLEN+$count|MAXLEN+=+4|MINID+$id|MINID+=+$id|MAXLEN+~+100 _|_|_|LIMIT+$count",
    "XDEL $stream $id _|$id _|$id",
    "XLEN|TYPE $stream",
    "XRANGE $stream $from $to _|COUNT+$count",
    "XREVRANGE $stream $to $from _|COUNT+$count",
    "XREAD _|COUNT+$count _|_|BLOCK+1 STREAMS $stream|$stream+$other+$id $id|0|$",
    // Redis 7.0, unlike 7.2, accepts an ID below a deleted one.
    "XSETID $stream $topid _|_|ENTRIESADDED+$count _|_|MAXDELETEDID+$id",
    "XGROUP CREATE $stream $group 0|$|$id _|MKSTREAM _|_|ENTRIESREAD+$count",
    "XGROUP SETID $stream $group 0|$|$id _|_|ENTRIESREAD+$count",
    "XGROUP DESTROY+$stream+h|DELCONSUMER+$stream+$group+$consumer",
    "$join;XREADGROUP GROUP $group $consumer _|COUNT+2 STREAMS $stream >",
    "$join;XREADGROUP GROUP $group $consumer _|COUNT+$count _|BLOCK+1 _|_|NOACK STREAMS $stream >",
    "$join;XREADGROUP GROUP $group $consumer _|COUNT+$count _|NOACK STREAMS $stream 0|$id",
    "$join;XGROUP CREATECONSUMER x $group $consumer;\
     XREADGROUP GROUP $group $consumer _|COUNT+1 STREAMS $stream x >|0 >|$id",
    "XACK $stream $group $id _|$id _|$id",
    "XPENDING $stream $group",
    "XPENDING $stream $group _|IDLE+0|IDLE+9000000 $from $to $count|10 _|$consumer",
    "$join;XCLAIM $stream $group $consumer 0|0|9000000 $id $id _|$id _|IDLE+20000000|TIME+1 \
     _|RETRYCOUNT+$count _|JUSTID _|_|LASTID+$id",
    "$join;XCLAIM $stream $group $consumer 0 $id _|$id FORCE _|JUSTID",
    "$join;XAUTOCLAIM $stream $group $consumer 0|0|9000000 $from _|COUNT+$count _|JUSTID",
    "XINFO STREAM $stream _|_|FULL+COUNT+$count",
    "XINFO GROUPS $stream;XINFO CONSUMERS $stream $group",
];

/// Inside a `MULTI` block, `KEYS` must follow the last write, so it runs alone.
pub(crate) const ALONE: &str = "KEYS *|{t}?";

/// Runs the commands in its arguments, each of which follows a `/`, and returns their replies.
/// 2^63 is returned as text, because the integer that Redis makes of it depends on the processor.
const SCRIPT: &str = "local all = {} for _, word in ipairs(ARGV) do \
    if word == '/' then all[#all + 1] = {} else table.insert(all[#all], word) end end \
    for n, command in ipairs(all) do all[n] = redis.pcall(unpack(command)) end \
    local function spell(t) for n, it in ipairs(t) do \
    if it == 2^63 then t[n] = '2^63' elseif type(it) == 'table' then spell(it) end end end \
    spell(all) return all";

pub(crate) struct Workload {
    random: SplitMix64,
    /// The Unix time in seconds from which absolute expiries count.
    start: i64,
    /// The keys of the next command's `$key` and `$other`.
    keys: &'static [&'static str],
    /// The data type that is currently favoured.
    theme: usize,
    /// The first part of the newest stream ID.
    clock: usize,
    /// The current template's `$stream`, `$group` and `$consumer`.
    reader: [&'static str; 3],
}

impl Workload {
    pub(crate) fn new(seed: u64, start: i64) -> Self {
        Self {
            random: SplitMix64::new(seed),
            start,
            keys: &KEYS,
            theme: 0,
            clock: 10,
            reader: [""; 3],
        }
    }

    /// Favours streams throughout, because a group needs many steps to build up pending entries.
    pub(crate) fn of_streams(seed: u64, start: i64) -> Self {
        Self { theme: STREAM_THEME, ..Self::new(seed, start) }
    }

    pub(crate) fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.random.index(from.len())]
    }

    /// A pipeline, with its commands separated by `;`.
    pub(crate) fn next(&mut self) -> String {
        self.keys = &KEYS;
        if self.theme == STREAM_THEME {
            if self.random.below(50) == 0 {
                return self.expand("DEL $stream;XGROUP CREATE $stream g 0 MKSTREAM");
            }
        } else if self.random.below(40) == 0 {
            self.theme = self.random.index(5);
            return format!("DEL {}", KEYS[self.random.index(3)..].join(" "));
        }
        match self.random.below(20) {
            0 => self.expand(ALONE),
            1 | 2 => self.commands().join(";"),
            3..=6 => self.block(),
            7 | 8 => self.script(),
            _ => self.command(),
        }
    }

    fn commands(&mut self) -> Vec<String> {
        (0..2 + self.random.below(5)).map(|_| self.command()).collect()
    }

    /// An `EVAL` whose declared keys are unrelated to those that it uses.
    fn script(&mut self) -> String {
        let declared = self.expand("0|1+$key|2+$key+$other");
        let commands = self.commands().join(";");
        // Redis 7.0 refuses blocking commands in scripts.
        let blocks = |it: &str| ["BL", "BR", "BZ"].contains(&&it[..2]) || it.contains(" BLOCK ");
        let commands = commands.split(';').map(|it| if blocks(it) { "PING" } else { it });
        let commands = Vec::from_iter(commands).join(" / ");
        format!("EVAL {} {declared} / {commands}", SCRIPT.replace(' ', "\t"))
    }

    fn block(&mut self) -> String {
        let before = match self.random.below(6) {
            0 => self.expand("WATCH $anykey _|$anykey") + ";",
            1 => self.expand("WATCH x {t}a;SET x|{t}a|y $value") + ";",
            _ => String::new(),
        };
        let spread = self.random.below(3);
        let mut commands = vec!["MULTI".to_owned()];
        for _ in 0..self.random.below(7) {
            // The block stays within a slot, or each of its commands does, or neither.
            self.keys = match (spread, self.random.index(KEYS.len())) {
                (0, _) | (1, 0..3) => &KEYS[..3],
                (1, slot) => &KEYS[slot..=slot],
                _ => &KEYS,
            };
            commands.push(match self.random.below(40) {
                0 => self.expand("PING|GET|NOSUCH|UNWATCH|MULTI"),
                1 | 2 => self.script(),
                _ => self.command(),
            });
        }
        let end = if self.random.below(20) == 0 { "DISCARD" } else { "EXEC" };
        format!("{before}{};{end}", commands.join(";"))
    }

    fn command(&mut self) -> String {
        let group = match self.random.below(10) {
            0..=5 => self.theme,
            7 | 8 if self.theme == STREAM_THEME => self.theme,
            6 | 7 => 5,
            _ => self.random.index(TEMPLATES.len()),
        };
        let template = self.pick(TEMPLATES[group]);
        self.expand(template)
    }

    fn expand(&mut self, template: &str) -> String {
        // Two keys of different slots get most stream commands.
        let (any, middle) = (self.pick(self.keys), self.keys[self.keys.len() / 2]);
        let streams = [self.keys[0], self.keys[0], middle, any];
        self.reader =
            [self.pick(&streams), self.pick(&["g", "g", "g", "h"]), self.pick(&["ann", "bo"])];
        let template = template.replace("$join", "XGROUP CREATECONSUMER $stream $group $consumer");
        Vec::from_iter(template.split(';').map(|command| self.expand_command(command))).join(";")
    }

    fn expand_command(&mut self, template: &str) -> String {
        let mut words = Vec::new();
        for choices in template.split(' ') {
            let choice = self.pick(&choices.split('|').collect::<Vec<_>>());
            words.extend(choice.split('+').filter(|word| *word != "_").map(|word| self.fill(word)));
        }
        words.join(" ")
    }

    /// A stream ID near the newest one, or rarely an invalid one.
    fn recent_id(&mut self) -> String {
        if self.random.below(30) == 0 {
            return self.pick(&["0", "0-1", "x", "1-", "-1", "18446744073709551616"]).to_owned();
        }
        format!("{}{}", self.clock - self.random.index(7), self.pick(&["", "-0", "-0", "-1"]))
    }

    fn range_end(&mut self, open: &str) -> String {
        match self.random.below(4) {
            0 => self.recent_id(),
            1 => format!("({}", self.recent_id()),
            _ => open.to_owned(),
        }
    }

    fn fill(&mut self, word: &str) -> String {
        let ttl = self.pick(&[2, 4, 6]) * TTL_UNIT;
        // Never equal to a relative expiry, whose exact time differs between the servers.
        let at = self.start + ttl + TTL_UNIT;
        let choices: &[&str] = match word {
            "$seconds" => return ttl.to_string(),
            "$millis" => return (ttl * 1_000).to_string(),
            "$at" => return at.to_string(),
            "$atmillis" => return (at * 1_000).to_string(),
            "$newid" => {
                let (step, sequence) = self.pick(&[(1, ""), (1, "-1"), (0, "-*"), (0, "-*")]);
                self.clock += step;
                return format!("{}{sequence}", self.clock);
            }
            "$topid" => {
                self.clock += 1;
                return self.clock.to_string();
            }
            "$id" => return self.recent_id(),
            "$from" => return self.range_end("-"),
            "$to" => return self.range_end("+"),
            "$stream" => &[self.reader[0]],
            "$group" => &[self.reader[1]],
            "$consumer" => &[self.reader[2]],
            "$count" => &["0", "1", "1", "2", "2", "3", "7", "100", "-1", "x"],
            "$key" | "$other" => self.keys,
            "$anykey" => &KEYS,
            "$member" => &["a", "b", "c", "ab", "7", ""],
            "$value" => &["0", "7", "-3", "2.5", "word", "", "07"],
            "$integer" => &["1", "-2", "40", "0", "9223372036854775807", "x"],
            "$bits" => &["u1", "i1", "u4", "i5", "u8", "i16", "u63", "i64", "u64"],
            "$amount" => &["1", "-1", "9", "-200", "70000", "4611686018427387904"],
            "$float" => &["0.5", "-1.5", "2", "1e2", "inf", "x"],
            "$score" => &["0", "1", "2", "-1.5", "0.25", "1000", "3", "inf", "-inf", "nan"],
            "$bound" => &["-inf", "+inf", "0", "(0", "1", "(2", "3", "1000", "x"],
            "$lex" => &["-", "+", "[a", "(a", "[b", "(c", "[", "b"],
            "$index" => &["0", "0", "1", "2", "-1", "-1", "-2", "10", "-10"],
            word => &[word],
        };
        self.pick(choices).to_owned()
    }
}
