//! Asks other datacenters for a part of their shares. A gift arrives as an ordinary replicated write.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::stream::{self, FuturesUnordered, StreamExt};
use meridian_command::{Program, Transaction};
use meridian_coordinator::leadership::ForwardedTransaction;
use meridian_service::CallContext;
use meridian_store::Store;
use meridian_types::ConsistencyLevel;

use crate::cluster::ClusterView;
use crate::env::Env;
use crate::net::Rpc;
use crate::replica::{Evaluator, ShareRequest};

/// How long refusals are summed for one request. Meanwhile the last decrement reaches the donor.
pub(super) const PAUSE_MS: u64 = 40;
/// For each donor.
const MAX_IN_FLIGHT: usize = 256;
const TIMEOUT: Duration = Duration::from_secs(2);

/// Sends the evaluator's requests.
pub(crate) struct Sharing {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) evaluator: Arc<Evaluator>,
}

impl Sharing {
    pub(crate) async fn run(self: Arc<Self>) {
        let requests = &self.evaluator.share_requests;
        let (mut running, mut asked) = (FuturesUnordered::new(), BTreeSet::<ShareRequest>::new());
        let mut batches = pin!(stream::repeat(()).then(|()| async {
            requests.added().await;
            self.env.pause(PAUSE_MS).await;
            requests.take()
        }));
        loop {
            let batch = tokio::select! {
                biased;
                Some(request) = running.next() => {
                    asked.remove(&request);
                    continue;
                }
                batch = batches.next() => batch.unwrap_or_default(),
            };
            // A slow donor must not hold up the others. The next decrement repeats a dropped request.
            for (request, needed) in batch {
                let pending = asked.iter().filter(|it| it.2 == request.2).count();
                if pending < MAX_IN_FLIGHT && asked.insert(request.clone()) {
                    running.push(self.ask(request.clone(), needed).map(|()| request));
                }
            }
        }
    }

    /// Tries the donor's replicas in the order in which its own coordinators do.
    async fn ask(&self, (name, key, donor): ShareRequest, needed: u64) {
        let Ok(table) = self.cluster.table(&name) else { return };
        let replicas = table.keyspace.placement.replicas(self.store.vnode_of(&key));
        let program = Program::GiveShare { key: key.clone(), to: self.env.dc(), needed };
        let level = ConsistencyLevel::LocalQuorum;
        let transaction = Transaction::new(name, vec![key], program, level);
        let request = ForwardedTransaction { transaction, read_at: level, submission: None };
        for &node in replicas.in_dc(donor) {
            if !self.cluster.is_alive(node) || self.rpc.is_silent(node) {
                continue;
            }
            let call = CallContext { id: self.env.fresh_request_id(), timeout: TIMEOUT };
            let Err(error) = self.rpc.forward_transaction(&call, node, request.clone()).await
            else {
                return;
            };
            let node = self.cluster.name_of(node);
            tracing::debug!(node, %error, "cannot ask for a share of a bounded counter");
        }
    }
}
