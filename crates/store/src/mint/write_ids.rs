//! Recent writes by the name that their client gave them: a retry gets the dot of the first try.
//! A client's plain write is not here, because its receipt has all that a retry needs.
//!
//! INVARIANT: an entry is looked up and noted under the lock of its row's vnode, so two tries of
//! one write never mint twice while the table holds the first.

use std::any::Any;
use std::collections::VecDeque;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::Arc;

use bytes::Bytes;
use hashbrown::HashTable;
use meridian_crdt::{Delta, Entry, fingerprint};
use meridian_types::{Millis, RowKey, TableId, Token, WriteId};
use parking_lot::Mutex;

/// Stripes of the table, each with its own lock and its part of the bytes.
const STRIPES: usize = 16;

/// What an entry costs besides its value, in bytes: its record, its index slot, the delta, its context.
const ENTRY_BYTES: usize = 256;

/// A client may write several rows under one name (a batch), so the row is part of the name.
pub(crate) type Name = (WriteId, TableId, Token);

/// What an earlier attempt of a write stored.
#[derive(Clone, Debug)]
pub enum KnownWrite {
    /// A delta that was minted or applied on its own.
    Delta(Arc<Delta>),
    /// The group of a transaction.
    Group(Arc<KnownGroup>),
}

impl KnownWrite {
    /// The saved reply, if there is one.
    #[must_use]
    pub fn reply(&self) -> Option<&SavedReply> {
        if let Self::Group(group) = self { group.reply.as_ref() } else { None }
    }

    /// Whether nothing but its name is known.
    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, Self::Group(it)
            if it.deltas.is_empty() && it.reply.is_none() && it.stripped.is_none())
    }

    /// The delta of a write of one row. If its value was not kept, `value` must be that value.
    pub(crate) fn delta_of(self, value: Option<&Bytes>) -> Option<Delta> {
        match self.stripped() {
            Some(stripped) => fingerprint::restore(stripped, value),
            None => self.first_delta().map(Arc::unwrap_or_clone),
        }
    }

    /// The delta of a write of one row, with a fingerprint in place of its value.
    pub(crate) fn into_stripped(self) -> Option<Delta> {
        self.stripped().cloned().or_else(|| Some(fingerprint::strip(&*self.first_delta()?)))
    }

    fn stripped(&self) -> Option<&Delta> {
        if let Self::Group(group) = self { group.stripped.as_deref() } else { None }
    }

    pub(crate) fn first_delta(self) -> Option<Arc<Delta>> {
        match self {
            Self::Delta(delta) => Some(delta),
            Self::Group(group) => Some(Arc::new(group.deltas.first()?.1.clone())),
        }
    }
}

/// A remembered transaction.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct KnownGroup {
    /// The deltas; empty if they were too large to keep.
    pub deltas: Vec<(RowKey, Delta)>,
    /// The reply, if this replica evaluated or voted for the transaction.
    pub reply: Option<SavedReply>,
    /// A single delta with a fingerprint in place of its value.
    pub(super) stripped: Option<Box<Delta>>,
}

/// The reply to a transaction. The store does not interpret it.
#[derive(Debug)]
pub struct SavedReply {
    /// The reply. From a stored receipt, it is the [`Bytes`] of its encoding.
    pub value: Box<dyn Any + Send + Sync>,
    /// Its approximate size in memory.
    pub bytes: usize,
}

/// What the table holds of a write.
#[derive(Debug)]
enum Remembered {
    /// A group without deltas, which is the usual command. It is allocated only for a retry.
    Reply(Option<SavedReply>),
    /// A lone delta, which is the usual forwarded put. Its encoding of this length ends at [`Record::end`].
    Encoded(usize),
    Shared(KnownWrite),
}

impl Remembered {
    fn group(group: KnownGroup) -> Self {
        match group.deltas.is_empty() && group.stripped.is_none() {
            true => Self::Reply(group.reply),
            false => Self::Shared(KnownWrite::Group(Arc::new(group))),
        }
    }

    fn has_reply(&self) -> bool {
        match self {
            Self::Reply(reply) => reply.is_some(),
            Self::Encoded(_) => false,
            Self::Shared(known) => known.reply().is_some(),
        }
    }
}

#[derive(Debug)]
struct Record {
    name: Name,
    hash: u64,
    noted: Millis,
    /// In bytes.
    cost: usize,
    /// The end of its bytes among all that [`Stripe::encoded`] has ever had.
    end: u64,
    write: Remembered,
}

#[derive(Debug, Default)]
struct Stripe {
    /// Oldest first. Records are numbered consecutively from `first`, and the numbers wrap.
    records: VecDeque<Record>,
    first: u32,
    /// The deltas of the records, and the number of bytes before them. To free an allocation for each
    /// old delta would wait for memory, and so would the next one to get it.
    encoded: VecDeque<u8>,
    dropped: u64,
    /// The number of each record.
    index: HashTable<u32>,
    /// Keyed, because clients choose the IDs. Nothing iterates over the index, so results do not
    /// depend on the key.
    hasher: RandomState,
    bytes: usize,
    /// When the last forgotten write had been noted.
    forgotten: Millis,
}

/// The table, bounded in bytes and age.
#[derive(Debug)]
pub(crate) struct WriteIds {
    /// The last one has the replies that are too large for the others, and as many bytes as they all.
    stripes: Vec<Mutex<Stripe>>,
    stripe_bytes: usize,
    ttl_ms: u64,
}

impl WriteIds {
    pub(crate) fn new(bytes: usize, ttl_ms: u64) -> Self {
        let stripes = (0..=STRIPES).map(|_| Mutex::default()).collect();
        Self { stripes, stripe_bytes: bytes / STRIPES, ttl_ms }
    }

    fn stripe(&self, id: WriteId) -> &Mutex<Stripe> {
        // The last byte is random in every version of UUID that clients use.
        &self.stripes[usize::from(id.to_bytes()[15]) % STRIPES]
    }

    /// The delta or group of an earlier attempt.
    pub(crate) fn find_any(&self, name: Name, now: Millis) -> Option<KnownWrite> {
        let find = |stripe: &Mutex<Stripe>| {
            let mut stripe = stripe.lock();
            stripe.forget_before(now, self.ttl_ms);
            let at = stripe.position(name, stripe.hash_of(name))?;
            stripe.share(at)
        };
        let known = find(self.stripe(name.0))?;
        let lacks_reply = matches!(&known, KnownWrite::Group(group) if group.reply.is_none());
        lacks_reply.then(|| find(&self.stripes[STRIPES])).flatten().or(Some(known))
    }

    pub(crate) fn forgotten_until(&self, id: WriteId) -> Millis {
        self.stripe(id).lock().forgotten
    }

    /// Remembers a delta. A value that exceeds a stripe's part is replaced by its digest.
    pub(crate) fn note(
        &self,
        id: WriteId,
        table: TableId,
        token: Token,
        delta: &Delta,
        now: Millis,
    ) {
        let cost = cost(delta);
        if let Some(value) = delta.entry.value.as_ref().filter(|_| cost > self.stripe_bytes) {
            let stripped = Some(Box::new(fingerprint::strip(delta)));
            let known = KnownGroup { stripped, ..KnownGroup::default() };
            let known = (Remembered::group(known), &[][..]);
            return self.insert((id, table, token), known, cost - value.len(), now);
        }
        let encoded = delta.to_bytes();
        self.insert((id, table, token), (Remembered::Encoded(encoded.len()), &encoded), cost, now);
    }

    /// Remembers a group. Of an oversized one only the name and the reply are kept.
    pub(crate) fn note_group(
        &self,
        name: Name,
        group: &[(RowKey, Delta)],
        mut reply: Option<SavedReply>,
        now: Millis,
    ) {
        let bytes: usize = group.iter().map(|(row, delta)| row.key.len() + cost(delta)).sum();
        let (mut known, mut total) = (KnownGroup::default(), ENTRY_BYTES);
        if bytes <= self.stripe_bytes {
            let copy = |(row, delta): &(RowKey, Delta)| {
                (RowKey { key: Bytes::copy_from_slice(&row.key), ..*row }, detached(delta))
            };
            known.deltas = group.iter().map(copy).collect();
            total = total.max(bytes);
        }
        let room = self.stripe_bytes.saturating_sub(total).min(self.stripe_bytes / 4);
        known.reply = reply.take_if(|reply| reply.bytes <= room);
        total += known.reply.as_ref().map_or(0, |reply| reply.bytes);
        let capacity = STRIPES * self.stripe_bytes;
        if let Some(cost) = reply.as_ref().map(|reply| reply.bytes).filter(|it| *it <= capacity) {
            let deltas = known.deltas.clone();
            let large = Remembered::group(KnownGroup { deltas, reply, stripped: None });
            let cost = (cost + total).min(capacity);
            self.stripes[STRIPES].lock().insert(name, (large, &[]), cost, capacity, now);
        }
        self.insert(name, (Remembered::group(known), &[]), total, now);
    }

    fn insert(&self, name: Name, known: (Remembered, &[u8]), cost: usize, now: Millis) {
        let mut stripe = self.stripe(name.0).lock();
        stripe.forget_before(now, self.ttl_ms);
        stripe.insert(name, known, cost, self.stripe_bytes, now);
    }

    /// Takes over the entries of the store that a split has replaced. `locate` gives a row its new
    /// address. A group that now spans vnodes keeps only its name, like an oversized one.
    pub(crate) fn inherit(&self, parent: &Self, locate: impl Fn(&RowKey) -> Option<RowKey>) {
        for (stripe, old) in self.stripes.iter().zip(&parent.stripes) {
            let mut old = std::mem::take(&mut *old.lock());
            for Record { write, .. } in &mut old.records {
                let Remembered::Shared(KnownWrite::Group(group)) = write else { continue };
                let moved = |(row, delta): &(RowKey, Delta)| Some((locate(row)?, delta.clone()));
                let deltas: Option<Vec<_>> = group.deltas.iter().map(moved).collect();
                let deltas =
                    deltas.filter(|all| all.iter().all(|(row, _)| row.vnode == all[0].0.vnode));
                let reply = Arc::get_mut(group).and_then(|group| group.reply.take());
                let reply = reply.filter(|_| deltas.is_some());
                *group = Arc::new(KnownGroup {
                    deltas: deltas.unwrap_or_default(),
                    reply,
                    stripped: group.stripped.clone(),
                });
            }
            *stripe.lock() = old;
        }
    }

    /// Entries, and their bytes.
    pub(crate) fn size(&self) -> (usize, usize) {
        self.stripes.iter().fold((0, 0), |(entries, bytes), stripe| {
            let stripe = stripe.lock();
            (entries + stripe.records.len(), bytes + stripe.bytes)
        })
    }
}

/// Copies a delta, whose value may be a view into a large buffer that must not live for minutes.
fn detached(delta: &Delta) -> Delta {
    let value = delta.entry.value.as_deref().map(Bytes::copy_from_slice);
    Delta { entry: Entry { value, ..delta.entry }, context: delta.context.clone() }
}

fn cost(delta: &Delta) -> usize {
    let actors = delta.context.dots().actors().count();
    ENTRY_BYTES + delta.entry.value.as_ref().map_or(0, Bytes::len) + actors * 48
}

impl Stripe {
    /// The parts are joined first, because each write to the hasher costs more than its bytes do.
    fn hash_of(&self, (id, table, token): Name) -> u64 {
        let mut name = [0; 36];
        name[..16].copy_from_slice(&id.to_bytes());
        name[16..32].copy_from_slice(&token.0.to_le_bytes());
        name[32..].copy_from_slice(&table.0.to_le_bytes());
        let mut hasher = self.hasher.build_hasher();
        hasher.write(&name);
        hasher.finish()
    }

    fn position(&self, name: Name, hash: u64) -> Option<usize> {
        let position = |number: &u32| number.wrapping_sub(self.first) as usize;
        self.index.find(hash, |number| self.records[position(number)].name == name).map(position)
    }

    /// The place in [`Self::encoded`] of a record's end.
    fn offset_of(&self, end: u64) -> usize {
        usize::try_from(end - self.dropped).expect("it is within the ring")
    }

    fn share(&mut self, at: usize) -> Option<KnownWrite> {
        let end = self.offset_of(self.records[at].end);
        let write = &mut self.records[at].write;
        let reply = match write {
            Remembered::Reply(reply) => reply.take(),
            Remembered::Encoded(len) => {
                let encoded = Bytes::from_iter(self.encoded.range(end - *len..end).copied());
                return Some(KnownWrite::Delta(Arc::new(Delta::from_bytes(&encoded).ok()?)));
            }
            Remembered::Shared(known) => return Some(known.clone()),
        };
        let known = KnownWrite::Group(Arc::new(KnownGroup { reply, ..KnownGroup::default() }));
        *write = Remembered::Shared(known.clone());
        Some(known)
    }

    fn insert(
        &mut self,
        name: Name,
        (write, encoded): (Remembered, &[u8]),
        cost: usize,
        capacity: usize,
        now: Millis,
    ) {
        let hash = self.hash_of(name);
        if let Some(at) = self.position(name, hash) {
            let record = &mut self.records[at];
            // A hint can bring a group before the proposal that has its reply.
            if !record.write.has_reply() && write.has_reply() {
                // An encoded delta keeps its room.
                let cost = cost.max(record.cost);
                self.bytes = self.bytes - record.cost + cost;
                (record.write, record.cost) = (write, cost);
            }
        } else {
            // Evicting first keeps a full ring from doubling for one more record.
            while self.bytes + cost > capacity && self.forget_oldest() {}
            self.encoded.extend(encoded);
            let end = self.dropped + self.encoded.len() as u64;
            self.push(Record { name, hash, noted: now, cost, end, write });
        }
        while self.bytes > capacity && self.forget_oldest() {}
    }

    fn push(&mut self, record: Record) {
        let Self { records, first, index, bytes, .. } = self;
        let count = u32::try_from(records.len()).expect("a stripe has less than a terabyte");
        let hash_of = |number: &u32| records[number.wrapping_sub(*first) as usize].hash;
        index.insert_unique(record.hash, first.wrapping_add(count), hash_of);
        *bytes += record.cost;
        records.push_back(record);
    }

    fn forget_before(&mut self, now: Millis, ttl_ms: u64) {
        while self.records.front().is_some_and(|oldest| now.since(oldest.noted) > ttl_ms) {
            self.forget_oldest();
            if self.records.is_empty() {
                self.encoded = VecDeque::new();
            }
        }
    }

    fn forget_oldest(&mut self) -> bool {
        let Some(oldest) = self.records.pop_front() else { return false };
        let entry = self.index.find_entry(oldest.hash, |number| *number == self.first);
        entry.expect("every record is indexed").remove();
        self.first = self.first.wrapping_add(1);
        self.encoded.drain(..self.offset_of(oldest.end));
        (self.dropped, self.forgotten) = (oldest.end, oldest.noted);
        self.bytes -= oldest.cost;
        true
    }
}

#[cfg(test)]
mod tests {
    use meridian_crdt::{Actor, Context, Dot};
    use meridian_types::{Hlc, Incarnation, NodeId};

    use super::*;

    fn delta(counter: u64, bytes: usize) -> Delta {
        let actor = Actor { node: NodeId(1), incarnation: Incarnation(1) };
        let entry = Entry {
            dot: Dot::new(actor, counter),
            stamp: Hlc(counter),
            expires: None,
            value: Some(vec![7; bytes].into()),
        };
        Delta { entry, context: Context::default() }
    }

    fn id(n: u8) -> WriteId {
        // All in one stripe.
        let mut bytes = [0; 16];
        bytes[0] = n;
        WriteId::from_bytes(bytes)
    }

    const TABLE: TableId = TableId(1);

    impl WriteIds {
        fn find(
            &self,
            id: WriteId,
            table: TableId,
            token: Token,
            now: Millis,
        ) -> Option<Arc<Delta>> {
            self.find_any((id, table, token), now)?.first_delta()
        }
    }

    #[test]
    fn finds_the_first_try_of_the_same_row_within_its_time() {
        let ids = WriteIds::new(1 << 20, 1000);
        ids.note(id(1), TABLE, Token(5), &delta(1, 10), Millis(100));
        ids.note(id(1), TABLE, Token(5), &delta(2, 10), Millis(100));
        let find = |table, token, now| ids.find(id(1), table, Token(token), Millis(now));
        assert_eq!(find(TABLE, 5, 200).as_deref(), Some(&delta(1, 10)));
        assert_eq!(find(TABLE, 6, 200), None);
        assert_eq!(find(TableId(2), 5, 200), None);
        assert_eq!(find(TABLE, 5, 1101), None);
        assert_eq!(ids.size(), (0, 0));
    }

    #[test]
    fn stays_within_its_bytes_and_forgets_the_oldest() {
        let ids = WriteIds::new(STRIPES * 2000, 1_000_000);
        for n in 1..=20 {
            ids.note(id(n), TABLE, Token(1), &delta(u64::from(n), 100), Millis(1));
            assert!(ids.size().1 <= 2000);
        }
        assert!(ids.find(id(1), TABLE, Token(1), Millis(1)).is_none());
        assert!(ids.find(id(20), TABLE, Token(1), Millis(1)).is_some());
        ids.note(id(21), TABLE, Token(1), &delta(21, 5000), Millis(1));
        assert!(ids.find(id(21), TABLE, Token(1), Millis(1)).is_none(), "larger than its part");
        let known = ids.find_any((id(21), TABLE, Token(1)), Millis(1)).unwrap();
        let retry = |bytes| known.clone().delta_of(delta(0, bytes).entry.value.as_ref());
        assert_eq!([5000, 5001].map(retry), [Some(delta(21, 5000)), None]);
        assert!(ids.find(id(20), TABLE, Token(1), Millis(1)).is_some());
    }

    #[test]
    fn late_replies_are_kept_while_record_numbers_wrap() {
        let ids = WriteIds::new(STRIPES * 10 * ENTRY_BYTES, 1_000);
        ids.stripe(id(0)).lock().first = u32::MAX - 20;
        let name = |n| (id(n), TABLE, Token(1));
        let saved = |n: u8| Some(SavedReply { value: Box::new(n), bytes: 0 });
        let reply =
            |n| ids.find_any(name(n), Millis(1))?.reply()?.value.downcast_ref::<u8>().copied();
        for n in 0..50 {
            for attempt in [None, saved(n), saved(99), None] {
                ids.note_group(name(n), &[], attempt, Millis(1));
            }
            assert!((0..50).filter_map(reply).eq(n.saturating_sub(9)..=n));
        }
        assert_eq!(ids.size(), (10, 10 * ENTRY_BYTES));
    }
}
