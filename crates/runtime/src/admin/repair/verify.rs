//! On-demand verification, one bounded step per request.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use meridian_repair::message::PullPosition;
use meridian_repair::verify::Held;
use meridian_service::{
    CallContext, DifferingRow, Outcome, ReplicaRow, RequestError, Verified, Verify,
};
use meridian_types::{KeyspaceId, TableId, TableName, VnodeId};

use super::RepairAdmin;
use crate::cluster::check_residency;
use crate::env::{invalid, millis};
use crate::repair::{Compared, Differing, Part};

/// The time limit of one request in milliseconds, so that the client can show progress.
const LONGEST_MS: u64 = 1_000;

/// The number of differing rows after which a reply ends.
const MOST_DIFFERING: usize = 100;

/// The position of a verification: the finished vnodes, and a part of the next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Cursor {
    done: u32,
    after: Option<PullPosition>,
}

impl Cursor {
    fn from_bytes(mut bytes: Bytes) -> Option<Self> {
        let done = bytes.try_get_u32().ok()?;
        if bytes.is_empty() {
            return Some(Self { done, after: None });
        }
        let table = TableId(bytes.try_get_u32().ok()?);
        Some(Self { done, after: Some(PullPosition { table, at: bytes }) })
    }

    fn to_bytes(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_u32(self.done);
        if let Some(PullPosition { table, at }) = &self.after {
            bytes.put_u32(table.0);
            bytes.put_slice(at);
        }
        bytes.freeze()
    }
}

/// What is compared.
struct Scope {
    keyspace: KeyspaceId,
    table: Option<TableId>,
    vnodes: Vec<VnodeId>,
}

impl RepairAdmin {
    /// Verifies until the reply is full or the time is up. Any node can serve this; it need not be
    /// a replica.
    pub(crate) async fn verify(
        &self,
        context: &CallContext,
        verify: Verify,
    ) -> Result<Outcome, RequestError> {
        let scope = self.scope_of(&verify)?;
        let malformed = || invalid("cursor", "not a valid verification cursor");
        let cursor = verify.cursor.map(|cursor| Cursor::from_bytes(cursor).ok_or_else(malformed));
        let mut cursor = cursor.transpose()?.unwrap_or_default();
        let until = self.env.now().plus(LONGEST_MS.min(millis(context.timeout) / 2));
        let mut verified = Verified { vnodes: scope.vnodes.len() as u64, ..Verified::default() };
        while let Some(&vnode) = scope.vnodes.get(cursor.done as usize) {
            let Scope { keyspace, table, .. } = scope;
            let after = cursor.after.take();
            let part = Part { keyspace, vnode, table, after, mend: verify.mend };
            let compared = self.verifier.verify_part(&part).await;
            self.verifier.note_compared(&part, &compared);
            cursor.after = compared.next.clone();
            cursor.done += u32::from(cursor.after.is_none());
            self.add_compared(&mut verified, compared);
            if self.env.now() >= until || verified.differing.len() >= MOST_DIFFERING {
                break;
            }
        }
        verified.done = cursor.done.into();
        verified.next = (verified.done < verified.vnodes).then(|| cursor.to_bytes());
        Ok(Outcome::Verified(verified))
    }

    fn scope_of(&self, verify: &Verify) -> Result<Scope, RequestError> {
        let view = self.cluster.catalog();
        let name = &verify.keyspace;
        let known = view.keyspaces().find(|known| known.def.name == *name);
        let known = known
            .ok_or_else(|| invalid("keyspace", format!("keyspace `{name}` does not exist")))?;
        check_residency(&self.store.catalog(), known, self.cluster.dc_name_of(self.env.id()))?;
        let table = verify.table.as_ref().map(|table| {
            let name: TableName = format!("{name}.{table}")
                .parse()
                .map_err(|why: meridian_types::TableNameError| invalid("table", why))?;
            self.cluster.table(&name).map(|table| table.def.id)
        });
        let count = self.cluster.topology().vnode_count();
        if let Some(vnode) = verify.vnodes.iter().find(|vnode| !count.contains(**vnode)) {
            let why = format!("vnode {vnode} does not exist; the ring has {} vnodes", count.get());
            return Err(invalid("vnodes", why));
        }
        let vnodes = match verify.vnodes.is_empty() {
            true => (0..count.get()).map(VnodeId).collect(),
            false => verify.vnodes.clone(),
        };
        Ok(Scope { keyspace: known.def.id, table: table.transpose()?, vnodes })
    }

    fn add_compared(&self, verified: &mut Verified, compared: Compared) {
        verified.rows += compared.rows;
        verified.open += compared.open;
        let absent = compared.absent.into_iter();
        let absent: BTreeMap<String, String> =
            absent.map(|(node, why)| (self.cluster.name_of(node).to_owned(), why)).collect();
        verified.absent.extend(absent);
        let rows = compared.differing.into_iter().map(|row| self.differing_row(row));
        verified.differing.extend(rows);
    }

    fn differing_row(&self, row: Differing) -> DifferingRow {
        let catalog = self.store.catalog();
        let table = catalog.tables().find(|table| table.id == row.table);
        let table = table.map_or_else(|| row.table.to_string(), |table| table.name.to_string());
        let replica = |(node, version): &Held| ReplicaRow {
            node: self.cluster.name_of(*node).to_owned(),
            datacenter: self.cluster.dc_name_of(*node).to_owned(),
            values: Ok(self.resolver.visible_values(&version.row)),
            clock_digest: Some(version.clock.digest()),
        };
        let replicas = row.held.iter().map(replica).collect();
        DifferingRow { table, key: row.key, mended: row.mended, replicas }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_comes_back_and_others_are_refused() {
        let at = Bytes::from_static(b"a key");
        let after = Some(PullPosition { table: TableId(7), at });
        for cursor in
            [Cursor::default(), Cursor { done: 5, after: None }, Cursor { done: 1, after }]
        {
            assert_eq!(Cursor::from_bytes(cursor.to_bytes()), Some(cursor));
        }
        for bad in [&b""[..], b"abc", b"\0\0\0\x01ab"] {
            assert_eq!(Cursor::from_bytes(Bytes::from_static(bad)), None, "{bad:?}");
        }
    }
}
