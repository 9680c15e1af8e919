//! The acceptor's part of the catalog register.

use bytes::Bytes;
use meridian_register::{Encoded, KeyReply, KeyRequest, KeyState, Seat, Votes, stored};
use meridian_store::{RegisterError, Registers};
use meridian_types::{Catalog, Epoch, KeyspaceId, RowKey, TableId, VnodeId};
use meridian_wire::replica::decode_catalog;

use super::Acceptor;

/// The register's address. No client can write the empty key.
pub(crate) const CATALOG_ROW: RowKey =
    RowKey { keyspace: KeyspaceId(0), table: TableId(0), vnode: VnodeId(0), key: Bytes::new() };

/// The name under which an acceptor stores its votes.
const RECORD: &str = "catalog";

pub(crate) const CATALOG_EPOCH: Epoch = Epoch(1);

/// Answers a proposer. Blocks until the vote is durable.
pub(super) fn vote_on_catalog(
    registers: &Registers,
    request: KeyRequest,
) -> Result<KeyReply, RegisterError> {
    let seat = Seat::stored(CATALOG_EPOCH, false);
    registers
        .answer_for_chain(RECORD, |votes| stored::answer_in_seat(seat, votes.as_ref(), request))
}

impl Acceptor {
    /// The catalog that this node last voted for. Reads the disk.
    pub(crate) fn last_vote(&self) -> Option<Catalog> {
        let votes = self.registers.answer_for_chain(RECORD, |stored| {
            Ok((None, stored.as_ref().map(Votes::<KeyState>::from_bytes).transpose()?))
        });
        decode_catalog(votes.ok()??.vote?.value.value?).ok()
    }
}
