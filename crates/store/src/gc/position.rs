//! Where a pass continues within a table. It is never stored or sent to another node.

use bytes::Bytes;
use meridian_crdt::DotSet;
use meridian_types::varint::{Reader, put_bytes};

use crate::format::due::Due;
use crate::format::key::successor;

const WHAT: &str = "position of a pass";

#[derive(Default)]
pub(super) struct Position {
    /// The lowest key of the due index that is left.
    pub(super) entry: Bytes,
    /// How far the sweep of that entry has come.
    pub(super) walked: Option<Walked>,
}

pub(super) struct Walked {
    /// The lowest stored key that is left.
    pub(super) next: Bytes,
    /// The dots of the head row, if it has been stable since the sweep began.
    pub(super) head: Option<DotSet>,
}

impl Position {
    pub(super) fn after(due: &Due) -> Self {
        Self { entry: successor(&due.key), walked: None }
    }

    pub(super) fn to_bytes(&self) -> Bytes {
        let mut out = Vec::new();
        put_bytes(&mut out, &self.entry);
        if let Some(Walked { next, head }) = &self.walked {
            put_bytes(&mut out, next);
            head.iter().for_each(|head| put_bytes(&mut out, &head.to_bytes()));
        }
        out.into()
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let mut part = || reader.bytes(WHAT).ok().map(Bytes::copy_from_slice);
        let (entry, next, head) = (part()?, part(), part());
        let head = head.and_then(|head| DotSet::from_bytes(&head).ok());
        Some(Self { entry, walked: next.map(|next| Walked { next, head }) })
    }
}
