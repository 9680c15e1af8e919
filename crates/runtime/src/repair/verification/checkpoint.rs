//! The stored position of verification, from which it resumes after a restart or a split.
//! `docs/formats/store.md` describes the record.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_node::forgetting::VnodeName;
use meridian_repair::message::PullPosition;
use meridian_types::varint::{DecodeError, Reader, put_bytes, put_u64};
use meridian_types::{KeyspaceId, Millis, SplitVnode, TableId, VnodeId};

const VERSION: u8 = 1;
const WHAT: &str = "verification checkpoint";

/// How far the periodic rounds have got. Its times are those of the wall clock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RoundProgress {
    /// When the latest round began, whether or not it has ended.
    pub(super) began: Option<Millis>,
    /// When a round last ended.
    pub(super) ended: Option<Millis>,
    /// The vnode of the part that is being compared; `None` between rounds.
    pub(super) vnode: Option<VnodeName>,
    /// Where the previous part of that vnode ended.
    pub(super) after: Option<PullPosition>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Checkpoint {
    pub(super) round: RoundProgress,
    /// The vnodes that were pulled in full, and have not been verified since.
    pub(super) pulled: BTreeSet<VnodeName>,
}

impl Checkpoint {
    /// `splits` names the ring of its vnodes.
    pub(super) fn to_bytes(&self, splits: u8) -> Vec<u8> {
        let RoundProgress { began, ended, vnode, after } = &self.round;
        let mut out = vec![VERSION, splits];
        for time in [began, ended] {
            put_u64(&mut out, time.map_or(0, |it| it.0));
        }
        put_vnodes(&mut out, vnode.iter());
        put_u64(&mut out, after.iter().len() as u64);
        if let Some(PullPosition { table, at }) = after {
            put_u64(&mut out, table.0.into());
            put_bytes(&mut out, at);
        }
        put_vnodes(&mut out, self.pulled.iter());
        out
    }

    /// Reads a record for the ring after `splits` splits.
    pub(super) fn from_bytes(bytes: &[u8], splits: u8) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let version = reader.u8(WHAT)?;
        if version != VERSION {
            return Err(DecodeError::UnknownVersion { what: WHAT, version });
        }
        let ring = reader.u8(WHAT)?;
        let mut time = || reader.u64(WHAT).map(|it| (it > 0).then_some(Millis(it)));
        let (began, ended) = (time()?, time()?);
        let current = read_vnodes(&mut reader)?;
        let mut after = None;
        for _ in 0..reader.count(2, WHAT)? {
            let table = TableId(reader.u32(WHAT)?);
            after = Some(PullPosition { table, at: Bytes::copy_from_slice(reader.bytes(WHAT)?) });
        }
        let pulled = read_vnodes(&mut reader)?;
        reader.finish()?;
        let children = |(keyspace, vnode): VnodeName| {
            SplitVnode { vnode, splits: ring }.in_ring(splits).map(move |child| (keyspace, child))
        };
        // A vnode is verified table by table, so each of its children must start again.
        let after = after.filter(|_| ring == splits);
        let vnode = current.into_iter().flat_map(children).next();
        let pulled = pulled.into_iter().flat_map(children).collect();
        Ok(Self { round: RoundProgress { began, ended, vnode, after }, pulled })
    }
}

fn put_vnodes<'a>(out: &mut Vec<u8>, vnodes: impl ExactSizeIterator<Item = &'a VnodeName>) {
    put_u64(out, vnodes.len() as u64);
    for (keyspace, vnode) in vnodes {
        put_u64(out, keyspace.0.into());
        put_u64(out, vnode.0.into());
    }
}

fn read_vnodes(reader: &mut Reader<'_>) -> Result<Vec<VnodeName>, DecodeError> {
    let count = reader.count(2, WHAT)?;
    (0..count).map(|_| Ok((KeyspaceId(reader.u32(WHAT)?), VnodeId(reader.u32(WHAT)?)))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &[u8] = b"\x01\x00\xac\x02\x00\x01\x07\x03\x01\x09\x01k\x01\x07\x05";

    fn checkpoint(vnode: u32, after: Option<PullPosition>, pulled: &[u32]) -> Checkpoint {
        let name = |vnode: u32| (KeyspaceId(7), VnodeId(vnode));
        let (began, vnode) = (Some(Millis(300)), Some(name(vnode)));
        let pulled = pulled.iter().copied().map(name).collect();
        Checkpoint { round: RoundProgress { began, ended: None, vnode, after }, pulled }
    }

    #[test]
    fn version_1_stays_readable_and_a_truncated_record_is_refused() {
        let stored = checkpoint(3, Some(PullPosition { table: TableId(9), at: "k".into() }), &[5]);
        assert_eq!(stored.to_bytes(0), VERSION_1);
        assert_eq!(Checkpoint::from_bytes(VERSION_1, 0), Ok(stored));
        assert!((0..VERSION_1.len()).all(|n| Checkpoint::from_bytes(&VERSION_1[..n], 0).is_err()));
    }

    #[test]
    fn a_split_passes_the_work_to_the_children() {
        assert_eq!(Checkpoint::from_bytes(VERSION_1, 1), Ok(checkpoint(6, None, &[10, 11])));
    }
}
