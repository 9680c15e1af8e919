//! Finds the records of a restore or import that would replace live data of another type.
//!
//! Nodes refuse to replace such data, but fail the whole request, so the client finds, names and
//! skips these records before each attempt. A key's first record gives its type; later ones may
//! belong to a concurrent write of another type, which readers do not see.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use meridian_crdt::typed::stream::Section;
use meridian_crdt::typed::{Element, Kind, Part, Subkey, bounded, items};
use meridian_service::{KeyOutcome, KeyPart, MultiGet, Outcome, ReadKey, Request};
use meridian_types::{ConsistencyLevel, TableName};
use meridian_wire::records::{Record, TIMELINE};

use crate::CallError;
use crate::manifest::unix_millis;

/// The number of keys of one batch that are read at once.
const AT_ONCE: usize = 32;

/// Whether a node stores this record even if a live key of another type hides it. Only a check after
/// the write finds such a key that is new.
#[must_use]
pub fn may_be_hidden(record: &Record) -> bool {
    record.subkey.first() == Some(&TIMELINE)
}

/// The types that share their kind with registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sequence {
    List,
    Stream,
    Bounded,
    Item,
}

impl Sequence {
    fn of(subkey: &Subkey) -> Option<Self> {
        Some(match subkey.list_position()? {
            it if bounded::is_position(it) => Self::Bounded,
            it if items::Position::of(it).is_some() => Self::Item,
            it => Section::of(it).map_or(Self::List, |_| Self::Stream),
        })
    }
}

/// The types that the key and the map field of a record had when they were saved.
#[derive(Clone, Debug)]
pub struct SavedType {
    key: Bytes,
    kind: Kind,
    sequence: Option<Sequence>,
    field: Option<(Bytes, Kind)>,
    is_expired: bool,
}

/// Follows the records of a table in their order.
#[derive(Debug, Default)]
pub struct SavedTypes(Option<SavedType>);

impl SavedTypes {
    /// The type of the next record. Without a subkey it is a string.
    pub fn of(&mut self, Record { key, subkey, expires, .. }: &Record) -> SavedType {
        let is_expired = expires.is_some_and(|at| at.0 <= unix_millis(SystemTime::now()));
        let subkey = subkey.slice(usize::from(subkey.first() == Some(&TIMELINE))..);
        let (kind, sequence, field) = match Subkey::from_bytes(&subkey) {
            Ok(Subkey { field: Some(name), part: Part::Row(kind, _) }) => {
                (Kind::Map, None, Some((name, kind)))
            }
            Ok(it) => (it.kind().unwrap_or(Kind::Value), Sequence::of(&it), None),
            Err(_) => (Kind::Value, None, None),
        };
        let own = SavedType { key: key.clone(), kind, sequence, field, is_expired };
        if is_expired {
            return own;
        }
        let continues = |last: &SavedType| {
            last.key == own.key && (last.field.is_none() || last.field_name() == own.field_name())
        };
        // A map hides the types that follow its last field.
        if let Some(last) = self.0.as_mut().filter(|_| own.field.is_none()) {
            last.field = None;
        }
        let shown = self.0.take().filter(continues);
        self.0.insert(shown.unwrap_or(own)).clone()
    }
}

impl SavedType {
    fn field_name(&self) -> Option<&Bytes> {
        self.field.as_ref().map(|(name, _)| name)
    }

    fn skipped(&self, field: Option<&Bytes>) -> Verdict {
        if self.is_expired {
            return Verdict::Expired;
        }
        let field = field.map(|name| format!("field `{}` of ", name.escape_ascii()));
        Verdict::Conflict(field.unwrap_or_default() + &kept_key(&self.key))
    }
}

/// Tells the operator why a key was skipped.
#[must_use]
pub fn kept_key(key: &[u8]) -> String {
    format!("key `{}` has another type in the table and was kept", key.escape_ascii())
}

/// What to do with a record.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Write it.
    Write,
    /// Skip it, and count it as expired.
    Expired,
    /// Skip it, and tell the operator this.
    Conflict(String),
}

/// A typed table that may hold data.
#[derive(Debug)]
pub struct LiveTable<'a, F> {
    /// Its name.
    pub name: &'a TableName,
    /// The level of the reads.
    pub level: ConsistencyLevel,
    /// Sends a request.
    pub call: F,
}

impl<E: From<CallError>, R: Future<Output = Result<Outcome, E>>, F: Fn(Request) -> R>
    LiveTable<'_, F>
{
    /// Returns a verdict for each record.
    ///
    /// # Errors
    /// The type of a key could not be read.
    pub async fn check(&self, records: &[SavedType]) -> Result<Vec<Verdict>, E> {
        // A table with sort keys has no other types.
        if records.iter().any(|it| it.sequence == Some(Sequence::Item)) {
            return Ok(records.iter().map(|_| Verdict::Write).collect());
        }
        let by_key = || records.chunk_by(|one, other| one.key == other.key);
        let known = self.strings(by_key().map(|it| it[0].key.clone()).collect()).await;
        let checks: Vec<_> =
            by_key().map(|it| self.check_key(it, known.get(&it[0].key).copied())).collect();
        stream::iter(checks).buffered(AT_ONCE).try_concat().await
    }

    /// Finds with one request the keys that are strings (`true`) or missing (`false`). A key that it
    /// cannot read, for whatever reason, is left out.
    async fn strings(&self, keys: Vec<Bytes>) -> BTreeMap<Bytes, bool> {
        let (table, consistency) = (self.name.clone(), self.level);
        let get = MultiGet { table, keys: keys.clone(), consistency, with_context: false };
        let Ok(Outcome::MultiGot(results)) = (self.call)(Request::MultiGet(get)).await else {
            return BTreeMap::new();
        };
        keys.into_iter()
            .zip(results)
            .filter_map(|(key, got)| Some((key, !got.ok()?.values.is_empty())))
            .collect()
    }

    async fn check_key(
        &self,
        records: &[SavedType],
        is_string: Option<bool>,
    ) -> Result<Vec<Verdict>, E> {
        let key = &records[0].key;
        let kind = match is_string {
            Some(is_string) => is_string.then_some(Kind::Value),
            None => self.read(key, None, KeyPart::Kind).await?.kind,
        };
        let sequence = if kind == Some(Kind::LIST) {
            let first = self.read(key, None, KeyPart::Page { after: None, limit: 1 }).await?;
            match first.elements.first().map(|it| &it.element) {
                Some(Element::Versions(_)) => None,
                _ if first.bounded().is_some() => Some(Sequence::Bounded),
                _ if first.is_stream() => Some(Sequence::Stream),
                _ => Some(Sequence::List),
            }
        } else {
            None
        };
        let fields = match kind {
            Some(Kind::Map) => self.field_kinds(records).await?,
            _ => BTreeMap::new(),
        };
        let verdict = |saved: &SavedType| match &saved.field {
            _ if kind.is_some_and(|kind| (kind, sequence) != (saved.kind, saved.sequence)) => {
                saved.skipped(None)
            }
            Some((name, kind)) if fields.get(name).is_some_and(|live| live != kind) => {
                saved.skipped(Some(name))
            }
            _ => Verdict::Write,
        };
        Ok(records.iter().map(verdict).collect())
    }

    /// The live types of those fields of one map that may conflict.
    async fn field_kinds(&self, records: &[SavedType]) -> Result<BTreeMap<Bytes, Kind>, E> {
        let (key, mut kinds) = (&records[0].key, BTreeMap::new());
        let saved = || records.iter().filter_map(|it| it.field.clone());
        let mut doubtful: BTreeSet<_> =
            saved().filter(|it| it.1 != Kind::Value).map(|it| it.0).collect();
        let strings: Vec<_> = saved().filter(|it| it.1 == Kind::Value).map(|it| it.0).collect();
        // Most fields are strings on both sides, which one read shows unless they are too large.
        match self.read(key, None, KeyPart::Members(Kind::Map, strings.clone())).await {
            Ok(found) => {
                let others = found
                    .elements
                    .into_iter()
                    .filter(|it| !matches!(it.element, Element::Value(_)));
                doubtful.extend(others.filter_map(|it| it.field));
            }
            Err(_) => doubtful.extend(strings),
        }
        for name in doubtful {
            let kind = self.read(key, Some(name.clone()), KeyPart::Kind).await?.kind;
            kinds.extend(kind.map(|kind| (name, kind)));
        }
        Ok(kinds)
    }

    async fn read(
        &self,
        key: &Bytes,
        field: Option<Bytes>,
        part: KeyPart,
    ) -> Result<KeyOutcome, E> {
        let (table, key, consistency) = (self.name.clone(), key.clone(), self.level);
        match (self.call)(Request::ReadKey(ReadKey { table, key, field, part, consistency }))
            .await?
        {
            Outcome::Key(found) => Ok(found),
            _ => Err(CallError::unexpected().into()),
        }
    }
}
