//! Keeps a command at the given node that reaches the most others.
//!
//! The client leaves only a node that does not answer, but one that is cut off still does. It also
//! takes the next endpoint in any datacenter, while a backup must stay in its source.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use meridian_service::{Outcome, Request};
use tokio::sync::{OnceCell, watch};
use tokio::time::{sleep, timeout};

use crate::cli::connect::{ConnectArgs, Session};
use crate::cli::credentials::Credentials;
use crate::cli::output::Failure;

const PROBE_EVERY: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Another node must be better this many times in a row, because nodes notice a failure at
/// different times.
const ROUNDS: u32 = 3;

/// What a node sees.
struct Reach {
    datacenter: String,
    /// The live nodes in its datacenter, and in the cluster.
    live: (usize, usize),
    is_complete: bool,
}

struct Contacts {
    connect: ConnectArgs,
    credentials: Credentials,
    /// Each address with a session for it alone. The contact is first.
    nodes: Vec<(String, OnceCell<Session>)>,
    /// That of the first node to answer. A backup cannot change its source.
    datacenter: Option<String>,
}

/// Connects, and replaces the session whenever another node is the better contact.
pub(super) async fn open(connect: ConnectArgs) -> Result<watch::Receiver<Arc<Session>>, Failure> {
    let nodes = Vec::from_iter(connect.addresses()?.into_iter().map(|it| (it, OnceCell::new())));
    let (has_choice, credentials) = (nodes.len() > 1, connect.credentials()?);
    let mut contacts = Contacts { connect, credentials, nodes, datacenter: None };
    let first = if has_choice { contacts.better().await } else { None };
    let (sender, receiver) = watch::channel(contacts.switch_to(first.unwrap_or(0)).await?);
    if has_choice {
        tokio::spawn(contacts.keep_choosing(sender));
    }
    Ok(receiver)
}

impl Contacts {
    async fn keep_choosing(mut self, sessions: watch::Sender<Arc<Session>>) {
        let mut rounds = 0;
        while !sessions.is_closed() {
            sleep(PROBE_EVERY).await;
            let better = self.better().await;
            rounds = better.map_or(0, |_| rounds + 1);
            if let Some(better) = better.filter(|_| rounds >= ROUNDS)
                && let Ok(session) = self.switch_to(better).await
            {
                sessions.send_replace(session);
                rounds = 0;
            }
        }
    }

    async fn switch_to(&mut self, node: usize) -> Result<Arc<Session>, Failure> {
        let mut addresses = Vec::from_iter(self.nodes.iter().map(|it| it.0.clone()));
        addresses[..=node].rotate_right(1);
        let session = self.connect.open_at(addresses, self.credentials.clone()).await?;
        self.nodes[..=node].rotate_right(1);
        Ok(Arc::new(session))
    }

    /// The position of the best node, unless that is the contact.
    async fn better(&mut self) -> Option<usize> {
        let mut all = vec![self.probe(0).await];
        if !all.iter().flatten().any(|contact| contact.is_complete) {
            all.extend(join_all((1..self.nodes.len()).map(|node| self.probe(node))).await);
        }
        let first = all.iter().flatten().next()?;
        let source = self.datacenter.get_or_insert_with(|| first.datacenter.clone());
        let live = |node: &usize| {
            all[*node].as_ref().filter(|it| it.datacenter == *source).map(|it| it.live)
        };
        (0..all.len()).rev().max_by_key(live).filter(|node| *node > 0)
    }

    async fn probe(&self, node: usize) -> Option<Reach> {
        let (address, session) = &self.nodes[node];
        let open = || self.connect.open_at(vec![address.clone()], self.credentials.clone());
        let ask = async {
            let session = session.get_or_try_init(open).await.ok()?;
            session.call(Request::Cluster).await.ok()
        };
        let Ok(Some(Outcome::Cluster(view))) = timeout(PROBE_TIMEOUT, Box::pin(ask)).await else {
            return None;
        };
        let datacenter = view.nodes.iter().find(|it| it.id == view.answered_by)?.datacenter.clone();
        let alive = || view.nodes.iter().filter(|it| it.alive);
        let live = (alive().filter(|it| it.datacenter == datacenter).count(), alive().count());
        Some(Reach { datacenter, live, is_complete: live.1 == view.nodes.len() })
    }
}
