//! Operations, as a client means them, and the requests that they are.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_crdt::Context;
use meridian_service::{
    AtomicBatch, Batch, Change, Condition, Delete, Expiry, Get, KeyPart, MultiGet, Put, PutItem,
    ReadKey, Request, Scan, Shows, TableWrite,
};
use meridian_types::{ConsistencyLevel, DcId, Millis, TableId, TableName};

use super::typed;
use crate::history::{Ask, Key, KeyRow, OnlyIf, RegisterChange, WriteAsk, WriteKind, WriteName};
use crate::world::Cluster;

/// More than any key has.
const MOST_ELEMENTS: usize = 100;

/// A token as it was given, and the set of dots that it is.
#[derive(Clone, Debug)]
pub(super) struct Token {
    pub(super) sealed: Bytes,
    pub(super) context: Context,
}

/// A write that a client wants.
#[derive(Clone, Debug)]
pub(super) struct Wanted {
    pub(super) write: WriteName,
    pub(super) key: Key,
    pub(super) kind: WriteKind,
    pub(super) token: Option<Token>,
}

/// An operation: what its retries have in common.
#[derive(Clone, Debug)]
pub(super) enum Doing {
    Write(Wanted),
    WriteMany(Vec<Wanted>),
    WriteAtomic(Vec<Wanted>),
    Get(Key),
    GetMany(Vec<Key>),
    Scan { table: TableId, cursor: Option<Bytes>, limit: usize },
    Elements(Key),
    Count(Key),
    Register(Register),
}

/// What is asked of a key's register.
#[derive(Clone, Debug)]
pub(super) struct Register {
    pub(super) key: Key,
    /// The client's datacenter.
    pub(super) dc: DcId,
    pub(super) change: Option<RegisterChange>,
    /// What came with the value that must still be there.
    pub(super) seen: Option<Bytes>,
}

impl Register {
    fn request(&self, table: TableName, consistency: ConsistencyLevel, bytes: usize) -> Request {
        // Only a key that one register writes is linearizable, so each register has its own.
        let owner = match consistency {
            ConsistencyLevel::LocalSerial => format!("local-serial-{}:", self.dc),
            _ => "serial:".to_owned(),
        };
        let key = Bytes::from([owner.as_bytes(), &self.key.to_bytes()].concat());
        let context = self.seen.clone();
        let Some(RegisterChange { write, only, deletes }) = self.change else {
            return Request::Get(Get { table, key, consistency, with_context: true });
        };
        let (value, write_id) = ((!deletes).then(|| write.value(bytes)), Some(write.write_id()));
        let item = PutItem { key, value, expiry: Expiry::Never, context, write_id };
        if deletes {
            return delete(table, item, consistency);
        }
        let condition = match only {
            OnlyIf::Absent => Some(Condition::Absent),
            OnlyIf::Present => Some(Condition::Present),
            OnlyIf::Always | OnlyIf::Is(_) => None,
        };
        Request::Put(Put { table, item, condition, consistency, with_context: true })
    }
}

impl Wanted {
    fn ask(&self) -> WriteAsk {
        let context = self.token.as_ref().map(|token| token.context.clone());
        WriteAsk { write: self.write, key: self.key, kind: self.kind, context, conditional: false }
    }

    fn change(&self, table: TableName, consistency: ConsistencyLevel, bytes: usize) -> Change {
        Change {
            table,
            key: self.key.to_bytes(),
            kind: None,
            replaces: false,
            condition: None,
            pop: None,
            steps: vec![typed::step(self, self.write.value(bytes))],
            shows: Shows::Nothing,
            consistency,
            write_id: Some(self.write.write_id()),
        }
    }

    fn item(&self, bytes: usize, cluster: &Cluster) -> PutItem {
        let (value, expiry) = match self.kind {
            WriteKind::Put { expires } => {
                let expiry = expires.map_or(Expiry::TableDefault, Expiry::At);
                let merges =
                    cluster.setting.tables.get(&self.key.table).is_some_and(|it| it.merges);
                (Some(if merges { self.write.list() } else { self.write.value(bytes) }), expiry)
            }
            WriteKind::Delete | WriteKind::Add(_) | WriteKind::End(_) => {
                (None, Expiry::TableDefault)
            }
        };
        PutItem {
            key: self.key.to_bytes(),
            value,
            expiry,
            context: self.token.as_ref().map(|token| token.sealed.clone()),
            write_id: Some(self.write.write_id()),
        }
    }
}

impl Doing {
    /// The writes, where they are to happen all or not at all.
    pub(super) fn atomic_writes(&self) -> impl Iterator<Item = WriteName> {
        let wanted = if let Self::WriteAtomic(wanted) = self { wanted.as_slice() } else { &[] };
        wanted.iter().map(|wanted| wanted.write)
    }

    /// As the checks are told it.
    pub(super) fn ask(&self) -> Ask {
        match self {
            Self::Write(wanted) => Ask::Write(wanted.ask()),
            Self::WriteMany(wanted) => {
                Ask::Batch { atomic: false, writes: wanted.iter().map(Wanted::ask).collect() }
            }
            Self::WriteAtomic(wanted) => {
                Ask::Batch { atomic: true, writes: wanted.iter().map(Wanted::ask).collect() }
            }
            Self::Get(key) => Ask::Get(*key),
            Self::GetMany(keys) => Ask::MultiGet(keys.clone()),
            Self::Scan { table, limit, .. } => Ask::Scan { table: *table, limit: *limit },
            Self::Elements(key) => Ask::Elements(*key),
            Self::Count(key) => Ask::Count(*key),
            Self::Register(Register { key, change, .. }) => {
                Ask::Register { key: *key, change: *change }
            }
        }
    }

    fn table(&self) -> Option<TableId> {
        match self {
            Self::Write(wanted) => Some(wanted.key.table),
            Self::WriteMany(wanted) | Self::WriteAtomic(wanted) => {
                wanted.first().map(|wanted| wanted.key.table)
            }
            Self::Get(key) | Self::Elements(key) | Self::Count(key) => Some(key.table),
            Self::GetMany(keys) => keys.first().map(|key| key.table),
            Self::Register(register) => Some(register.key.table),
            Self::Scan { table, .. } => Some(*table),
        }
    }

    /// As a node is asked it; values have `bytes` at least.
    pub(super) fn request(
        &self,
        consistency: ConsistencyLevel,
        bytes: usize,
        cluster: &Cluster,
    ) -> Option<Request> {
        let id = self.table()?;
        let name =
            |id| cluster.tables.iter().find(|table| table.id == id).map(|table| table.name.clone());
        let table = name(id)?;
        Some(match self {
            Self::Write(wanted) if wanted.key.row != KeyRow::Only => {
                Request::Change(wanted.change(table, consistency, bytes))
            }
            Self::Write(wanted) if wanted.kind == WriteKind::Delete => {
                delete(table, wanted.item(bytes, cluster), consistency)
            }
            Self::Write(wanted) => {
                let (item, condition) = (wanted.item(bytes, cluster), None);
                Request::Put(Put { table, item, condition, consistency, with_context: true })
            }
            Self::WriteMany(wanted) => {
                let items = wanted.iter().map(|wanted| wanted.item(bytes, cluster)).collect();
                Request::Batch(Batch { table, items, consistency })
            }
            Self::WriteAtomic(wanted) => {
                let one = |wanted: &Wanted| {
                    Some(TableWrite {
                        table: name(wanted.key.table)?,
                        item: wanted.item(bytes, cluster),
                    })
                };
                let writes = wanted.iter().map(one).collect::<Option<_>>()?;
                Request::AtomicBatch(AtomicBatch { writes, consistency })
            }
            Self::Get(key) => {
                let key = key.to_bytes();
                Request::Get(Get { table, key, consistency, with_context: true })
            }
            Self::GetMany(keys) => {
                let keys = keys.iter().map(|key| key.to_bytes()).collect();
                Request::MultiGet(MultiGet { table, keys, consistency, with_context: true })
            }
            Self::Elements(key) => {
                let part = KeyPart::Page { after: None, limit: MOST_ELEMENTS };
                Request::ReadKey(ReadKey {
                    table,
                    key: key.to_bytes(),
                    field: None,
                    part,
                    consistency,
                })
            }
            Self::Register(register) => register.request(table, consistency, bytes),
            Self::Count(key) => {
                let (key, part) = (key.to_bytes(), KeyPart::Count);
                Request::ReadKey(ReadKey { table, key, field: None, part, consistency })
            }
            Self::Scan { cursor, limit, .. } => Request::Scan(Scan {
                table,
                cursor: cursor.clone(),
                limit: *limit,
                prefix: Bytes::new(),
                with_values: true,
                consistency,
            }),
        })
    }
}

/// Deletes what an item without a value names.
fn delete(table: TableName, item: PutItem, consistency: ConsistencyLevel) -> Request {
    let PutItem { key, context, write_id, .. } = item;
    Request::Delete(Delete { table, key, context, write_id, consistency, report_existed: false })
}

/// One of several, by weight; nothing where all weights are 0.
pub(crate) fn weighed<T: Copy>(
    weights: &BTreeMap<T, u32>,
    draw: &mut crate::sim::Draw,
) -> Option<T> {
    let total: u64 = weights.values().map(|&weight| u64::from(weight)).sum();
    let mut at = draw.below(total);
    for (&what, &weight) in weights {
        match at.checked_sub(u64::from(weight)) {
            Some(rest) => at = rest,
            None => return Some(what),
        }
    }
    None
}

/// When a value stops being visible that lives so long.
pub(super) fn expires(wall: Millis, ttl: crate::sim::Micros) -> Option<Millis> {
    Some(wall.plus(ttl.to_millis()))
}
