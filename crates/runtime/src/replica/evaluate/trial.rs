//! Runs another replica's transaction without storing anything, to list the entries that it reads.
//!
//! Clocks cannot show that a replica has silently lost a row. The leading replica therefore checks
//! these entries against its own rows before it evaluates.

use std::sync::Arc;

use meridian_command::{KeyCommand, Program, Transaction};
use meridian_coordinator::leadership::ProbeReply;
use meridian_crdt::typed::Kind;
use meridian_crdt::{LiveEntry, Liveness, Row};
use meridian_evaluator::{Evaluation, Preparation, Stop};
use meridian_store::{SlotKey, SlotTransaction};
use meridian_types::TableId;

use super::{Attempt, Evaluator};
use crate::cluster::TableRef;

/// The most bytes of entries that one trial lists, which is about what one group can overwrite.
const MAX_BYTES: usize = 8 << 20;
/// The encoded size of an entry without its row's name, at most.
const ENTRY_BYTES: usize = 48;

/// The live entries that a trial has read so far.
#[derive(Debug, Default)]
pub(super) struct ReadEntries {
    entries: Vec<LiveEntry>,
    bytes: usize,
}

impl ReadEntries {
    pub(super) fn add(&mut self, slot: &SlotTransaction<'_>, row: (&SlotKey, &[u8], &Row)) {
        let listed = self.entries.len();
        // A row that cannot be read here proves nothing against the leader.
        if row.2.entries().is_empty() && row.2.summary().is_none()
            || self.bytes > MAX_BYTES
            || slot.list_live(row, &mut self.entries).is_err()
        {
            return;
        }
        let added = self.entries[listed..].iter().map(|entry| ENTRY_BYTES + entry.row.len());
        self.bytes += added.sum::<usize>();
    }
}

/// What the other replicas must try before `transaction` is evaluated; `None` for unconditional
/// puts, whose effect does not depend on the rows that they replace.
pub(crate) fn trial_of(
    table: &TableRef,
    transaction: &Transaction,
) -> Option<(TableId, Arc<Transaction>)> {
    let program = match &transaction.program {
        _ if !table.is_typed() => Program::Keys(Vec::new()),
        Program::Keys(commands) if commands.iter().all(is_blind_put) => return None,
        program => program.clone(),
    };
    let (name, keys) = (transaction.table.clone(), transaction.keys.clone());
    let mut trial = Transaction::new(name, keys, program, transaction.consistency);
    trial.read_only = transaction.read_only;
    Some((table.def.id, Arc::new(trial)))
}

fn is_blind_put(command: &KeyCommand) -> bool {
    matches!(command, KeyCommand::Value(it) if it.is_blind_put())
}

impl Evaluator {
    /// The entries that a transaction reads here, and the clock of that moment. A program that
    /// stops early still yields what it has read.
    pub(crate) fn try_out(&self, table: &TableRef, trial: &Transaction) -> Option<ProbeReply> {
        let (key, now) = (trial.keys.first()?, self.env.wall());
        if !table.is_typed() {
            let name = self.store.row_key(&table.def, key.clone());
            let read = self.store.read_outline(&name, &|it| it.newest(now).is_some()).ok()?.version;
            let liveness = Liveness::of(table.def.options.policy, key, now);
            let entries = LiveEntry::of(key, &read.row, &liveness).collect();
            return Some(ProbeReply { clock: read.clock, entries, promise: None });
        }
        let mut stop = None;
        let tried = self.with_snapshot(
            table,
            (self.store.vnode_of(key), trial.consistency),
            None,
            now,
            |snapshot| {
                snapshot.read_entries = Some(ReadEntries::default().into());
                let mut settings = self.settings((table, &trial.table), trial.consistency, now);
                settings.is_trial = true;
                stop = self
                    .interpreters
                    .run(&mut Evaluation::new(snapshot, settings), &trial.program)
                    .err();
                let entries = snapshot.read_entries.take().unwrap_or_default().into_inner().entries;
                Ok(Attempt::Done(ProbeReply {
                    clock: snapshot.slot.clock().clone(),
                    entries,
                    promise: None,
                }))
            },
        );
        // Without the index, every trial of a push or pop would start another scan of a long list.
        if let Some(Stop::Needs(needed)) = stop
            && let Preparation { key, kind: Kind::LIST, selection: Some(selection), .. } = *needed
        {
            self.replica.arrange_soon(&table.def, key, (Kind::LIST, selection));
        }
        if let Ok(Attempt::Done(reply)) = tried { Some(reply) } else { None }
    }
}
