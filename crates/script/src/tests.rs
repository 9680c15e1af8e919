//! The sandbox and its limits. The libraries are compared with Redis in `tests/tests/resp`.

use std::time::Duration;

use super::*;

/// Answers each command with its last word, which is a RESP reply.
struct Echo;

impl Host for Echo {
    fn call(&mut self, words: &[Bytes], _: bool) -> Option<Bytes> {
        words.last().filter(|word| *word != "abort").cloned()
    }
}

fn run_with(text: &str, budget: &mut Budget) -> Result<String, Stop> {
    let source = Source::parse(text.as_bytes()).unwrap();
    let invocation = Invocation { source, keys: &[], arguments: &[], seed: 7, resp3: false };
    invocation.run(&mut Echo, budget).map(|reply| String::from_utf8_lossy(&reply).into_owned())
}

fn run(text: &str) -> Result<String, Stop> {
    run_with(text, &mut Budget::with_time(Duration::from_secs(60)))
}

#[test]
fn a_script_cannot_reach_the_system() {
    for name in
        "os io debug package require dofile loadfile load print getfenv setfenv newproxy".split(' ')
    {
        let reply = run(&format!("return {name}")).unwrap();
        assert!(reply.contains("nonexistent global variable"), "{name}: {reply}");
    }
    assert_eq!(run("return type(string.dump) .. type(('').dump)").unwrap(), "$6\r\nnilnil\r\n");
    let refusal = "binary chunks are not allowed";
    assert!(run("\x1bLuaQ").unwrap().contains(refusal));
    assert!(run("return select(2, loadstring('\\27LuaQ'))").unwrap().contains(refusal));
    assert!(run("return loadstring('return os')()").unwrap().contains("nonexistent global"));
}

#[test]
fn a_script_leaves_nothing_for_the_next_one() {
    for attempt in [
        "x = 1",
        "_G.x = 1",
        "rawset(_G, 'x', 1)",
        "redis.call = nil",
        "string.len = nil",
        "rawset(cjson, 'x', 1)",
        "table.insert(math, 1)",
        "table.insert(math, 1, 1)",
        "setmetatable(_G, nil)",
        "getmetatable('').__index = {}",
        "getmetatable(redis).__index.x = 1",
        "loadstring('x = 1')()",
        "coroutine.wrap(function() x = 1 end)()",
    ] {
        assert!(run(attempt).unwrap().starts_with("-ERR"), "{attempt}");
    }
    let draw = "return math.random(1e9)";
    let first = run(draw);
    run("math.randomseed(1) redis.setresp(3) KEYS[1] = 'k'").unwrap();
    assert_eq!(run(draw), first);
    assert_eq!(run("return {#KEYS, false}").unwrap(), "*2\r\n:0\r\n$-1\r\n");
}

#[test]
fn no_loop_escapes_the_budget() {
    let spin = "local function spin() while true do end end";
    // A table with 30 entries whose length is 2^29.
    let keys = (0..30).map(|n| format!("[{}] = 1", 1u32 << n)).collect::<Vec<_>>().join(",");
    let sparse = format!("local sparse = {{{keys}}}");
    for body in [
        "spin()",
        "while true do pcall(spin) end",
        "while true do xpcall(spin, spin) end",
        "while true do coroutine.resume(coroutine.create(spin)) end",
        "while true do pcall(coroutine.wrap(spin)) end",
        "while true do pcall(table.sort, {1, 2}, spin) end",
        "while true do pcall(string.gsub, 'a', '.', spin) end",
        "while true do loadstring('local a = 1') end",
        "while true do string.rep('', 2^31 - 1) end",
        "string.find(('a'):rep(100), ('a*'):rep(20) .. 'b')",
        "string.match(('('):rep(1e6), '%b()')",
        "local s = ('a'):rep(1e7) while true do local _ = s < s end",
        "local s = ('a'):rep(1e7) table.sort({s, s, s}, function(a, b) spin() end)",
        "table.insert({}, -2^31 + 1, 1)",
        "table.insert(sparse, 1, 1)",
        "table.remove(sparse, 1)",
        "local t = {1, 2, 3} while true do table.insert(t, 1, 1) end",
        "table.sort(sparse, rawequal)",
        "while true do loadstring('return ' .. ('x or '):rep(5e4) .. 'x') end",
        "local t = {} for _ = 1, 60 do t = {t, t} end return t",
        "local t = {} for _ = 1, 60 do t = {t, t} end return cjson.encode(t)",
        "local t = {} for n = 1, 60 do t[n] = t end return cmsgpack.pack(t)",
    ] {
        let mut budget = Budget::with_time(Duration::from_millis(20));
        let stopped = run_with(&format!("{spin} {sparse} {body}"), &mut budget);
        assert!(matches!(stopped, Err(Stop::Time | Stop::Buffer)), "{body}: {stopped:?}");
    }
    assert_eq!(run("while true do end"), Err(Stop::Instructions));
    assert_eq!(run("pcall(redis.pcall, 'abort') return 1"), Err(Stop::Host));
}

#[test]
fn scripts_that_share_a_budget_exhaust_it_together() {
    let mut budget = Budget::with_time(Duration::from_millis(20));
    let stop = (0..1_000_000).find_map(|_| run_with("return 1", &mut budget).err());
    assert_eq!(stop, Some(Stop::Time));
}

#[test]
fn the_memory_limit_cannot_be_caught() {
    let grow = "local function grow() local s = 'x' while true do s = s .. s end end";
    for body in [
        "grow()",
        "pcall(grow)",
        "xpcall(grow, tostring)",
        "coroutine.resume(coroutine.create(grow))",
        "pcall(coroutine.wrap(grow))",
        "pcall(string.rep, 'x', 2^40)",
        "local s = ('x'):rep(4e7) pcall(string.rep, 'y', 4e7)",
    ] {
        assert_eq!(run(&format!("{grow} {body} return 1")), Err(Stop::Memory), "{body}");
    }
    let large = "local s = ('x'):rep(2e7)";
    assert_eq!(run(&format!("{large} return {{s, s}}")), Err(Stop::Buffer));
    assert_eq!(run(&format!("{large} redis.pcall(s, s)")), Err(Stop::Buffer));
    let mut small = Budget::with_time(MAX_TIME);
    small.memory = Budget::brief().memory;
    assert_eq!(run_with(large, &mut small), Err(Stop::Memory));
    assert_eq!(run(&format!("{large} return #s")).unwrap(), ":20000000\r\n");
}

#[test]
fn deep_recursion_is_an_error() {
    for (body, error) in [
        ("local function f() return 1 + f() end f()", "stack overflow"),
        ("local function f() assert(pcall(f)) end f()", "stack overflow"),
        ("local function f() coroutine.wrap(f)() end f()", "stack overflow"),
        ("local function f() table.sort({1, 2}, f) end f()", "stack overflow"),
        ("string.find(('a'):rep(1e5), ('a?'):rep(1e5))", "pattern too complex"),
        ("cjson.decode(('['):rep(1e5))", "too many nested"),
        ("local t = {} t[1] = t cjson.encode(t)", "excessive nesting"),
        ("cmsgpack.unpack(('\\145'):rep(1e5))", "Too many nested"),
        ("local t = {} t[1] = t return t", "reached lua stack limit"),
        ("return unpack({}, -2^31, 2^31 - 1)", "too many results"),
    ] {
        let reply = run(body).unwrap();
        assert!(reply.contains(error), "{body}: {reply:.300}");
    }
}

#[test]
fn a_command_can_have_thousands_of_arguments() {
    let text = "local t = {} for n = 1, 7900 do t[n] = ':' .. n .. '\\r\\n' end \
                return redis.call(unpack(t))";
    assert_eq!(run(text).unwrap(), ":7900\r\n");
}

#[test]
fn a_table_can_serve_as_a_queue_of_thousands() {
    let text = "local t = {} for n = 1, 3000 do table.insert(t, 1, n) end \
                for n = 3000, 1, -1 do assert(table.remove(t, 1) == n) end return #t";
    assert_eq!(run(text).unwrap(), ":0\r\n");
}

/// Keys with equal hashes fill a table in an order that depends only on the order of insertion.
#[test]
fn every_byte_of_a_long_string_is_hashed() {
    let script = "
        local orders, distinct = {}, 0
        for at = 0, 99 do
            local keys, order = {}, ''
            for i = 1, 32 do keys[('x'):rep(at) .. string.char(i) .. ('x'):rep(99 - at)] = i end
            for _, i in next, keys do order = order .. ' ' .. i end
            if not orders[order] then orders[order], distinct = true, distinct + 1 end
        end
        return distinct";
    assert_eq!(run(script).unwrap(), ":100\r\n");
}

#[test]
fn a_host_learns_which_calls_are_statements() {
    struct Statements(Vec<bool>);

    impl Host for Statements {
        fn call(&mut self, _: &[Bytes], _: bool) -> Option<Bytes> {
            Some(":1\r\n".into())
        }

        fn call_lazily(
            &mut self,
            words: &[Bytes],
            resp3: bool,
            is_statement: &dyn Fn() -> bool,
        ) -> Option<Bytes> {
            self.0.push(is_statement());
            self.call(words, resp3)
        }
    }

    let text = b"local f = redis.call f(1) redis.pcall(1) local n = f(1) pcall(f, 1) return f(1)";
    let (source, mut host) = (Source::parse(text).unwrap(), Statements(Vec::new()));
    let invocation = Invocation { source, keys: &[], arguments: &[], seed: 0, resp3: false };
    invocation.run(&mut host, &mut Budget::default()).unwrap();
    assert_eq!(host.0, [true, true, false, false, false]);
}
