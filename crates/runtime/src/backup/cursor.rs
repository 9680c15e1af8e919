//! The position of an export. Any node of the datacenter can continue from it.

use bytes::{Buf, BufMut, Bytes};
use meridian_crdt::typed::Kind;
use meridian_types::{Millis, RingPosition};
use meridian_wire::records::{IN_SNAPSHOT, OpenKey, from_base64, to_base64};

use super::snapshots::Snapshots;

/// The token, the two kinds, the deadline and a flag.
const FIXED_BYTES: usize = 8 + 2 + 8 + 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cursor {
    /// The next page starts after this position.
    pub(super) after: RingPosition,
    /// Set in the middle of a typed key that has shown an element.
    pub(super) open: Option<OpenKey>,
    /// Set in the middle of a typed key.
    pub(super) snapshots: Option<Snapshots>,
}

impl Cursor {
    pub(super) const fn at(after: RingPosition) -> Self {
        Self { after, open: None, snapshots: None }
    }

    pub(super) fn encode(&self) -> String {
        let number = |kind: Option<Kind>| kind.map_or(0, |kind| kind as u8);
        let mut out = Vec::new();
        out.put_u64(self.after.token);
        out.put_u8(number(self.open.map(|open| open.kind)));
        out.put_u8(number(self.open.and_then(|open| open.field_kind)));
        out.put_u64(self.open.and_then(|open| open.expires).map_or(0, |at| at.0));
        out.put_u8(self.open.is_some_and(|open| open.has_timelines).into());
        out.put_slice(&self.after.key);
        match &self.snapshots {
            Some(it) => format!("{}{IN_SNAPSHOT}{}", to_base64(&out), to_base64(&it.encode())),
            None => to_base64(&out),
        }
    }

    pub(super) fn decode(text: &str) -> Option<Self> {
        let (text, snapshots) = match text.split_once(IN_SNAPSHOT) {
            Some((text, rest)) => (text, Some(Snapshots::decode(from_base64(rest)?)?)),
            None => (text, None),
        };
        let mut bytes: Bytes = from_base64(text).filter(|it| it.len() >= FIXED_BYTES)?;
        let token = bytes.get_u64();
        let [kind, field_kind] = [bytes.get_u8(), bytes.get_u8()]
            .map(|number| Kind::ALL.into_iter().find(|kind| *kind as u8 == number));
        let expires = Some(Millis(bytes.get_u64())).filter(|at| at.0 != 0);
        let has_timelines = bytes.get_u8() != 0;
        let open = kind.map(|kind| OpenKey { kind, field_kind, expires, has_timelines });
        Some(Self { after: RingPosition { token, key: bytes }, open, snapshots })
    }
}
