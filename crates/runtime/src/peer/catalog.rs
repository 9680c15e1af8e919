//! Definitions of keyspaces and tables, compared with other nodes and taken from them.

use std::sync::Arc;

use bytes::Bytes;
use meridian_types::{Catalog, KeyspaceId, ModuleId};
use meridian_wire::replica::{CatalogMessage, CatalogReply, PeerBody, catalog_digest};

use super::Asker;
use crate::node::Inner;

impl Inner {
    pub(super) fn catalog_said(self: &Arc<Self>, asker: Asker, message: CatalogMessage) {
        self.block(move |inner| {
            let mine = inner.store.catalog();
            let reply = match message {
                CatalogMessage::Digest(digest) if digest == catalog_digest(&mine) => {
                    CatalogReply::Same
                }
                CatalogMessage::Digest(_) | CatalogMessage::Ask => {
                    CatalogReply::Catalog((*mine).clone())
                }
                CatalogMessage::Publish(theirs) => inner.take_catalog(&theirs, None),
                CatalogMessage::Created { catalog, keyspace } => {
                    inner.take_catalog(&catalog, Some(keyspace))
                }
                CatalogMessage::Prove(package) => inner.prove_package(&package),
                CatalogMessage::Module(id) => CatalogReply::Module(inner.package_of(id)),
                CatalogMessage::Check(ids) => CatalogReply::Unusable(inner.unusable_modules(&ids)),
            };
            inner.send_back(asker, PeerBody::CatalogReply(reply));
        });
    }

    fn prove_package(&self, package: &Bytes) -> CatalogReply {
        let proven = self.keep_package(package).and_then(|id| self.prove_module(id).map(drop));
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
        match self.join_catalog(theirs, created) {
            Ok(_) => CatalogReply::Joined,
            Err(error) => CatalogReply::Refused(error.to_string()),
        }
    }
}
