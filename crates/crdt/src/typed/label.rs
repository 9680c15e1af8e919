//! Labels: tombstones whose row names tell watchers what a program's writes mean (ADR 0094).

use bytes::Bytes;
use meridian_types::varint::{DecodeError, Reader, put_u64};
use meridian_types::{Hlc, Millis};

pub use super::expiry::PassedDeadlines;
use super::expiry::effect_of_head;
use super::{Cell, Kind, Part, Subkey, is_tombstone};
use crate::{CounterSet, Dot, DotSet, Entry};

/// Starts the subkey of every label, behind all other rows of a key. The last byte is the version.
pub const PREFIX: &[u8] = &[Kind::HyperLogLog as u8, 0xff, 1];

/// In place of a label's text, it asks only for the label of [`expiry_text`], if that is due.
pub const ONLY_EXPIRY: &str = "@";

const WHAT: &str = "label";

/// The text of a label which says that its key had expired before the write.
#[must_use]
pub fn expiry_text(deadline: Millis) -> Bytes {
    format!("@{}", deadline.0).into()
}

/// Describes writes to the key under which it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Label {
    /// The dot of its tombstone.
    pub dot: Dot,
    /// The number of dots that its program had used before.
    earlier: u64,
    /// Empty if the writes are of no interest.
    pub text: Bytes,
}

impl Label {
    /// A label for the `earlier` writes just before `dot`.
    #[must_use]
    pub const fn new(dot: Dot, earlier: u64, text: Bytes) -> Self {
        Self { dot, earlier, text }
    }

    /// The start of the encoded subkey for a dot. An actor's labels sort by their counters.
    #[must_use]
    pub fn position(dot: Dot) -> Vec<u8> {
        let mut out = PREFIX.to_vec();
        dot.actor.encode(&mut out);
        out.extend_from_slice(&dot.counter.to_be_bytes());
        out
    }

    /// Its row.
    #[must_use]
    pub fn subkey(&self) -> Subkey {
        let mut out = Self::position(self.dot);
        put_u64(&mut out, self.earlier);
        out.extend_from_slice(&self.text);
        Subkey { field: None, part: Part::Row(Kind::HyperLogLog, Bytes::from(out).slice(1..)) }
    }

    /// Reads an encoded subkey; `None` if it is no label.
    #[must_use]
    pub fn decode(subkey: &Bytes) -> Option<Self> {
        let mut reader = Reader::new(subkey.strip_prefix(PREFIX)?);
        let dot = Dot::new(crate::Actor::decode(&mut reader).ok()?, reader.fixed_u64(WHAT).ok()?);
        let earlier = reader.u64(WHAT).ok().filter(|it| *it < dot.counter)?;
        Some(Self { dot, earlier, text: subkey.slice(PREFIX.len() + reader.position()..) })
    }

    /// The counters of the writes that need no other description, with its own.
    #[must_use]
    pub fn counters(&self) -> CounterSet {
        let before = CounterSet::up_to(self.dot.counter - self.earlier - 1);
        CounterSet::up_to(self.dot.counter).difference(&before)
    }
}

/// What stored rows prove about a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The text of a [`Label`].
    Labelled(Bytes),
    /// It assigned the key's string, with or without a deadline.
    Assigned(bool),
    /// It set the key's deadline, or removed it.
    Renewed(bool),
    /// It removed the key or a part of it.
    Removed,
    /// It added or changed a part.
    Changed,
}

/// A write and its effect.
pub type Trace = (Hlc, Dot, Effect);

impl Effect {
    /// The deadline in an [`expiry_text`].
    #[must_use]
    pub fn expired_at(&self) -> Option<Millis> {
        let Self::Labelled(text) = self else { return None };
        str::from_utf8(text.strip_prefix(b"@")?).ok()?.parse().ok().map(Millis)
    }

    /// The effect of an entry without a label, for a watcher that has `seen` earlier writes. `None`
    /// if it only frees space. A row of a table that is not typed has no subkey.
    ///
    /// # Errors
    /// A value that such a row cannot have.
    pub fn of(
        subkey: Option<&Subkey>,
        entry: &Entry,
        seen: &DotSet,
    ) -> Result<Option<Self>, DecodeError> {
        let assigned = Self::Assigned(entry.expires.is_some());
        let Some(Subkey { field, part }) = subkey else {
            return Ok(match entry.renewal() {
                Some(renewal) => Some(Self::Renewed(renewal.has_deadline())),
                None if entry.describes_fold().is_some() => None,
                None => Some(if entry.value.is_some() { assigned } else { Self::Removed }),
            });
        };
        Ok(match (field, part) {
            (_, Part::Head) if is_tombstone(entry) => None,
            (None, Part::Head) => effect_of_head(entry, seen)?,
            (Some(_), Part::Head) => Some(Self::Removed),
            _ if is_tombstone(entry) => Some(Self::Removed),
            (None, Part::Row(Kind::Value, _))
                if Cell::of([entry])?.has_text_by(|dot| dot == entry.dot) =>
            {
                Some(assigned)
            }
            _ => Some(Self::Changed),
        })
    }
}

#[cfg(test)]
mod tests {
    use meridian_types::{Incarnation, NodeId};

    use super::*;

    #[test]
    fn the_format_is_stable() {
        let stored = Bytes::from_static(
            b"\x09\xff\x01\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x07\x02hhdel gdel",
        );
        let actor = crate::Actor { node: NodeId(3), incarnation: Incarnation(4) };
        let label = Label::new(Dot::new(actor, 7), 2, "hhdel gdel".into());
        assert_eq!(Subkey::from_bytes(&stored), Ok(label.subkey()));
        assert_eq!(Vec::from_iter(label.counters().ranges()), [(5, 7)]);
        assert_eq!(Label::decode(&stored), Some(label));
        assert_eq!(expiry_text(Millis(12)), "@12");
        assert_eq!(Effect::Labelled("@12".into()).expired_at(), Some(Millis(12)));
    }
}
