//! Counts the updates that read-modify-write lost.

use std::collections::BTreeMap;

use meridian_types::TableId;

use crate::history::{History, Object, Op, Reply};

/// The acknowledged updates of one table whose keys were read at the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Updates {
    /// How many there were.
    pub acknowledged: u64,
    /// How many of them no final read shows.
    pub lost: u64,
}

/// The updates of each table that has any.
#[must_use]
pub fn updates(history: &History) -> BTreeMap<TableId, Updates> {
    let mut shown: BTreeMap<Object, i64> = BTreeMap::new();
    for call in history.calls.iter().filter(|call| call.is_final) {
        if let Ok([Reply::Elements(all)]) = call.result.as_deref() {
            *shown.entry(call.object).or_default() |= all.first().map_or(0, |(_, bits)| *bits);
        }
    }
    let mut tables: BTreeMap<TableId, Updates> = BTreeMap::new();
    for call in history.calls.iter().filter(|call| call.result.is_ok()) {
        let op = call.commands.first().map(|command| command.op);
        if let (Some(Op::Update(bit)), Some(shown)) = (op, shown.get(&call.object)) {
            let table = tables.entry(call.object.table).or_default();
            table.acknowledged += 1;
            table.lost += u64::from(shown & bit == 0);
        }
    }
    tables
}
