//! Foresees the rows that a command will read, so that they can be loaded together.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_command::{Action, KeyCommand, Program, Transaction};
use meridian_crdt::typed::items::Position;
use meridian_crdt::typed::{Kind, Operation, Part, Subkey};
use meridian_service::{KeyPart, ReadKey};
use meridian_store::WantedRow;
use meridian_types::{ConflictPolicy, TableId};
use smallvec::SmallVec;

use super::Evaluator;
use super::footprint::keys_of;
use crate::cluster::TableRef;

/// Most commands have one key, and name at most one element.
pub(crate) type WantedRows = SmallVec<WantedRow, 2>;

impl Evaluator {
    /// As [`wanted_by`], with what a listener's commands name. A script reveals only its keys.
    pub(crate) fn foresee(&self, table: &TableRef, transaction: &Transaction) -> WantedRows {
        let (id, mut rows) = (table.def.id, wanted_by(table, transaction));
        let inputs = match &transaction.program {
            Program::Commands(input) => std::slice::from_ref(input),
            Program::Merged(inputs) => inputs.as_slice(),
            _ => return rows,
        };
        if table.is_typed() {
            let commands = self.interpreters.foresee(&transaction.table, inputs);
            // Listeners sort their keys. In any other order, a key is merely looked up twice.
            let is_undeclared = |key: &&Bytes| transaction.keys.binary_search(key).is_err();
            let keys: BTreeSet<_> =
                commands.iter().filter_map(KeyCommand::key).filter(is_undeclared).collect();
            let deletes = may_delete(transaction);
            rows.extend(keys.into_iter().map(|key| start_of(id, key, deletes)));
            add_elements(&mut rows, id, &commands);
        }
        rows
    }
}

/// The keys of a transaction, and the elements or items that its commands name.
pub(crate) fn wanted_by(table: &TableRef, transaction: &Transaction) -> WantedRows {
    let id = table.def.id;
    if let Some(policy) = table.item_policy {
        return wanted_items((id, policy), transaction);
    }
    let deletes = may_delete(transaction);
    let is_addition = |command: &KeyCommand| matches!(command, KeyCommand::Value(it) if it.context.is_none() && it.value().is_some());
    let only_adds = table.def.options.merge.is_some()
        && matches!(&transaction.program, Program::Keys(commands) if commands.iter().all(is_addition));
    let start = |key| start_of(id, key, deletes).or_outline(only_adds);
    let mut rows: WantedRows = keys_of(transaction).map(start).collect();
    if let (Program::Keys(commands), true) = (&transaction.program, table.is_typed()) {
        add_elements(&mut rows, id, commands);
    }
    rows
}

/// A delete also looks for rows beside a key's string.
fn start_of(table: TableId, key: &Bytes, may_delete: bool) -> WantedRow {
    match may_delete {
        true => WantedRow::scanned(table, key.clone(), Bytes::new()),
        false => WantedRow::key(table, key.clone()),
    }
}

fn add_elements(rows: &mut WantedRows, table: TableId, commands: &[KeyCommand]) {
    for command in commands {
        match command {
            KeyCommand::Read(read) => rows.extend(members(table, read)),
            KeyCommand::Change(change) => {
                let subkeys = change.steps.iter().map(|it| it.operation.subkey(it.field.clone()));
                rows.extend(subkeys.filter_map(|subkey| element(table, &change.key, &subkey)));
            }
            _ => {}
        }
    }
    // A pipeline often repeats a command on a hot key.
    rows.dedup();
}

/// Whether a transaction may delete a whole key.
fn may_delete(transaction: &Transaction) -> bool {
    let deletes = |command: &KeyCommand| match command {
        KeyCommand::Value(it) => matches!(it.action, Action::Delete { .. } | Action::Touch(_)),
        KeyCommand::Change(change) => {
            change.replaces
                || change.steps.iter().any(|step| {
                    step.field.is_none()
                        && matches!(step.operation, Operation::Clear | Operation::Delete)
                })
        }
        other => other.writes(),
    };
    match &transaction.program {
        _ if transaction.read_only => false,
        Program::Keys(commands) => commands.iter().any(deletes),
        _ => true,
    }
}

/// As [`wanted_by`], for the read of a typed key.
pub(crate) fn wanted_by_read(table: TableId, read: &ReadKey) -> Vec<WantedRow> {
    [WantedRow::key(table, read.key.clone())].into_iter().chain(members(table, read)).collect()
}

fn members(table: TableId, read: &ReadKey) -> impl Iterator<Item = WantedRow> {
    let (kind, names) = match &read.part {
        KeyPart::Members(kind, names) => (*kind, &names[..]),
        _ => (Kind::Value, &[][..]),
    };
    names.iter().cloned().filter_map(move |name| {
        let subkey = match kind {
            Kind::Map => Subkey { field: Some(name), part: Part::Row(Kind::Value, Bytes::new()) },
            _ => Subkey { field: read.field.clone(), part: Part::Row(kind, name) },
        };
        element(table, &read.key, &subkey)
    })
}

/// `None` for the rows at the start of a key, which are loaded with it.
fn element(table: TableId, key: &Bytes, subkey: &Subkey) -> Option<WantedRow> {
    let is_named =
        subkey.field.is_some() || matches!(&subkey.part, Part::Row(_, name) if !name.is_empty());
    is_named.then(|| WantedRow::named(table, key.clone(), subkey.to_bytes().into()))
}

/// Each partition's range tombstones, and the items that are named. A range is read in order anyway.
fn wanted_items(
    (table, policy): (TableId, ConflictPolicy),
    transaction: &Transaction,
) -> WantedRows {
    let deleted = |key: &Bytes| WantedRow::named(table, key.clone(), Position::Deleted.encoded());
    let item = |sort_key: &[u8]| Position::Item(policy, sort_key).encoded();
    let mut rows: WantedRows = keys_of(transaction).map(deleted).collect();
    if let Program::ReadItems(read) = &transaction.program {
        let scanned = |it: &Bytes| WantedRow::scanned(table, read.partition.clone(), item(it));
        let named = |it: &Bytes| WantedRow::named(table, read.partition.clone(), item(it));
        match read.function {
            Some(_) => rows.extend(read.named().map(|it| named(it).or_outline(true))),
            None => rows.extend(read.sort_keys.iter().map(scanned)),
        }
    }
    rows.extend(transaction.program.written_items().into_iter().map(|(key, write)| {
        let is_blind = write.context.is_none() && write.if_version.is_none();
        let row = WantedRow::named(table, key.clone(), item(&write.sort_key));
        row.or_outline(is_blind && write.value().is_some())
    }));
    rows
}
