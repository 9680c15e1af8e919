//! Clients that stall cannot keep a connection slot or delay a shutdown.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use meridian_server::{DoorLimits, DoorsOptions, Password};
use meridian_telemetry::Door;
use meridian_wire::v1::{ListTablesRequest, admin_client::AdminClient};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::common::fake::Fake;
use crate::common::{House, everywhere, open};

/// Only a connection that hangs takes this long.
const FAILSAFE: Duration = Duration::from_secs(60);
const NEVER: Duration = Duration::from_secs(3_600);

/// Nothing; the first byte of the HTTP/2 preface; half a request; an idle HTTP/2 connection.
const STALLS: [&[u8]; 4] =
    [b"", b"P", b"GET / HT", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"];

async fn listeners(head_timeout: Duration) -> House {
    let limits = DoorLimits { head_timeout, drain: NEVER, ..DoorLimits::DEFAULT };
    let password = Some(Password::new("the password".to_owned()));
    open(Arc::new(Fake::default()), DoorsOptions { limits, password, ..everywhere() }).await
}

async fn stall(house: &House) -> Vec<TcpStream> {
    let mut streams = Vec::new();
    for address in [house.at.rest, house.at.grpc] {
        for bytes in STALLS {
            let mut stream = TcpStream::connect::<SocketAddr>(address.unwrap()).await.unwrap();
            stream.write_all(bytes).await.unwrap();
            streams.push(stream);
        }
    }
    streams
}

#[tokio::test]
async fn only_connections_that_authenticate_outlive_the_deadline() {
    let house = listeners(Duration::from_secs(1)).await;
    let mut admin =
        AdminClient::connect(format!("http://{}", house.at.grpc.unwrap())).await.unwrap();
    let mut call = async || {
        let mut request = tonic::Request::new(ListTablesRequest {});
        request.metadata_mut().insert("authorization", "Bearer the password".parse().unwrap());
        admin.list_tables(request).await.unwrap();
    };
    call().await;
    for mut stream in stall(&house).await {
        // A reset also ends the connection.
        let _ = timeout(FAILSAFE, stream.read_to_end(&mut Vec::new())).await.expect("it is closed");
    }
    call().await;
    let accepted = house.metrics.door(Door::Grpc).accepted.get();
    assert_eq!(accepted, 1 + STALLS.len() as u64, "the authenticated client did not reconnect");
}

#[tokio::test]
async fn stalled_connections_do_not_delay_a_shutdown() {
    let house = listeners(NEVER).await;
    let mut streams = stall(&house).await;
    // The server's settings show that it serves the last connection, and so the earlier ones.
    streams.last_mut().unwrap().read_u8().await.unwrap();
    timeout(FAILSAFE, house.doors.close()).await.expect("the listeners close");
}
