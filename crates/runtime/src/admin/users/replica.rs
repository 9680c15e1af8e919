//! This node's durable copy of the user directory, and its exchange with the peers.
//!
//! A node exchanges directories with each linked peer until the peer has confirmed the node's
//! current digest. There is no traffic while all copies agree, or if no user was ever created.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use meridian_auth::Directory;
use meridian_service::{CallContext, Effect, RequestError, UserObserver};
use meridian_store::Store;
use meridian_transport::LinkState;
use meridian_types::{Incarnation, NodeId};
use meridian_wire::operations::{AdminOperation, ExportUsersRequest, ImportUsersRequest};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Growth, refused};
use crate::cluster::ClusterView;
use crate::env::{Env, Spawner, StartError, spawner};
use crate::net::Rpc;

/// The pause between two attempts to reach the peers that have not confirmed the directory.
const RETRY_MS: u64 = 500;

/// How long a peer may take for each of the two calls of an exchange.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// One version of the directory.
pub(super) struct Snapshot {
    pub(super) directory: Directory,
    pub(super) encoded: String,
    pub(super) digest: String,
}

impl Snapshot {
    fn new(directory: Directory) -> Self {
        let encoded = directory.encode();
        Self { digest: Directory::digest(&encoded), directory, encoded }
    }
}

struct State {
    current: Arc<Snapshot>,
    observers: Vec<Weak<dyn UserObserver>>,
    /// The peers that have stored all of `current`.
    confirmed: BTreeMap<NodeId, Incarnation>,
}

/// Stores and replicates the user directory.
pub(crate) struct UserReplica {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    state: Mutex<State>,
    /// Orders changes. It is held during the disk write, which readers of `state` do not wait for.
    writer: Mutex<()>,
    changed: Notify,
}

impl UserReplica {
    /// Loads the directory. A node that cannot read it must not start, because it would admit
    /// anonymous clients.
    pub(crate) fn open(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
    ) -> Result<Self, StartError> {
        let directory = Directory::decode(&String::from_utf8_lossy(&store.users()?));
        let directory = directory.map_err(|why| StartError::DataDir {
            path: env.options().data_dir.clone(),
            cause: std::io::Error::other(why),
        })?;
        let current = Arc::new(Snapshot::new(directory));
        let state =
            Mutex::new(State { current, observers: Vec::new(), confirmed: BTreeMap::new() });
        Ok(Self { env, store, cluster, rpc, state, writer: Mutex::new(()), changed: Notify::new() })
    }

    pub(super) fn current(&self) -> Arc<Snapshot> {
        Arc::clone(&self.state.lock().current)
    }

    /// Passes the directory to `observer` now and after every change.
    pub(crate) fn watch(&self, observer: &Arc<dyn UserObserver>) {
        let mut state = self.state.lock();
        observer.users_changed(&state.current.encoded);
        state.observers.retain(|known| known.strong_count() > 0);
        state.observers.push(Arc::downgrade(observer));
    }

    /// Whether a listener of this node accepts the single password.
    pub(super) fn has_password(&self) -> bool {
        self.state.lock().observers.iter().filter_map(Weak::upgrade).any(|it| it.has_password())
    }

    /// Edits a copy of the directory and, if `edit` succeeds, stores and publishes it.
    pub(super) async fn update(
        self: &Arc<Self>,
        growth: Growth,
        edit: impl FnOnce(&mut Directory) -> Result<(), RequestError> + Send + 'static,
    ) -> Result<(), RequestError> {
        let failed = |why| RequestError::Storage { why, effect: Effect::Unknown };
        let updated = self.off_thread(move |this| {
            let _writer = this.writer.lock();
            let before = this.current();
            let mut directory = before.directory.clone();
            edit(&mut directory)?;
            if directory != before.directory {
                let next = Snapshot::new(directory);
                growth.check(&before, &next)?;
                let stored = this.store.record_users(next.encoded.as_bytes());
                stored.map_err(|error| failed(error.to_string()))?;
                this.publish(next);
            }
            Ok(())
        });
        updated.await.map_err(|aborted| failed(aborted.to_string()))?
    }

    fn publish(&self, next: Snapshot) {
        let mut state = self.state.lock();
        for observer in state.observers.iter().filter_map(Weak::upgrade) {
            observer.users_changed(&next.encoded);
        }
        state.current = Arc::new(next);
        state.confirmed.clear();
        self.changed.notify_one();
    }

    /// Merges the directory of a peer.
    pub(super) async fn merge(self: &Arc<Self>, encoded: &str) -> Result<(), RequestError> {
        let theirs = Directory::decode(encoded).map_err(refused)?;
        let merge = move |directory: &mut Directory| {
            directory.merge(&theirs);
            Ok(())
        };
        self.update(Growth::Unlimited, merge).await
    }

    /// Keeps the peers up to date.
    pub(crate) async fn run(self: Arc<Self>) {
        while self.current().directory.is_unused() {
            self.changed.notified().await;
        }
        loop {
            self.env.pause(RETRY_MS).await;
            self.synchronize().await;
        }
    }

    /// Exchanges directories with every linked peer that needs it. Returns the names of the members
    /// that may still lack a change that this node had when the call began.
    pub(crate) async fn synchronize(self: &Arc<Self>) -> Vec<String> {
        let linked = self.linked_peers();
        let mut confirmed = {
            let mut state = self.state.lock();
            state.confirmed.retain(|node, incarnation| linked.get(node) == Some(&*incarnation));
            state.confirmed.clone()
        };
        let behind = linked.into_iter().filter(|(node, _)| !confirmed.contains_key(node));
        let exchanges = behind.map(|(node, incarnation)| async move {
            let result = self.exchange(node, incarnation).await;
            if let Err(error) = &result {
                let peer = self.cluster.name_of(node);
                tracing::debug!(peer, %error, "cannot exchange the user directory");
            }
            result.ok().map(|()| (node, incarnation))
        });
        let exchanges: Vec<_> = exchanges.collect();
        confirmed.extend(join_all(exchanges).await.into_iter().flatten());
        let pending = self.cluster.others().filter(|peer| !confirmed.contains_key(&peer.id));
        pending.map(|peer| self.cluster.name_of(peer.id).to_owned()).collect()
    }

    fn linked_peers(&self) -> BTreeMap<NodeId, Incarnation> {
        let states = self.rpc.links().map(|links| links.states()).unwrap_or_default();
        let linked = states.iter().filter_map(|peer| match peer.state {
            LinkState::Up { incarnation } => Some((peer.id, incarnation)),
            LinkState::Down => None,
        });
        linked.collect()
    }

    async fn exchange(
        self: &Arc<Self>,
        node: NodeId,
        incarnation: Incarnation,
    ) -> Result<(), RequestError> {
        let known_digest = self.current().digest.clone();
        let theirs = self.call(node, ExportUsersRequest { known_digest }).await?;
        if !theirs.directory.is_empty() {
            self.merge(&theirs.directory).await?;
        }
        let ours = self.current();
        if ours.digest != theirs.digest {
            let directory = ours.encoded.clone();
            self.call(node, ImportUsersRequest { directory, local_only: true }).await?;
        }
        let mut state = self.state.lock();
        if Arc::ptr_eq(&state.current, &ours) {
            state.confirmed.insert(node, incarnation);
        }
        Ok(())
    }

    async fn call<O: AdminOperation>(
        &self,
        node: NodeId,
        request: O,
    ) -> Result<O::Response, RequestError> {
        let context = CallContext { id: self.env.fresh_request_id(), timeout: CALL_TIMEOUT };
        let call = request.to_call(None);
        let response = self.rpc.forward_operation(&context, node, &call, O::READ_ONLY).await?;
        O::decode_response(response).map_err(refused)
    }
}

spawner!(UserReplica);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_directory_takes_only_changes_that_add_nothing() {
        let with_users = |count| {
            let mut directory = Directory::default();
            (0..count).for_each(|n| directory.create_user(&format!("{n:064}")).unwrap());
            Snapshot::new(directory)
        };
        let [small, full, fuller] = [1, 4_000, 4_001].map(with_users);
        assert!(Growth::Limited.check(&small, &with_users(3_000)).is_ok());
        assert!(Growth::Limited.check(&full, &fuller).is_err());
        assert!(Growth::Limited.check(&fuller, &full).is_ok());
        assert!(Growth::Unlimited.check(&full, &fuller).is_ok());
    }
}
