//! Serves the verification requests of peers: digests, rows and restores.

use meridian_crdt::VnodeClock;
use meridian_repair::message::{
    DigestPart, DigestedPart, PullPosition, PulledRow, RepairReply, RepairRequest,
};
use meridian_store::{Digested, PagePosition, Verifying};
use meridian_types::RowKey;

use super::Verifier;
use crate::repair::PAGE_BYTES;

impl Verifier {
    /// Answers a verification request, and refuses any other.
    pub(crate) fn serve_verification(&self, request: RepairRequest) -> RepairReply {
        let unproven = || RepairReply::Refused("the replica is rebuilding".to_owned());
        match request {
            RepairRequest::Digest(part) if self.env.wall() > part.cut => {
                RepairReply::Refused("the replica's wall clock is too far ahead".to_owned())
            }
            RepairRequest::Digest(part) => match self.store.digest_part(&stored(part)) {
                Ok(done) => done.map_or_else(unproven, |done| RepairReply::Digested(told(done))),
                Err(error) => self.health.refuse_repair(&error),
            },
            RepairRequest::Inspect { keyspace, vnode, rows } => {
                match self.store.inspect(keyspace, vnode, &rows, PAGE_BYTES) {
                    Ok(Some((clock, rows))) => {
                        RepairReply::Inspected { clock: VnodeClock::clone(&clock), rows }
                    }
                    Ok(None) => unproven(),
                    Err(error) => self.health.refuse_repair(&error),
                }
            }
            RepairRequest::PutBack { keyspace, vnode, row, clock } => {
                let PulledRow { table, key, row: whole } = row;
                let row = RowKey { keyspace, table, vnode, key };
                match self.store.put_back(&row, &whole, &clock) {
                    Ok(done) => RepairReply::PutBack(done),
                    Err(error) => self.health.refuse_repair(&error),
                }
            }
            _ => RepairReply::Refused("not a verification request".to_owned()),
        }
    }
}

fn stored(part: DigestPart) -> Verifying {
    let position = |at: PullPosition| -> PagePosition { (at.table, at.at) };
    let DigestPart { keyspace, vnode, table, cut, after, until, listed } = part;
    let (after, until) = (after.map(position), until.map(position));
    Verifying { keyspace, vnode, table, cut, after, until, listed }
}

fn told(done: Digested) -> DigestedPart {
    let Digested { digest, rows, bytes, until, list } = done;
    let until = until.map(|(table, at)| PullPosition { table, at });
    DigestedPart { digest, rows, bytes, until, list }
}
