//! Waits after a heal until the datacenters have each other's writes.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use meridian_client::operations::AwaitReplicationRequest;
use meridian_client::{Client, ClientError, ClientOptions};
use meridian_types::KeyspaceDef;
use tokio::time::{Instant, sleep};

use crate::cli::credentials::Credentials;

/// Together with the wait for the links, this stays below the console's timeout.
const TIMEOUT: Duration = Duration::from_secs(75);

/// One call must outlast a round trip on a slow link.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A datacenter at the time of the heal.
pub(super) struct Datacenter {
    pub(super) name: String,
    /// The gRPC listeners of its running nodes.
    pub(super) running: Vec<SocketAddr>,
    /// The number of its nodes that are stopped or paused.
    pub(super) stopped: usize,
    /// The datacenters to which some link is still cut. It may be one of them itself.
    pub(super) cut_from: BTreeSet<String>,
}

impl Datacenter {
    fn replication_factor(&self, keyspace: &KeyspaceDef) -> usize {
        keyspace.replicas().get(&self.name).copied().unwrap_or(0).into()
    }

    /// Why this datacenter may be unable to confirm what it exchanges with `other`.
    fn obstacle(&self, other: &Self, shared: &[&KeyspaceDef]) -> Option<String> {
        let name = &self.name;
        if self.cut_from.contains(&other.name) || self.cut_from.contains(name) {
            return Some(format!("{name} is still partitioned"));
        }
        let may_lack_quorum =
            shared.iter().any(|it| 2 * self.stopped >= self.replication_factor(it));
        may_lack_quorum.then(|| format!("too few nodes are running in {name}"))
    }
}

/// What is known about one datacenter's writes at the end of the wait.
#[derive(Default)]
struct Outcome {
    /// Why some destinations were not awaited.
    obstacles: Vec<String>,
    /// The destinations that were awaited in vain.
    behind: Vec<String>,
}

/// Waits for every pair of datacenters that can confirm its writes. Returns a remark that names the
/// reasons for leaving out any others, or an error if some writes are still missing.
pub(super) async fn wait(
    datacenters: &[Datacenter],
    credentials: &Credentials,
) -> Result<Option<String>, String> {
    let sources = Vec::from_iter(datacenters.iter().filter(|it| !it.running.is_empty()));
    let waits = sources.iter().map(|source| wait_for_source(source, datacenters, credentials));
    let (mut obstacles, mut behind) = (BTreeSet::new(), BTreeSet::new());
    for (source, outcome) in sources.iter().zip(join_all(waits).await) {
        match outcome {
            Ok(outcome) => {
                obstacles.extend(outcome.obstacles);
                behind.extend(outcome.behind);
            }
            // The nodes may have stopped since, or may require a login that the supervisor lacks.
            Err(error) => drop(obstacles.insert(format!("cannot ask {}: {error}", source.name))),
        }
    }
    let list = |items| Vec::from_iter(items).join(", ");
    if !behind.is_empty() {
        return Err(format!(
            "after {} s, writes may still be missing in {}; `meridian lag wait` waits longer",
            TIMEOUT.as_secs(),
            list(behind)
        ));
    }
    Ok((!obstacles.is_empty()).then(|| format!("some writes may be missing: {}", list(obstacles))))
}

/// A client that uses only these gRPC listeners.
pub(super) fn client(
    nodes: &[SocketAddr],
    credentials: &Credentials,
) -> Result<Client, ClientError> {
    let defaults = ClientOptions::new(nodes.iter().map(SocketAddr::to_string));
    let builder = Client::builder(ClientOptions { timeout: CALL_TIMEOUT, ..defaults });
    builder.security(&credentials.security()).endpoints_only().build()
}

/// A busy node is no reason to stop waiting.
pub(super) fn is_passing(error: &ClientError) -> bool {
    match error {
        ClientError::Request(error) => error.is_retryable(),
        other => matches!(other, ClientError::NoAnswer { .. }),
    }
}

/// Asks the source itself, because only it is sure to know the keyspaces that it has written to.
async fn wait_for_source(
    source: &Datacenter,
    datacenters: &[Datacenter],
    credentials: &Credentials,
) -> Result<Outcome, ClientError> {
    let client = client(&source.running, credentials)?;
    let begun = Instant::now();
    let (keyspaces, _) = client.list_tables().await?;
    let mut outcome = Outcome::default();
    for target in datacenters.iter().filter(|it| it.name != source.name) {
        let is_shared =
            |it: &_| source.replication_factor(it).min(target.replication_factor(it)) > 0;
        let shared = Vec::from_iter(keyspaces.iter().filter(|it| is_shared(it)));
        match source.obstacle(target, &shared).or_else(|| target.obstacle(source, &shared)) {
            _ if shared.is_empty() => {}
            Some(obstacle) => outcome.obstacles.push(obstacle),
            None => outcome.behind.push(target.name.clone()),
        }
    }
    let ask = |datacenters| {
        let request = AwaitReplicationRequest {
            datacenters,
            sources: vec![source.name.clone()],
            age_ms: u64::try_from(begun.elapsed().as_millis()).unwrap_or(0),
        };
        let client = &client;
        async move {
            let pending = client.admin(&request).await?.pending;
            Ok(pending.into_iter().map(|it| it.datacenter).collect())
        }
    };
    outcome.behind = poll_destinations(outcome.behind, begun + TIMEOUT, ask).await?;
    Ok(outcome)
}

/// Asks which destinations are behind until none is. Returns those that still are at the deadline.
async fn poll_destinations<F: Future<Output = Result<Vec<String>, ClientError>>>(
    mut behind: Vec<String>,
    deadline: Instant,
    mut ask: impl FnMut(Vec<String>) -> F,
) -> Result<Vec<String>, ClientError> {
    while !behind.is_empty() && Instant::now() < deadline {
        match ask(behind.clone()).await {
            Ok(pending) => behind = pending,
            Err(error) if is_passing(&error) => sleep(RETRY_PAUSE).await,
            Err(error) => return Err(error),
        }
    }
    Ok(behind)
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use meridian_service::{Effect, RequestError};

    use super::*;

    #[tokio::test]
    async fn a_busy_node_is_asked_again_until_nothing_is_behind() {
        let (endpoint, why) = ("us-1".to_owned(), "timed out".to_owned());
        let mut replies = vec![
            Err(ClientError::NoAnswer { endpoint, why, effect: Effect::NotApplied }),
            Ok(vec!["ap".to_owned()]),
            Err(RequestError::Overloaded { queue: "admin", limit: 16 }.into()),
            Ok(Vec::new()),
        ];
        let mut asked = Vec::new();
        let ask = |behind: Vec<String>| {
            asked.push(behind.join(" "));
            ready(replies.remove(0))
        };
        let both = vec!["eu".to_owned(), "ap".to_owned()];
        let behind = poll_destinations(both, Instant::now() + TIMEOUT, ask).await.unwrap();
        assert!(behind.is_empty(), "{behind:?}");
        assert_eq!(asked, ["eu ap", "eu ap", "ap", "ap"]);
    }
}
