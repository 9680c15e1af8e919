//! Serves the catalog exchanges of peers.

use std::sync::Arc;

use bytes::Bytes;
use meridian_store::Store;
use meridian_types::{Catalog, KeyspaceId, ModuleId};
use meridian_wire::replica::{CatalogMessage, CatalogReply, PeerBody, catalog_digest};

use crate::coordinate::Merger;
use crate::env::{Env, Spawner, spawner};
use crate::net::{Caller, Rpc};
use crate::paxos::CatalogSync;

/// Serves the catalog and merge module requests of peers.
pub(crate) struct CatalogServer {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) catalog_sync: Arc<CatalogSync>,
    pub(crate) merger: Arc<Merger>,
}

impl CatalogServer {
    pub(crate) fn catalog_asked(self: &Arc<Self>, caller: Caller, message: CatalogMessage) {
        self.block(move |this| {
            let mine = this.store.catalog();
            let reply = match message {
                CatalogMessage::Digest(digest) if digest == catalog_digest(&mine) => {
                    CatalogReply::Same
                }
                CatalogMessage::Digest(_) | CatalogMessage::Ask => {
                    CatalogReply::Catalog((*mine).clone())
                }
                CatalogMessage::Publish(theirs) => this.take_catalog(&theirs, None),
                CatalogMessage::Created { catalog, keyspace } => {
                    this.take_catalog(&catalog, Some(keyspace))
                }
                CatalogMessage::Prove(package) => this.prove_package(&package),
                CatalogMessage::Module(id) => CatalogReply::Module(this.package_of(id)),
                CatalogMessage::Check(ids) => {
                    CatalogReply::Unusable(this.merger.unusable_modules(&ids))
                }
            };
            this.rpc.send_back(caller, PeerBody::CatalogReply(reply));
        });
    }

    fn prove_package(&self, package: &Bytes) -> CatalogReply {
        let proven = self
            .merger
            .store_package(package)
            .and_then(|id| self.merger.prove_module(id).map(drop));
        match proven {
            Ok(()) => CatalogReply::Proven,
            Err(why) => CatalogReply::Refused(why),
        }
    }

    fn package_of(&self, id: ModuleId) -> Option<Bytes> {
        self.store.module(id).unwrap_or_else(|error| {
            tracing::error!(module = %id, %error, "cannot read a merge module");
            None
        })
    }

    fn take_catalog(&self, theirs: &Catalog, created: Option<KeyspaceId>) -> CatalogReply {
        match self.catalog_sync.join_catalog(theirs, created) {
            Ok(_) => CatalogReply::Joined,
            Err(error) => CatalogReply::Refused(error.to_string()),
        }
    }
}

spawner!(CatalogServer);
