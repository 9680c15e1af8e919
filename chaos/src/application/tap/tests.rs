use meridian_client_wire::{Message as _, v1};
use proptest::prelude::*;

use super::*;
use crate::application::testing::Run;

/// What the client sends, and what the node answers.
type Turn = (Vec<u8>, Vec<u8>);

fn turn(sent: &str, received: &str) -> Turn {
    let bytes = |text: &str| text.replace('\n', "\r\n").into_bytes();
    (bytes(sent), bytes(received))
}

/// Plays a conversation in two datacenters, once in single bytes. Returns the requests of one, and
/// the keys that both were granted.
fn play(traffic: Traffic, turns: &[Turn]) -> (Vec<String>, Vec<String>) {
    let run = Run::new();
    for (dc, size) in [("us", 1), ("eu", usize::MAX)] {
        let mut reader = run.connect(traffic, dc, None);
        for (sent, received) in turns {
            sent.chunks(size).for_each(|bytes| reader.sent(bytes));
            received.chunks(size).for_each(|bytes| reader.received(bytes));
        }
    }
    let (found, _) = run.doubles(None);
    let log = run.log.lock();
    assert_eq!((log.unreadable, log.schema_changes), (0, 0));
    let line = |it: &Finished| format!("{}: {}", it.operation, it.error.unwrap_or("ok"));
    let requests = Vec::from_iter(log.requests.iter().map(line));
    let (first, second) = requests.split_at(requests.len() / 2);
    assert_eq!(first, second);
    let doubles = found.into_iter().flat_map(|found| {
        found.examples.into_iter().map(move |it| format!("{} {}", found.table, it.key))
    });
    (first.to_vec(), doubles.collect())
}

#[test]
fn redis_replies_are_matched_with_their_commands() {
    let turns = [
        turn(
            "*2\n$3\nget\n$0\n\nLRANGE l 0 -1\n",
            "|1\n+a\n+b\n$-1\n>1\n+push\n*2\n*0\n%1\n:1\n_\n",
        ),
        turn("INCR n\nNOPE\n", "-UNAVAILABLE MER-2001 not_applied: x\n-ERR unknown\n"),
        turn("CLIENT SETINFO a b\nEXEC\n", "-ERR unknown\n*2\n+OK\n-WRONGTYPE x\n"),
        turn("GET lost\n", ""),
    ];
    let expected = [
        "GET: ok",
        "LRANGE: ok",
        "INCR: unavailable",
        "NOPE: ERR",
        "EXEC: WRONGTYPE",
        "GET: no reply",
    ];
    assert_eq!(play(Traffic::Resp, &turns).0, expected.map(|it| format!("RESP {it}")));
    let subscription = [turn("SUBSCRIBE a b\nPING\n", ">1\n+a\n>1\n+b\n+PONG\n")];
    assert_eq!(play(Traffic::Resp, &subscription).0, ["RESP SUBSCRIBE: ok"]);
}

#[test]
fn redis_conditions_are_followed() {
    let turns = [
        turn("SET won a NX PX 60000\nSET lost a NX\nSETNX zero a\n", "+OK\n$-1\n:0\n"),
        turn("SET freed a NX\nEVALSHA 00 1 freed a\n", "+OK\n:1\n"),
        turn("SELECT shop.stock\nWATCH tea jam\nGET tea\nGET jam\n", "+OK\n+OK\n$1\n5\n$1\n5\n"),
        turn("MULTI\nDECR tea\nSET jam 5\nEXEC\n", "+OK\n+QUEUED\n+QUEUED\n*2\n:4\n+OK\n"),
        turn("WATCH fig\nGET fig\n", "+OK\n$1\n5\n"),
        turn("MULTI\nSET fig 4\nEXEC\n", "+OK\n+QUEUED\n*-1\n"),
    ];
    assert_eq!(play(Traffic::Resp, &turns).1, ["redis.db0 won", "shop.stock tea"]);
}

#[test]
fn conditions_on_fields_and_several_keys_are_followed() {
    let block = |key: &str, read: &str, reply: &str, write: &str| {
        [
            turn(&format!("WATCH {key}\n{read}\n"), &format!("+OK\n{reply}\n")),
            turn(&format!("MULTI\n{write}\nEXEC\n"), "+OK\n+QUEUED\n*1\n:1\n"),
        ]
    };
    let turns = [
        [
            turn("MSETNX m1 a m2 b\nMSETNX lost a\n", ":1\n:0\n"),
            turn("HSETNX h f a\nHSETNX had f a\n", ":1\n:0\n"),
        ],
        block("seat", "EXISTS seat", ":0", "SET seat ann"),
        block("taken", "EXISTS taken", ":1", "SET taken ann"),
        block("paid", "HGET paid n", "$1\n5", "HSET paid n 4"),
        block("spent", "HGET spent n", "$1\n5", "HINCRBY spent n -1"),
        block("same", "HGET same n", "$1\n5", "HSET same n 5 other 1"),
    ];
    let expected = ["h", "m1", "m2", "paid", "seat", "spent"];
    assert_eq!(
        play(Traffic::Resp, &turns.concat()).1,
        expected.map(|it| format!("redis.db0 {it}"))
    );
}

#[test]
fn rest_responses_are_matched_with_their_requests() {
    let item = r#"{"writes":[{"sort_key":"s","put":"v","condition":"absent"}]}"#;
    let post = |key| {
        format!("POST /v1/items/a/i/{key} HTTP/1.1\nContent-Length: {}\n\n{item}", item.len())
    };
    let turns = [
        turn("HEAD /v1/kv/a/t/k HTTP/1.1\n\n", "HTTP/1.1 200 OK\nContent-Length: 9\n\n"),
        turn(
            "GET /v1/kv/a/t/k HTTP/1.1\n\n",
            "HTTP/1.1 404 \nMeridian-Error: MER-0006\nContent-Length: 0\n\n",
        ),
        turn(
            "PUT /v1/kv/a/t/k%201 HTTP/1.1\nIf-None-Match: *\nTransfer-Encoding: chunked\n\n",
            "HTTP/1.1 100 Continue\n\n",
        ),
        turn("2\nhi\n0\n\n", "HTTP/1.1 204 No Content\n\n"),
        turn(
            "DELETE /v1/kv/a/t/v HTTP/1.1\nIf-Match: \"1\"\n\n",
            "HTTP/1.1 412 \nContent-Length: 0\n\n",
        ),
        turn(&post("won"), "HTTP/1.1 200 OK\nContent-Length: 16\n\n{\"applied\":true}"),
        turn(&post("lost"), "HTTP/1.1 409 \nContent-Length: 17\n\n{\"applied\":false}"),
        turn(
            "POST /v1/tables HTTP/1.1\n\n",
            "HTTP/1.1 504 \nMeridian-Error: MER-2002\nContent-Length: 0\n\n",
        ),
        turn(
            "GET /v1/watch/a/t HTTP/1.1\n\n",
            "HTTP/1.1 200 OK\nContent-Type: text/event-stream\n\nid: 1\n",
        ),
    ];
    let (requests, doubles) = play(Traffic::Http, &turns);
    assert_eq!(requests[6..], ["REST POST /v1/tables: timeout", "REST GET /v1/watch: ok"]);
    assert!(requests[..6].iter().all(|it| it.ends_with(": ok")), "{requests:?}");
    assert_eq!(doubles, ["a.i won / s", "a.t k 1"]);
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

fn headers(stream: u32, is_last: bool, fields: &[(&str, &str)]) -> Vec<u8> {
    let text = |it: &str| [&[u8::try_from(it.len()).unwrap()], it.as_bytes()].concat();
    let block = fields.iter().flat_map(|(name, value)| [vec![0], text(name), text(value)].concat());
    frame(1, 4 | u8::from(is_last), stream, &Vec::from_iter(block))
}

fn data(stream: u32, is_last: bool, message: &[u8]) -> Vec<u8> {
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    frame(0, is_last.into(), stream, &[&[0], &length[..], message].concat())
}

fn open(stream: u32, path: &str) -> Vec<u8> {
    headers(stream, false, &[(":path", path), ("content-type", "application/grpc")])
}

fn put_if_absent(key: &'static str) -> Vec<u8> {
    let item = v1::Write { key: key.into(), value: Some("v".into()), ..Default::default() };
    let (table, condition) = ("a.t".to_owned(), v1::Condition::Absent.into());
    v1::PutRequest { table, item: Some(item), condition, ..Default::default() }.encode_to_vec()
}

#[test]
fn grpc_calls_are_followed_alone_and_on_a_stream() {
    const PUT: &str = "/meridian.v1.Kv/Put";
    let mut calls = v1::CallBatch::default();
    for (id, key) in (1..).zip(["won", "lost", "failed", "cancelled", "handed back"]) {
        let mut call = v1::Call::default();
        (call.id, call.method, call.request) = (id, PUT.to_owned(), put_if_absent(key).into());
        calls.calls.push(call);
    }
    calls.cancel.push(4);
    let (mut replies, mut failure) = (v1::CallReplyBatch::default(), v1::CallFailure::default());
    replies.replies.resize(3, v1::CallReply::default());
    (1..).zip(&mut replies.replies).for_each(|(id, reply)| reply.id = id);
    failure.details = b"..MER-2001..".to_vec().into();
    (replies.replies[0].response, replies.replies[2].failure) = (vec![8, 1].into(), Some(failure));
    replies.closing_after = Some(4);
    let ok = |stream| headers(stream, true, &[("grpc-status", "0")]);
    let turns = [
        (Vec::new(), frame(4, 0, 0, &[])),
        (http2::PREFACE.to_vec(), Vec::new()),
        (
            [open(1, PUT), data(1, true, &put_if_absent("alone"))].concat(),
            [data(1, false, &[8, 1]), ok(1)].concat(),
        ),
        ([open(3, "/meridian.v1.Operations/GetRoutes"), data(3, true, &[])].concat(), ok(3)),
        (
            [open(5, "/meridian.v1.Kv/Get"), data(5, true, &[]), frame(3, 0, 5, &[0; 4])].concat(),
            ok(5),
        ),
        (
            [open(7, grpc::CALLS), data(7, false, &calls.encode_to_vec())].concat(),
            [data(7, false, &replies.encode_to_vec()), ok(7)].concat(),
        ),
    ];
    let (requests, doubles) = play(Traffic::Http, &turns);
    let expected =
        ["Put: ok", "Get: no reply", "Put: no reply", "Put: ok", "Put: ok", "Put: unavailable"];
    assert_eq!(requests, expected.map(|it| format!("gRPC Kv/{it}")));
    assert_eq!(doubles, ["a.t alone", "a.t won"]);
}

proptest! {
    #[test]
    fn any_bytes_leave_no_request_open(
        protocol in 0..3,
        turns in prop::collection::vec((any::<bool>(), "[-*$%|:0-3a \r\n\0-\x09]{1,24}"), 0..24),
    ) {
        let log = Arc::<Mutex<Log>>::default();
        let traffic = if protocol == 0 { Traffic::Resp } else { Traffic::Http };
        let mut reader = Reader::new(traffic, NodeId(1), None, Arc::clone(&log));
        if protocol == 2 {
            reader.sent(http2::PREFACE);
        }
        turns.iter().for_each(|(is_sent, text)| reader.pass(text.as_bytes(), *is_sent));
        reader.received(&[]);
        prop_assert!(reader.pending.requests.is_empty() && log.lock().unreadable <= 1);
    }
}
