//! Lua scripts on three nodes.

use std::thread::scope;

use anyhow::Result;
use meridian_tests::{Cluster, eventually};

use crate::client::Value::{Bulk, Integer};
use crate::client::{Client, Value};
use crate::differential::{NO_TIMEOUT, Reference};

/// Runs a script. `rest` is the number of keys, the keys and the arguments.
fn eval(client: &mut Client, script: &str, rest: &str) -> Value {
    client.send(&["EVAL", script].into_iter().chain(rest.split(' ')).collect::<Vec<_>>())
}

fn load(client: &mut Client, script: &str) -> String {
    client.send(&["SCRIPT", "LOAD", script]).text().unwrap().to_owned()
}

#[track_caller]
fn assert_error(reply: &Value, part: &str) {
    assert!(matches!(reply, Value::Error(line) if line.contains(part)), "{part}: {reply:?}");
}

/// Error texts differ between versions of Redis, so only their codes are compared.
fn error_code(reply: Value) -> Value {
    match reply {
        Value::Error(line) => Value::Error(line.split(' ').next().unwrap().to_owned()),
        other => other,
    }
}

async fn replies_equal_those_of_redis(nodes: &mut [Client]) -> Result<()> {
    let Some(reference) = Reference::start().await? else {
        return meridian_tests::skip("the replies of scripts", "redis-server is not installed");
    };
    let mut redis = Client::connect(&reference.address);
    let scripts = include_str!("scripts.txt").lines().filter(|line| !line.starts_with('#'));
    for (n, script) in scripts.enumerate() {
        // The keys share a slot, or they do not.
        let keys = if script.contains("KEYS") { &["{t}a {t}b", "a b"][..] } else { &["{t}a {t}b"] };
        for (hello, keys) in keys.iter().flat_map(|keys| [("HELLO 3", keys), ("HELLO 2", keys)]) {
            let [ours, theirs] = [&mut nodes[n % 3], &mut redis].map(|client| {
                client.tell(&format!("{hello};DEL {keys} other"));
                let reply = error_code(eval(client, script, &format!("2 {keys} 1 two")));
                (reply, client.tell(&format!("MGET {keys} other")))
            });
            assert_eq!(ours, theirs, "{hello}, keys {keys}: {script}");
        }
    }
    Ok(())
}

fn scripts_of_all_nodes_run_in_one_order(nodes: &mut [Client]) {
    let script = "local n = (redis.call('GET', '{n}:count') or 0) + 1 \
                  redis.call('SET', '{n}:count', n) redis.call('SADD', '{n}:seen', n) return n";
    let digest = nodes.iter_mut().map(|node| load(node, script)).collect::<Vec<_>>().remove(0);
    // The calls share only undeclared keys, and one of them is staged with another slot.
    let calls = [
        format!("EVALSHA {digest} 1 {{n}}:a"),
        format!("EVALSHA {digest} 1 {{n}}:b"),
        format!("MULTI;EVALSHA {digest} 1 {{n}}:c;INCR elsewhere;EXEC"),
    ];
    scope(|threads| {
        for (node, call) in nodes.iter_mut().zip(calls) {
            threads.spawn(move || (0..30).for_each(|_| drop(node.tell(&call))));
        }
    });
    assert_eq!(nodes[1].pipeline("GET {n}:count;SCARD {n}:seen"), [Bulk("90".into()), Integer(90)]);
}

fn an_aborted_script_writes_nothing(nodes: &mut [Client]) {
    let endings = [
        ("while true do pcall(function() while true do end end) end", "ERR the script exceeded"),
        ("pcall(string.rep, 'x', 2^30)", "bytes of memory; nothing was written"),
        ("redis.call('SET', 'aborted:too', 1) string.rep('x', 2^30)", "nothing was written"),
    ];
    for (node, (ending, error)) in nodes.iter_mut().zip(endings) {
        let script = format!("redis.call('SET', KEYS[1], 1) {ending}");
        assert_error(&eval(node, &script, "1 aborted"), error);
        assert_eq!(node.tell("EXISTS aborted aborted:too"), Integer(0), "{ending}");
    }
    let node = &mut nodes[0];
    assert_eq!(eval(node, "return 1", "2 a b"), Integer(1));
    let write = "return redis.call('SET', 'undeclared', 1)";
    assert_error(&node.send(&["EVAL_RO", write, "0"]), "read-only scripts");
    assert_error(&eval(node, &format!("#!lua flags=no-writes\n{write}"), "0"), "read-only scripts");
    assert_eq!(node.tell("EXISTS undeclared"), Integer(0));
    assert!(eval(node, write, "0").is_ok());
    assert_eq!(nodes[1].tell("EXISTS undeclared"), Integer(1));
}

fn messages_are_sent_once_after_the_commit(nodes: &mut [Client], subscriber: &mut Client) {
    subscriber.tell("SUBSCRIBE news");
    let publish = "redis.call('PUBLISH', 'news', ARGV[1])";
    let counts = load(&mut nodes[0], &format!("{publish} return redis.call('INCR', KEYS[1])"));
    let aborts = load(&mut nodes[0], &format!("{publish} string.rep('x', 2^30)"));
    let (node, unknown) = (&mut nodes[0], "0".repeat(40));
    for (script, error) in [(&aborts, "exceeded"), (&unknown, "NOSCRIPT")] {
        let block = format!("MULTI;INCR x;PUBLISH news lost;EVALSHA {script} 1 y lost;EXEC");
        assert_error(&node.tell(&block), error);
    }
    let watching =
        format!("WATCH w;SET w 1;MULTI;EVALSHA {counts} 1 x lost;PUBLISH news lost;EXEC");
    assert!(node.tell(&watching).is_null());
    let block = format!(
        "MULTI;EVALSHA {counts} 1 x first;PUBLISH news second;INCR y;EVALSHA {counts} 1 y third;EXEC"
    );
    assert_eq!(node.tell(&block).items(), [1, 1, 1, 2].map(Integer));
    assert_eq!(node.tell(&format!("EVALSHA {counts} 1 x last")), Integer(2));
    for text in ["first", "second", "third", "last"] {
        assert_eq!(subscriber.read().items()[2].text(), Some(text));
    }
}

async fn nodes_share_their_scripts(nodes: &mut [Client]) -> Result<()> {
    // `EVAL` caches a script only locally, so the other node must ask for it.
    let script = "return redis.sha1hex(ARGV[1])";
    let digest = nodes[0].send(&["EVAL", script, "0", script]);
    let call = format!("EVALSHA {} 0 x", digest.text().unwrap());
    let mut is_known = |node: usize| nodes[node].tell(&call).text().is_some();
    eventually("the script is fetched", || std::future::ready(is_known(1))).await?;
    assert!(nodes[2].tell("SCRIPT FLUSH").is_ok());
    let mut is_flushed = || nodes.iter_mut().all(|node| node.tell(&call).text().is_none());
    eventually("the script is flushed", || std::future::ready(is_flushed())).await?;
    assert_error(&nodes[0].tell(&call), "NOSCRIPT No matching script");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_run_scripts() -> Result<()> {
    // On a busy machine, the endless script needs more than the default timeout to reach its limit.
    let cluster = Cluster::start_with("three-node", &[NO_TIMEOUT]).await?;
    let mut nodes = Client::of_each(&cluster);
    replies_equal_those_of_redis(&mut nodes).await?;
    scripts_of_all_nodes_run_in_one_order(&mut nodes);
    an_aborted_script_writes_nothing(&mut nodes);
    messages_are_sent_once_after_the_commit(&mut nodes, &mut Client::of_each(&cluster)[1]);
    nodes_share_their_scripts(&mut nodes).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_serves_other_clients_beside_a_long_script() -> Result<()> {
    let settings = &["node.worker_threads=1", "replication.request_timeout_ms=60000"];
    let cluster = Cluster::start_with("one-node", settings).await?;
    let address = cluster.nodes()?.remove(0).resp;
    let [mut runner, mut other] = [(); 2].map(|()| Client::connect(&address));
    let script = "while true do redis.call('GET', KEYS[1]) end";
    let answered = scope(|scope| {
        let running = scope.spawn(|| assert_error(&eval(&mut runner, script, "1 k"), "exceeded"));
        let pings = std::iter::repeat_with(|| other.tell("PING"));
        pings.take(100).take_while(|_| !running.is_finished()).count()
    });
    assert_eq!(answered, 100);
    Ok(())
}
