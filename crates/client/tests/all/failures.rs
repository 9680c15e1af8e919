//! Nodes that fail, refuse, or are not there.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use meridian_client::{
    BatchOutcome, Client, ClientError, Condition, ConsistencyLevel, Delete, Effect, Expiry,
    GetOutcome, Outcome, Put, PutItem, PutOutcome, Request, RequestError, Watch, WatchedKeys,
};
use meridian_types::WriteId;
use tokio::net::{TcpListener, TcpStream};
use tonic::Status;

use crate::fake::{Answer, Node, client, nobody, options};

pub(crate) fn done() -> Answer {
    Outcome::Put(PutOutcome { applied: true, ..PutOutcome::default() }).into()
}

fn got() -> Answer {
    Outcome::Got(GetOutcome::default()).into()
}

pub(crate) fn timeout(write: bool) -> RequestError {
    RequestError::Timeout { level: ConsistencyLevel::Quorum, acks: Vec::new(), write }
}

fn unavailable() -> RequestError {
    let (missing, rebuilding) = (Vec::new(), Vec::new());
    RequestError::Unavailable { level: ConsistencyLevel::Quorum, missing, rebuilding }
}

pub(crate) fn put(condition: Option<Condition>) -> Put {
    let item = PutItem {
        key: "k".into(),
        value: Some("v".into()),
        expiry: Expiry::Never,
        context: None,
        write_id: None,
    };
    let (table, consistency) = ("geo.cities".parse().unwrap(), ConsistencyLevel::Quorum);
    Put { table, item, condition, consistency, with_context: false }
}

fn write_ids(nodes: &[&Node]) -> Vec<Option<WriteId>> {
    let asked = nodes.iter().flat_map(|node| node.asked());
    let id = |request| match request {
        Request::Put(put) => put.item.write_id,
        other => panic!("{other:?}"),
    };
    asked.map(|(request, _)| id(request)).collect()
}

#[tokio::test]
async fn a_node_that_is_not_there_is_passed_over() {
    let answer = |request: &Request| match request {
        Request::Put(_) => done(),
        _ => got(),
    };
    let node = Node::start(answer).await;
    // More of them than there are attempts.
    let gone = [nobody(), nobody(), nobody(), nobody()];
    let addresses: Vec<_> = gone.iter().map(|nobody| &nobody.addr).chain([&node.addr]).collect();
    let connected = Client::connect(options(addresses.clone())).await.unwrap();
    connected.table("geo.cities").unwrap().get("k").await.unwrap();
    let fresh = Client::without_connection(options(addresses)).unwrap();
    fresh.put(put(Some(Condition::Absent))).await.unwrap();
    assert_eq!(node.asked().len(), 2);
}

#[tokio::test]
async fn without_any_node_nothing_was_written() {
    let gone = nobody();
    let refused = Client::connect(options([&gone.addr])).await.err().unwrap();
    assert!(refused.to_string().contains(&gone.addr.to_string()), "{refused}");
    let client = Client::without_connection(options([&gone.addr])).unwrap();
    let refused = client.put(put(None)).await.unwrap_err();
    assert!(matches!(refused, ClientError::NotReached { .. }), "{refused}");
    assert_eq!(refused.effect(), Effect::NotApplied);
}

#[tokio::test]
async fn a_node_that_dies_is_left_for_another() {
    let first = Node::start(|_| done()).await;
    let second = Node::start(|_| done()).await;
    let client = client(&[&first, &second]).await;
    client.put(put(None)).await.unwrap();
    drop(first);
    // It dies when it is told to, not at once.
    while second.asked().is_empty() {
        client.put(put(None)).await.unwrap();
    }
    for _ in 0..3 {
        client.put(put(None)).await.unwrap();
    }
    assert_eq!(second.asked().len(), 4);
}

#[tokio::test]
async fn nodes_that_die_during_a_call_do_not_use_up_its_attempts() {
    let mut nodes = Vec::new();
    for answer in [Answer::Silence, Answer::Silence, Answer::Silence, done()] {
        nodes.push(Node::with(vec![answer]).await);
    }
    let client = client(&Vec::from_iter(&nodes)).await;
    let survivor = nodes.pop().unwrap();
    let call = tokio::spawn(async move { client.put(put(None)).await });
    while !call.is_finished() {
        nodes.retain(|it| it.asked().is_empty());
        tokio::task::yield_now().await;
    }
    call.await.unwrap().unwrap();
    assert_eq!(survivor.asked().len(), 1);
}

#[tokio::test]
async fn an_error_of_the_node_is_the_callers() {
    let refusal = RequestError::UnknownTable("geo.cities".parse().unwrap());
    let node = Node::with(vec![refusal.clone().into()]).await;
    let error = client(&[&node]).await.put(put(None)).await.unwrap_err();
    assert_eq!(error.as_request_error(), Some(&refusal));
    assert_eq!(error.effect(), Effect::NotApplied);
    assert_eq!(node.asked().len(), 1);
}

#[tokio::test]
async fn a_write_whose_end_is_unknown_is_repeated_at_the_same_node_and_then_another() {
    let first = Node::with(vec![timeout(true).into(), timeout(true).into()]).await;
    let second = Node::with(vec![done()]).await;
    client(&[&first, &second]).await.put(put(None)).await.unwrap();
    let ids = write_ids(&[&first, &second]);
    assert_eq!(ids.len(), 3);
    assert!(ids[0].is_some() && ids.iter().all(|id| *id == ids[0]));
    let request_ids: Vec<_> =
        first.asked().iter().map(|(_, m)| m.get("meridian-request-id").cloned()).collect();
    assert!(request_ids.iter().all(|id| *id == request_ids[0]));
}

#[tokio::test]
async fn what_was_surely_not_done_is_tried_at_another_node() {
    let first = Node::with(vec![unavailable().into()]).await;
    let second = Node::with(vec![done()]).await;
    client(&[&first, &second]).await.put(put(Some(Condition::Absent))).await.unwrap();
    let ids = write_ids(&[&first, &second]);
    assert!(ids.len() == 2 && ids[0] == ids[1]);
}

#[tokio::test]
async fn an_unreachable_node_does_not_hide_the_answer_of_another() {
    let (node, gone) = (Node::start(|_: &Request| unavailable().into()).await, nobody());
    for addresses in [[&node.addr, &gone.addr], [&gone.addr, &node.addr]] {
        for attempts in 1..=4 {
            let options = meridian_client::ClientOptions { attempts, ..options(addresses) };
            let client = Client::without_connection(options).unwrap();
            assert_eq!(client.put(put(None)).await.unwrap_err(), unavailable().into());
        }
    }
}

#[tokio::test]
async fn a_write_that_could_not_be_repeated_truthfully_is_not() {
    let node = Node::with(vec![timeout(true).into(), timeout(true).into()]).await;
    let client = client(&[&node]).await;
    let below_quorum = Put { consistency: ConsistencyLevel::One, ..put(Some(Condition::Absent)) };
    let error = client.put(below_quorum).await.unwrap_err();
    assert_eq!(error, timeout(true).into());
    let delete = Delete {
        table: "geo.cities".parse().unwrap(),
        key: "k".into(),
        context: None,
        write_id: None,
        consistency: ConsistencyLevel::One,
        report_existed: true,
    };
    let error = client.delete(delete).await.unwrap_err();
    assert_eq!(error.effect(), Effect::Unknown);
    assert_eq!(node.asked().len(), 2);
}

#[tokio::test]
async fn a_false_condition_in_a_repeated_batch_is_unknown() {
    let declined = Outcome::Batch(BatchOutcome { results: vec![Ok(PutOutcome::default())] });
    let node = Node::with(vec![timeout(true).into(), declined.into()]).await;
    let Put { table, item, .. } = put(None);
    let items = vec![PutItem { context: Some("c".into()), ..item }];
    let batch = meridian_client::Batch { table, items, consistency: ConsistencyLevel::Serial };
    let outcome = client(&[&node]).await.call(Request::Batch(batch)).await.unwrap();
    let Outcome::Batch(done) = outcome else { panic!("{outcome:?}") };
    assert_eq!(done.results[0].as_ref().unwrap_err().effect(), Effect::Unknown);
}

#[tokio::test]
async fn attempts_have_an_end() {
    let node = Node::start(|_| unavailable().into()).await;
    let error = client(&[&node]).await.put(put(None)).await.unwrap_err();
    assert_eq!(error, unavailable().into());
    assert_eq!(node.asked().len(), 3);
}

#[tokio::test]
async fn an_attempt_that_may_have_written_is_not_forgotten() {
    let node = Node::with(vec![timeout(true).into(), unavailable().into(), unavailable().into()]);
    let error = client(&[&node.await]).await.put(put(None)).await.unwrap_err();
    assert_eq!(error, timeout(true).into());
}

#[tokio::test]
async fn a_node_that_says_nothing_costs_the_callers_time_and_no_more() {
    let node = Node::start(|_| Answer::Silence).await;
    let mut options = options([&node.addr]);
    options.timeout = Duration::from_millis(200);
    let client = Client::connect(options).await.unwrap();
    let error = client.put(put(None)).await.unwrap_err();
    assert!(matches!(error, ClientError::NoAnswer { .. }), "{error}");
    assert_eq!(error.effect(), Effect::Unknown);
    let error = client.table("geo.cities").unwrap().get("k").await.unwrap_err();
    assert_eq!(error.effect(), Effect::NotApplied);
}

#[tokio::test]
async fn a_wrong_password_is_refused_once() {
    let refused = || Answer::Status(Status::unauthenticated("a password is needed"));
    let node = Node::start(move |_| refused()).await;
    let error = client(&[&node]).await.put(put(None)).await.unwrap_err();
    assert!(matches!(error, ClientError::Refused { .. }), "{error}");
    assert!(error.to_string().contains("a password is needed"));
    assert_eq!((error.effect(), node.asked().len()), (Effect::NotApplied, 1));
}

#[tokio::test]
async fn an_answer_over_the_bound_is_an_error() {
    let large = || GetOutcome { values: Vec::new(), context: Some(vec![0; 2_000].into()) };
    let node = Node::start(move |_| Outcome::Got(large()).into()).await;
    let mut options = options([&node.addr]);
    options.answer_bytes = 1_000;
    let client = Client::connect(options).await.unwrap();
    let error = client.table("geo.cities").unwrap().get("k").await.unwrap_err();
    assert!(matches!(error, ClientError::Malformed { .. }), "{error}");
    assert_eq!(node.asked().len(), 1);
}

#[tokio::test]
async fn a_refused_batch_item_stays_unknown_after_an_unknown_attempt() {
    for (first, in_session) in
        [(unavailable(), false), (timeout(true), false), (timeout(true), true)]
    {
        let applied = PutOutcome { applied: true, ..PutOutcome::default() };
        let (effect, results) = (first.effect(), vec![Ok(applied), Err(unavailable())]);
        let node =
            Node::with(vec![first.into(), Outcome::Batch(BatchOutcome { results }).into()]).await;
        let client = client(&[&node]).await;
        let client = if in_session { client.session().client().clone() } else { client };
        let done =
            client.table("geo.cities").unwrap().batch(vec![put(None).item; 2]).await.unwrap();
        let effects = done.results.iter().map(|it| it.as_ref().err().map(RequestError::effect));
        assert_eq!(Vec::from_iter(effects), [None, Some(effect)]);
    }
}

#[tokio::test]
async fn a_large_upload_gets_the_whole_timeout() {
    let (first, second) = (Node::start(|_| done()).await, Node::start(|_| done()).await);
    let mut options = options([&first.addr, &second.addr]);
    options.timeout = Duration::from_secs(90);
    let cities = Client::connect(options).await.unwrap().table("geo.cities").unwrap();
    cities.put("k", vec![0_u8; 100_000]).await.unwrap();
    let (_, metadata) = first.asked().into_iter().chain(second.asked()).next().unwrap();
    let timeout = metadata.get("grpc-timeout").unwrap().to_str().unwrap();
    assert!(timeout.strip_suffix('u').unwrap().parse::<u32>().unwrap() > 45_000_000, "{timeout}");
}

#[tokio::test]
async fn a_refused_watch_spares_the_connection_for_calls() {
    let node = Node::start(|_| done()).await;
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut options = options([&proxy.local_addr().unwrap()]);
    options.attempts = 1;
    let is_full = Arc::new(AtomicBool::new(false));
    let (refuses, addr) = (Arc::clone(&is_full), node.addr);
    tokio::spawn(async move {
        while let Ok((mut near, _)) = proxy.accept().await {
            if !refuses.load(Ordering::Relaxed) {
                tokio::spawn(async move {
                    let mut far = TcpStream::connect(addr).await.unwrap();
                    drop(tokio::io::copy_bidirectional(&mut near, &mut far).await);
                });
            }
        }
    });
    let client = Client::connect(options).await.unwrap();
    client.put(put(None)).await.unwrap();
    is_full.store(true, Ordering::Relaxed);
    let watch = Watch::new("geo.cities".parse().unwrap(), WatchedKeys::Prefix("k".into()));
    assert!(client.watch(watch).await.is_err());
    client.put(put(None)).await.unwrap();
}
