//! What replicas say to each other while they compare what they store.

use bytes::Bytes;
use meridian_repair::message::{DigestPart, DigestedPart, PulledRow, RepairReply, RepairRequest};
use meridian_types::{KeyspaceId, Millis, TableId, VnodeId};

use super::WireFault;
use super::parts::{clock, required, row, size};
use crate::v1;

impl From<&DigestPart> for v1::DigestPart {
    fn from(part: &DigestPart) -> Self {
        Self {
            keyspace: part.keyspace.0,
            vnode: part.vnode.0,
            table: part.table.map(|table| table.0),
            cut: part.cut.0,
            after: part.after.as_ref().map(Into::into),
            until: part.until.as_ref().map(Into::into),
            listed: part.listed,
        }
    }
}

impl From<v1::DigestPart> for DigestPart {
    fn from(part: v1::DigestPart) -> Self {
        Self {
            keyspace: KeyspaceId(part.keyspace),
            vnode: VnodeId(part.vnode),
            table: part.table.map(TableId),
            cut: Millis(part.cut),
            after: part.after.map(Into::into),
            until: part.until.map(Into::into),
            listed: part.listed,
        }
    }
}

impl From<&DigestedPart> for v1::DigestedPart {
    fn from(part: &DigestedPart) -> Self {
        let one = |(table, key, digest): &(TableId, Bytes, u128)| v1::ListedRow {
            table: table.0,
            key: key.clone(),
            digest: Some((*digest).into()),
        };
        Self {
            digest: Some(part.digest.into()),
            rows: part.rows as u64,
            bytes: part.bytes as u64,
            until: part.until.as_ref().map(Into::into),
            list: part.list.iter().map(one).collect(),
        }
    }
}

impl TryFrom<v1::DigestedPart> for DigestedPart {
    type Error = WireFault;

    fn try_from(part: v1::DigestedPart) -> Result<Self, WireFault> {
        let one = |one: v1::ListedRow| {
            Ok((TableId(one.table), one.key, required(one.digest, "digest of a row")?))
        };
        let list: Result<_, WireFault> = part.list.into_iter().map(one).collect();
        Ok(Self {
            digest: required(part.digest, "digest of a part")?,
            rows: size(part.rows),
            bytes: size(part.bytes),
            until: part.until.map(Into::into),
            list: list?,
        })
    }
}

pub(super) fn inspect(
    keyspace: KeyspaceId,
    vnode: VnodeId,
    rows: &[(TableId, Bytes)],
) -> v1::InspectRows {
    let name = |(table, key): &(TableId, Bytes)| v1::RowName { table: table.0, key: key.clone() };
    v1::InspectRows { keyspace: keyspace.0, vnode: vnode.0, rows: rows.iter().map(name).collect() }
}

impl From<v1::InspectRows> for RepairRequest {
    fn from(inspect: v1::InspectRows) -> Self {
        Self::Inspect {
            keyspace: KeyspaceId(inspect.keyspace),
            vnode: VnodeId(inspect.vnode),
            rows: inspect.rows.into_iter().map(|row| (TableId(row.table), row.key)).collect(),
        }
    }
}

impl TryFrom<v1::PutBackRow> for RepairRequest {
    type Error = WireFault;

    fn try_from(back: v1::PutBackRow) -> Result<Self, WireFault> {
        let v1::PulledRow { table, key, row: whole, .. } =
            back.row.ok_or(WireFault::Missing("row to restore"))?;
        Ok(Self::PutBack {
            keyspace: KeyspaceId(back.keyspace),
            vnode: VnodeId(back.vnode),
            row: PulledRow { table: TableId(table), key, row: row(&whole)? },
            clock: clock(&back.clock)?,
        })
    }
}

impl TryFrom<v1::InspectedRows> for RepairReply {
    type Error = WireFault;

    fn try_from(inspected: v1::InspectedRows) -> Result<Self, WireFault> {
        let rows: Result<_, WireFault> = inspected.rows.iter().map(row).collect();
        Ok(Self::Inspected { clock: clock(&inspected.clock)?, rows: rows? })
    }
}
