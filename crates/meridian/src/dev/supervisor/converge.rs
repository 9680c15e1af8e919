//! `meridian dev converge`. Unlike `heal --wait`, it succeeds only if it has left nothing out, so a
//! test can rely on its exit code.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::try_join_all;
use meridian_client::{Client, ClientError};
use meridian_service::{FunctionView, MergeFunctions, Outcome, Request};
use tokio::time::{sleep, timeout};

use super::{catch_up, notice};
use crate::cli::credentials::Credentials;
use crate::dev::health;

/// How long a restarted node may take to find its peers and to rebuild.
const READY_PATIENCE: Duration = Duration::from_secs(60);

/// A node compares its schema with one peer's every few seconds.
const SCHEMA_PATIENCE: Duration = Duration::from_secs(60);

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
    if let Some(remark) = catch_up::wait(&datacenters, &credentials).await? {
        return Err(remark);
    }
    let agreed = timeout(SCHEMA_PATIENCE, until_schemas_agree(&datacenters, &credentials)).await;
    let seconds = SCHEMA_PATIENCE.as_secs();
    agreed
        .map_err(|_late| format!("the nodes' tables or merge functions differ after {seconds} s"))?
        .map_err(|error| format!("cannot compare the nodes' schemas: {error}"))?;
    Ok("every datacenter has the others' writes".to_owned())
}

/// A datacenter that was cut off learns of a promotion apart from the writes, and may do so later.
async fn until_schemas_agree(
    datacenters: &[catch_up::Datacenter],
    credentials: &Credentials,
) -> Result<(), ClientError> {
    let listeners = datacenters.iter().flat_map(|it| &it.running);
    let clients = listeners.map(|it| catch_up::client(&[*it], credentials));
    let clients: Vec<Client> = clients.collect::<Result<_, _>>()?;
    for request in [Request::ListTables, Request::MergeFunctions(MergeFunctions::List)] {
        loop {
            match try_join_all(clients.iter().map(|it| it.call(request.clone()))).await {
                Ok(answers) if answers.windows(2).all(|it| agree(&it[0], &it[1])) => break,
                Err(error) if !catch_up::is_passing(&error) => return Err(error),
                _ => sleep(ASK_AGAIN).await,
            }
        }
    }
    Ok(())
}

/// Leaves out which nodes lack a module, because that is no part of the schema.
fn agree(one: &Outcome, other: &Outcome) -> bool {
    let versions = |functions: &[FunctionView]| {
        let modules = functions.iter().flat_map(|it| &it.modules);
        Vec::from_iter(modules.map(|it| (it.id, it.strength, it.state)))
    };
    match (one, other) {
        (Outcome::Functions(one), Outcome::Functions(other)) => versions(one) == versions(other),
        _ => one == other,
    }
}

async fn until_ready(rest: SocketAddr, credentials: &Credentials) {
    while !health::ask(rest, "/health/ready", credentials).await.is_some_and(|it| it.lives()) {
        sleep(ASK_AGAIN).await;
    }
}
