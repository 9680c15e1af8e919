//! `meridian dev converge`. Unlike `heal --wait`, it succeeds only if it has left nothing out, so a
//! test can rely on its exit code.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{catch_up, notice};
use crate::cli::credentials::Credentials;
use crate::dev::health;

/// How long a restarted node may take to find its peers and to rebuild.
const READY_PATIENCE: Duration = Duration::from_secs(60);

const ASK_AGAIN: Duration = Duration::from_millis(100);

/// `nodes` has the name and the REST listener of every node.
pub(super) async fn wait(
    nodes: Vec<(String, SocketAddr)>,
    views: Vec<notice::View>,
    datacenters: Vec<catch_up::Datacenter>,
    credentials: Credentials,
) -> Result<String, String> {
    notice::wait(&views, notice::Wanted::There).await?;
    for (name, rest) in nodes {
        if timeout(READY_PATIENCE, until_ready(rest, &credentials)).await.is_err() {
            let seconds = READY_PATIENCE.as_secs();
            return Err(format!("{name} is not ready after {seconds} s; see `meridian doctor`"));
        }
    }
    let remark = catch_up::wait(&datacenters, &credentials).await?;
    remark.map_or_else(|| Ok("every datacenter has the others' writes".to_owned()), Err)
}

async fn until_ready(rest: SocketAddr, credentials: &Credentials) {
    while !health::ask(rest, "/health/ready", credentials).await.is_some_and(|it| it.lives()) {
        sleep(ASK_AGAIN).await;
    }
}
