//! The receipts that move with a vnode.

use meridian_repair::message::{AskReceipts, PulledReceipts};
use meridian_types::{KeyspaceId, Millis, VnodeId};
use xxhash_rust::xxh3::xxh3_64;

use super::WireFault;
use crate::v1;

impl From<&AskReceipts> for v1::AskReceipts {
    fn from(ask: &AskReceipts) -> Self {
        Self {
            keyspace: ask.keyspace.0,
            vnodes: ask.vnodes.iter().map(|vnode| vnode.0).collect(),
            after: ask.after.clone(),
            digest: ask.digest,
        }
    }
}

impl From<v1::AskReceipts> for AskReceipts {
    fn from(ask: v1::AskReceipts) -> Self {
        Self {
            keyspace: KeyspaceId(ask.keyspace),
            vnodes: ask.vnodes.into_iter().map(VnodeId).collect(),
            after: ask.after,
            digest: ask.digest,
        }
    }
}

impl From<&PulledReceipts> for v1::PulledReceipts {
    fn from(page: &PulledReceipts) -> Self {
        Self {
            receipts: page.receipts.clone(),
            next: page.next.clone(),
            lost_at: page.lost_at.0,
            checksum: xxh3_64(&page.receipts),
        }
    }
}

impl TryFrom<v1::PulledReceipts> for PulledReceipts {
    type Error = WireFault;

    fn try_from(page: v1::PulledReceipts) -> Result<Self, WireFault> {
        if page.checksum != xxh3_64(&page.receipts) {
            let why = "its checksum does not match; none of them was stored".to_owned();
            return Err(WireFault::Invalid { field: "page of receipts", why });
        }
        Ok(Self { receipts: page.receipts, next: page.next, lost_at: Millis(page.lost_at) })
    }
}
