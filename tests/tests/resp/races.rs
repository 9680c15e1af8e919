//! Clients of different nodes race each other. Every outcome must be one that Redis could give.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::scope;

use anyhow::Result;
use meridian_tests::Cluster;

use crate::blocking::words;
use crate::client::Value::Integer;
use crate::client::{Client, Value};
use crate::differential::NO_TIMEOUT;

const ROUNDS: usize = 60;

/// Two pipelines that start at the same moment. `@` stands for a key that is new in each round.
struct Race {
    before: &'static str,
    rivals: [&'static str; 2],
    after: &'static str,
    /// Judges the last replies to the two rivals and to `after`.
    holds: fn(&Value, &Value, &Value) -> bool,
}

const STRING_RACES: [Race; 5] = [
    Race {
        before: "SET @ old",
        rivals: ["PING", "SET @ new"],
        after: "GET @",
        holds: |_, _, end| end.text() == Some("new"),
    },
    Race {
        before: "PING",
        rivals: ["SET @ a NX GET", "SET @ b NX GET"],
        after: "GET @",
        holds: |a, b, end| a.is_null() && b == end || b.is_null() && a == end,
    },
    Race {
        before: "SET @ 1",
        rivals: ["SET @ 2 GET", "SET @ 4 GET"],
        after: "GET @",
        holds: |a, b, end| a.number() + b.number() + end.number() == 7,
    },
    Race {
        before: "SET @ v",
        rivals: ["EXPIRE @ 1000 NX", "EXPIRE @ 2000 NX"],
        after: "PING",
        holds: |a, b, _| one_wins(a, b),
    },
    Race {
        before: "MSET @ first @ last",
        rivals: ["PING", "PING"],
        after: "GET @",
        holds: |_, _, end| end.text() == Some("last"),
    },
];

const RENAME_RACES: [Race; 4] = [
    Race {
        before: "SET @ v",
        rivals: ["RENAME @ @a", "RENAME @ @a"],
        after: "MGET @ @a",
        holds: |a, b, end| a.is_ok() != b.is_ok() && words(end) == "$-1 v",
    },
    Race {
        before: "SET @ v",
        rivals: ["RENAME @ @a", "RENAME @ @b"],
        after: "EXISTS @ @a @b",
        holds: |a, b, end| a.is_ok() != b.is_ok() && *end == Integer(1),
    },
    Race {
        before: "SET @ old",
        rivals: ["RENAME @ @a", "SET @ new"],
        after: "MGET @ @a",
        holds: |_, _, end| end.items().iter().any(|value| value.text() == Some("new")),
    },
    Race {
        before: "MSET @ v @a w",
        rivals: ["RENAME @ @a", "RENAME @a @"],
        after: "MGET @ @a",
        holds: |_, _, end| matches!(&*words(end), "v $-1" | "$-1 w"),
    },
];

const TYPED_RACES: [Race; 10] = [
    Race {
        before: "PING",
        rivals: ["MSETNX @a 1 @ 1", "MSETNX @ 2 @b 2"],
        after: "MGET @a @ @b",
        holds: |a, b, end| one_wins(a, b) && matches!(&*words(end), "1 1 $-1" | "$-1 2 2"),
    },
    // Write skew: each script writes the key that the other only reads.
    Race {
        before: "PING",
        rivals: [
            "EVAL return(redis.call('GET','@a')and(0)or(redis.call('INCR','@b'))) 0",
            "EVAL return(redis.call('GET','@b')and(0)or(redis.call('INCR','@a'))) 0",
        ],
        after: "EXISTS @a @b",
        holds: |a, b, end| one_wins(a, b) && *end == Integer(1),
    },
    Race {
        before: "ZADD @ 1 w",
        rivals: ["ZREMRANGEBYSCORE @ 0 10", "ZADD @ 100 w"],
        after: "ZSCORE @ w",
        holds: |_, _, end| end.number() == 100,
    },
    Race {
        before: "SADD @ a",
        rivals: ["RENAME @ @x", "SADD @ b"],
        after: "SUNION @ @x",
        holds: |_, _, end| end.items().len() == 2,
    },
    Race {
        before: "SET @a 1;SET @b 2",
        rivals: ["RENAMENX @a @", "RENAMENX @b @"],
        after: "MGET @ @a @b",
        holds: |a, b, end| {
            one_wins(a, b) && end.items().iter().map(Value::number).sum::<i64>() == 3
        },
    },
    Race {
        before: "SADD @ m other",
        rivals: ["SMOVE @ @a m", "SMOVE @ @b m"],
        after: "EXISTS @a @b",
        holds: |a, b, end| one_wins(a, b) && *end == Integer(1),
    },
    Race {
        before: "SADD @ a;SADD @x b",
        rivals: ["SUNIONSTORE @ @ @x", "SADD @ c"],
        after: "SCARD @",
        holds: |_, _, end| *end == Integer(3),
    },
    Race {
        before: "SET @ 1",
        rivals: ["MOVE @ 1", "INCR @"],
        after: "SELECT 1;GET @",
        holds: |_, counted, moved| (*counted == Integer(2)) == (moved.number() == 2),
    },
    Race {
        before: "PING",
        rivals: ["APPEND @ a", "APPEND @ b"],
        after: "STRLEN @",
        holds: |a, b, end| a != b && *end == Integer(2),
    },
    Race {
        before: "PING",
        rivals: ["MULTI;INCR @a;INCR @b;EXEC", "MULTI;INCR @b;INCR @a;EXEC"],
        after: "MGET @a @b",
        holds: |_, _, end| end.items().iter().all(|value| value.number() == 2),
    },
];

fn one_wins(a: &Value, b: &Value) -> bool {
    [(a, b), (b, a)].contains(&(&Integer(1), &Integer(0)))
}

impl Race {
    /// Describes the first wrong outcome. Odd rounds put all keys into one slot.
    fn run(&self, clients: &mut [Client], table: &str, number: usize) -> Option<String> {
        meridian_sample::one_in(3, 0..ROUNDS).into_iter().find_map(|round| {
            let key = format!("race:{number}:{round}");
            let key = if round % 2 == 1 { format!("{{{key}}}") } else { key };
            let on_key = |commands: &str| format!("SELECT {table};{}", commands.replace('@', &key));
            clients[0].tell(&on_key(self.before));
            let barrier = Barrier::new(2);
            let [a, b] = both(clients, |client, n| {
                barrier.wait();
                client.tell(&on_key(self.rivals[n]))
            });
            let end = clients[2].tell(&on_key(self.after));
            let holds = !matches!(end, Value::Error(_)) && (self.holds)(&a, &b, &end);
            (!holds)
                .then(|| format!("{:?} on {key} in {table}: {a:?}, {b:?}, {end:?}", self.rivals))
        })
    }
}

/// Runs a function on two clients of different nodes at the same time.
fn both<T: Send>(clients: &mut [Client], run: impl Fn(&mut Client, usize) -> T + Sync) -> [T; 2] {
    let [first, second, ..] = clients else { panic!("too few clients") };
    let run = &run;
    scope(|scope| {
        let threads = [scope.spawn(move || run(first, 0)), scope.spawn(move || run(second, 1))];
        threads.map(|thread| thread.join().unwrap())
    })
}

/// Runs `write` for each number while another client repeats `read`.
fn while_writing(
    clients: &mut [Client],
    (count, write): (usize, impl Fn(usize) -> String + Sync),
    read: impl Fn(&mut Client) + Sync,
) {
    let is_done = AtomicBool::new(false);
    both(clients, |client, n| {
        if n == 0 {
            let replies = catch_unwind(AssertUnwindSafe(|| {
                (1..=count).map(|n| client.tell(&write(n))).collect::<Vec<_>>()
            }));
            is_done.store(true, Ordering::Relaxed);
            let error = replies.unwrap().into_iter().find(|it| matches!(it, Value::Error(_)));
            assert_eq!(error, None);
        }
        while !is_done.load(Ordering::Relaxed) {
            read(client);
        }
    });
}

fn all_equal(values: &[Value]) -> bool {
    values.windows(2).all(|pair| pair[0] == pair[1])
}

fn readers_see_whole_commands(clients: &mut [Client]) {
    let write = |n| format!("HSET torn a {n} b {n} c {n};MSET {{m}}a {n} {{m}}b {n} {{m}}c {n}");
    while_writing(clients, (300, write), |client| {
        for values in client.pipeline("HVALS torn;HMGET torn a b c;MGET {m}a {m}b {m}c") {
            assert!(all_equal(values.items()), "{values:?}");
        }
    });
}

fn readers_see_whole_commands_across_pages(clients: &mut [Client]) {
    // A page has 10,000 elements.
    for part in 0..21 {
        let fields: Vec<_> = (0..500).map(|n| format!("f{part}:{n} 0")).collect();
        assert_eq!(clients[0].tell(&format!("HSET pages {}", fields.join(" "))), Integer(500));
    }
    // Fields are ordered by the length of their names, so these two are on different pages.
    clients[0].tell("HSET pages a 0 the-last-field 0");
    let write = |n| format!("HSET pages a {n} the-last-field {n}");
    while_writing(clients, (meridian_sample::cases(150) as usize, write), |client| {
        let reply = client.tell("HVALS pages");
        let values = reply.items();
        assert_eq!((values.len(), &values[0]), (10_502, &values[10_501]));
    });
}

fn readers_see_whole_transactions(clients: &mut [Client]) {
    let write = |n| format!("MULTI;SET {{w}}a {n};DEL {{w}}b;HINCRBY {{w}}b f {n};EXEC");
    while_writing(clients, (200, write), |client| {
        let values = client.tell("MULTI;GET {w}a;HGET {w}b f;EXEC");
        assert!(all_equal(values.items()), "{values:?}");
    });
}

fn a_block_of_one_command_is_one_step(clients: &mut [Client]) {
    let write = |n| match n % 2 {
        0 => "MULTI;DEL east west;EXEC".to_owned(),
        _ => format!("MULTI;MSET east {n} west {n};EXEC"),
    };
    while_writing(clients, (100, write), |client| {
        let values = client.tell("MULTI;MGET east west;EXEC");
        assert!(all_equal(values.items()[0].items()), "{values:?}");
        assert_ne!(client.tell("MULTI;EXISTS east west;EXEC").items(), [Integer(1)]);
    });
    // The serial levels cannot write two keys in one step, so they write neither.
    let serial =
        "SELECT redis.plain;CONSISTENCY SERIAL;MULTI;MSET east 1 west 2;EXEC;MGET east west";
    assert_eq!(words(&clients[0].tell(serial)), "$-1 $-1");
}

fn a_block_that_watches_another_table_reads_one_state(clients: &mut [Client]) {
    let read = "SELECT redis.plain;WATCH idle;SELECT 0;MULTI;GET left;GET right;EXEC";
    while_writing(clients, (40, |n| format!("MULTI;MSET left {n} right {n};EXEC")), |client| {
        let values = client.tell(read);
        assert!(values.is_null() || all_equal(values.items()), "{values:?}");
    });
    assert!(clients[0].tell(&read.replace("WATCH idle", "WATCH idle;SET idle 1")).is_null());
}

fn a_later_write_implies_the_earlier_ones(clients: &mut [Client]) {
    // The earlier write is the slower one, because it first reads a large set.
    let members: Vec<_> = (0..1_000).map(|n| n.to_string()).collect();
    clients[0].tell(&format!("SADD large {};SADD small 1", members.join(" ")));
    let write = |n| format!("SINTERSTORE earlier:{n} large small;SET later {n}");
    while_writing(clients, (60, write), |client| {
        let later = client.tell("GET later").number();
        let earlier = client.tell(&format!("EXISTS earlier:{later}"));
        assert!(later == 0 || earlier == Integer(1), "write {later} overtook the one before it");
    });
}

fn a_later_read_sees_what_an_earlier_one_implies(clients: &mut [Client]) {
    // The earlier read is the slower one, because it first fetches a large hash.
    for part in 0..21 {
        let fields: Vec<_> = (0..500).map(|n| format!("f{part}:{n} 0")).collect();
        assert_eq!(clients[0].tell(&format!("HSET slow {}", fields.join(" "))), Integer(500));
    }
    clients[0].tell("HSET slow the-last-field 0");
    let write = |n| format!("SET quick {n};HSET slow the-last-field {n}");
    while_writing(clients, (100, write), |client| {
        let replies = client.pipeline("HVALS slow;GET quick");
        assert!(replies[1].number() >= replies[0].items()[10_500].number());
    });

    // A run of `GET`s is one batch. One key in its middle is missing for a part of each round.
    let write = |n| {
        let sets =
            (0..12).rev().map(|key| format!("SET run:{key} {n};DEL gap:{key};SET gap:{key} 1"));
        Vec::from_iter(sets).join(";PING;")
    };
    let read = Vec::from_iter((0..12).map(|key| format!("GET run:{key}"))).join(";");
    while_writing(clients, (40, write), |client| {
        let mut seen = client.pipeline(&read.replace("GET run:6", "GET gap:6;GET run:6"));
        seen.remove(6);
        assert!(seen.iter().map(Value::number).is_sorted(), "{seen:?}");
    });
}

fn a_pipelined_unlock_follows_the_write(clients: &mut [Client]) {
    both(clients, |client, _| {
        for _ in 0..150 {
            while !client.tell("SET lock 1 NX").is_ok() {}
            let next = client.tell("GET locked").number() + 1;
            assert_eq!(client.tell(&format!("SET locked {next} GET;DEL lock")), Integer(1));
        }
    });
    assert_eq!(clients[2].tell("GET locked").number(), 300);
}

fn watch_loses_no_update(clients: &mut [Client]) {
    for [a, b] in [["{v}a", "{v}b"], ["account:a", "account:b"]] {
        both(clients, |client, _| {
            let mut done = 0;
            while done < 40 {
                let seen = client.pipeline(&format!("WATCH {a} {b};GET {a};GET {b}"));
                assert!(seen[0].is_ok(), "{seen:?}");
                let (from, to) = (seen[1].number() - 1, seen[2].number() + 1);
                let reply = client.tell(&format!("MULTI;SET {a} {from};SET {b} {to};EXEC"));
                done += usize::from(!reply.is_null() && reply.items().len() == 2);
            }
        });
        let end = clients[2].tell(&format!("MGET {a} {b}"));
        assert_eq!(end.items().iter().map(Value::number).collect::<Vec<_>>(), [-80, 80]);
    }
}

fn watch_loses_no_update_on_an_lww_table_at_one(clients: &mut [Client]) {
    // Several keys, so that for some of them a client's node is not the leading replica.
    both(clients, |client, _| {
        let prepared = client.pipeline("SELECT redis.plain;CONSISTENCY ONE");
        assert!(prepared.iter().all(Value::is_ok), "{prepared:?}");
        let mut done = 0;
        while done < 120 {
            let key = format!("watched:{}", done / 30);
            let next = client.pipeline(&format!("WATCH {key};GET {key}"))[1].number() + 1;
            done += usize::from(!client.tell(&format!("MULTI;SET {key} {next};EXEC")).is_null());
        }
    });
    let end = clients[2]
        .tell("SELECT redis.plain;CONSISTENCY ALL;MGET watched:0 watched:1 watched:2 watched:3");
    assert_eq!(end.items().iter().map(Value::number).collect::<Vec<_>>(), [60; 4]);
}

fn one_of_two_serial_moves_to_another_keyspace_wins(clients: &mut [Client]) {
    for round in 0..10 {
        let (select, key) = ("SELECT other.plain;CONSISTENCY SERIAL", format!("moved:{round}"));
        assert!(clients[2].tell(&format!("{select};SET {key} v")).is_ok());
        let moved = both(clients, |client, n| client.tell(&format!("{select};MOVE {key} {n}")));
        assert!(moved.contains(&Integer(0)) && moved.contains(&Integer(1)), "{moved:?}");
        assert_eq!([0, 1].map(|n| clients[2].tell(&format!("SELECT {n};EXISTS {key}"))), moved);
    }
}

fn a_refused_command_changes_nothing(clients: &mut [Client]) {
    let member = "m".repeat(100_000);
    let replies = clients[0].pipeline(&format!("SADD refused a {member} b;EXISTS refused"));
    assert!(matches!(replies[..], [Value::Error(_), Integer(0)]), "{replies:?}");
}

fn a_block_takes_twelve_thousand_commands(clients: &mut [Client]) {
    let round = Vec::from_iter((0..300).map(|n| format!("INCRBY block:{n} {n}"))).join(";");
    clients[0].tell("MULTI");
    for _ in 0..40 {
        clients[0].tell(&round);
    }
    let expected = (1..=40).flat_map(|round| (0..300).map(move |n| Integer(round * n)));
    assert_eq!(clients[0].tell("EXEC").items(), Vec::from_iter(expected));
}

fn a_block_renames_its_own_write_to_another_slot(clients: &mut [Client]) {
    assert_eq!(words(&clients[0].tell("MULTI;SET x 1;RENAME x y;GET y;EXEC")), "+OK +OK 1");
    assert_eq!(words(&clients[1].tell("MGET x y")), "$-1 1");
}

#[tokio::test(flavor = "multi_thread")]
async fn racing_commands_are_atomic() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    cluster.meridian(&["table", "create", "redis.plain", "--policy", "lww"])?;
    let mut clients = Client::of_each(&cluster);
    let strings = || STRING_RACES.iter().chain(&RENAME_RACES);
    let typed = strings().chain(&TYPED_RACES).map(|race| (race, "0"));
    let plain = strings().map(|race| (race, "redis.plain"));
    let serial = RENAME_RACES[..2].iter().map(|race| (race, "redis.plain;CONSISTENCY SERIAL"));
    let races = typed.chain(plain).chain(serial).enumerate();
    let wrong: Vec<_> =
        races.filter_map(|(n, (race, table))| race.run(&mut clients, table, n)).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_clients_see_atomic_and_ordered_writes() -> Result<()> {
    macro_rules! named {
        ($($case:ident),*) => { [$((stringify!($case), $case as fn(&mut [Client]))),*] };
    }
    // Three shards, which is more than a small machine has cores.
    let cluster = Cluster::start_with("three-node", &["node.worker_threads=6", NO_TIMEOUT]).await?;
    cluster.meridian(&["table", "create", "redis.plain", "--policy", "lww"])?;
    cluster.meridian(&["table", "create", "other.plain", "--policy", "lww"])?;
    let cases = named![
        one_of_two_serial_moves_to_another_keyspace_wins,
        readers_see_whole_commands,
        readers_see_whole_commands_across_pages,
        readers_see_whole_transactions,
        a_later_write_implies_the_earlier_ones,
        a_later_read_sees_what_an_earlier_one_implies,
        a_pipelined_unlock_follows_the_write,
        watch_loses_no_update,
        watch_loses_no_update_on_an_lww_table_at_one,
        a_block_of_one_command_is_one_step,
        a_block_that_watches_another_table_reads_one_state,
        a_refused_command_changes_nothing,
        a_block_renames_its_own_write_to_another_slot,
        a_block_takes_twelve_thousand_commands
    ];
    // The cases share a cluster, and one failure must not hide the others.
    let fails = |case: fn(&mut [Client])| {
        catch_unwind(AssertUnwindSafe(|| case(&mut Client::of_each(&cluster)))).is_err()
    };
    let failed: Vec<_> = cases.into_iter().filter(|it| fails(it.1)).map(|it| it.0).collect();
    assert!(failed.is_empty(), "{failed:?}");
    Ok(())
}

/// A single node starts the next write of a pipeline before the previous one is durable.
#[tokio::test(flavor = "multi_thread")]
async fn overlapping_writes_of_a_single_node_keep_their_order() -> Result<()> {
    let cluster = Cluster::start_with("one-node", &["storage.sync=always"]).await?;
    cluster.meridian(&["table", "create", "redis.plain", "--policy", "lww"])?;
    let address = cluster.nodes()?.remove(0).resp;
    let mut clients = [(); 3].map(|()| Client::connect(&address));
    let replies = clients[0].pipeline("INCR a;SET b 5;INCR a;INCR b;GET a;DEL a;INCR a");
    assert_eq!([0, 2, 3, 5, 6].map(|at| &replies[at]), [1, 2, 6, 1, 1].map(Integer).each_ref());
    assert_eq!(replies[4].number(), 2);
    let swapped = clients[0].pipeline("SET c 1;SET c 2 GET;INCR c;GETSET c 7;GETDEL c;INCR c");
    assert_eq!([1, 3, 4].map(|at| swapped[at].number()), [1, 3, 7]);
    assert_eq!([&swapped[2], &swapped[5]], [3, 1].map(Integer).each_ref());
    a_later_write_implies_the_earlier_ones(&mut clients);
    for table in ["0", "redis.plain"] {
        clients.iter_mut().for_each(|it| assert!(it.tell(&format!("SELECT {table}")).is_ok()));
        let write =
            |n| format!("SET first {n};MSET second {n} third {n};SET fourth {n};SET last {n}");
        while_writing(&mut clients, (40, write), |client| {
            let last = client.tell("GET last").number();
            for earlier in client.tell("MGET first second third fourth").items() {
                assert!(earlier.number() >= last, "write {last} overtook {earlier:?}");
            }
        });
    }
    Ok(())
}
