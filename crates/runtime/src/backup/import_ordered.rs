//! Writes timeline records as a command of the vnode's leader, because they depend on the types and
//! deadlines of the live keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_command::{Program, Transaction};
use meridian_crdt::typed::stream::{
    Entry, HEADER, Header, Section, StreamRow, place_restored, subkey_at,
};
use meridian_crdt::typed::{Kind, Part, Rebuild, Subkey, Timeline, bounded};
use meridian_crdt::{Delta, Dot, Row};
use meridian_service::{ListCommand, ListOperation, RequestError, TransactionOutcome};
use meridian_store::{SlotTransaction, SlotWrite};
use meridian_types::{ConsistencyLevel, DcId, Epoch, Millis, RowKey, RowName, VnodeId};
use meridian_wire::records::Record;

use super::import::{Import, Importer};
use super::import_local::timeline_of;
use super::import_timelines::joined;
use crate::cluster::TableRef;
use crate::env::millis;
use crate::read::{Lifetimes, RowError};
use crate::replica::{Attempt, Evaluated};
use crate::write::{Group, Led, Origin, Turn, Work, unreplicated};

/// Timeline records of one vnode, in a form that can wait for a vote.
struct Command {
    importer: Arc<Importer>,
    table: Arc<TableRef>,
    vnode: VnodeId,
    level: ConsistencyLevel,
    records: Vec<Record>,
}

impl Import<'_> {
    pub(super) async fn write_timelines(
        &self,
        vnode: VnodeId,
        records: &[Record],
    ) -> Result<(), RequestError> {
        let (Self { importer, table, budget, .. }, level) = (self, self.level);
        let keys = records.chunk_by(|a, b| a.key == b.key).map(|it| it[0].key.clone()).collect();
        // It only names the keys, which transactions across slots may hold.
        let transaction =
            Transaction::new(table.def.name.clone(), keys, Program::Keys(Vec::new()), level);
        let command = Arc::new(Command {
            importer: Arc::clone(importer),
            table: Arc::clone(table),
            vnode,
            level,
            records: records.to_vec(),
        });
        let work = || {
            let command = Arc::clone(&command);
            let propose = Box::new(move |_: &Transaction, epoch| command.evaluate(epoch, true));
            Work::Command { transaction: transaction.clone(), row: Some(propose), versions: None }
        };
        let store = |epoch, _| match importer.evaluator.holds().blocker(table, &transaction) {
            Some(release) => Ok(Attempt::Held(release)),
            None => command.evaluate(epoch, false).map(Attempt::Done),
        };
        let turn = Turn { transaction: Some(&transaction), ..Turn::new(table, vnode, level) };
        let Led { permit, evaluated, replication } =
            importer.leadership.lead(budget, &turn, work, store).await?;
        self.receipt.note_stored(records);
        let Evaluated { group: writes, commit, .. } = evaluated;
        if writes.is_empty() {
            return Ok(());
        }
        let group = Group { writes, write_id: None };
        importer.leadership.replicate(budget, &permit, &group, (commit, replication)).await
    }

    /// Raises the headers of streams to the entries among some timeline records. A backup reads a
    /// header first, and the stream may grow before its last page.
    pub(super) async fn cover_entries(&self, records: &[Record]) -> Result<(), RequestError> {
        for records in records.chunk_by(|one, other| one.key == other.key) {
            let (mut header, call) = (Header::default(), self.left());
            // A header must not create a stream that has expired.
            let latest = self.importer.env.wall().plus(millis(call.timeout));
            let lasting = records.iter().filter(|it| it.expires.is_none_or(|end| end > latest));
            for Entry { id, origin, .. } in lasting.filter_map(entry_of) {
                header.append(origin, id, Vec::new());
            }
            if header.appended.is_empty() {
                continue;
            }
            let restore = ListOperation::Restore { elements: vec![header.to_row()] };
            let command = ListCommand::new(records[0].key.clone(), restore);
            let transaction =
                Transaction::on_list(self.table.def.name.clone(), command, self.level);
            match self.importer.path.run_program(&call, transaction, Origin::CLIENT).await {
                Ok(_) | Err(RequestError::Mistyped(_)) => {}
                Err(error) => return Err(unreplicated(self.level, &error)),
            }
        }
        Ok(())
    }
}

impl Command {
    /// Mints the deltas. Unless they need a vote, it also stores them.
    fn evaluate(&self, epoch: Epoch, needs_vote: bool) -> Result<Evaluated, RequestError> {
        let (keyspace, table, vnode) = (self.table.def.keyspace, self.table.def.id, self.vnode);
        let now = self.importer.env.wall();
        let holders = Vec::from_iter(self.table.keyspace.placement.dcs());
        let done = self.importer.store.with_slot((table, vnode), Some(epoch), now, |slot| {
            let (mut next, mut writes) = (slot.first_dot()?, Vec::new());
            for elements in self.records.chunk_by(|one, other| one.key == other.key) {
                writes.extend(rebuild_key(slot, (elements, &mut next), &holders, now)?);
            }
            let row = |(key, delta)| (RowKey { keyspace, table, vnode, key }, delta);
            let group = match needs_vote {
                true => slot.propose(writes)?.into_iter().map(row).collect(),
                false => slot.commit(writes)?,
            };
            let (commit, clock) = (slot.last_commit(!needs_vote), Arc::clone(slot.clock()));
            let outcome = Ok(TransactionOutcome::default());
            Ok(Evaluated { outcome, group, commit, clock, retried: false })
        });
        let done = done.unwrap_or_else(|error| Err(RowError::Store(error)));
        done.map_err(|error| self.importer.request_error(&error, self.level))
    }
}

fn entry_of(record: &Record) -> Option<Entry> {
    let (subkey, timeline) = timeline_of(record)?;
    Entry::decode(&entry_row(&subkey, &timeline)?).ok()
}

/// The last stage of a stream's entry; `None` for any other element.
fn entry_row(subkey: &Subkey, timeline: &Timeline) -> Option<StreamRow> {
    let position = subkey.list_position().filter(|it| Section::of(it) == Some(Section::Entry))?;
    Some((position.clone(), timeline.stages.last()?.value.clone()))
}

/// Readers see the type with the lowest rank that a key has.
fn key_rank(subkey: &Subkey) -> (Option<Kind>, Option<[bool; 2]>) {
    let position = subkey.list_position();
    (subkey.kind(), position.map(|it| [!bounded::is_position(it), Section::of(it).is_none()]))
}

/// Refuses a record that would hide live data. One that the live data hides must pass: a backup
/// holds concurrent writes of other types after the visible one.
fn check_stays_shown<T: Ord>(live: T, saved: T) -> Result<(), RowError> {
    if saved < live { Err(RowError::OtherType) } else { Ok(()) }
}

/// The writes for some timeline records of one key. They take the dots from `next` on.
fn rebuild_key(
    slot: &mut SlotTransaction<'_>,
    (records, next): (&[Record], &mut Dot),
    holders: &[DcId],
    now: Millis,
) -> Result<Vec<SlotWrite>, RowError> {
    let name = &records[0].key;
    let (key, mut elements) = (slot.locate(name)?, Vec::new());
    let (head, clock) = (slot.row(&key, b"")?, slot.clock().clone());
    let lifetimes = Lifetimes::new(&head, now)?;
    let live = lifetimes.first_row(slot, &key, None)?;
    let (mut checked, mut placed) = (None, BTreeMap::<Bytes, Bytes>::new());
    let saved = Vec::from_iter(records.iter().filter_map(timeline_of));
    let is_stream = saved.iter().any(|(subkey, _)| Section::of_row(subkey).is_some());
    let header = if is_stream { slot.row(&key, &subkey_at(&HEADER))? } else { Row::default() };
    let versions = header.entries().iter().flat_map(|it| &it.value).flat_map(Header::decode);
    let origins = versions.fold(Header::default(), Header::join);
    for (mut subkey, mut timeline) in saved {
        if let Some((shown, _)) = &live {
            check_stays_shown(key_rank(shown), key_rank(&subkey))?;
        }
        // A field's first record has its lowest type.
        if live.as_ref().is_some_and(|(shown, _)| shown.field.is_some())
            && subkey.field.is_some()
            && std::mem::replace(&mut checked, subkey.field.clone()) != subkey.field
            && let Some((shown, _)) = lifetimes.first_row(slot, &key, subkey.field.as_ref())?
            && let (Part::Row(shown, _), Part::Row(saved, _)) = (&shown.part, &subkey.part)
        {
            check_stays_shown(shown, saved)?;
        }
        let field_head = match &subkey.field {
            Some(field) => slot.row(&key, &Subkey::head(Some(field.clone())).to_bytes())?,
            None => Row::default(),
        };
        if let Some(row) = entry_row(&subkey, &timeline) {
            let (position, _) = place_restored(&row, &origins, |at| {
                let (subkey, stored) =
                    (Subkey::of_list(at.clone()), slot.row(&key, &subkey_at(at))?);
                let live = lifetimes.of((&subkey, &stored), &field_head)?.pop();
                let live = live.and_then(|it| entry_row(&subkey, &it)).map(|row| row.1);
                Ok::<_, RowError>(live.or_else(|| placed.get(at).cloned()))
            })?;
            placed.insert(position.clone(), row.1);
            subkey = Subkey::of_list(position);
        }
        let row = slot.row(&key, &subkey.to_bytes())?;
        // A string's deadline belongs to its value.
        if let Some((_, live)) = live.as_ref().filter(|_| subkey.kind() != Some(Kind::Value)) {
            let mut replaced = lifetimes.of((&subkey, &row), &field_head)?;
            // The other versions of a register stay beside the saved one.
            if matches!(subkey.part, Part::Row(Kind::MvRegister, _)) {
                replaced.retain(|it| it.stages[0].value == timeline.stages[0].value);
            }
            timeline = joined(timeline, live.key_deadline, &replaced, now);
        }
        elements.push((row, field_head, subkey, timeline));
    }
    // A rule lists its elements by dot, and consecutive dots are stored as one range.
    elements.sort_by_key(|(.., timeline)| timeline.end());
    let mut mint = || {
        let following = Dot::new(next.actor, next.counter.saturating_add(1));
        (std::mem::replace(next, following), slot.next_stamp())
    };
    let mut rebuild = Rebuild::new(head, &clock, now, &mut mint)?;
    rebuild.take_header(&header)?;
    for (row, field_head, subkey, timeline) in &elements {
        match subkey.is_bounded() {
            true => rebuild.add_counter(row, timeline, holders)?,
            false => rebuild.add((subkey, row), field_head, timeline)?,
        }
    }
    let write = |(subkey, delta): (Subkey, Delta)| {
        let name = RowName::join(name, &subkey.to_bytes());
        SlotWrite { key: key.clone(), name, delta, stored: None }
    };
    Ok(rebuild.finish().into_iter().map(write).collect())
}
