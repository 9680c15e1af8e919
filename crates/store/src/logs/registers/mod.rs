//! What this node remembers as an acceptor of registers (`docs/internals/paxos.md`): promises and votes.
//!
//! INVARIANT: an answer leaves when what it rests on is durable. So [`Registers::answer`] and its
//! like return only when every change so far is synced. The caller of [`Registers::answer_unsynced`]
//! syncs by itself, once for many answers.
//!
//! Knows: which bytes belong to which key, vnode or chain. Must not know: what they say.

mod split;
mod upkeep;

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use meridian_types::varint::{DecodeError, Reader};
use meridian_types::{Incarnation, KeyspaceId, RowKey, SplitVnode, TableId, VnodeId};
use parking_lot::{Mutex, RwLock};
use xxhash_rust::xxh3::xxh3_64;

use crate::metadata::{
    MemMetadata, MetadataError, MetadataTree, MetadataTrees, REGISTERS_TREE, SledMetadata,
};

const LIFE_VERSION: u8 = 1;

/// Kinds of records. Do not renumber.
const LIFE: u8 = 0;
const CHAIN: u8 = 1;
const SEAT: u8 = 2;
const VOTES: u8 = 3;
const BEGINNING: u8 = 4;
const TABLE: u8 = 5;
const FLOOR: u8 = 6;

/// Locks of keys, and of vnodes.
const STRIPES: usize = 256;

/// The registers of a vnode that one group of acceptors decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VnodeRegisters {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The vnode.
    pub vnode: VnodeId,
    /// Which of the registers that each key has.
    pub scope: u8,
}

/// A register's votes, and whose they are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptVotes {
    /// The key's table.
    pub table: TableId,
    /// The key.
    pub key: Bytes,
    /// The votes.
    pub votes: Bytes,
}

/// What an acceptor remembers could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum RegisterError {
    /// The disk failed: nobody may be answered, and the node must stop.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// What was stored is damaged. It is still there, and nothing was answered.
    #[error("the Paxos state on this node is corrupt: {0}")]
    Damaged(#[from] DecodeError),
}

/// The memory of this node's acceptors, in the database of the node's metadata.
#[derive(Debug)]
pub struct Registers {
    trees: Arc<dyn MetadataTrees>,
    tree: Arc<dyn MetadataTree>,
    life: Incarnation,
    /// The number of splits of the ring whose vnodes this handle names.
    splits: u8,
    /// Set when [`Self::split`] has replaced this handle.
    replaced: AtomicBool,
    /// The stored ballot floor; see [`Self::floor`].
    floor: AtomicU64,
    /// Held by whoever answers for a key of the vnode, and alone by whoever changes its seat.
    vnodes: Vec<RwLock<()>>,
    /// Held by whoever answers for the key or the chain.
    records: Vec<Mutex<()>>,
    /// Changes so far.
    written: AtomicU64,
    /// How many of them are durable.
    flushed: Mutex<u64>,
}

impl Registers {
    /// The memory in `sled`. Where there is none it begins, durably, with the life `fresh`: a
    /// random number.
    ///
    /// # Errors
    /// The database cannot be read or written.
    pub fn on_sled(metadata: &SledMetadata, fresh: Incarnation) -> Result<Self, RegisterError> {
        Self::open(Arc::new(metadata.clone()), fresh)
    }

    /// The memory beside metadata in memory.
    ///
    /// # Errors
    /// A fault that a test injected.
    pub fn in_memory(metadata: &MemMetadata, fresh: Incarnation) -> Result<Self, RegisterError> {
        Self::open(Arc::new(metadata.clone()), fresh)
    }

    fn open(trees: Arc<dyn MetadataTrees>, fresh: Incarnation) -> Result<Self, RegisterError> {
        let tree = trees.tree(REGISTERS_TREE)?;
        let life = if let Some(bytes) = tree.get(&[LIFE])? {
            read_life(&bytes)?
        } else {
            let life = [&[LIFE_VERSION][..], &fresh.0.to_be_bytes()].concat();
            tree.insert(&[LIFE], &life)?;
            trees.flush()?;
            fresh
        };
        Ok(Self {
            floor: AtomicU64::new(upkeep::read_floor(tree.get(&[FLOOR])?.as_deref())?),
            trees,
            tree,
            life,
            splits: 0,
            replaced: AtomicBool::new(false),
            vnodes: (0..STRIPES).map(|_| RwLock::default()).collect(),
            records: (0..STRIPES).map(|_| Mutex::default()).collect(),
            written: AtomicU64::new(0),
            flushed: Mutex::new(0),
        })
    }

    /// The life of this memory: a group of acceptors names it with the node, so that whoever lost
    /// its votes is not taken for who had them.
    #[must_use]
    pub fn life(&self) -> Incarnation {
        self.life
    }

    /// Answers for a key: `answer` gets the seat of the key's vnode and the key's votes as they are
    /// stored, and gives back the votes if they changed.
    ///
    /// # Errors
    /// See [`RegisterError`]. Nobody may be answered.
    pub fn answer<T>(
        &self,
        row: &RowKey,
        scope: u8,
        answer: impl FnOnce(Option<Bytes>, Option<Bytes>) -> Result<(Option<Vec<u8>>, T), DecodeError>,
    ) -> Result<T, RegisterError> {
        let result = self.answer_unsynced(row, scope, answer)?;
        self.sync().map(|()| result)
    }

    /// As [`Self::answer`], but the result must not be used before a later [`Self::sync`] succeeds.
    ///
    /// # Errors
    /// As [`Self::answer`].
    pub fn answer_unsynced<T>(
        &self,
        row: &RowKey,
        scope: u8,
        answer: impl FnOnce(Option<Bytes>, Option<Bytes>) -> Result<(Option<Vec<u8>>, T), DecodeError>,
    ) -> Result<T, RegisterError> {
        let of = VnodeRegisters { keyspace: row.keyspace, vnode: row.vnode, scope };
        let (seat, mut name) = (of.name(SEAT, self.splits), of.name(VOTES, self.splits));
        name.extend_from_slice(&row.table.0.to_be_bytes());
        name.extend_from_slice(&row.key);
        let _vnode = stripe(&self.vnodes, &seat).read();
        self.change_unsynced(&name, |votes| {
            answer(self.tree.get(&seat)?, votes).map_err(Into::into)
        })
    }

    /// Changes the seat of a vnode. When this returns, no answer that began before is under way.
    ///
    /// # Errors
    /// As [`Self::answer`].
    pub fn change_seat<T>(
        &self,
        of: VnodeRegisters,
        change: impl FnOnce(Option<Bytes>) -> Result<(Option<Vec<u8>>, T), DecodeError>,
    ) -> Result<T, RegisterError> {
        let seat = of.name(SEAT, self.splits);
        let _vnode = stripe(&self.vnodes, &seat).write();
        self.change(&seat, |seat| change(seat).map_err(Into::into))
    }

    /// Answers for a chain, as [`Self::answer`] does for a key.
    ///
    /// # Errors
    /// As [`Self::answer`].
    pub fn answer_for_chain<T>(
        &self,
        chain: &str,
        answer: impl FnOnce(Option<Bytes>) -> Result<(Option<Vec<u8>>, T), DecodeError>,
    ) -> Result<T, RegisterError> {
        let name = [&[CHAIN], chain.as_bytes()].concat();
        self.change(&name, |state| answer(state).map_err(Into::into))
    }

    /// Changes what the node has agreed to for the beginning of a chain.
    ///
    /// # Errors
    /// As [`Self::answer`].
    pub fn change_beginning<T>(
        &self,
        chain: &str,
        change: impl FnOnce(Option<Bytes>) -> Result<(Option<Vec<u8>>, T), DecodeError>,
    ) -> Result<T, RegisterError> {
        let name = [&[BEGINNING], chain.as_bytes()].concat();
        self.change(&name, |agreed| change(agreed).map_err(Into::into))
    }

    /// The votes of a vnode's registers behind `after`, in the order of tables and keys: as many as
    /// have `max_bytes`, but at least one where there is one.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn page(
        &self,
        of: VnodeRegisters,
        after: Option<(TableId, &[u8])>,
        max_bytes: usize,
    ) -> Result<Vec<KeptVotes>, RegisterError> {
        let prefix = of.name(VOTES, self.splits);
        let behind =
            after.map(|(table, key)| [&prefix[..], &table.0.to_be_bytes()[..], key].concat());
        let from = behind.as_deref().map_or(Bound::Included(&prefix[..]), Bound::Excluded);
        let (mut page, mut bytes) = (Vec::new(), 0usize);
        self.tree.visit(from, &mut |name, votes| {
            let Some((table, key)) =
                name.strip_prefix(&prefix[..]).and_then(|name| name.split_first_chunk())
            else {
                return false;
            };
            bytes = bytes.saturating_add(name.len() + votes.len());
            if bytes > max_bytes && !page.is_empty() {
                return false;
            }
            let (key, votes) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(votes));
            page.push(KeptVotes { table: TableId(u32::from_be_bytes(*table)), key, votes });
            true
        })?;
        self.sync()?;
        Ok(page)
    }

    /// Joins what other acceptors remember of a vnode's registers: `join` gets what is stored of one and what
    /// came, and gives back what is to be stored, if that is other. Durable when this returns.
    ///
    /// # Errors
    /// As [`Self::answer`]; some may be joined.
    pub fn join(
        &self,
        of: VnodeRegisters,
        votes: &[KeptVotes],
        join: impl Fn(Option<&Bytes>, &Bytes) -> Result<Option<Vec<u8>>, DecodeError>,
    ) -> Result<(), RegisterError> {
        let _vnode = stripe(&self.vnodes, &of.name(SEAT, self.splits)).read();
        for KeptVotes { table, key, votes } in votes {
            let mut name = of.name(VOTES, self.splits);
            name.extend_from_slice(&table.0.to_be_bytes());
            name.extend_from_slice(key);
            let _record = stripe(&self.records, &name).lock();
            self.check_current()?;
            if let Some(joined) = join(self.tree.get(&name)?.as_ref(), votes)? {
                self.tree.insert(&name, &joined)?;
            }
        }
        // Also without a change: an earlier attempt may have failed before its flush.
        Ok(self.flush()?)
    }

    /// The vnodes in whose registers this node has a part, and what it remembers of that.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn seats(&self) -> Result<Vec<(VnodeRegisters, Bytes)>, RegisterError> {
        let mut seats = Vec::new();
        self.tree.visit(Bound::Included(&[SEAT]), &mut |name, seat| {
            let of = VnodeRegisters::of_name(name).filter(|_| name.first() == Some(&SEAT));
            let own = of.filter(|(_, splits)| *splits == self.splits);
            seats.extend(own.map(|(of, _)| (of, Bytes::copy_from_slice(seat))));
            of.is_some()
        })?;
        Ok(seats)
    }

    /// Forgets what this node remembers of a vnode's registers, votes first. Others must have it.
    ///
    /// # Errors
    /// The database cannot be changed; some may be forgotten.
    pub fn forget(&self, of: VnodeRegisters) -> Result<(), RegisterError> {
        let seat = of.name(SEAT, self.splits);
        let _vnode = stripe(&self.vnodes, &seat).write();
        self.check_current()?;
        let prefix = of.name(VOTES, self.splits);
        let mut names = Vec::new();
        self.tree.visit(Bound::Included(&prefix), &mut |name, _| {
            let is_in = name.starts_with(&prefix);
            if is_in {
                names.push(name.to_vec());
            }
            is_in
        })?;
        let mut changed = false;
        for name in names.iter().chain([&seat]) {
            changed |= self.tree.remove(name)?.is_some();
        }
        if changed {
            self.flush()?;
        }
        Ok(())
    }

    fn change<T>(
        &self,
        name: &[u8],
        change: impl FnOnce(Option<Bytes>) -> Result<(Option<Vec<u8>>, T), RegisterError>,
    ) -> Result<T, RegisterError> {
        let result = self.change_unsynced(name, change)?;
        self.sync().map(|()| result)
    }

    fn change_unsynced<T>(
        &self,
        name: &[u8],
        change: impl FnOnce(Option<Bytes>) -> Result<(Option<Vec<u8>>, T), RegisterError>,
    ) -> Result<T, RegisterError> {
        let _record = stripe(&self.records, name).lock();
        self.check_current()?;
        let (changed, result) = change(self.tree.get(name)?)?;
        if let Some(changed) = changed {
            self.tree.insert(name, &changed)?;
            self.written.fetch_add(1, Ordering::AcqRel);
        }
        Ok(result)
    }

    /// Makes every change so far durable, also one whose own sync met a full disk.
    ///
    /// # Errors
    /// The disk has failed or is full.
    pub fn sync(&self) -> Result<(), RegisterError> {
        Ok(self.sync_to(self.written.load(Ordering::Acquire))?)
    }

    /// Counts a change that the caller has made, and syncs it.
    fn flush(&self) -> Result<(), MetadataError> {
        self.sync_to(self.written.fetch_add(1, Ordering::AcqRel) + 1)
    }

    fn sync_to(&self, change: u64) -> Result<(), MetadataError> {
        let mut flushed = self.flushed.lock();
        if *flushed < change {
            // A change is counted only after it has been written.
            let all = self.written.load(Ordering::Acquire);
            self.trees.flush()?;
            *flushed = all;
        }
        Ok(())
    }
}

impl VnodeRegisters {
    /// A vnode's registers are one range of the tree. Each ring has its own ranges.
    fn name(self, kind: u8, splits: u8) -> Vec<u8> {
        let mut name = vec![kind];
        name.extend_from_slice(&self.keyspace.0.to_be_bytes());
        name.extend_from_slice(&SplitVnode { vnode: self.vnode, splits }.tagged().0.to_be_bytes());
        name.push(self.scope);
        name
    }

    /// The vnode of a seat or of votes, and the number of splits of its ring.
    fn of_name(name: &[u8]) -> Option<(Self, u8)> {
        let (&(SEAT | VOTES), rest) = name.split_first()? else { return None };
        let (keyspace, rest) = rest.split_first_chunk()?;
        let (vnode, rest) = rest.split_first_chunk()?;
        let keyspace = KeyspaceId(u32::from_be_bytes(*keyspace));
        let SplitVnode { vnode, splits } =
            SplitVnode::from_tagged(VnodeId(u32::from_be_bytes(*vnode)));
        Some((Self { keyspace, vnode, scope: *rest.first()? }, splits))
    }
}

fn read_life(bytes: &[u8]) -> Result<Incarnation, DecodeError> {
    let mut reader = Reader::new(bytes);
    match reader.u8("acceptor incarnation")? {
        LIFE_VERSION => {}
        version => {
            return Err(DecodeError::UnknownVersion { what: "acceptor incarnation", version });
        }
    }
    let life = Incarnation(reader.fixed_u64("acceptor incarnation")?);
    reader.finish()?;
    Ok(life)
}

#[expect(clippy::cast_possible_truncation, reason = "the remainder is what is meant")]
fn stripe<'a, T>(locks: &'a [T], name: &[u8]) -> &'a T {
    &locks[xxh3_64(name) as usize % locks.len()]
}

#[cfg(test)]
mod tests;
