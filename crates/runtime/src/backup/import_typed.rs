//! Rebuilds typed keys from their records, with commands that have no effect when repeated.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_command::{KeyCommand, Program, Transaction};
use meridian_crdt::typed::stream::Section;
use meridian_crdt::typed::{Element, Kind, Operation, Part, Registers, Subkey, bounded, items};
use meridian_service::{
    Change, Condition, Expiry, ListCommand, ListOperation, Only, Outcome, RequestError, Results,
    Shows, Step,
};
use meridian_types::{ConsistencyLevel, KeyError, Limits, VnodeId};
use meridian_wire::records::Record;

use super::import::{Import, run_all};
use super::import_items::sort_key_of;
use super::import_local::has_timeline;
use crate::net::operation_failed;
use crate::write::Origin;

/// The maximum number of records in one transaction, which holds its vnode's lock.
const GROUP_RECORDS: usize = 256;

/// A transaction ends with the record that brings it to this size.
pub(super) const GROUP_BYTES: usize = 256 << 10;

/// How a record is written.
enum Write {
    /// An idempotent step.
    Step(Step),
    /// One of the concurrent values of a multi-value register.
    Version { field: Option<Bytes> },
    /// An element of a list, at this position.
    Listed(Bytes),
    /// A grow-only counter.
    Total { field: Option<Bytes>, total: u64 },
}

/// `None` if the record is not valid on a typed table.
fn write_of(Record { subkey, value, .. }: &Record) -> Option<Write> {
    let Subkey { field, part: Part::Row(kind, member) } = Subkey::from_bytes(subkey).ok()? else {
        return None;
    };
    let operation = match kind {
        Kind::Value => Operation::Set(value.clone()),
        Kind::LIST if items::Position::of(&member).is_some() => return None,
        Kind::LIST if bounded::is_position(&member) && bounded::Counter::decode(value).is_err() => {
            return None;
        }
        Kind::LIST if !member.is_empty() => return Some(Write::Listed(member)),
        Kind::MvRegister => return Some(Write::Version { field }),
        Kind::Flag => Operation::Switch(true),
        Kind::GCounter => return Some(Write::Total { field, total: parse_total(value)? }),
        Kind::Set => Operation::Insert(member),
        Kind::GSet => Operation::InsertForGood(member),
        Kind::SortedSet => Operation::Score(member, f64::from_be_bytes(value[..].try_into().ok()?)),
        Kind::HyperLogLog => {
            Operation::Absorb(*member.first()?, Box::new(Registers::from_bytes(value).ok()?))
        }
        Kind::Map => return None,
    };
    Some(Write::Step(Step { field, operation, only: Only::Always }))
}

/// `Set` replaces a map field of any type. Deleting the field's value if it has none changes nothing,
/// but fails on another type.
fn field_check(step: &Step) -> Option<Step> {
    let field = step.field.clone().filter(|_| matches!(step.operation, Operation::Set(_)))?;
    Some(Step { only: Only::Absent, ..Step::of_field(field, Operation::Delete) })
}

fn parse_total(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Refuses an element whose key, field and member are too long together.
pub(super) fn check_name(record: &Record) -> Result<(), KeyError> {
    let subkey = record.subkey.slice(usize::from(has_timeline(record))..);
    let Ok(Subkey { field, part }) = Subkey::from_bytes(&subkey) else { return Ok(()) };
    let member = match part {
        Part::Row(Kind::Set | Kind::GSet | Kind::SortedSet, member) => member.len(),
        _ => sort_key_of(record).map_or(0, |sort_key| sort_key.len()),
    };
    let bytes = record.key.len() + field.map_or(0, |field| field.len()) + member;
    let limit = Limits::DEFAULT.key_bytes;
    if bytes > limit { Err(KeyError::KeyTooLarge { bytes, limit }) } else { Ok(()) }
}

pub(super) fn check_typed(record: &Record) -> bool {
    write_of(record).is_some()
}

pub(super) fn is_version(record: &Record) -> bool {
    matches!(write_of(record), Some(Write::Version { .. }))
}

/// The steps of one transaction, each key's with its records.
#[derive(Default)]
struct Group<'a> {
    keys: Vec<(Vec<&'a Record>, Vec<Step>)>,
    records: usize,
    bytes: usize,
}

impl<'a> Group<'a> {
    fn add(&mut self, record: &'a Record, step: Step) {
        self.records += 1;
        self.bytes += record.key.len() + step.bytes();
        match self.keys.last_mut() {
            Some((records, steps)) if records[0].key == record.key => {
                records.push(record);
                steps.push(step);
            }
            _ => self.keys.push((vec![record], vec![step])),
        }
    }
}

/// Consecutive elements of one list, which one transaction writes.
struct ListPiece<'a> {
    records: Vec<&'a Record>,
    elements: Vec<(Bytes, Bytes)>,
    bytes: usize,
}

impl<'a> ListPiece<'a> {
    /// A stream's consumer groups would deliver all entries that are restored after them.
    fn must_precede(&self, next: &Self) -> bool {
        self.records[0].key == next.records[0].key && Section::of(&next.elements[0].0).is_some()
    }

    fn add(pieces: &mut Vec<Self>, record: &'a Record, position: Bytes, most: usize) {
        let bytes = record.key.len() + position.len() + record.value.len();
        let element = (position, record.value.clone());
        let has_room = |it: &&mut Self| it.elements.len() < most && it.bytes < GROUP_BYTES;
        match pieces.last_mut().filter(|it| it.records[0].key == record.key).filter(has_room) {
            Some(piece) => {
                piece.records.push(record);
                piece.elements.push(element);
                piece.bytes += bytes;
            }
            None => pieces.push(Self { records: vec![record], elements: vec![element], bytes }),
        }
    }
}

impl Import<'_> {
    /// Returns the register values that must still be added as siblings. Timelines are left out.
    pub(super) async fn write_typed(
        &self,
        records: &[Record],
    ) -> Result<Vec<Record>, RequestError> {
        let mut groups: BTreeMap<VnodeId, Vec<Group<'_>>> = BTreeMap::new();
        let (mut versions, mut totals, most) = (Vec::new(), Vec::new(), self.max_steps());
        let mut lists: Vec<ListPiece<'_>> = Vec::new();
        for record in records {
            match write_of(record) {
                Some(Write::Listed(position)) => ListPiece::add(&mut lists, record, position, most),
                Some(Write::Step(step)) => {
                    let groups =
                        groups.entry(self.importer.store.vnode_of(&record.key)).or_default();
                    if groups.last().is_none_or(|it| it.records >= most || it.bytes >= GROUP_BYTES)
                    {
                        groups.push(Group::default());
                    }
                    let last = groups.len() - 1;
                    groups[last].add(record, step);
                }
                Some(Write::Version { field }) => versions.push(self.assign(record, field)),
                Some(Write::Total { field, total }) => totals.push(self.grow(record, field, total)),
                None => {}
            }
        }
        let groups: Vec<_> = groups.into_values().flatten().map(|it| self.commit(it)).collect();
        let groups = run_all(groups).await?;
        let lists: Vec<_> =
            lists.chunk_by(ListPiece::must_precede).map(|it| self.restore_list(it)).collect();
        let lists = run_all(lists).await?;
        let (totals, versions) = (run_all(totals).await?, run_all(versions).await?);
        Ok(groups.and(lists).and(totals).and(versions)?.concat())
    }

    /// Leaves room for the step that sets the deadline.
    pub(super) fn max_steps(&self) -> usize {
        self.importer.env.options().limits.batch_keys.saturating_sub(1).clamp(1, GROUP_RECORDS)
    }

    async fn commit(&self, group: Group<'_>) -> Result<(), RequestError> {
        let result = self.commit_keys(&group.keys).await;
        if group.keys.len() == 1 || !matches!(result, Err(RequestError::Mistyped(_))) {
            return result;
        }
        let singly: Vec<_> = group.keys.chunks(1).map(|key| self.commit_keys(key)).collect();
        Ok(run_all(singly).await?.map(drop)?)
    }

    async fn commit_keys(&self, keys: &[(Vec<&Record>, Vec<Step>)]) -> Result<(), RequestError> {
        let (mut names, mut changes, mut all) = (Vec::new(), Vec::new(), Vec::new());
        for (records, steps) in keys {
            names.push(records[0].key.clone());
            changes.extend(self.changes(records[0], steps.clone(), Shows::Nothing));
            all.extend(records);
        }
        let (table, program) = (self.table.def.name.clone(), Program::Keys(changes));
        self.write_once(&all, Transaction::new(table, names, program, self.level)).await
    }

    pub(super) async fn write_once(
        &self,
        records: &[&Record],
        mut transaction: Transaction,
    ) -> Result<(), RequestError> {
        transaction.write_id = Some(self.receipt.write_id(records));
        self.importer.path.run_program(&self.left(), transaction, Origin::CLIENT).await?;
        self.receipt.note(records.iter().copied());
        Ok(())
    }

    /// Writes pieces in their order.
    async fn restore_list(&self, pieces: &[ListPiece<'_>]) -> Result<(), RequestError> {
        for ListPiece { records, elements, .. } in pieces {
            let restore = ListOperation::Restore { elements: elements.clone() };
            let mut command = ListCommand::new(records[0].key.clone(), restore);
            command.expiry = records[0].expires.map_or(Expiry::Never, Expiry::At);
            let transaction =
                Transaction::on_list(self.table.def.name.clone(), command, self.level);
            self.write_once(records, transaction).await?;
        }
        Ok(())
    }

    /// Assigns a register's value if it has none, because an assignment replaces all others.
    /// Returns the record if the register has only other values.
    async fn assign(
        &self,
        record: &Record,
        field: Option<Bytes>,
    ) -> Result<Vec<Record>, RequestError> {
        let step =
            Step { field, operation: Operation::Assign(record.value.clone()), only: Only::Absent };
        Ok(match self.apply(record, vec![step], self.level).await? {
            Some(Element::Versions(all)) if !all.contains(&record.value) => vec![record.clone()],
            _ => {
                self.receipt.note([record]);
                Vec::new()
            }
        })
    }

    /// Raises a counter to `total`. Each increment is conditional on the value before it.
    async fn grow(
        &self,
        record: &Record,
        field: Option<Bytes>,
        total: u64,
    ) -> Result<(), RequestError> {
        // The increments of an interrupted attempt may exist on only one replica.
        let level = if self.is_repeat { ConsistencyLevel::All } else { self.level };
        let mut current: Option<u64> = None;
        loop {
            let mut steps = Vec::new();
            while steps.len() < self.max_steps() && current.is_none_or(|now| now < total) {
                let before = current.unwrap_or(0);
                let by = u32::try_from(total - before).unwrap_or(u32::MAX);
                let only = current.map_or(Only::Absent, |_| Only::Value(before.to_string().into()));
                steps.push(Step { field: field.clone(), operation: Operation::Grow(by), only });
                current = Some(before + u64::from(by));
            }
            if steps.is_empty() {
                self.receipt.note([record]);
                return Ok(());
            }
            match self.apply(record, steps, level).await? {
                Some(Element::Value(text)) => current = parse_total(&text),
                // The key has expired meanwhile.
                _ => return Ok(()),
            }
        }
    }

    /// Runs steps on one key, and returns the element that the last of them leaves.
    async fn apply(
        &self,
        record: &Record,
        steps: Vec<Step>,
        level: ConsistencyLevel,
    ) -> Result<Option<Element>, RequestError> {
        let last = steps.len() - 1;
        let changes = self.changes(record, steps, Shows::After);
        let outcomes = self.transact(vec![record.key.clone()], changes, level).await?;
        match outcomes.iter().rfind(|it| matches!(it, Outcome::Changed(done) if done.applied)) {
            Some(Outcome::Changed(done)) if last < done.steps.len() => {
                Ok(done.steps[last].element.clone())
            }
            _ => Err(operation_failed("the leading replica sent no outcome".to_owned(), true)),
        }
    }

    /// The changes that write a piece of a key together with its deadline, so that an interrupted
    /// restore leaves no key without it. The last change that applies runs `steps`.
    ///
    /// A string replaces the key and its deadline. Other types join the key's elements, which must
    /// not expire any earlier for that. A key or field of another type fails the transaction.
    fn changes(&self, record: &Record, mut steps: Vec<Step>, shows: Shows) -> Vec<KeyCommand> {
        let kind = steps.first().and_then(|it| it.operation.subkey(it.field.clone()).kind());
        let change = |condition, steps| {
            KeyCommand::Change(Change {
                table: self.table.def.name.clone(),
                key: record.key.clone(),
                kind,
                replaces: false,
                condition,
                steps,
                pop: None,
                shows,
                consistency: self.level,
                write_id: None,
            })
        };
        let expire = |only| Step { only, ..Step::new(Operation::Expire(record.expires)) };
        let checks = Vec::from_iter(steps.iter().filter_map(field_check));
        let mut changes = Vec::from_iter((!checks.is_empty()).then(|| change(None, checks)));
        if kind == Some(Kind::Value) || record.expires.is_none() {
            steps.push(expire(Only::Always));
            changes.push(change(None, steps));
            return changes;
        }
        let extend = change(None, vec![expire(Only::Higher)]);
        let join = change(Some(Condition::Present), steps.clone());
        steps.push(expire(Only::Always));
        changes.extend([extend, join, change(Some(Condition::Absent), steps)]);
        changes
    }

    async fn transact(
        &self,
        keys: Vec<Bytes>,
        changes: Vec<KeyCommand>,
        level: ConsistencyLevel,
    ) -> Result<Vec<Outcome>, RequestError> {
        let (table, left) = (self.table.def.name.clone(), self.left());
        let transaction = Transaction::new(table, keys, Program::Keys(changes), level);
        let run = self.importer.path.run_program(&left, transaction, Origin::CLIENT);
        match run.await?.results {
            Some(Results::Outcomes(outcomes)) => Ok(outcomes),
            _ => Err(operation_failed("the leading replica sent no outcome".to_owned(), true)),
        }
    }
}
