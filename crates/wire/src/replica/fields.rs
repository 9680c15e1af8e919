//! The packed form of the fields of an entry: in the order listed here, without tags.
//!
//! It goes straight between bytes and the coordinator's types. Protobuf builds a second tree of
//! structs, which costs several times as much. Any change here needs a new protocol version.

use std::sync::Arc;

use bytes::Bytes;
use meridian_command::{KeyCommand, Program, Transaction};
use meridian_coordinator::leadership::{
    Ballot, ForwardedTransaction, GroupWrite, Groups, PendingGroup, Probe, ProbeReply, Promise,
    Proposal, Standing, Submission, Term, VnodeVote,
};
use meridian_coordinator::message::{ReadKind, WriteDelta};
use meridian_coordinator::offer::{Witnesses, WriteAttempt};
use meridian_coordinator::snapshot::{KeySnapshot, SnapshotRequest};
use meridian_crdt::typed::Kind;
use meridian_crdt::{Actor, Context, Delta, Dot, LiveEntry, VnodeClock};
use meridian_service::{
    Expiry, KeyPart, Outcome, Put, PutItem, PutOutcome, ReadKey, Request, Results,
    TransactionOutcome,
};
use meridian_types::varint::{Reader, put_bytes, put_u64};
use meridian_types::{
    ConsistencyLevel, Epoch, Hlc, Incarnation, KeyspaceId, Millis, NodeId, ReadClass, RequestId,
    RowKey, TableId, TableName, VnodeId, WriteId,
};

use crate::command;
use crate::v1::transaction::Program as WireProgram;

/// The size of the largest packed entry, which bounds the memory that decoding one can claim.
pub(super) const MAX_PACKED_BYTES: usize = 32 << 10;

/// The unread rest of an entry.
pub(super) struct Source<'a> {
    entry: &'a Bytes,
    reader: Reader<'a>,
}

impl<'a> Source<'a> {
    pub(super) fn new(entry: &'a Bytes, start: usize) -> Option<Self> {
        let rest = entry.get(start..).filter(|_| entry.len() <= MAX_PACKED_BYTES)?;
        Some(Self { entry, reader: Reader::new(rest) })
    }

    pub(super) fn get<T: Field>(&mut self) -> Option<T> {
        T::get(self)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.reader.remaining() == 0
    }

    fn slice(&mut self) -> Option<&'a [u8]> {
        self.reader.bytes("field").ok()
    }
}

/// A value with a packed form.
pub(super) trait Field: Sized {
    /// Appends the value. `None` means that it is too large or too unusual to be packed.
    fn put(&self, out: &mut Vec<u8>) -> Option<()>;

    /// `None` means that the bytes are malformed.
    fn get(from: &mut Source<'_>) -> Option<Self>;
}

fn put_slice(bytes: &[u8], out: &mut Vec<u8>) -> Option<()> {
    (out.len() + bytes.len() <= MAX_PACKED_BYTES).then(|| put_bytes(out, bytes))
}

fn put_all(items: &[impl Field], out: &mut Vec<u8>) -> Option<()> {
    put_u64(out, items.len() as u64);
    items.iter().try_for_each(|item| item.put(out))
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// `[generics] Type: |value, out| put, |from| get;`
macro_rules! fields {
    ($([$($param:ident),*] $type:ty: |$it:pat_param, $out:ident| $put:expr, |$from:ident| $get:expr;)*) => {$(
        impl<$($param: Field),*> Field for $type {
            fn put(&self, $out: &mut Vec<u8>) -> Option<()> {
                let $it = self;
                $put
            }

            fn get($from: &mut Source<'_>) -> Option<Self> {
                $get
            }
        }
    )*};
}

fields! {
    [] u64: |it, out| { put_u64(out, *it); Some(()) }, |from| from.reader.u64("field").ok();
    [] u32: |it, out| u64::from(*it).put(out), |from| from.reader.u32("field").ok();
    [] u8: |it, out| { out.push(*it); Some(()) }, |from| from.reader.u8("field").ok();
    [] bool: |it, out| u8::from(*it).put(out), |from| from.get().map(|it: u8| it != 0);
    [] [u8; 16]: |it, out| { out.extend_from_slice(it); Some(()) },
        |from| from.reader.take(16, "field").ok()?.try_into().ok();
    [] u128: |it, out| it.to_le_bytes().put(out), |from| from.get().map(Self::from_le_bytes);
    [] RequestId: |it, out| it.to_bytes().put(out), |from| from.get().map(Self::from_bytes);
    [] WriteId: |it, out| it.to_bytes().put(out), |from| from.get().map(Self::from_bytes);
    [] Bytes: |it, out| put_slice(it, out), |from| from.slice().map(|it| from.entry.slice_ref(it));
    [] TableName: |it, out| put_slice(it.as_str().as_bytes(), out),
        |from| str::from_utf8(from.slice()?).ok()?.parse().ok();
    [] VnodeClock: |it, out| put_slice(&it.to_bytes(), out), |from| Self::from_bytes(from.slice()?).ok();
    [] Context: |it, out| put_slice(&it.to_bytes(), out), |from| Self::from_bytes(from.slice()?).ok();
    [] Delta: |it, out| {
            it.entry.value.as_ref().is_none_or(|it| it.len() < MAX_PACKED_BYTES).then_some(())?;
            put_slice(&it.to_bytes(), out)
        },
        |from| Self::from_bytes(&from.get()?).ok();
    [] Groups: |it, out| put_all(it, out), |from| from.get().map(Vec::into);
    [] Witnesses: |it, out| put_all(it, out),
        |from| (0..from.reader.count(1, "witnesses").ok()?).map(|_| from.get()).collect();
    [T] Vec<T>: |it, out| put_all(it, out), |from| {
        let count = from.reader.count(1, "items").ok()?;
        let mut items = Self::with_capacity(count);
        for _ in 0..count {
            items.push(from.get()?);
        }
        Some(items)
    };
    [T] Option<T>: |it, out| { it.is_some().put(out)?; it.iter().try_for_each(|it| it.put(out)) },
        |from| if from.get()? { from.get().map(Some) } else { Some(None) };
    [T] Box<T>: |it, out| T::put(it, out), |from| from.get().map(Self::new);
    [T] Arc<T>: |it, out| T::put(it, out), |from| from.get().map(Self::new);
    [A, B] (A, B): |(a, b), out| { a.put(out)?; b.put(out) }, |from| Some((from.get()?, from.get()?));
    [A, B, C] (A, B, C): |(a, b, c), out| { a.put(out)?; b.put(out)?; c.put(out) },
        |from| Some((from.get()?, from.get()?, from.get()?));
    [A, B, C, D] (A, B, C, D): |(a, b, c, d), out| { a.put(out)?; b.put(out)?; c.put(out)?; d.put(out) },
        |from| Some((from.get()?, from.get()?, from.get()?, from.get()?));
}

/// A struct is packed only while the fields after `without` have their defaults.
macro_rules! structs {
    ($($type:ty { $($field:tt),* } $(without $($absent:ident),*)?;)*) => {
        fields! {$(
            [] $type: |it, out| {
                $($(is_default(&it.$absent).then_some(())?;)*)?
                $(it.$field.put(out)?;)*
                Some(())
            }, |from| Some(Self { $($field: from.get()?,)* $($($absent: Default::default()),*)? });
        )*}
    };
}

structs! {
    Epoch { 0 }; Hlc { 0 }; Incarnation { 0 }; KeyspaceId { 0 }; Millis { 0 }; NodeId { 0 };
    TableId { 0 }; VnodeId { 0 };
    Actor { node, incarnation };
    Dot { actor, counter };
    RowKey { keyspace, table, vnode, key };
    WriteDelta { row, delta, write_id, forward_to, reply_to, hinted, epoch };
    GroupWrite { last, earlier };
    WriteAttempt { coordinator, minter, sent, witnesses } without check;
    ReadKey { table, key, field, part, consistency };
    SnapshotRequest { table, read, now, kind, epoch, in_session, wanted, sources };
    KeySnapshot { digest, is_summary, clock, dots, is_unchanged } without outcome;
    Term { number, leader };
    Ballot { term, index };
    Probe { keyspace, vnode, class, epoch, term, command, needs, trial } without home, fence;
    LiveEntry { row, dot, stamp };
    Promise { memory_ms } without vote, earlier, may_lack_receipt, home;
    ProbeReply { clock, entries, promise };
    PendingGroup { writes, write_id, key, reply } without table;
    VnodeVote { ballot, pending } without state;
    Proposal { keyspace, vnode, epoch, vote, basis, standing };
    Submission { coordinator, sent } without retry;
    ForwardedTransaction { transaction, read_at, submission };
    TransactionOutcome { results, stamp, session } without versions;
    Put { table, item, consistency, with_context } without condition;
    PutItem { key, value, context, expiry, write_id };
    PutOutcome { applied, existed, context, stamp };
}

impl Field for Transaction {
    fn put(&self, out: &mut Vec<u8>) -> Option<()> {
        self.watched.is_empty().then_some(())?;
        self.table.put(out)?;
        self.keys.put(out)?;
        self.program.put(out)?;
        (self.consistency, self.write_id, self.read_only, self.with_versions).put(out)?;
        self.session.put(out)
    }

    fn get(from: &mut Source<'_>) -> Option<Self> {
        let mut it = Self::new(from.get()?, from.get()?, from.get()?, from.get()?);
        (it.write_id, it.read_only, it.with_versions, it.session) = from.get()?;
        Some(it)
    }
}

impl Field for KeyCommand {
    fn put(&self, out: &mut Vec<u8>) -> Option<()> {
        command::key_request(self.clone()).put(out)
    }

    fn get(from: &mut Source<'_>) -> Option<Self> {
        from.get::<Request>()?.try_into().ok()
    }
}

impl Field for Program {
    fn put(&self, out: &mut Vec<u8>) -> Option<()> {
        if let Self::Keys(commands) = self {
            out.push(0);
            return commands.put(out);
        }
        // Spares a large program from being encoded twice.
        (self.bytes() <= MAX_PACKED_BYTES).then_some(())?;
        let WireProgram::Commands(commands) = command::encode(self) else { return None };
        out.push(1);
        commands.put(out)
    }

    fn get(from: &mut Source<'_>) -> Option<Self> {
        match from.get::<u8>()? {
            0 => from.get().map(Self::Keys),
            1 => command::decode_commands(from.get()?).ok(),
            _ => None,
        }
    }
}

/// A byte for the variant, and then its fields. Variants that are not listed are not packed.
macro_rules! enums {
    ($($type:ty { $($code:literal $variant:ident $(($($field:ident),*))?),* })*) => {
        fields! {$(
            [] $type: |it, out| {
                $(if let Self::$variant $(($($field),*))? = it {
                    out.push($code);
                    $($($field.put(out)?;)*)?
                    return Some(());
                })*
                None
            }, |from| match from.get::<u8>()? {
                $($code => {
                    $($(let $field = from.get()?;)*)?
                    Some(Self::$variant $(($($field),*))?)
                })*
                _ => None,
            };
        )*}
    };
}

enums! {
    ReadKind { 0 Data, 1 Digest }
    ReadClass { 0 One, 1 Local, 2 Global, 3 All }
    ConsistencyLevel {
        1 Any, 2 One, 3 LocalOne, 4 Two, 5 Three, 6 Quorum, 7 LocalQuorum, 8 EachQuorum, 9 All,
        10 Serial, 11 LocalSerial
    }
    Standing { 0 Open, 1 Decisive, 2 Committed }
    Expiry { 0 TableDefault, 1 Never, 2 At(time), 3 Keep }
    Kind { 1 Value, 5 Set, 7 Map, 8 SortedSet }
    KeyPart { 0 Kind, 1 Count, 2 Members(kind, names) }
    Results { 0 Outcomes(outcomes), 1 Replies(replies) }
    Request { 0 Put(put) }
    Outcome { 0 Put(put) }
}
