//! The commands `item`, `index` and `bounded`.

use meridian_tests::Node;

use super::super::cli::run;
use super::assert_has;

/// `EXIT_CODE COMMAND [< INPUT] => PART OF THE OUTPUT`.
const SCRIPT: &str = r#"
2 table create @ --sort-key --policy typed => --sort-key requires
0 table create @ --sort-key --policy lww => created table app.chat (lww, sort key)
0 table describe @ => lww, sort key
0 table list => merge:union-json, sort key
0 item put @ n 10 ten --as integer => stored
0 item put @ n -3 - --as integer --ttl 1h < minus => stored
1 item put @ n 10 other --as integer --if-absent --json => {"applied":false}
0 item batch @ n - < {"sort_key":9,"put":{"b":1.10,"a":2}} => applied 1 write
0 item list @ n --as integer --reverse --json => {"items":[{"decoded":10},{"values":[{"value":"{\"b\":1.10,\"a\":2}"}]},{"decoded":-3}]}
0 item list @ n --limit 1 => 1 result; for more, add --cursor
0 item get @ n [-3] --as tuple => minus
1 item get @ n 10 => not found
0 item get @ n 10 7 -3 --as integer --json => {"items":[{"decoded":-3},{"decoded":10}]}
0 item count @ n --start 0 --as integer --json => {"count":2}
2 item touch @ n 10 --as integer => --ttl
1 item touch @ n 7 --as integer --ttl 1h => not found
0 item touch @ n -3 --as integer --persist => expiry removed
0 item get @ n -3 --as integer --json => {"values":[{"value":"minus","expires":null}]}
0 index create @ a --field a => created
0 index query @ a --eq 2 => [9]
0 index query @ a --eq 2 --as integer --json => {"matches":[{"key":"n","decoded":9}]}
2 item get @ n 1.5 --as integer => expected a 64-bit integer
1 item batch @ n - < [{"delete_range":{}},{"sort_key":9,"condition":"absent"}] => condition of write 2
1 item batch @ n - < {"delete_range":{"prefix":null}} => write 1: invalid sort key
1 item batch @ n - < {"sort_key":1,"value":"v"} => unknown field `value`
2 item delete @ n --prefix= => --all
2 item delete @ n --as tuple --prefix [] => --all
0 item delete @ n --start -3 --end 10 --as integer => deleted
0 watch @ n --initial --count 1 => n  [10]  ten
0 scan @ => each row is a partition
0 item delete @ n --all => deleted
0 item list @ n --json => {"items":[],"next":null}
0 item put @ t 2026-01-31T13:00:00+01:00 noon --as time => stored
0 item list @ t --as time --start 2026-01-31 => 2026-01-31T12:00:00.000Z
0 item batch @ u - < [{"sort_key":["a",{"time":"1970-01-02"},0.5],"put":"v"},{"sort_key":["a\u0000b"],"put":"w"}] => 2 writes
0 item list @ u --as tuple --prefix ["a"] --json => {"items":[{"decoded":["a",86400000,0.5]}]}
0 item put @ m [{"time":"2026-01-31"},"ann"] hello --as tuple => stored
1 item delete @ m --end 2020-01-01T00:00:00Z => use --as time
1 item delete @ m --end 2020-01-01T00:00:00Z --consistency any => use --as time
1 item delete @ m --end 5 --as float => where the command has a float
1 item batch @ m - < {"delete_range":{"end":"2020-01-01"}} => write 1 would delete
1 item delete @ m --start 2020-01-01 => use --as time
1 item delete @ m 2026-01-31 => use --as time
1 item list @ m --start 2020-01-01 => use --as time
1 item count @ m --start 2020-01-01 => use --as time
2 item put @ m 2026-01-31T12:00:00.0001Z v --as time => whole milliseconds
1 item get @ m 2026-01-31 => use --as time
0 item batch @ m - < [{"sort_key":"topic","put":"t"},{"sort_key":"owner","put":"o"}] => 2 writes
1 item delete @ m --start 2027-01-01 --as time => has plain text
0 item delete @ m --end 2020-01-01 --as time --consistency each-quorum => deleted
0 item delete @ m --start a --end p => deleted
0 item list @ m --json => {"items":[{"values":[{"value":"hello"}]},{"sort_key":"topic"}]}
0 item delete @ m --end 2027-01-01 => deleted
0 item delete @ m --start 0 --as integer --any-type => deleted
0 item batch @ m - < [{"sort_key":"&","put":"a"},{"sort_key":"!12345678","put":"b"}] => 2 writes
0 item delete @ m --end a => deleted
0 item batch @ m - < [{"sort_key":["a",1.5],"put":"a"},{"sort_key":["a",7.5],"put":"b"},{"sort_key":["b",1],"put":"c"}] => 3 writes
1 item delete @ m --start ["a",5] --as tuple => ["a",1.5] has a float
0 item delete @ m --start ["a",1] --end ["b"] --as tuple => deleted
0 item delete @ m --end ["b",true] --as tuple => deleted
0 item put @ m 1769817600 seconds --as integer => stored
1 item delete @ m --end 2020-01-01 => nothing was changed
0 item delete @ m --end /w== --as base64 => deleted
0 item list @ m --json => {"items":[]}
0 item get app.merged p a => merge function `union-json` failed
0 item put app.merged p b [3] => stored
1 merge test union-json --table app.merged --json => {"table":{"keys":2,"examples":[{"key":"p","sort_key":"a"}]}}
0 item put app.merged p a 5 --replace => stored
0 item get app.merged p a --json => {"values":[{"value":"5"}]}
0 index create list.users zip --field zip => not JSON
0 index list list.users --json => {"indexes":[{"name":"zip","ready":true,"percent":100}]}
0 index query list.users zip --eq 8001 --json => {"matches":[{"key":"bob"}]}
0 index query list.users zip --eq "8001" --json => {"matches":[{"key":"ann"}]}
0 index query list.users zip --gte a --lt b => eve
1 index drop list.users missing => missing
0 bounded add app.typed jam 3 --bound -1 --json => {"value":2,"bound":-1}
0 bounded take app.typed jam --json => {"applied":true,"value":1}
1 bounded take app.typed jam 3 --json => {"applied":false,"refusal":"sold_out"}
2 bounded take app.typed jam -3 => invalid value
0 bounded get app.typed jam => share of local: 2
1 bounded get app.typed missing => not found
0 get app.typed jam --json => {"type":"bounded","value":"1","bound":-1}
0 watch app.typed jam --initial --count 1 => jam  bounded {value: 1, bound: -1}
1 batch - < [{"table":"@","key":"o","item":{"sort_key":1,"put":"v"}},{"table":"app.typed","key":"jam","add":-3}] => line 1: sold out
0 batch - --local < [{"table":"@","key":"o","item":{"sort_key":1,"put":"v","condition":"absent"}},{"table":"app.typed","key":"jam","add":-2}] => 2 written
1 batch - --json < [{"table":"app.typed","key":"jam","value":null},{"table":"@","key":"o","item":{"sort_key":1,"condition":"absent"}}] => {"written":0,"failed":[1]}
1 batch - < {"table":"@","key":"o","item":{"delete_range":{"end":"2020-01-01"}}} => line 1 would delete
1 batch - < {"table":"app.typed","key":"jam","add":null} => invalid type: null
1 batch - < {"table":"app.typed","key":"jam","item":null} => invalid `item`
1 batch - < {"table":"app.typed","key":"jam","add":1,"value":1} => takes only
0 bounded get app.typed jam --json => {"value":-1}
0 bounded reclaim app.typed => reclaimed 0 in 0 counters; examined 2 keys
"#;

pub(super) fn check(node: &Node) {
    for line in SCRIPT.replace('@', "app.chat").trim().lines() {
        let (command, expected) = line[2..].split_once(" => ").unwrap();
        let (command, input) = command.split_once(" < ").unwrap_or((command, ""));
        let output = run(node, command, input.as_bytes());
        let printed = String::from_utf8([&output.stdout[..], &output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), line[..1].parse().ok(), "{line}: {printed}");
        if command.ends_with("--json") {
            assert_has(&serde_json::from_slice(&output.stdout).unwrap(), expected, line);
        } else {
            assert!(printed.contains(expected), "{line}: {printed}");
        }
    }
}
