//! Fetches the merge modules that the catalog needs and this node lacks, because it was down when
//! they were registered or has lost its metadata.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::select;
use futures::stream::FuturesUnordered;
use meridian_merge_wasm::{Package, module_id};
use meridian_transport::Class;
use meridian_types::{ModuleId, NodeId};
use meridian_wire::replica::{CatalogMessage, CatalogReply, PeerBody};

use super::Merger;
use crate::env::Spawner;

/// The pause before the peers are asked again.
const AGAIN_AFTER_MS: u64 = 5_000;

/// The timeout for one peer: the largest module over a slow link.
const TIMEOUT_MS: u64 = 30_000;

impl Merger {
    /// Runs as long as the node.
    pub(crate) async fn fetch_missing_modules(self: Arc<Self>) {
        loop {
            self.functions.lacking.notified().await;
            while !self.fetch_lacking().await {
                let again = self.env.sleep(self.env.now().plus(AGAIN_AFTER_MS));
                select(pin!(self.functions.lacking.notified()), again).await;
            }
        }
    }

    /// Fetches the missing modules. Returns whether none is missing any more.
    async fn fetch_lacking(self: &Arc<Self>) -> bool {
        let lacking = self.off_thread(|this| this.lacking_modules()).await.unwrap_or_default();
        let (mut asked_for, mut found) = (Vec::new(), 0);
        for &id in &lacking {
            // Merges wait for a module that was promoted meanwhile. The next pass begins with it.
            if self.functions.is_usable(id).is_none() && self.functions.is_any_awaited() {
                break;
            }
            let is_found = self.fetch(id).await;
            found += usize::from(is_found);
            asked_for.push(id);
            if self.functions.is_awaited(id) || is_found && self.functions.is_usable(id).is_some() {
                self.load_after(asked_for.clone()).await;
            }
        }
        if self.functions.is_any_awaited() {
            self.load_after(asked_for).await;
        }
        found == lacking.len()
    }

    async fn load_after(self: &Arc<Self>, asked_for: Vec<ModuleId>) {
        // The job is aborted only when the node stops.
        self.off_thread(move |this| this.load_active(&asked_for)).await.unwrap_or_default();
    }

    /// The live peers, the nearest first and stalled ones last.
    fn sources(&self) -> Vec<NodeId> {
        let cluster = &self.cluster;
        let mut peers = Vec::from_iter(cluster.others().filter(|peer| cluster.is_alive(peer.id)));
        peers.sort_by_key(|peer| {
            (cluster.is_stalled(peer.id), !cluster.is_near(peer.id), peer.half_round_trip_ms())
        });
        peers.into_iter().map(|peer| peer.id).collect()
    }

    /// Asks one node after the other. The request to a silent one stays open beside the next, because
    /// its link may only be busy with the module.
    async fn fetch(self: &Arc<Self>, id: ModuleId) -> bool {
        let (mut sources, mut asked) = (self.sources().into_iter(), FuturesUnordered::new());
        loop {
            let answered = match sources.next() {
                Some(node) => {
                    let body = PeerBody::Catalog(CatalogMessage::Module(id));
                    let answer = self.rpc.ask_now(node, Class::Control, None, body, TIMEOUT_MS);
                    asked.push(async move { (node, answer.await) });
                    self.rpc.unless_silent(node, asked.next()).await.flatten()
                }
                None if asked.is_empty() => return false,
                None => asked.next().await,
            };
            let Some((node, Ok(PeerBody::CatalogReply(CatalogReply::Module(Some(package)))))) =
                answered
            else {
                continue;
            };
            let kept = self.off_thread(move |this| this.store_package(&package)).await;
            match kept {
                Ok(Ok(kept)) if kept == id => return true,
                Ok(Ok(other)) => {
                    let peer = self.cluster.name_of(node);
                    tracing::error!(
                        peer, module = %id, %other,
                        "the peer sent a different merge module than requested"
                    );
                }
                Ok(Err(why)) => tracing::error!(module = %id, why, "cannot store the merge module"),
                Err(_aborted) => return false,
            }
        }
    }

    /// The modules that the catalog needs and the store does not have, the active ones first.
    pub(super) fn lacking_modules(&self) -> Vec<ModuleId> {
        let (catalog, mut seen) = (self.store.catalog(), BTreeSet::new());
        let active = catalog.functions().map(|function| function.active.module.id);
        let needed = catalog.functions().flat_map(|function| function.needed());
        let is_here = |id| matches!(self.store.module(id), Ok(Some(_)));
        let ids = active.chain(needed.map(|module| module.id));
        ids.filter(|&id| seen.insert(id) && !is_here(id)).collect()
    }

    /// Stores a module's package under its content hash, which does not depend on the sender.
    pub(crate) fn store_package(&self, package: &Bytes) -> Result<ModuleId, String> {
        let read = Package::from_bytes(package).map_err(|error| error.to_string())?;
        let id = module_id(&read.wasm);
        self.store.keep_module(id, package).map_err(|error| error.to_string())?;
        Ok(id)
    }
}
