//! gRPC: the native protocol, with reflection, health and errors that travel whole.
//!
//! The conversions are in `meridian-wire`; here is only who is asked, and for how long.

mod admin;
mod calls;
mod data;
mod elements;
mod gate;
mod key_types;
mod methods;
mod operations;
mod streams;
mod unary;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_types::RequestId;
use meridian_wire::client::{REQUEST_ID, SESSION, status_of};
use meridian_wire::operations::SERVICE as OPERATIONS;
use meridian_wire::v1::admin_server::AdminServer;
use meridian_wire::v1::calls_server::CallsServer;
use tokio::net::TcpListener;
use tonic::metadata::MetadataMap;

use crate::access::Principal;
use crate::doors::DoorError;
use crate::front::Front;
use crate::http;
use crate::idempotency::{IDEMPOTENCY_KEY, IdempotencyKey};
use crate::listener::Hall;

/// The deadline's own metadata, as gRPC names it.
const TIMEOUT: &str = "grpc-timeout";
/// The share of a deadline, and the most, that is kept for the way back: an answer that says how
/// many replicas acknowledged is worth more than the client's own timeout.
const WAY_BACK_SHARE: u32 = 10;
/// See [`WAY_BACK_SHARE`].
const WAY_BACK_MOST: Duration = Duration::from_millis(500);

/// The size limit of health and reflection requests. Health checks need no login.
const SMALL_MESSAGE_BYTES: usize = 4 << 10;

/// Tells clients of `grpc.health.v1` that the door closes.
pub(crate) struct HealthReporter(tonic_health::server::HealthReporter);

const HEALTH: &str = "grpc.health.v1.Health";
const KV: &str = "meridian.v1.Kv";
const CONDITIONAL: &str = "meridian.v1.Conditional";
const WATCHER: &str = "meridian.v1.Watcher";
const LISTS: &str = "meridian.v1.Lists";
const STREAMS: &str = "meridian.v1.Streams";
const ITEMS: &str = "meridian.v1.Items";
const BATCHES: &str = "meridian.v1.Batches";
const INDEXES: &str = "meridian.v1.Indexes";
const BOUNDED: &str = "meridian.v1.BoundedCounters";
const KEY_TYPES: &str = "meridian.v1.KeyTypes";
const CALLS: &str = "meridian.v1.Calls";
const SERVICES: [&str; 14] = [
    "",
    KV,
    "meridian.v1.Admin",
    CONDITIONAL,
    LISTS,
    OPERATIONS,
    STREAMS,
    WATCHER,
    ITEMS,
    BATCHES,
    INDEXES,
    BOUNDED,
    KEY_TYPES,
    CALLS,
];

/// Whether [`methods`] has the methods of this service.
fn is_data_service(service: &str) -> bool {
    matches!(
        service,
        KV | CONDITIONAL | LISTS | STREAMS | ITEMS | BATCHES | INDEXES | BOUNDED | KEY_TYPES
    )
}

impl HealthReporter {
    pub(crate) async fn not_serving(&self) {
        for service in SERVICES {
            self.0.set_service_status(service, tonic_health::ServingStatus::NotServing).await;
        }
    }
}

/// The services whose servers are generated.
struct Desk {
    front: Arc<Front>,
}

fn caller<M>(front: &Front, request: &tonic::Request<M>) -> Result<Principal, tonic::Status> {
    crate::access::http::caller(front, request.extensions()).map_err(|error| status_of(&error))
}

fn request_id(metadata: &MetadataMap) -> Result<Option<RequestId>, tonic::Status> {
    let Some(text) = metadata.get(REQUEST_ID) else { return Ok(None) };
    let parsed = text.to_str().ok().and_then(|text| text.parse().ok());
    parsed.map(Some).ok_or_else(|| {
        tonic::Status::invalid_argument(format!("{REQUEST_ID}: not a valid UUID; not_applied"))
    })
}

fn idempotency_key(metadata: &MetadataMap) -> Option<IdempotencyKey> {
    IdempotencyKey::new(metadata.get(IDEMPOTENCY_KEY)?.as_bytes())
}

/// The session that a request is part of.
fn session(metadata: &MetadataMap) -> Result<Option<Vec<Bytes>>, tonic::Status> {
    let mut tokens = None;
    for value in metadata.get_all_bin(SESSION) {
        let token = value.to_bytes().map_err(|_not_base64| {
            tonic::Status::invalid_argument(format!("{SESSION}: invalid base64; not_applied"))
        })?;
        let tokens = tokens.get_or_insert_with(Vec::new);
        if !token.is_empty() {
            tokens.push(token);
        }
    }
    Ok(tokens)
}

/// The time that a deadline leaves for the service.
fn timeout(metadata: &MetadataMap) -> Result<Option<Duration>, tonic::Status> {
    let Some(text) = metadata.get(TIMEOUT) else { return Ok(None) };
    let parsed = text.to_str().ok().and_then(parse_timeout);
    let timeout = parsed.ok_or_else(|| {
        tonic::Status::invalid_argument(format!("{TIMEOUT}: not a valid gRPC timeout; not_applied"))
    })?;
    Ok(Some(time_for_service(timeout)))
}

fn time_for_service(timeout: Duration) -> Duration {
    timeout - (timeout / WAY_BACK_SHARE).min(WAY_BACK_MOST)
}

/// At most eight digits and a unit.
fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let n: u64 = digits.parse().ok()?;
    match unit {
        "H" => Some(Duration::from_secs(n * 3_600)),
        "M" => Some(Duration::from_secs(n * 60)),
        "S" => Some(Duration::from_secs(n)),
        "m" => Some(Duration::from_millis(n)),
        "u" => Some(Duration::from_micros(n)),
        "n" => Some(Duration::from_nanos(n)),
        _ => None,
    }
}

pub(crate) async fn open(
    hall: &Hall,
    listener: TcpListener,
    front: Front,
) -> Result<HealthReporter, DoorError> {
    let (reporter, health) = tonic_health::server::health_reporter();
    for service in SERVICES {
        reporter.set_service_status(service, tonic_health::ServingStatus::Serving).await;
    }
    let limits = *front.limits();
    let bytes = limits.request_bytes;
    let shared = Arc::new(front.clone());
    let desk = || Desk { front: Arc::clone(&shared) };
    let admin = AdminServer::new(desk()).max_decoding_message_size(bytes);
    let calls = CallsServer::new(desk()).max_decoding_message_size(calls::BATCH_BYTES as usize);
    let reflection = || {
        let builder = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(meridian_wire::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET);
        let names = SERVICES.into_iter().filter(|name| !name.is_empty()).chain([HEALTH]);
        names.fold(builder, tonic_reflection::server::Builder::with_service_name)
    };
    // Many tools still know only the older version.
    let (reflection, reflection_alpha) = (reflection().build_v1()?, reflection().build_v1alpha()?);
    let routes = tonic::service::Routes::new(admin)
        .add_service(calls)
        .add_service(reflection.max_decoding_message_size(SMALL_MESSAGE_BYTES))
        .add_service(reflection_alpha.max_decoding_message_size(SMALL_MESSAGE_BYTES))
        .add_service(health.max_decoding_message_size(SMALL_MESSAGE_BYTES))
        .prepare()
        .into_axum_router();
    let routes = operations::add_routes(routes, &front);
    let routes = watch::add_route(unary::add_routes(routes, &shared), &shared);
    let router = gate::protect(routes, front);
    let inside = hall.clone();
    let welcome = move |stream, admitted| {
        http::serve(stream, Some(admitted), router.clone(), inside.clone(), limits)
    };
    hall.open(listener, welcome, http::DOOR_FULL);
    Ok(HealthReporter(reporter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_are_read_and_leave_time_for_the_way_back() {
        assert_eq!(parse_timeout("5S"), Some(Duration::from_secs(5)));
        assert_eq!(parse_timeout("250m"), Some(Duration::from_millis(250)));
        assert_eq!(parse_timeout("99999999H"), Some(Duration::from_secs(99_999_999 * 3_600)));
        for bad in ["", "S", "5", "5s", "-5S", "123456789S", "5 S", "ü"] {
            assert_eq!(parse_timeout(bad), None, "{bad}");
        }
        let mut metadata = MetadataMap::new();
        assert_eq!(timeout(&metadata).unwrap(), None);
        metadata.insert(TIMEOUT, "100m".parse().unwrap());
        assert_eq!(timeout(&metadata).unwrap(), Some(Duration::from_millis(90)));
        metadata.insert(TIMEOUT, "5S".parse().unwrap());
        assert_eq!(timeout(&metadata).unwrap(), Some(Duration::from_millis(4_500)));
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_deadlines_are_read_or_refused(text in ".{0,12}") {
            let _ = parse_timeout(&text);
        }
    }
}
