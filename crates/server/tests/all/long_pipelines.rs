//! Clients that send a whole pipeline before they read a reply.

use std::sync::Arc;
use std::time::Duration;

use meridian_server::{DoorLimits, DoorsOptions};

use crate::common::fake::Fake;
use crate::common::resp::{Client, Frame, bulk, ok};
use crate::common::{House, everywhere, open};

/// Together 64 MiB, which is more than socket buffers hold.
const PAIRS: usize = 1 << 10;
const ECHO_BYTES: usize = 64 << 10;

/// Sends pairs of `SET last N` and a large `ECHO`. Returns the number of `SET` replies, and the error
/// that ended them.
async fn pipeline(limits: DoorLimits) -> (House, usize, Option<String>) {
    let house = open(Arc::new(Fake::default()), DoorsOptions { limits, ..everywhere() }).await;
    let mut redis = Client::connect(house.at.resp.unwrap()).await;
    let text = "x".repeat(ECHO_BYTES);
    let send = async {
        for n in 1..=PAIRS {
            let n = n.to_string();
            redis
                .send(&[vec![b"SET", b"last", n.as_bytes()], vec![b"ECHO", text.as_bytes()]])
                .await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), send).await.expect("the server keeps reading");
    for n in 0..2 * PAIRS {
        match redis.next().await.unwrap() {
            Frame::Error(error) => {
                assert_eq!(redis.next().await, None);
                return (house, n.div_ceil(2), Some(error));
            }
            reply => assert!(reply == if n % 2 == 0 { ok() } else { bulk(&text) }),
        }
    }
    (house, PAIRS, None)
}

#[tokio::test]
async fn a_pipeline_may_exceed_the_socket_buffers() {
    assert_eq!(pipeline(DoorLimits::DEFAULT).await.2, None);
}

#[tokio::test]
async fn an_excessive_pipeline_ends_with_an_error_in_place_of_the_first_discarded_command() {
    let head_timeout = Duration::from_millis(100);
    let limits = DoorLimits { request_bytes: 2 << 20, head_timeout, ..DoorLimits::DEFAULT };
    let (house, applied, error) = pipeline(limits).await;
    assert!(error.unwrap().contains("more than 8388608 bytes without reading replies"));
    let mut other = Client::connect(house.at.resp.unwrap()).await;
    assert_eq!(other.tell("GET last").await, bulk(&applied.to_string()));
}
