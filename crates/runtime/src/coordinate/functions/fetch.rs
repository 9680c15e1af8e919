//! Fetches the merge modules that the catalog needs and this node lacks, because it was down when
//! they were registered or has lost its metadata.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::select;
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
        let mut found = 0;
        for id in &lacking {
            found += usize::from(self.fetch(*id).await);
        }
        let is_complete = found == lacking.len();
        if found > 0 || self.functions.is_any_awaited() {
            // The job is aborted only when the node stops.
            self.off_thread(move |this| this.load_active(&lacking)).await.unwrap_or_default();
        }
        is_complete
    }

    /// Asks one node after the other.
    async fn fetch(self: &Arc<Self>, id: ModuleId) -> bool {
        let others: Vec<NodeId> = self.cluster.others().map(|peer| peer.id).collect();
        for node in others.into_iter().filter(|&node| self.cluster.is_alive(node)) {
            let body = PeerBody::Catalog(CatalogMessage::Module(id));
            let answer = self.rpc.ask(node, Class::Control, None, body, TIMEOUT_MS).await;
            let Ok(PeerBody::CatalogReply(CatalogReply::Module(Some(package)))) = answer else {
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
        false
    }

    /// The modules that the catalog needs and the store does not have.
    pub(super) fn lacking_modules(&self) -> Vec<ModuleId> {
        let catalog = self.store.catalog();
        let needed = catalog.functions().flat_map(|function| function.needed());
        let is_here = |id| matches!(self.store.module(id), Ok(Some(_)));
        needed.map(|module| module.id).filter(|&id| !is_here(id)).collect()
    }

    /// Stores a module's package under its content hash, which does not depend on the sender.
    pub(crate) fn store_package(&self, package: &Bytes) -> Result<ModuleId, String> {
        let read = Package::from_bytes(package).map_err(|error| error.to_string())?;
        let id = module_id(&read.wasm);
        self.store.keep_module(id, package).map_err(|error| error.to_string())?;
        Ok(id)
    }
}
