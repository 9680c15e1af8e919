//! The value of a key's register: the key's last decided write; see `docs/formats/register.md`.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_crdt::{Delta, Dot};
use meridian_register::KeyState;
use meridian_types::varint::{DecodeError, Reader, put_bytes, put_u64};
use meridian_types::{Hlc, NodeId, WriteId};

use super::Claim;

/// Version 1 is a [separate value](super::separate_value).
const VERSION: u8 = 2;

/// Version 2 followed by fences and a claim. A value without either keeps version 2.
const EXTENDED_VERSION: u8 = 3;

const WHAT: &str = "decided write";

/// The encoded size of a write ID and its timestamp.
const RECENT_BYTES: usize = 24;

/// Complete deltas with reserved dots. Any node may apply them, any number of times.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DecidedWrite {
    /// The IDs and timestamps of the key's latest client writes, oldest first.
    pub(crate) recent: Vec<(WriteId, Hlc)>,
    /// The deltas, each with the name of its row.
    pub(crate) deltas: Vec<(Bytes, Delta)>,
    /// A transaction that follows these deltas in the key's order.
    pub(crate) claim: Option<Claim>,
    /// Each coordinator's submissions up to this time are refused, because it has retried one.
    pub(crate) fences: BTreeMap<NodeId, Hlc>,
}

impl DecidedWrite {
    /// Whether a register's value has this format.
    pub(crate) fn is_format_of(value: Option<&Bytes>) -> bool {
        value.is_some_and(|bytes| matches!(bytes.first(), Some(&(VERSION | EXTENDED_VERSION))))
    }

    /// The write that a register holds, which is empty for an unused register. `None` means that
    /// the register holds a value separate from the key's row.
    pub(crate) fn of(value: Option<&Bytes>, revision: u64) -> Result<Option<Self>, DecodeError> {
        match value {
            None if revision == 0 => Ok(Some(Self::default())),
            Some(bytes) if Self::is_format_of(value) => Self::from_bytes(bytes).map(Some),
            _ => Ok(None),
        }
    }

    /// As [`Self::of`], but also `None` for a damaged value.
    pub(super) fn in_state(state: &KeyState) -> Option<Self> {
        Self::of(state.value.as_ref(), state.lineage.length()).ok()?
    }

    pub(crate) fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        self.deltas.iter().map(|(_, delta)| delta.entry.dot)
    }

    /// The timestamp of the value that the deltas write.
    pub(crate) fn value_stamp(&self) -> Option<Hlc> {
        // The name of a typed key's head row is a prefix of that of its value.
        self.deltas.iter().max_by_key(|(name, _)| name.len()).map(|(_, delta)| delta.entry.stamp)
    }

    /// The timestamp of a recent write.
    pub(crate) fn stamp_of(&self, id: WriteId) -> Option<Hlc> {
        self.recent.iter().find(|(known, _)| *known == id).map(|(_, stamp)| *stamp)
    }

    pub(crate) fn to_bytes(&self) -> Bytes {
        let is_extended = self.claim.is_some() || !self.fences.is_empty();
        let mut out = vec![if is_extended { EXTENDED_VERSION } else { VERSION }];
        put_u64(&mut out, self.recent.len() as u64);
        for (id, stamp) in &self.recent {
            out.extend_from_slice(&id.to_bytes());
            out.extend_from_slice(&stamp.0.to_be_bytes());
        }
        put_u64(&mut out, self.deltas.len() as u64);
        for (name, delta) in &self.deltas {
            put_bytes(&mut out, name);
            put_bytes(&mut out, &delta.to_bytes());
        }
        if is_extended {
            put_u64(&mut out, self.fences.len() as u64);
            for (node, sent) in &self.fences {
                put_u64(&mut out, node.0.into());
                out.extend_from_slice(&sent.0.to_be_bytes());
            }
            out.push(self.claim.is_some().into());
            self.claim.iter().for_each(|claim| claim.encode(&mut out));
        }
        out.into()
    }

    fn from_bytes(bytes: &Bytes) -> Result<Self, DecodeError> {
        let (mut reader, mut write) = (Reader::new(bytes), Self::default());
        let is_extended = reader.u8(WHAT)? == EXTENDED_VERSION;
        for _ in 0..reader.count(RECENT_BYTES, WHAT)? {
            let id = reader.take(16, WHAT)?.try_into().map_err(|_short| reader.invalid(WHAT))?;
            write.recent.push((WriteId::from_bytes(id), Hlc(reader.fixed_u64(WHAT)?)));
        }
        for _ in 0..reader.count(2, WHAT)? {
            let name = bytes.slice_ref(reader.bytes(WHAT)?);
            write.deltas.push((name, Delta::from_bytes(&bytes.slice_ref(reader.bytes(WHAT)?))?));
        }
        if is_extended {
            for _ in 0..reader.count(9, WHAT)? {
                write.fences.insert(NodeId(reader.u32(WHAT)?), Hlc(reader.fixed_u64(WHAT)?));
            }
            let is_claimed = reader.u8(WHAT)? != 0;
            write.claim = is_claimed.then(|| Claim::decode(&mut reader)).transpose()?;
        }
        reader.finish()?;
        Ok(write)
    }
}

/// Whether a register holds a value, or a deletion, separate from the key's row.
pub(crate) fn is_separate(state: &KeyState) -> bool {
    state.lineage.length() > 0 && !DecidedWrite::is_format_of(state.value.as_ref())
}

#[cfg(test)]
mod tests {
    use meridian_coordinator::leadership::DotRange;
    use meridian_crdt::{Actor, Context, Entry};
    use meridian_types::{BatchId, Incarnation};

    use super::*;

    #[test]
    fn golden_bytes() {
        let dot = Dot::new(Actor { node: NodeId(1), incarnation: Incarnation(2) }, 3);
        let entry = Entry { dot, stamp: Hlc(5), expires: None, value: Some("v".into()) };
        let delta = Delta { entry, context: Context::default() };
        let row = delta.to_bytes();
        let recent = vec![(WriteId::from_bytes([7; 16]), Hlc(5))];
        let write =
            DecidedWrite { recent, deltas: vec![("k".into(), delta)], ..DecidedWrite::default() };
        let names = [1, 1, b'k', u8::try_from(row.len()).unwrap()];
        let bytes = write.to_bytes();
        assert_eq!(bytes, [&[2, 1][..], &[7; 16], &[0; 7], &[5], &names, &row].concat());
        assert_eq!(DecidedWrite::of(Some(&bytes), 1), Ok(Some(write)));
        for length in 1..bytes.len() {
            DecidedWrite::of(Some(&bytes.slice(..length)), 1).unwrap_err();
        }
    }

    #[test]
    fn golden_bytes_of_a_fence_and_a_claim() {
        let first = Dot::new(Actor { node: NodeId(4), incarnation: Incarnation(5) }, 6);
        let claim = Some(Claim {
            batch: BatchId::from_bytes([9; 16]),
            coordinator: NodeId(1),
            holders: vec![NodeId(2), NodeId(3)],
            dots: DotRange { first, count: 7 },
            has_ended: true,
        });
        let write =
            DecidedWrite { claim, fences: [(NodeId(8), Hlc(2))].into(), ..DecidedWrite::default() };
        let bytes = write.to_bytes();
        assert_eq!(
            bytes,
            [&[3, 0, 0, 1, 8][..], &[0; 7], &[2, 1], &[9; 16], &[1, 2, 2, 3, 4, 5, 6, 7, 1]]
                .concat()
        );
        assert_eq!(DecidedWrite::of(Some(&bytes), 1), Ok(Some(write)));
        for length in 1..bytes.len() {
            DecidedWrite::of(Some(&bytes.slice(..length)), 1).unwrap_err();
        }
    }

    #[test]
    fn values_and_deletions_of_version_1_are_separate() {
        assert_eq!(DecidedWrite::of(None, 0), Ok(Some(DecidedWrite::default())));
        assert_eq!(DecidedWrite::of(None, 2), Ok(None));
        assert_eq!(DecidedWrite::of(Some(&Bytes::from_static(&[1, 0])), 1), Ok(None));
    }
}
