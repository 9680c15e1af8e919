//! The stream of calls, and cancelled unary calls.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_auth::{Directory, Token};
use meridian_server::{DoorLimits, Doors, DoorsOptions, Health, ListenerSettings};
use meridian_service::{
    CallContext, GetOutcome, InSession, Outcome, Request, RequestError, Service, Serving,
    SessionOutcome, UserObserver,
};
use meridian_telemetry::{Door, Metrics};
use meridian_types::Millis;
use meridian_wire::v1;
use meridian_wire::v1::calls_client::CallsClient;
use meridian_wire::v1::kv_client::KvClient;
use parking_lot::Mutex;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Streaming};

use crate::common::{House, Mood, everywhere, open};

const LARGE_BYTES: usize = 200_000;

/// Returns the key of a get as its context, except for `held`, `large`, `timeout` and `failing`.
struct Echo {
    /// Each read of `held` takes one.
    release: Semaphore,
    held: Semaphore,
    users: Mutex<Option<Arc<dyn UserObserver>>>,
}

impl Service for Echo {
    fn call(&self, context: CallContext, request: Request) -> Serving<'_> {
        Box::pin(async move {
            let get = match request {
                Request::InSession(InSession { tokens, request }) => {
                    let token = format!("after {}", tokens.len()).into();
                    let outcome = Box::new(self.call(context, *request).await?);
                    return Ok(Outcome::InSession(SessionOutcome { token, outcome }));
                }
                Request::Get(get) => get,
                other => panic!("{other:?}"),
            };
            if get.key == "held" {
                self.held.add_permits(1);
                self.release.acquire().await.unwrap().forget();
            } else if get.key == "failing" {
                return Err(RequestError::UnknownTable(get.table));
            }
            let context = match &get.key[..] {
                b"large" => Bytes::from(vec![7; LARGE_BYTES]),
                b"timeout" => Bytes::from(context.timeout.as_millis().to_string()),
                _ => get.key.clone(),
            };
            Ok(Outcome::Got(GetOutcome { values: Vec::new(), context: Some(context) }))
        })
    }

    fn watch_users(&self, observer: &Arc<dyn UserObserver>) {
        *self.users.lock() = Some(Arc::clone(observer));
    }
}

async fn house() -> (Arc<Echo>, House) {
    house_with(ListenerSettings::default()).await
}

async fn house_with(settings: ListenerSettings) -> (Arc<Echo>, House) {
    let (release, held) = (Semaphore::new(0), Semaphore::new(0));
    let service = Arc::new(Echo { release, held, users: Mutex::default() });
    let limits = DoorLimits { streams: 8, ..DoorLimits::DEFAULT };
    let options = DoorsOptions { limits, ..everywhere() };
    let (metrics, mood) = (Arc::new(Metrics::new()), Arc::new(Mood(Mutex::new(Health::ok()))));
    let doors = Doors::open_with(service.clone(), metrics.clone(), mood.clone(), options, settings);
    let doors = doors.await.unwrap();
    (service, House { at: doors.addresses(), doors, metrics, mood })
}

async fn connect(house: &House) -> Channel {
    let endpoint = Endpoint::new(format!("http://{}", house.at.grpc.unwrap())).unwrap();
    // With a small window, unread replies wait in the node.
    endpoint.initial_stream_window_size(65_535_u32).connect().await.unwrap()
}

fn request(key: &'static str) -> v1::GetRequest {
    v1::GetRequest { table: "app.t".to_owned(), key: key.into(), ..Default::default() }
}

fn get(id: u64, key: &'static str) -> v1::Call {
    let mut call = v1::Call::default();
    (call.id, call.method) = (id, "/meridian.v1.Kv/Get".to_owned());
    call.request = request(key).encode_to_vec().into();
    call
}

fn echo(response: &[u8]) -> Bytes {
    v1::GetResponse::decode(response).unwrap().context.unwrap()
}

fn code(reply: &v1::CallReply) -> Code {
    reply.failure.as_ref().map_or(Code::Ok, |it| Code::from_i32(it.code))
}

struct Stream {
    calls: mpsc::UnboundedSender<v1::CallBatch>,
    replies: Streaming<v1::CallReplyBatch>,
}

impl Stream {
    async fn open(channel: &Channel, token: Option<&Token>) -> Self {
        let (calls, unsent) = mpsc::unbounded_channel();
        let mut request = tonic::Request::new(UnboundedReceiverStream::new(unsent));
        if let Some(token) = token {
            let header = format!("Bearer {}", token.reveal());
            request.metadata_mut().insert("authorization", header.parse().unwrap());
        }
        let replies = CallsClient::new(channel.clone()).open(request).await.unwrap().into_inner();
        let mut stream = Self { calls, replies };
        assert_eq!(stream.next().await.limits.unwrap().calls, 8);
        stream
    }

    fn send(&self, calls: impl IntoIterator<Item = v1::Call>, cancel: &[u64]) {
        let mut batch = v1::CallBatch::default();
        (batch.calls, batch.cancel) = (calls.into_iter().collect(), cancel.to_vec());
        self.calls.send(batch).unwrap();
    }

    async fn next(&mut self) -> v1::CallReplyBatch {
        self.replies.message().await.unwrap().unwrap()
    }

    /// The next replies by id, with their parts joined.
    async fn take(&mut self, count: usize) -> Vec<v1::CallReply> {
        let (mut replies, mut parts) = (Vec::new(), Vec::new());
        while replies.len() < count {
            for mut reply in self.next().await.replies {
                if reply.more {
                    parts.push(reply);
                    continue;
                }
                let own = parts.iter().chain([&reply]).filter(|it| it.id == reply.id);
                reply.response = own.flat_map(|it| it.response.to_vec()).collect();
                replies.push(reply);
            }
        }
        replies.sort_by_key(|it| it.id);
        replies
    }
}

#[tokio::test]
async fn calls_get_the_results_of_unary_calls() {
    let (_, house) = house().await;
    let channel = connect(&house).await;
    let mut stream = Stream::open(&channel, None).await;
    let (mut in_session, mut unknown, mut misnamed) = (get(4, "timeout"), get(5, "c"), get(6, "d"));
    in_session.session = vec![Bytes::new(), "token".into()];
    in_session.timeout_micros = 100_000;
    unknown.method = "/meridian.v1.Admin/ListTables".to_owned();
    misnamed.request_id = "short".into();
    let calls = [get(1, "a"), get(2, "large"), get(3, "failing"), in_session, unknown, misnamed];
    stream.send(calls, &[]);
    let replies = stream.take(6).await;
    assert_eq!((echo(&replies[0].response), replies[0].request_id.len()), ("a".into(), 16));
    assert_eq!(echo(&replies[1].response), vec![7; LARGE_BYTES]);
    let unary = KvClient::new(channel).get(request("failing")).await.unwrap_err();
    let failure = replies[2].failure.as_ref().unwrap();
    assert_eq!(
        (code(&replies[2]), &*failure.message, &*failure.details),
        (unary.code(), unary.message(), unary.details())
    );
    assert_eq!(replies[3].session, "after 1");
    assert_eq!(echo(&replies[3].response), "90");
    assert_eq!(
        [code(&replies[4]), code(&replies[5])],
        [Code::Unimplemented, Code::InvalidArgument]
    );
}

#[tokio::test]
async fn a_cancelled_call_spares_the_others_and_does_not_start_late() {
    let (service, house) = house().await;
    let mut stream = Stream::open(&connect(&house).await, None).await;
    stream.send([get(1, "held")], &[]);
    service.held.acquire().await.unwrap().forget();
    stream.send([get(2, "held"), get(3, "a")], &[2, 1, 99]);
    let codes = Vec::from_iter(stream.take(3).await.iter().map(code));
    assert_eq!(codes, [Code::Cancelled, Code::Cancelled, Code::Ok]);
    assert_eq!(service.held.available_permits(), 0);
}

#[tokio::test]
async fn a_stopping_node_answers_the_calls_that_it_has_started() {
    let (service, house) = house().await;
    let mut stream = Stream::open(&connect(&house).await, None).await;
    stream.send([get(1, "held")], &[]);
    service.held.acquire().await.unwrap().forget();
    let closing = tokio::spawn(house.doors.close());
    assert_eq!(stream.next().await.closing_after, Some(1));
    stream.send([get(2, "a")], &[]);
    service.release.add_permits(1);
    assert_eq!(echo(&stream.take(1).await[0].response), "held");
    assert!(stream.replies.message().await.unwrap().is_none());
    drop(stream);
    closing.await.unwrap();
}

#[tokio::test]
async fn each_call_needs_a_role_and_a_valid_login() {
    let ((service, house), token) = (house().await, Token::new(1, [1; 32]));
    let users = service.users.lock().clone().unwrap();
    let mut directory = Directory::default();
    directory.create_user("ann").unwrap();
    let without_token = directory.encode();
    directory.add_token("ann", &token, "", (Millis(0), None)).unwrap();
    users.users_changed(&directory.encode());
    let mut stream = Stream::open(&connect(&house).await, Some(&token)).await;
    stream.send([get(1, "a")], &[]);
    assert_eq!(code(&stream.take(1).await[0]), Code::PermissionDenied);
    users.users_changed(&without_token);
    stream.send([get(2, "a")], &[]);
    let last = stream.next().await;
    assert_eq!((last.closing_after, last.replies.len()), (Some(1), 0));
}

#[tokio::test]
async fn the_calls_of_a_stream_and_of_a_connection_are_bounded() {
    let (service, house) = house().await;
    let (channel, mut full) = (connect(&house).await, Vec::new());
    for _ in 0..2 {
        let stream = Stream::open(&channel, None).await;
        stream.send((1..=8).map(|id| get(id, "held")), &[]);
        service.held.acquire_many(8).await.unwrap().forget();
        full.push(stream);
    }
    let mut third = Stream::open(&channel, None).await;
    third.send([get(1, "a")], &[]);
    assert_eq!(third.next().await.closing_after, Some(0));
    full[0].send([get(9, "a")], &[]);
    assert_eq!(full[0].replies.message().await.unwrap_err().code(), Code::ResourceExhausted);
}

#[tokio::test]
async fn a_client_that_stops_reading_is_closed_once_the_memory_for_clients_is_full() {
    let mut settings = ListenerSettings::default();
    settings.client_memory_bytes = Some(2 * LARGE_BYTES);
    let (_, house) = house_with(settings).await;
    let mut healthy = Stream::open(&connect(&house).await, None).await;
    // The largest holder does not count, so it takes two.
    let first = Stream::open(&connect(&house).await, None).await;
    let second = Stream::open(&connect(&house).await, None).await;
    for stream in [&first, &second] {
        stream.send((1..=8).map(|id| get(id, "large")), &[]);
    }
    let closed = async {
        tokio::select! {
            () = first.calls.closed() => {}
            () = second.calls.closed() => {}
        }
    };
    tokio::time::timeout(Duration::from_secs(60), closed).await.unwrap();
    assert!(house.metrics.door(Door::Grpc).slow.get() > 0);
    healthy.send([get(1, "a")], &[]);
    assert_eq!(echo(&healthy.take(1).await[0].response), "a");
}

/// Opens and resets so many HTTP/2 streams at once, and returns whether a ping is still answered.
async fn survives_resets(house: &House, count: u32) -> bool {
    let (headers, reset, settings, ping, end_headers) = (1, 3, 4, 6, 4);
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    let mut add = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
        bytes.extend([0, 0, u8::try_from(payload.len()).unwrap(), kind, flags]);
        bytes.extend(stream.to_be_bytes());
        bytes.extend(payload);
    };
    add(settings, 0, 0, &[]);
    for stream in (0..count).map(|n| 2 * n + 1) {
        // `POST http:/`, and the reason CANCEL.
        add(headers, end_headers, stream, &[0x83, 0x86, 0x84]);
        add(reset, 0, stream, &[0, 0, 0, 8]);
    }
    add(ping, 0, 0, &[0; 8]);
    let mut socket = tokio::net::TcpStream::connect(house.at.grpc.unwrap()).await.unwrap();
    socket.write_all(&bytes).await.unwrap();
    let mut head = [0; 9];
    while socket.read_exact(&mut head).await.is_ok() {
        if head[3] == ping {
            return true;
        }
        let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
        drop(socket.read_exact(&mut payload).await);
    }
    false
}

#[tokio::test]
async fn a_connection_survives_cancelled_calls_but_no_flood_of_resets() {
    let house = open(Arc::new(crate::common::fake::Fake::default()), everywhere()).await;
    assert!(survives_resets(&house, 256).await);
    assert!(!survives_resets(&house, 600).await);
}
