//! Writes one row of a typed key in a slot transaction. Unlike the evaluator, it does not check the
//! key's type, so it can also produce the states that concurrent writers leave.

use bytes::Bytes;
use meridian_crdt::typed::{Head, Mask, Operation, Refused, Seen, Subkey};
use meridian_crdt::{Delta, DotSet, Entry};
use meridian_store::{SlotWrite, Store};
use meridian_types::{Millis, RowName, TableDef};

/// A key on one replica at one time.
pub(crate) struct TypedKey<'a> {
    pub(crate) store: &'a Store,
    pub(crate) table: &'a TableDef,
    pub(crate) name: &'a [u8],
    pub(crate) now: Millis,
}

/// A TTL as early 0.1.0 stored it, which the store must still honour.
fn whole_key_deadline(seen: &Seen<'_>, at: Millis) -> Delta {
    let value = Some(Head { cleared: seen.masks[0].dots().clone(), expires: Some(at) }.to_bytes());
    let entry = Entry { dot: seen.dot, stamp: seen.stamp, expires: None, value };
    Delta { entry, context: seen.row.reader_context(seen.clock) }
}

impl TypedKey<'_> {
    /// Stores the delta of an operation on the key or one of its fields, unless it changes nothing.
    pub(crate) fn write(
        &self,
        field: Option<Bytes>,
        operation: &Operation,
    ) -> Result<Option<Delta>, Refused> {
        let Self { store, table, name, now } = *self;
        let written = store.with_slot((table.id, store.vnode_of(name)), None, now, |slot| {
            let (key, subkey) = (slot.locate(name).unwrap(), operation.subkey(field));
            let row_of = |subkey: &Subkey| slot.row(&key, &subkey.to_bytes()).unwrap();
            let head_of = |field| Head::of(row_of(&Subkey::head(field)).entries()).unwrap();
            let (row, head) = (row_of(&subkey), head_of(None));
            let spared = &match operation {
                Operation::Clear if subkey.field.is_none() && head.has_ended(now) => {
                    slot.written_after_expiry(&key, &row).unwrap()
                }
                _ => DotSet::default(),
            };
            let heads = [head].into_iter().chain(subkey.field.clone().map(|it| head_of(Some(it))));
            let masks = Vec::from_iter(heads.map(|it| Mask::from(it.cleared)));
            let masks = &Vec::from_iter(&masks);
            let (dot, stamp) = (slot.first_dot().unwrap(), slot.next_stamp());
            let seen = Seen { row: &row, masks, clock: slot.clock(), dot, stamp, spared };
            let delta = match operation {
                Operation::Expire(Some(at)) => Some(whole_key_deadline(&seen, *at)),
                _ => operation.delta(&seen)?,
            };
            let Some(delta) = delta else { return Ok(None) };
            let name = RowName::join(name, &subkey.to_bytes());
            let group = slot.commit(vec![SlotWrite { key, name, delta, stored: Some(row) }]);
            Ok(group.unwrap().pop().map(|(_, delta)| delta))
        });
        written.unwrap()
    }
}
