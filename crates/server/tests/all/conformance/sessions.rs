//! One session through all doors: each sends on what the one before it was given.

use std::sync::atomic::{AtomicU64, Ordering};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use meridian_service::{InSession, SessionOutcome};
use meridian_wire::client::SESSION;

use super::*;

/// Gives a new token with each answer of a session.
struct Sessions {
    script: Script,
    given: AtomicU64,
}

impl Service for Sessions {
    fn call(&self, context: CallContext, request: Request) -> Serving<'_> {
        Box::pin(async move {
            let inside = matches!(request, Request::InSession(_));
            let outcome = self.script.call(context, request).await?;
            if !inside {
                return Ok(outcome);
            }
            let token = given(self.given.fetch_add(1, Ordering::Relaxed) + 1);
            Ok(Outcome::InSession(SessionOutcome { token, outcome: Box::new(outcome) }))
        })
    }
}

fn given(number: u64) -> Bytes {
    format!("token {number}\u{ff}").into()
}

/// What was asked, and with which tokens.
fn asked_in(service: &Sessions) -> (Vec<Bytes>, Request) {
    match asked(&service.script) {
        Request::InSession(InSession { tokens, request }) => (tokens, essence(*request)),
        other => panic!("{other:?} is in no session"),
    }
}

fn text(number: u64) -> String {
    URL_SAFE_NO_PAD.encode(given(number))
}

async fn house() -> (Arc<Sessions>, common::House) {
    let answer = Mutex::new(Ok(Outcome::Got(got(&[b"one"]))));
    let script = Script { answer, asked: Mutex::default() };
    let service = Arc::new(Sessions { script, given: AtomicU64::new(0) });
    let house = common::open(service.clone(), common::everywhere()).await;
    (service, house)
}

#[tokio::test]
async fn a_session_goes_from_door_to_door() {
    let (service, house) = house().await;
    let get = || Request::Get(read(key()));

    let mut resp = Client::connect(house.at.resp.unwrap()).await;
    resp.tell("SELECT geo.cities").await;
    resp.tell(&format!("CONSISTENCY {}", LEVEL.name())).await;
    assert_eq!(resp.tell("SESSION").await, common::resp::bulk("OFF"));
    assert_eq!(resp.tell("SESSION TOKEN").await, Frame::Null);
    assert_eq!(resp.tell("SESSION ON").await, common::resp::ok());
    assert_eq!(resp.tell("SESSION TOKEN").await, common::resp::bulk(""));
    resp.send(&[vec![b"GET", &key()]]).await;
    resp.next().await.unwrap();
    assert_eq!(asked_in(&service), (Vec::new(), get()));
    assert_eq!(resp.tell("SESSION TOKEN").await, common::resp::bulk(&text(1)));

    let path = format!("/v1/kv/geo/cities/a%2Fb%20c%25%FF%00?consistency={}", LEVEL.name());
    let headers = [("meridian-session", text(1))];
    let headers = headers.each_ref().map(|(name, value)| (*name, value.as_str()));
    let answer = ask(house.at.rest.unwrap(), "GET", &path, &headers, b"").await;
    assert_eq!(answer.header("meridian-session"), Some(text(2).as_str()));
    assert_eq!(asked_in(&service), (vec![given(1)], get()));

    let endpoint = format!("http://{}", house.at.grpc.unwrap());
    let channel = tonic::transport::Endpoint::new(endpoint).unwrap().connect().await.unwrap();
    let mut message = tonic::Request::new(v1::GetRequest::from(read(key())));
    let value = tonic::metadata::BinaryMetadataValue::from_bytes(&given(2));
    message.metadata_mut().insert_bin(SESSION, value);
    let answer = v1::kv_client::KvClient::new(channel).get(message).await.unwrap();
    let token = answer.metadata().get_bin(SESSION).unwrap().to_bytes().unwrap();
    assert_eq!((token, asked_in(&service)), (given(3), (vec![given(2)], get())));

    assert_eq!(resp.tell(&format!("SESSION TOKEN {}", text(3))).await, common::resp::ok());
    resp.send(&[vec![b"GET", &key()]]).await;
    resp.next().await.unwrap();
    assert_eq!(asked_in(&service), (vec![given(3)], get()));
    house.doors.close().await;
}

#[tokio::test]
async fn rest_takes_the_tokens_of_a_session_in_numbered_headers() {
    let (service, house) = house().await;
    let path = format!("/v1/kv/geo/cities/a%2Fb%20c%25%FF%00?consistency={}", LEVEL.name());
    let (first, second) = (text(7), text(8));
    for (parts, status) in [("parts=3", 400), ("parts=0", 400), ("parts=2", 200)] {
        let headers = [
            ("meridian-session", parts),
            ("meridian-session-1", &*first),
            ("meridian-session-2", &*second),
        ];
        assert_eq!(ask(house.at.rest.unwrap(), "GET", &path, &headers, b"").await.status, status);
    }
    assert_eq!(asked_in(&service).0, [given(7), given(8)]);
}

#[tokio::test]
async fn every_command_of_a_resp_session_is_part_of_it() {
    let (service, house) = house().await;
    let mut resp = Client::connect(house.at.resp.unwrap()).await;
    resp.tell("SELECT geo.cities").await;
    resp.tell(&format!("CONSISTENCY {}", LEVEL.name())).await;
    resp.tell("SESSION ON").await;
    let mut known = Vec::new();
    let mut tried = 0;
    for (request, answer) in cases() {
        let Some(words) = resp_door::command(&request) else { continue };
        if !request.may_be_in_session() {
            continue;
        }
        *service.script.answer.lock() = answer.clone();
        resp.send(&[words.iter().map(Vec::as_slice).collect()]).await;
        let frame = resp.next().await.unwrap();
        assert_eq!(asked_in(&service), (known.clone(), request.clone()));
        assert_eq!(resp_door::read(&request, frame), resp_door::expected(&answer), "{request:?}");
        // What failed has shown nothing.
        if answer.is_ok() {
            known = vec![given(service.given.load(Ordering::Relaxed))];
        }
        tried += 1;
    }
    assert!(tried > 30, "{tried}");

    // Two that run beside each other leave a token each.
    *service.script.answer.lock() = Ok(Outcome::Got(got(&[b"one"])));
    resp.send(&[vec![b"GET", b"a"], vec![b"GET", b"b"]]).await;
    resp.next().await.unwrap();
    resp.next().await.unwrap();
    service.script.asked.lock().clear();
    let shown = resp.tell("SESSION TOKEN").await;
    resp.tell("SESSION OFF").await;
    resp.send(&[vec![b"GET", &key()]]).await;
    resp.next().await.unwrap();
    assert_eq!(asked(&service.script), Request::Get(read(key())));
    assert!(matches!(&shown, Frame::BulkString(text) if !text.is_empty()), "{shown:?}");
    assert!(resp.error("SESSION TOKEN what?").await.starts_with("ERR MER-1001 not_applied"));
    assert!(resp.error("SESSION ON OFF").await.starts_with("ERR syntax"));
    house.doors.close().await;
}
