//! Shows the dots and version vectors of a key on each replica.

use std::sync::Arc;

use meridian_crdt::{Actor, Entry, RowVersion};
use meridian_service::{CallContext, RequestError};
use meridian_types::{Millis, TableNameError};
use meridian_wire::operations::{
    InspectKeyRequest, InspectKeyResponse, InspectedEntry, InspectedReplica, VectorEntry,
};
use meridian_wire::records::{from_base64, to_base64};

use super::RepairAdmin;
use super::replicas::ReplicaVersion;
use crate::env::invalid;

/// These two bound the response, whatever the row holds.
const MAX_ENTRIES: usize = 32;
const PREVIEW_BYTES: usize = 256;

impl RepairAdmin {
    pub(crate) async fn inspect_key(
        self: Arc<Self>,
        mut context: CallContext,
        request: InspectKeyRequest,
    ) -> Result<InspectKeyResponse, RequestError> {
        let table = request.table.parse();
        let table = table.map_err(|why: TableNameError| invalid("table", why))?;
        let key = from_base64(&request.key_base64);
        let key = key.ok_or_else(|| invalid("key_base64", "invalid base64"))?;
        // A silent replica must time out before the whole operation does.
        context.timeout /= 2;
        let (vnode, versions) = self.versions(&context, &table, key).await?;
        let replicas = versions.into_iter().map(|it| self.inspected(it)).collect();
        Ok(InspectKeyResponse { vnode: vnode.0, replicas })
    }

    fn inspected(&self, (node, version): ReplicaVersion) -> InspectedReplica {
        let replica = InspectedReplica {
            node: self.cluster.name_of(node).to_owned(),
            datacenter: self.cluster.dc_name_of(node).to_owned(),
            ..InspectedReplica::default()
        };
        let RowVersion { row, clock } = match version {
            Ok(version) => version,
            Err(error) => return InspectedReplica { error, ..replica },
        };
        let (seen, renewed, now) = (row.full_context(&clock), row.for_readers(), self.env.wall());
        let entries = || renewed.entries().iter().filter(|entry| !entry.is_renewal());
        let vector = seen.dots().actors().map(|(actor, counters)| VectorEntry {
            missing: counters.highest().saturating_sub(counters.len()),
            ..self.vector_entry(actor, counters.highest())
        });
        InspectedReplica {
            entries: entries().take(MAX_ENTRIES).map(|entry| self.entry(entry, now)).collect(),
            entry_count: entries().count() as u64,
            version_vector: vector.collect(),
            ..replica
        }
    }

    fn entry(&self, entry: &Entry, now: Millis) -> InspectedEntry {
        let (kind, value) = match &entry.value {
            Some(value) if entry.is_visible(now) => ("value", &value[..]),
            Some(_) => ("expired", &[][..]),
            None => ("tombstone", &[][..]),
        };
        InspectedEntry {
            dot: Some(self.vector_entry(entry.dot.actor, entry.dot.counter)),
            kind: kind.to_owned(),
            value_base64: to_base64(&value[..value.len().min(PREVIEW_BYTES)]),
            value_bytes: value.len() as u64,
            written_ms: entry.stamp.millis().0,
        }
    }

    fn vector_entry(&self, actor: Actor, counter: u64) -> VectorEntry {
        VectorEntry {
            node: self.cluster.name_of(actor.node).to_owned(),
            incarnation: format!("{:016x}", actor.incarnation.0),
            counter,
            missing: 0,
        }
    }
}
