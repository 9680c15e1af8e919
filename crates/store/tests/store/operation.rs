//! Runs one operation on a typed key without the evaluator, and so without type checks.

use meridian_crdt::Delta;
use meridian_crdt::typed::{Head, Mask, Operation, Seen};
use meridian_store::{SlotWrite, Store};
use meridian_types::{Millis, RowName, TableDef};

/// Returns the stored delta, if the operation changed anything.
pub(crate) fn operate(
    store: &Store,
    table: &TableDef,
    key: &str,
    operation: &Operation,
    now: Millis,
) -> Option<Delta> {
    let (key, subkey) = (key.as_bytes(), operation.subkey(None).to_bytes());
    let done = store.with_slot((table.id, store.vnode_of(key)), None, now, |slot| {
        let (name, key) = (RowName::join(key, &subkey), slot.locate(key).unwrap());
        let (head, row) = (slot.row(&key, b"").unwrap(), slot.row(&key, &subkey).unwrap());
        let masks = &[&Mask::from(Head::of(head.entries()).unwrap().cleared)];
        let spared = &slot.written_after_expiry(&key, &head).unwrap();
        let (dot, stamp) = (slot.first_dot().unwrap(), slot.next_stamp());
        let seen = Seen { row: &row, masks, clock: slot.clock(), dot, stamp, spared };
        let delta = operation.delta(&seen).unwrap()?;
        slot.commit(vec![SlotWrite { key, name, delta, stored: Some(row) }]).unwrap().pop()
    });
    done.unwrap().map(|(_, delta)| delta)
}
