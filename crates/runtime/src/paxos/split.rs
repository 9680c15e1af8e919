//! Decides which children of a vnode inherit each of its registers.

use std::collections::BTreeSet;

use meridian_register::{Encoded, KeyState, Votes};
use meridian_store::{KeptVotes, RegisterError, Registers, Store};
use meridian_types::{ConflictPolicy, SplitVnode, TableId, VnodeId};

use super::decision::is_separate;
use super::key::OF_THE_VNODE;

/// Brings the Paxos state to the store's ring, and returns the handle for that ring. Waits for the
/// disk.
pub(crate) fn split_registers(
    registers: &Registers,
    store: &Store,
) -> Result<Registers, RegisterError> {
    let marked = registers.table_marks()?.into_iter().map(|(table, _)| table).collect();
    registers.split(store.splits(), |parent, kept| heirs(store, &marked, parent, kept))
}

fn heirs(
    store: &Store,
    marked: &BTreeSet<TableId>,
    parent: SplitVnode,
    kept: &KeptVotes,
) -> Vec<VnodeId> {
    if kept.table == OF_THE_VNODE {
        return parent.in_ring(store.splits()).collect();
    }
    let is_child = |&vnode: &VnodeId| parent.overlaps(SplitVnode { vnode, splits: store.splits() });
    let of_key = Some(store.vnode_of(&kept.key)).filter(is_child);
    // A separate value of a typed table has a second register; see `SerialOps::separate_target`.
    let table = store.table(kept.table).filter(|it| it.options.policy == ConflictPolicy::Typed);
    let of_separate = table.map(|table| store.row_key(&table, kept.key.clone()).vnode);
    let (Some(of_key), Some(of_separate)) = (of_key, of_separate.filter(is_child)) else {
        return of_key.or(of_separate.filter(is_child)).into_iter().collect();
    };
    // The parent had one register for both.
    let votes = Votes::<KeyState>::from_bytes(&kept.votes).ok();
    match votes.and_then(|votes| votes.vote).is_some_and(|vote| is_separate(&vote.value)) {
        true => vec![of_separate],
        false if marked.contains(&kept.table) => vec![of_key, of_separate],
        false => vec![of_key],
    }
}
