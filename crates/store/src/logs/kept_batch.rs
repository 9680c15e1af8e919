//! A batch of the batchlog, and its encoding.

use bytes::Bytes;
use meridian_crdt::{DecodeError, Delta};
use meridian_types::varint::{Reader, put_bytes, put_u64};
use meridian_types::{BatchId, Millis, NodeId, RowKey, WriteId};

use super::hints::codec::{put_row, read_row, read_write_id};

const VERSION: u8 = 1;
/// A write id follows the row.
const HAS_WRITE_ID: u8 = 0x01;

/// A batch that is kept until it is whole.
#[derive(Clone, Debug, PartialEq)]
pub struct KeptBatch {
    /// Its name.
    pub id: BatchId,
    /// Everybody who keeps it, in the order in which they bring it about.
    pub holders: Vec<NodeId>,
    /// When it was kept, by this node's wall clock.
    pub created: Millis,
    /// What it writes.
    pub writes: Vec<KeptWrite>,
}

/// A write of a batch.
#[derive(Clone, Debug, PartialEq)]
pub struct KeptWrite {
    /// The row.
    pub row: RowKey,
    /// The change.
    pub delta: Delta,
    /// The write's name.
    pub write_id: Option<WriteId>,
}

impl KeptBatch {
    /// The ID of the first write, which all attempts of a batch share.
    pub(super) fn name(&self) -> Option<WriteId> {
        self.writes.first()?.write_id
    }

    /// The batch's bytes without its name, which is its key.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        put_u64(&mut out, self.created.0);
        put_u64(&mut out, self.holders.len() as u64);
        for holder in &self.holders {
            put_u64(&mut out, u64::from(holder.0));
        }
        put_u64(&mut out, self.writes.len() as u64);
        for KeptWrite { row, delta, write_id } in &self.writes {
            out.push(if write_id.is_some() { HAS_WRITE_ID } else { 0 });
            put_row(&mut out, row);
            if let Some(id) = write_id {
                out.extend_from_slice(&id.to_bytes());
            }
            put_bytes(&mut out, &delta.to_bytes());
        }
        out
    }

    /// Reads a batch back; keys and values are views into `bytes`.
    ///
    /// # Errors
    /// Bytes that no batch encodes to.
    pub fn from_bytes(id: BatchId, bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        match reader.u8("batch")? {
            VERSION => {}
            version => return Err(DecodeError::UnknownVersion { what: "batch", version }),
        }
        let created = Millis(reader.u64("creation of a batch")?);
        // No list is longer than its bytes, so nothing is made for a length that lies.
        let (mut holders, mut writes) = (Vec::new(), Vec::new());
        for _ in 0..reader.u64("holders of a batch")? {
            holders.push(NodeId(reader.u32("holder of a batch")?));
        }
        for _ in 0..reader.u64("writes of a batch")? {
            writes.push(read_write(bytes, &mut reader)?);
        }
        if reader.position() != bytes.len() {
            return Err(reader.invalid("end of a batch"));
        }
        Ok(Self { id, holders, created, writes })
    }
}

fn read_write(bytes: &Bytes, reader: &mut Reader<'_>) -> Result<KeptWrite, DecodeError> {
    let flags = reader.u8("flags of a batch's write")?;
    if flags & !HAS_WRITE_ID != 0 {
        return Err(reader.invalid("flags of a batch's write"));
    }
    let row = read_row(bytes, reader)?;
    let write_id = match flags & HAS_WRITE_ID {
        0 => None,
        _ => Some(read_write_id(reader)?),
    };
    let delta = Delta::from_bytes(&reader.shared_bytes(bytes, "delta of a batch")?)?;
    Ok(KeptWrite { row, delta, write_id })
}

#[cfg(test)]
pub(super) mod tests {
    use meridian_crdt::{Actor, Context, Dot, Entry};
    use meridian_types::{Hlc, Incarnation, KeyspaceId, TableId, VnodeId};
    use proptest::prelude::*;

    use super::*;

    pub(in crate::logs) fn batch(name: u8, writes: u64) -> KeptBatch {
        let actor = Actor { node: NodeId(2), incarnation: Incarnation(3) };
        let one = |counter| KeptWrite {
            row: RowKey {
                keyspace: KeyspaceId(1),
                table: TableId(300),
                vnode: VnodeId(7),
                key: Bytes::from_static(b"key"),
            },
            delta: Delta {
                entry: Entry {
                    dot: Dot::new(actor, counter),
                    stamp: Hlc(5),
                    expires: None,
                    value: Some(Bytes::from_static(b"v")),
                },
                context: Context::default(),
            },
            write_id: (counter == 1).then_some(WriteId::from_bytes([0xaa + name; 16])),
        };
        KeptBatch {
            id: BatchId::from_bytes([name; 16]),
            holders: vec![NodeId(4), NodeId(300)],
            created: Millis(300),
            writes: (1..=writes).map(one).collect(),
        }
    }

    #[test]
    fn golden_bytes() {
        assert_eq!(
            hex::encode(batch(1, 2).to_bytes()),
            "01ac020204ac02020101ac0207036b6579abababababababababababababababab1411020000000000000003010000000000000005760001ac0207036b6579141102000000000000000302000000000000000576"
        );
    }

    #[test]
    fn bytes_read_back() {
        for writes in [0, 1, 5] {
            let batch = batch(9, writes);
            assert_eq!(KeptBatch::from_bytes(batch.id, &batch.to_bytes().into()), Ok(batch));
        }
    }

    proptest! {
        #[test]
        fn arbitrary_and_damaged_bytes_are_errors_or_the_only_spelling(
            bytes: Vec<u8>, cut in 0usize..60, flip in 0usize..800,
        ) {
            let mut damaged = batch(1, 2).to_bytes();
            damaged.truncate(damaged.len().saturating_sub(cut));
            if let Some(byte) = damaged.get_mut(flip / 8) {
                *byte ^= 1 << (flip % 8);
            }
            for bytes in [bytes, damaged].map(Bytes::from) {
                if let Ok(read) = KeptBatch::from_bytes(batch(1, 0).id, &bytes) {
                    prop_assert_eq!(read.to_bytes(), bytes);
                }
            }
        }
    }
}
