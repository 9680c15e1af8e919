//! What clients do.

use std::collections::BTreeMap;

use meridian_types::ConsistencyLevel;
use serde::{Deserialize, Serialize};

use super::MAX_CLIENTS;
use crate::sim::Micros;

/// What the clients of a world do until its time is over. Each has a stream of chance of its own, so
/// that fewer clients do what they did before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Workload {
    /// How many clients, spread over the datacenters.
    pub clients: u32,
    /// How many keys each table has. Few: histories are interesting where clients meet.
    pub keys: u32,
    /// How long a client waits between two operations, on average.
    pub pause: Micros,
    /// How many operations are begun in a second, all clients together, whether or not those before
    /// them are answered: an open loop. Nothing said: each client waits for its answer and pauses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<u32>,
    /// How long an operation may take.
    pub deadline: Micros,
    /// Of a hundred operations that failed, how many are tried again, with the same write id.
    pub retry_percent: u32,
    /// If set, a client repeats each write that was acknowledged at a quorum level, with its write id,
    /// at a random time within this span and through any node of the same datacenter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repeat_within: Option<Micros>,
    /// How many clients, the first ones, put without a write id and never retry a put, as Redis
    /// clients do. A minter stores such a write before it sends it.
    pub without_write_ids: u32,
    /// Of a hundred operations, after how many the client goes to another node.
    pub hop_percent: u32,
    /// How many of the clients, the first ones, keep sessions.
    pub sessions: u32,
    /// How long values live that are put with an expiry, and typed keys at most that are given an end.
    pub ttl: Micros,
    /// How many bytes values have at least; the unique part comes first.
    pub value_bytes: u32,
    /// How many items a batch has.
    pub batch: u32,
    /// Which operations, by weight.
    pub mix: BTreeMap<OpKind, u32>,
    /// The operations that begin later, and when.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub after: BTreeMap<OpKind, Micros>,
    /// Levels of reads, by weight.
    pub reads: BTreeMap<ConsistencyLevel, u32>,
    /// Levels of writes, by weight.
    pub writes: BTreeMap<ConsistencyLevel, u32>,
    /// Levels of what is about registers, by weight.
    pub serial: BTreeMap<ConsistencyLevel, u32>,
}

impl Default for Workload {
    fn default() -> Self {
        use ConsistencyLevel as L;
        let quorums = BTreeMap::from([(L::Quorum, 1), (L::LocalQuorum, 1)]);
        Self {
            clients: 6,
            keys: 2,
            pause: Micros::from_millis(100),
            rate: None,
            deadline: Micros::from_secs(2),
            retry_percent: 0,
            repeat_within: None,
            without_write_ids: 0,
            hop_percent: 0,
            sessions: 0,
            ttl: Micros::from_secs(2),
            value_bytes: 24,
            batch: 4,
            mix: BTreeMap::from([(OpKind::StringCommands, 1)]),
            after: BTreeMap::new(),
            reads: quorums.clone(),
            writes: quorums,
            serial: BTreeMap::from([(L::Serial, 1), (L::LocalSerial, 1)]),
        }
    }
}

/// A kind of operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OpKind {
    /// Reads a key.
    Get,
    /// Puts a key, knowing nothing of what is there.
    Put,
    /// Puts a key with the context of the client's last read of it, reading first where it has none.
    PutSeen,
    /// As `put`, with an expiry.
    PutExpiring,
    /// Deletes a key, knowing nothing of what is there.
    Delete,
    /// Deletes a key with the context of the client's last read of it, reading first where it has
    /// none.
    DeleteSeen,
    /// Reads all keys of a table, page by page.
    Scan,
    /// Puts several keys in one request; each succeeds or fails alone.
    PutMany,
    /// Puts several keys in one atomic batch.
    PutAtomic,
    /// Reads several keys in one request.
    GetMany,
    /// On a typed table: adds to a number, or takes from it.
    Add,
    /// On a typed table: adds a member, or gives a field its value or a member its score.
    Insert,
    /// On a typed table: removes a member or a field.
    Remove,
    /// On a typed table: deletes a collection, whatever is in it.
    Clear,
    /// On a typed table: gives every other key of a kind an end, `ttl` from now at most.
    Expire,
    /// On a typed table: reads all elements of a key.
    Elements,
    /// On a typed table: asks how many elements a key has.
    Count,
    /// Reads a key's register, at a level of `serial`.
    SerialGet,
    /// Puts a value into it: in any case, only where there is none, or only where there is one.
    SerialPut,
    /// Puts a value into it if nobody has written since the client's last read.
    SerialSwap,
    /// Deletes its value.
    SerialDelete,
    /// `GET`, `SET`, `SETNX` and `DEL`; on a typed table also `GETSET` and `INCRBY`.
    StringCommands,
    /// On a typed table: `SMEMBERS`, `SADD`, `SREM`, `SPOP` and `DEL`.
    SetCommands,
    /// On a typed table: `HGETALL`, `HSET` and `HDEL` of two fields, `HINCRBY` and `DEL`.
    HashCommands,
    /// `SET` with and without a TTL, `EXPIRE`, `DEL` and reads, from all datacenters.
    ExpiryCommands,
    /// On a typed table: transactions on a string and a hash in one slot.
    Transaction,
    /// On a typed table: atomic batches and transactions on three slots, and reads of one slot.
    CrossSlot,
    /// Reads, puts and deletes of the same keys at the levels of `serial` and at the others.
    SerialMixed,
    /// On a siblings table: reads a key, merges its siblings, and writes back with the context.
    ReadModifyWrite,
    /// The same on an lww table, which loses concurrent updates.
    LwwReadModifyWrite,
    /// On a siblings or lww table: reads, puts, deletes and compare-and-set at the levels of `serial`.
    CompareAndSet,
    /// Puts and deletes in a session, which reads at ONE.
    SessionCommands,
    /// On a siblings or lww table: atomic batches of four keys.
    BatchCommands,
    /// On a table with `merge`: writes sample values and reads the merged value.
    MergeCommands,
    /// On a typed table: `RPUSH`, `LPOP`, `LRANGE`, and `LMOVE` within and across slots.
    ListCommands,
    /// On a typed table: transfers between two accounts of one slot, and reads of both.
    Bank,
    /// On a typed table: transfers between four accounts in three slots, and reads of all.
    CrossSlotBank,
    /// On a typed table: transactions that watch a key and write one in another slot.
    WriteSkew,
    /// On a typed table of real processes: `XADD`, `XRANGE` and `XREADGROUP`.
    StreamCommands,
    /// On a table with `sort_key`: batches of puts, deletes of items and ranges, and paged reads.
    Items,
    /// On a table with `index`: puts, deletes and paged queries.
    IndexQueries,
    /// On a typed table: adds to bounded counters, and takes from them in all datacenters.
    BoundedCounters,
}

impl OpKind {
    /// Whether the operation changes something.
    #[must_use]
    pub fn writes(self) -> bool {
        match self {
            Self::Get
            | Self::Scan
            | Self::GetMany
            | Self::Elements
            | Self::Count
            | Self::SerialGet => false,
            Self::Put
            | Self::PutSeen
            | Self::PutExpiring
            | Self::Delete
            | Self::DeleteSeen
            | Self::PutMany
            | Self::PutAtomic
            | Self::Add
            | Self::Insert
            | Self::Remove
            | Self::Clear
            | Self::Expire
            | Self::SerialPut
            | Self::SerialSwap
            | Self::SerialDelete
            | Self::StringCommands
            | Self::SetCommands
            | Self::ListCommands
            | Self::StreamCommands
            | Self::HashCommands
            | Self::ExpiryCommands
            | Self::Transaction
            | Self::CrossSlot
            | Self::Bank
            | Self::CrossSlotBank
            | Self::WriteSkew
            | Self::SerialMixed
            | Self::ReadModifyWrite
            | Self::LwwReadModifyWrite
            | Self::CompareAndSet
            | Self::SessionCommands
            | Self::BatchCommands
            | Self::Items
            | Self::IndexQueries
            | Self::BoundedCounters
            | Self::MergeCommands => true,
        }
    }

    /// Whether it is a workload of commands, which has keys of its own.
    pub(crate) fn is_command(self) -> bool {
        self.fits_any_table()
            || matches!(
                self,
                Self::SetCommands
                    | Self::ListCommands
                    | Self::StreamCommands
                    | Self::HashCommands
                    | Self::Transaction
                    | Self::CrossSlot
                    | Self::Bank
                    | Self::CrossSlotBank
                    | Self::WriteSkew
                    | Self::ReadModifyWrite
                    | Self::LwwReadModifyWrite
                    | Self::CompareAndSet
                    | Self::BatchCommands
                    | Self::Items
                    | Self::IndexQueries
                    | Self::BoundedCounters
                    | Self::MergeCommands
            )
    }

    /// Whether its keys are accounts, which only one datacenter uses, at `LOCAL_QUORUM` or above.
    pub(crate) fn uses_accounts(self) -> bool {
        matches!(self, Self::Bank | Self::CrossSlotBank | Self::WriteSkew)
    }

    /// Its name in a scenario's `mix`.
    #[must_use]
    pub fn name(self) -> String {
        let value = toml::Value::try_from(self).ok();
        value.as_ref().and_then(toml::Value::as_str).unwrap_or_default().to_owned()
    }

    /// Whether it runs on tables of every policy.
    pub(crate) fn fits_any_table(self) -> bool {
        matches!(
            self,
            Self::StringCommands | Self::ExpiryCommands | Self::SerialMixed | Self::SessionCommands
        )
    }

    /// Whether it is about a key's register.
    #[must_use]
    pub fn is_serial(self) -> bool {
        matches!(self, Self::SerialGet | Self::SerialPut | Self::SerialSwap | Self::SerialDelete)
    }

    /// Whether it is for keys of typed tables. All others are for keys with one value.
    #[must_use]
    pub fn is_typed(self) -> bool {
        matches!(
            self,
            Self::Add
                | Self::Insert
                | Self::Remove
                | Self::Clear
                | Self::Expire
                | Self::Elements
                | Self::Count
                | Self::BoundedCounters
                | Self::SetCommands
                | Self::ListCommands
                | Self::StreamCommands
                | Self::HashCommands
                | Self::Transaction
                | Self::CrossSlot
                | Self::Bank
                | Self::CrossSlotBank
                | Self::WriteSkew
        )
    }
}

/// A key, its value, and what is allowed.
pub(super) type Wrong<'a> = (&'a str, String, &'a str);

impl Workload {
    pub(crate) fn has_begun(&self, kind: OpKind, now: Micros) -> bool {
        self.after.get(&kind).is_none_or(|start| now >= *start)
    }

    pub(super) fn check(&self) -> Result<(), Wrong<'_>> {
        let within = |key, value: u32, most: u32, allowed| {
            if value <= most { Ok(()) } else { Err((key, value.to_string(), allowed)) }
        };
        within("workload.clients", self.clients, MAX_CLIENTS, "at most 1000")?;
        within("workload.retry_percent", self.retry_percent, 100, "0 to 100")?;
        within("workload.hop_percent", self.hop_percent, 100, "0 to 100")?;
        within("workload.value_bytes", self.value_bytes, 8 << 20, "at most 8388608")?;
        within("workload.batch", self.batch, 100, "at most 100")?;
        if self.keys == 0 {
            return Err(("workload.keys", "0".to_owned(), "at least 1"));
        }
        if self.deadline == Micros::ZERO || self.pause == Micros::ZERO {
            return Err(("workload.deadline, pause", "0s".to_owned(), "more than 0s"));
        }
        if self.mix.values().all(|&weight| weight == 0) {
            return Err((
                "workload.mix",
                "empty".to_owned(),
                "at least one operation with a positive weight",
            ));
        }
        let weightless = |levels: &BTreeMap<_, u32>| levels.values().all(|&weight| weight == 0);
        if weightless(&self.reads) || weightless(&self.writes) {
            let levels = "at least one consistency level with a positive weight";
            return Err(("workload.reads, writes", "empty".to_owned(), levels));
        }
        let serial = [ConsistencyLevel::Serial, ConsistencyLevel::LocalSerial];
        if let Some(level) = self.serial.keys().find(|level| !serial.contains(level)) {
            let level = level.name().to_owned();
            return Err(("workload.serial", level, "SERIAL and LOCAL_SERIAL"));
        }
        if let Some(level) = serial.iter().find(|level| self.writes.contains_key(level)) {
            return Err((
                "workload.writes",
                level.name().to_owned(),
                "any level except SERIAL and LOCAL_SERIAL",
            ));
        }
        let mut unreadable = serial.iter().chain(&[ConsistencyLevel::Any]);
        if let Some(level) = unreadable.find(|level| self.reads.contains_key(level)) {
            return Err((
                "workload.reads",
                level.name().to_owned(),
                "any level except ANY, SERIAL and LOCAL_SERIAL",
            ));
        }
        Ok(())
    }
}
