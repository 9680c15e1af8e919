//! Moves the Paxos state of vnodes to their children.

use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use meridian_types::{SplitVnode, TableId, VnodeId};

use super::{KeptVotes, RegisterError, Registers, SEAT, VnodeRegisters};
use crate::metadata::MetadataError;

/// The length of a seat's name, with which the names of its vnode's votes begin.
const SEAT_NAME_BYTES: usize = 10;

/// The size of the records that are moved between two syncs.
const PAGE_BYTES: usize = 4 << 20;

/// A record of an earlier ring.
struct OldRecord {
    name: Vec<u8>,
    value: Bytes,
    of: VnodeRegisters,
    splits: u8,
}

impl Registers {
    /// Returns the handle for the ring after `splits` splits, and disables this one. Every child of
    /// a vnode inherits its seats; `place` lists the children that inherit a register's votes.
    ///
    /// Each ring has its own names, so a call that is interrupted can be repeated.
    ///
    /// # Errors
    /// The database failed. This handle is disabled regardless.
    pub fn split(
        &self,
        splits: u8,
        place: impl Fn(SplitVnode, &KeptVotes) -> Vec<VnodeId>,
    ) -> Result<Self, RegisterError> {
        self.replaced.store(true, Ordering::SeqCst);
        // A change that has not seen the flag holds one of these locks.
        self.vnodes.iter().for_each(|lock| drop(lock.write()));
        self.records.iter().for_each(|lock| drop(lock.lock()));
        let next = Self { splits, ..Self::open(Arc::clone(&self.trees), self.life)? };
        let mut after = vec![SEAT];
        loop {
            let page = next.old_records(&after)?;
            let Some(last) = page.last() else { return Ok(next) };
            after.clone_from(&last.name);
            page.iter().try_for_each(|record| next.inherit(record, &place))?;
            next.flush()?;
            for record in &page {
                next.tree.remove(&record.name)?;
            }
            next.flush()?;
        }
    }

    pub(super) fn check_current(&self) -> Result<(), MetadataError> {
        if !self.replaced.load(Ordering::SeqCst) {
            return Ok(());
        }
        let cause = "the vnodes were split".to_owned();
        Err(MetadataError::Stopped { dir: PathBuf::from("registers"), cause })
    }

    fn old_records(&self, after: &[u8]) -> Result<Vec<OldRecord>, MetadataError> {
        let (mut page, mut bytes) = (Vec::new(), 0);
        self.tree.visit(Bound::Excluded(after), &mut |name, value| {
            let Some((of, splits)) = VnodeRegisters::of_name(name) else { return false };
            if splits < self.splits {
                bytes += name.len() + value.len();
                let (name, value) = (name.to_vec(), Bytes::copy_from_slice(value));
                page.push(OldRecord { name, value, of, splits });
            }
            bytes < PAGE_BYTES
        })?;
        Ok(page)
    }

    fn inherit(
        &self,
        OldRecord { name, value, of, splits }: &OldRecord,
        place: impl Fn(SplitVnode, &KeptVotes) -> Vec<VnodeId>,
    ) -> Result<(), MetadataError> {
        let (parent, register) =
            (SplitVnode { vnode: of.vnode, splits: *splits }, &name[SEAT_NAME_BYTES..]);
        let children = match register.split_first_chunk() {
            None => parent.in_ring(self.splits).collect(),
            Some((table, key)) => {
                let (table, key) = (TableId(u32::from_be_bytes(*table)), key.to_vec().into());
                place(parent, &KeptVotes { table, key, votes: value.clone() })
            }
        };
        for vnode in children {
            let child = VnodeRegisters { vnode, ..*of }.name(name[0], self.splits);
            self.tree.insert(&[&child[..], register].concat(), value)?;
        }
        Ok(())
    }
}
