//! The tree of the store's own records: vnode clocks and states, marks of stamps, the life, the
//! identity. Keys begin with a kind, values with a version. `docs/formats/store.md` describes them.

use std::ops::RangeInclusive;

use bytes::Bytes;
use meridian_crdt::{Closing, VnodeClock};
use meridian_topology::Gate;
use meridian_types::varint::{DecodeError, Reader};
use meridian_types::{Epoch, Hlc, Incarnation, KeyspaceId, NodeId, VnodeId};

use crate::replica_state::VnodeState;

/// The tree's name.
pub(crate) const CLOCKS_TREE: &str = "clocks";

/// Kinds of records, the first byte of a key. Stored: do not renumber.
const CLOCK: u8 = 0x01;
const MARK: u8 = 0x02;
const LIFE: u8 = 0x03;
const IDENTITY: u8 = 0x04;
const AHEAD: u8 = 0x05;
const STATE: u8 = 0x08;
const LIFE_BEFORE: u8 = 0x09;
const PROMISED: u8 = 0x0a;
const ENDED: u8 = 0x0b;
const FENCE: u8 = 0x0c;
const CLOSING: u8 = 0x0d;
const TENURE: u8 = 0x0e;
const MINTED: u8 = 0x0f;
const AGREED: u8 = 0x10;
const CHECKPOINT: u8 = 0x11;
const COPIED: u8 = 0x12;
const SPLIT: u8 = 0x13;
const VOTE: u8 = 0x14;
const STREAM: u8 = 0x15;
pub(crate) const COLLECTED_KEY: u8 = 0x16;
pub(crate) const COLLECTED_DOTS: u8 = 0x17;
pub(crate) const DISCARDED: u8 = 0x18;
pub(crate) const PAST_CLOCK: u8 = 0x19;

pub(crate) const MARK_KEY: [u8; 1] = [MARK];
pub(crate) const LIFE_KEY: [u8; 1] = [LIFE];
pub(crate) const IDENTITY_KEY: [u8; 1] = [IDENTITY];
pub(crate) const AHEAD_KEY: [u8; 1] = [AHEAD];
pub(crate) const LIFE_BEFORE_KEY: [u8; 1] = [LIFE_BEFORE];
pub(crate) const PROMISED_KEY: [u8; 1] = [PROMISED];
pub(crate) const ENDED_KEY: [u8; 1] = [ENDED];

/// Before the first clock, and behind the last one.
pub(crate) const CLOCKS: ([u8; 1], [u8; 1]) = ([CLOCK], [CLOCK + 1]);
/// Before the first state of a vnode, and behind the last one.
pub(crate) const STATES: ([u8; 1], [u8; 1]) = ([STATE], [STATE + 1]);
/// Before the first fence, and behind the last one.
pub(crate) const FENCES: ([u8; 1], [u8; 1]) = ([FENCE], [FENCE + 1]);
/// Before the first closing, and behind the last one.
pub(crate) const CLOSINGS: ([u8; 1], [u8; 1]) = ([CLOSING], [CLOSING + 1]);
/// Before the first tenure, and behind the last one.
pub(crate) const TENURES: ([u8; 1], [u8; 1]) = ([TENURE], [TENURE + 1]);
/// Before the first counter of a vnode that was dropped, and behind the last one.
pub(crate) const ALL_MINTED: ([u8; 1], [u8; 1]) = ([MINTED], [MINTED + 1]);
/// Before the first clock of what was forgotten, and behind the last one.
pub(crate) const ALL_AGREED: ([u8; 1], [u8; 1]) = ([AGREED], [AGREED + 1]);
/// The key range of the vote records.
pub(crate) const VOTES: ([u8; 1], [u8; 1]) = ([VOTE], [VOTE + 1]);

/// The kinds of records that nearly every write replaces. Snapshots do not retain them, so they may
/// be read only while nothing writes them: at startup and in a split.
pub(crate) const OVERWRITTEN: &[u8] = &[CLOCK, VOTE];

/// The kinds of records that describe a whole vnode, and that each child of a split inherits.
pub(crate) const INHERITED: [u8; 11] =
    [CLOCK, STATE, FENCE, CLOSING, TENURE, MINTED, AGREED, COPIED, VOTE, STREAM, COLLECTED_DOTS];

/// The kind of the counter checkpoints, each of which belongs to one row.
pub(crate) const CHECKPOINTS: u8 = CHECKPOINT;

/// The kind of the records that mark converted keyspaces while a split is unfinished.
pub(crate) const SPLIT_MARKS: u8 = SPLIT;

const NUMBER_VERSION: u8 = 1;

/// A table's tree is named by its id.
pub(crate) fn tree_name(table: meridian_types::TableId) -> String {
    format!("t{}", table.0)
}

/// Whether a tree is a table's.
pub(crate) fn is_table_tree(name: &str) -> bool {
    table_of_tree(name).is_some()
}

/// The table that a tree has the rows of.
pub(crate) fn table_of_tree(name: &str) -> Option<meridian_types::TableId> {
    Some(meridian_types::TableId(name.strip_prefix('t')?.parse().ok()?))
}

/// Whether a key names a vnode's clock.
pub(crate) fn is_clock(key: &[u8]) -> bool {
    key.first() == Some(&CLOCK)
}

/// Whether every key of `range` in the clocks tree belongs to one vnode or another.
pub(crate) fn has_only_vnode_records(range: &RangeInclusive<Bytes>) -> bool {
    let kind = |key: &Bytes| key.first().copied().unwrap_or(0);
    (kind(range.start())..=kind(range.end())).all(|it| vnode_kinds().any(|kind| kind == it))
}

/// The kinds of records whose keys begin with a vnode.
fn vnode_kinds() -> impl Iterator<Item = u8> {
    INHERITED.into_iter().chain([CHECKPOINT, PAST_CLOCK])
}

/// Whether `range` may include a record of the vnode.
pub(crate) fn has_record_of(
    range: &RangeInclusive<Bytes>,
    keyspace: KeyspaceId,
    vnode: VnodeId,
) -> bool {
    vnode_kinds().any(|kind| {
        let prefix = key_of(kind, keyspace, vnode);
        range.contains(&prefix[..]) || range.start().starts_with(&prefix)
    })
}

pub(crate) fn clock_key(keyspace: KeyspaceId, vnode: VnodeId) -> [u8; 9] {
    key_of(CLOCK, keyspace, vnode)
}

pub(crate) fn state_key(keyspace: KeyspaceId, vnode: VnodeId) -> [u8; 9] {
    key_of(STATE, keyspace, vnode)
}

pub(crate) fn tenure_key(keyspace: KeyspaceId, vnode: VnodeId) -> [u8; 9] {
    key_of(TENURE, keyspace, vnode)
}

pub(crate) fn minted_key(keyspace: KeyspaceId, vnode: VnodeId) -> [u8; 9] {
    key_of(MINTED, keyspace, vnode)
}

pub(crate) fn agreed_key(keyspace: KeyspaceId, vnode: VnodeId) -> [u8; 9] {
    key_of(AGREED, keyspace, vnode)
}

/// The prefix of the keys of a vnode's counter checkpoints.
pub(crate) fn checkpoints_key(keyspace: KeyspaceId, vnode: VnodeId) -> [u8; 9] {
    key_of(CHECKPOINT, keyspace, vnode)
}

pub(crate) fn copied_key(keyspace: KeyspaceId, vnode: VnodeId) -> [u8; 9] {
    key_of(COPIED, keyspace, vnode)
}

pub(crate) fn collected_dots_key(keyspace: KeyspaceId, vnode: VnodeId) -> [u8; 9] {
    key_of(COLLECTED_DOTS, keyspace, vnode)
}

pub(crate) fn stream_key(keyspace: KeyspaceId, vnode: VnodeId) -> [u8; 9] {
    key_of(STREAM, keyspace, vnode)
}

pub(crate) fn vote_key(keyspace: KeyspaceId, vnode: VnodeId) -> [u8; 9] {
    key_of(VOTE, keyspace, vnode)
}

pub(crate) fn read_vote_key(key: &[u8]) -> Result<(KeyspaceId, VnodeId), DecodeError> {
    read_key(VOTE, key)
}

pub(crate) fn fence_key(keyspace: KeyspaceId, vnode: VnodeId, node: NodeId) -> [u8; 13] {
    key_of_node(FENCE, keyspace, vnode, node)
}

pub(crate) fn closing_key(keyspace: KeyspaceId, vnode: VnodeId, node: NodeId) -> [u8; 13] {
    key_of_node(CLOSING, keyspace, vnode, node)
}

/// The key prefixes of all records about the vnodes of a keyspace.
pub(crate) fn keyspace_prefixes(keyspace: KeyspaceId) -> impl Iterator<Item = Vec<u8>> {
    vnode_kinds().map(move |kind| key_of(kind, keyspace, VnodeId(0))[..5].to_vec())
}

fn key_of_node(kind: u8, keyspace: KeyspaceId, vnode: VnodeId, node: NodeId) -> [u8; 13] {
    let mut key = [kind; 13];
    key[..9].copy_from_slice(&key_of(kind, keyspace, vnode));
    key[9..].copy_from_slice(&node.0.to_be_bytes());
    key
}

/// Whose lives a fence is about, in which vnode, and the fence.
pub(crate) fn read_fence(
    key: &[u8],
    value: &[u8],
) -> Result<(KeyspaceId, VnodeId, NodeId, Fence), DecodeError> {
    let (keyspace, vnode, node) = read_key_of_node(FENCE, key)?;
    Ok((keyspace, vnode, node, fence_from_bytes(value)?))
}

/// Whose closing it is, in which vnode, and what was closed.
pub(crate) fn read_closing(
    key: &[u8],
    value: &[u8],
) -> Result<(KeyspaceId, VnodeId, Closing), DecodeError> {
    let (keyspace, vnode, node) = read_key_of_node(CLOSING, key)?;
    Ok((keyspace, vnode, Closing::from_bytes(node, value)?))
}

fn read_key_of_node(kind: u8, key: &[u8]) -> Result<(KeyspaceId, VnodeId, NodeId), DecodeError> {
    const WHAT: &str = "node of a record";
    let (vnode, node) =
        key.split_last_chunk::<4>().ok_or(DecodeError::Truncated { at: 0, what: WHAT })?;
    let (keyspace, vnode) = read_key(kind, vnode)?;
    Ok((keyspace, vnode, NodeId(u32::from_be_bytes(*node))))
}

/// The last life, and that of the fence before, or 0.
pub(crate) fn fence_to_bytes(fence: Fence) -> [u8; 17] {
    let mut bytes = [NUMBER_VERSION; 17];
    bytes[1..9].copy_from_slice(&fence.last.0.to_be_bytes());
    bytes[9..].copy_from_slice(&fence.before.unwrap_or_default().0.to_be_bytes());
    bytes
}

fn fence_from_bytes(bytes: &[u8]) -> Result<Fence, DecodeError> {
    const WHAT: &str = "fence";
    let mut reader = Reader::new(bytes);
    let version = reader.u8(WHAT)?;
    if version != NUMBER_VERSION {
        return Err(DecodeError::UnknownVersion { what: WHAT, version });
    }
    let last = Incarnation(reader.fixed_u64(WHAT)?);
    let before = Some(Incarnation(reader.fixed_u64(WHAT)?)).filter(|before| before.0 > 0);
    reader.finish()?;
    Ok(Fence { last, before })
}

fn key_of(kind: u8, keyspace: KeyspaceId, vnode: VnodeId) -> [u8; 9] {
    let mut key = [kind; 9];
    key[1..5].copy_from_slice(&keyspace.0.to_be_bytes());
    key[5..].copy_from_slice(&vnode.0.to_be_bytes());
    key
}

/// Whose clock a key names, and the clock.
pub(crate) fn read_clock(
    key: &[u8],
    value: &[u8],
) -> Result<(KeyspaceId, VnodeId, VnodeClock), DecodeError> {
    let (keyspace, vnode) = read_key(CLOCK, key)?;
    Ok((keyspace, vnode, VnodeClock::from_bytes(value)?))
}

/// Of which vnode all replicas had a clock's dots when something was forgotten, and the clock.
pub(crate) fn read_agreed(
    key: &[u8],
    value: &[u8],
) -> Result<(KeyspaceId, VnodeId, VnodeClock), DecodeError> {
    let (keyspace, vnode) = read_key(AGREED, key)?;
    Ok((keyspace, vnode, VnodeClock::from_bytes(value)?))
}

/// Whose state a key names, and the state.
pub(crate) fn read_state(
    key: &[u8],
    value: &[u8],
) -> Result<(KeyspaceId, VnodeId, VnodeState), DecodeError> {
    let (keyspace, vnode) = read_key(STATE, key)?;
    Ok((keyspace, vnode, VnodeState::from_bytes(value)?))
}

/// Whose tenure a key names, what was promised, and the rest of the record.
pub(crate) fn read_tenure(
    key: &[u8],
    value: &Bytes,
) -> Result<(KeyspaceId, VnodeId, Gate, Bytes), DecodeError> {
    const WHAT: &str = "vnode ownership record";
    let (keyspace, vnode) = read_key(TENURE, key)?;
    let (gate, record) =
        value.split_at_checked(17).ok_or(DecodeError::Truncated { at: value.len(), what: WHAT })?;
    let mut reader = Reader::new(gate);
    let version = reader.u8(WHAT)?;
    if version != NUMBER_VERSION {
        return Err(DecodeError::UnknownVersion { what: WHAT, version });
    }
    let fence = Epoch(reader.fixed_u64(WHAT)?);
    let complete = Epoch(reader.fixed_u64(WHAT)?);
    Ok((keyspace, vnode, Gate { fence, complete }, value.slice_ref(record)))
}

pub(crate) fn tenure_to_bytes(gate: Gate, record: &[u8]) -> Vec<u8> {
    let numbers = [gate.fence.0.to_be_bytes(), gate.complete.0.to_be_bytes()];
    [&[NUMBER_VERSION][..], &numbers.concat(), record].concat()
}

/// What a key says was used of a vnode before it was dropped: the highest counter of a life.
pub(crate) fn read_minted(
    key: &[u8],
    value: &[u8],
) -> Result<(KeyspaceId, VnodeId, Incarnation, u64), DecodeError> {
    const WHAT: &str = "counter of a dropped vnode";
    let (keyspace, vnode) = read_key(MINTED, key)?;
    let mut reader = Reader::new(value);
    let version = reader.u8(WHAT)?;
    if version != NUMBER_VERSION {
        return Err(DecodeError::UnknownVersion { what: WHAT, version });
    }
    let (life, counter) = (Incarnation(reader.fixed_u64(WHAT)?), reader.fixed_u64(WHAT)?);
    reader.finish()?;
    Ok((keyspace, vnode, life, counter))
}

pub(crate) fn minted_to_bytes(life: Incarnation, counter: u64) -> [u8; 17] {
    let mut bytes = [NUMBER_VERSION; 17];
    bytes[1..9].copy_from_slice(&life.0.to_be_bytes());
    bytes[9..].copy_from_slice(&counter.to_be_bytes());
    bytes
}

fn read_key(kind: u8, key: &[u8]) -> Result<(KeyspaceId, VnodeId), DecodeError> {
    let mut reader = Reader::new(key);
    if reader.u8("kind of a record")? != kind {
        return Err(DecodeError::Invalid { at: 0, what: "kind of a record" });
    }
    let number = reader.fixed_u64("vnode of a record")?;
    reader.finish()?;
    let halves = number.to_be_bytes();
    let half = |at: usize| {
        let mut half = [0; 4];
        half.copy_from_slice(&halves[at..at + 4]);
        u32::from_be_bytes(half)
    };
    Ok((KeyspaceId(half(0)), VnodeId(half(4))))
}

pub(crate) fn number_to_bytes(number: u64) -> [u8; 9] {
    let mut bytes = [NUMBER_VERSION; 9];
    bytes[1..].copy_from_slice(&number.to_be_bytes());
    bytes
}

pub(crate) fn number_from_bytes(what: &'static str, bytes: &[u8]) -> Result<u64, DecodeError> {
    let mut reader = Reader::new(bytes);
    let version = reader.u8(what)?;
    if version != NUMBER_VERSION {
        return Err(DecodeError::UnknownVersion { what, version });
    }
    let number = reader.fixed_u64(what)?;
    reader.finish()?;
    Ok(number)
}

pub(crate) fn lives_to_bytes(lives: &[Incarnation]) -> Vec<u8> {
    let mut bytes = vec![NUMBER_VERSION];
    lives.iter().for_each(|life| bytes.extend_from_slice(&life.0.to_be_bytes()));
    bytes
}

pub(crate) fn lives_from_bytes(bytes: &[u8]) -> Result<Vec<Incarnation>, DecodeError> {
    const WHAT: &str = "list of ended incarnations";
    let mut reader = Reader::new(bytes);
    let version = reader.u8(WHAT)?;
    if version != NUMBER_VERSION {
        return Err(DecodeError::UnknownVersion { what: WHAT, version });
    }
    let mut lives = Vec::new();
    while reader.remaining() > 0 {
        lives.push(Incarnation(reader.fixed_u64(WHAT)?));
    }
    Ok(lives)
}

pub(crate) fn stamp_to_bytes(stamp: Hlc) -> [u8; 9] {
    number_to_bytes(stamp.0)
}

/// The lives of a node of which nothing is taken that is not here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fence {
    /// The last of them.
    pub(crate) last: Incarnation,
    /// The last one behind an older fence of which it is not known what was decided.
    pub(crate) before: Option<Incarnation>,
}

#[cfg(test)]
mod tests {
    use meridian_crdt::DotSet;

    use super::*;

    #[test]
    fn golden_bytes() {
        let key = clock_key(KeyspaceId(0x0102_0304), VnodeId(0x0506));
        assert_eq!(key, [1, 1, 2, 3, 4, 0, 0, 5, 6]);
        let clock = VnodeClock::default();
        let read = read_clock(&key, &clock.to_bytes());
        assert_eq!(read, Ok((KeyspaceId(0x0102_0304), VnodeId(0x0506), clock)));
        assert_eq!(stamp_to_bytes(Hlc(0x0708)), [1, 0, 0, 0, 0, 0, 0, 7, 8]);
        assert_eq!(number_from_bytes("mark", &stamp_to_bytes(Hlc(9))), Ok(9));
        assert_eq!(CLOCKS, ([1], [2]));
        let agreed = agreed_key(KeyspaceId(0x0102_0304), VnodeId(0x0506));
        assert_eq!((agreed, ALL_AGREED), ([16, 1, 2, 3, 4, 0, 0, 5, 6], ([16], [17])));
        let clock = VnodeClock::default().to_bytes();
        assert!(read_agreed(&agreed, &clock).is_ok() && read_agreed(&key, &clock).is_err());
        assert_eq!((MARK_KEY, LIFE_KEY, IDENTITY_KEY, AHEAD_KEY), ([2], [3], [4], [5]));
        assert_eq!((LIFE_BEFORE_KEY, PROMISED_KEY, ENDED_KEY), ([9], [10], [11]));
        let lives = [Incarnation(1), Incarnation(0x0203)];
        let bytes = [1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 2, 3];
        assert_eq!(lives_to_bytes(&lives), bytes);
        assert_eq!(lives_from_bytes(&bytes).unwrap(), lives);
        let key = state_key(KeyspaceId(0x0102_0304), VnodeId(0x0506));
        assert_eq!(key, [8, 1, 2, 3, 4, 0, 0, 5, 6]);
        let state = VnodeState::sound();
        let read = read_state(&key, &state.to_bytes());
        assert_eq!(read, Ok((KeyspaceId(0x0102_0304), VnodeId(0x0506), state)));
        assert_eq!(STATES, ([8], [9]));
    }

    #[test]
    fn golden_bytes_of_tenures() {
        let (keyspace, vnode) = (KeyspaceId(0x0102), VnodeId(0x0304));
        let key = tenure_key(keyspace, vnode);
        assert_eq!(key, [14, 0, 0, 1, 2, 0, 0, 3, 4]);
        let gate = Gate { fence: Epoch(0x0708), complete: Epoch(9) };
        let bytes = Bytes::from(tenure_to_bytes(gate, b"more"));
        let numbers = [1, 0, 0, 0, 0, 0, 0, 7, 8, 0, 0, 0, 0, 0, 0, 0, 9];
        assert_eq!(bytes, [&numbers[..], b"more"].concat());
        let read = read_tenure(&key, &bytes);
        assert_eq!(read, Ok((keyspace, vnode, gate, Bytes::from_static(b"more"))));
        assert!(read_tenure(&key, &bytes.slice(..16)).is_err());
        let key = minted_key(keyspace, vnode);
        assert_eq!(key, [15, 0, 0, 1, 2, 0, 0, 3, 4]);
        let bytes = minted_to_bytes(Incarnation(0x0506), 7);
        assert_eq!(bytes, [1, 0, 0, 0, 0, 0, 0, 5, 6, 0, 0, 0, 0, 0, 0, 0, 7]);
        assert_eq!(read_minted(&key, &bytes), Ok((keyspace, vnode, Incarnation(0x0506), 7)));
        assert_eq!((TENURES, ALL_MINTED), (([14], [15]), ([15], [16])));
    }

    #[test]
    fn golden_bytes_of_closings() {
        let (keyspace, vnode, node) = (KeyspaceId(0x0102), VnodeId(0x0304), NodeId(0x0506));
        let key = fence_key(keyspace, vnode, node);
        assert_eq!(key, [12, 0, 0, 1, 2, 0, 0, 3, 4, 0, 0, 5, 6]);
        let fence = Fence { last: Incarnation(0x0708), before: Some(Incarnation(9)) };
        let bytes = [1, 0, 0, 0, 0, 0, 0, 7, 8, 0, 0, 0, 0, 0, 0, 0, 9];
        assert_eq!(fence_to_bytes(fence), bytes);
        assert_eq!(read_fence(&key, &bytes), Ok((keyspace, vnode, node, fence)));
        let first = Fence { before: None, ..fence };
        assert_eq!(fence_to_bytes(first)[9..], [0; 8]);
        assert_eq!(read_fence(&key, &fence_to_bytes(first)), Ok((keyspace, vnode, node, first)));
        let key = closing_key(keyspace, vnode, node);
        assert_eq!(key, [13, 0, 0, 1, 2, 0, 0, 3, 4, 0, 0, 5, 6]);
        let closing = Closing { node, last: Incarnation(7), applied: DotSet::default() };
        assert_eq!(read_closing(&key, &closing.to_bytes()), Ok((keyspace, vnode, closing)));
        assert_eq!((FENCES, CLOSINGS), (([12], [13]), ([13], [14])));
    }

    #[test]
    fn damaged_records_are_errors() {
        let key = clock_key(KeyspaceId(1), VnodeId(2));
        for bad in [&key[..8], &[2; 9], &[], &[1; 10]] {
            assert!(read_clock(bad, &VnodeClock::default().to_bytes()).is_err(), "{bad:?}");
            assert!(read_state(bad, &VnodeState::sound().to_bytes()).is_err(), "{bad:?}");
        }
        assert!(read_clock(&key, &[]).is_err());
        for bad in [&[1; 8][..], &[2; 9], &[1; 10], &[]] {
            assert!(number_from_bytes("mark", bad).is_err(), "{bad:?}");
        }
        for bad in [&[1; 8][..], &[2; 9], &[]] {
            assert!(lives_from_bytes(bad).is_err(), "{bad:?}");
        }
        assert!(is_table_tree("t12") && !is_table_tree("t") && !is_table_tree(CLOCKS_TREE));
    }
}
