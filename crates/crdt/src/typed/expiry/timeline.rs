//! What the rows of a key will show over time if nobody writes to it. A backup stores this, because
//! the rules and dots behind it mean nothing in another cluster.

use bytes::Bytes;
use meridian_types::Millis;
use meridian_types::varint::{DecodeError, Reader, put_bytes, put_u64};

use super::{Expiry, is_string, written_under};
use crate::typed::{Element, Head, Kind, Mask, Part, Subkey, stream};
use crate::{DotSet, Row};

const WHAT: &str = "timeline of an element";

/// A value, and when it ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stage {
    /// The text of a string or counter, a big-endian score, a register's value, the registers of a
    /// HyperLogLog, or nothing for a member or flag.
    pub value: Bytes,
    /// `None` if it stays.
    pub until: Option<Millis>,
}

/// The successive values of an element, or of one version of a multi-value register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timeline {
    /// The deadline that the key reports, and that later writes inherit.
    pub key_deadline: Option<Millis>,
    /// At least one, with rising deadlines. A counter has several if its increments expire apart.
    pub stages: Vec<Stage>,
}

impl Timeline {
    /// Whether this is one value that ends with its key.
    #[must_use]
    pub fn ends_with_key(&self) -> bool {
        matches!(&self.stages[..], [only] if only.until == self.key_deadline)
    }

    /// When the last stage ends.
    #[must_use]
    pub fn end(&self) -> Option<Millis> {
        self.stages.last().and_then(|stage| stage.until)
    }

    /// The encoding of `docs/formats/backup.md`.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let number = |deadline: Option<Millis>| deadline.map_or(0, |at| at.0.max(1));
        let mut out = Vec::new();
        put_u64(&mut out, number(self.key_deadline));
        for Stage { value, until } in &self.stages {
            put_u64(&mut out, number(*until));
            put_bytes(&mut out, value);
        }
        out.into()
    }

    /// Reverses [`Self::to_bytes`].
    ///
    /// # Errors
    /// The bytes are truncated, have no stage, or their deadlines do not rise.
    pub fn from_bytes(bytes: &Bytes) -> Result<Self, DecodeError> {
        let deadline = |number| Some(Millis(number)).filter(|at| at.0 != 0);
        let mut reader = Reader::new(bytes);
        let (key_deadline, mut stages) = (deadline(reader.u64(WHAT)?), Vec::<Stage>::new());
        while stages.is_empty() || reader.remaining() > 0 {
            let until = deadline(reader.u64(WHAT)?);
            if stages.last().is_some_and(|last| !is_before(last.until, until)) {
                return Err(reader.invalid(WHAT));
            }
            stages.push(Stage { value: reader.shared_bytes(bytes, WHAT)?, until });
        }
        Ok(Self { key_deadline, stages })
    }
}

/// Compares two deadlines, of which `None` is the latest.
pub(super) fn is_before(one: Option<Millis>, other: Option<Millis>) -> bool {
    one.is_some_and(|one| other.is_none_or(|other| one < other))
}

/// A key's head row, evaluated now and at each deadline that it names.
#[derive(Clone, Debug)]
pub struct Forecast {
    head: Row,
    present: Expiry,
    /// In the order of time.
    later: Vec<Expiry>,
    /// A stream's header, once its row has been read.
    header: Option<stream::Header>,
}

impl Forecast {
    /// Evaluates a head row.
    ///
    /// # Errors
    /// A value that no head encodes to.
    pub fn new(head: &Row, now: Millis) -> Result<Self, DecodeError> {
        let present = Expiry::at(head.entries(), now)?;
        let times = present.pending_deadlines().chain(present.whole_key).chain([present.horizon]);
        let later = evaluate_at(head, now, times)?;
        Ok(Self { head: head.clone(), present, later, header: None })
    }

    /// The forecast of a key that has no head row.
    #[must_use]
    pub fn without_head(now: Millis) -> Self {
        let present = Expiry::without_head(now);
        Self { head: Row::default(), present, later: Vec::new(), header: None }
    }

    /// Takes the row of a stream's header, on which the saved positions of its groups depend.
    #[doc(hidden)]
    pub fn take_header(&mut self, mask: &Mask, row: &Row) -> Result<(), DecodeError> {
        let subkey = Subkey::of_list(stream::HEADER);
        let value =
            values_of(Element::of(&subkey, &self.present.shown(mask, &subkey, row)?)?).pop();
        self.header =
            Some(value.as_ref().map(stream::Header::decode).transpose()?.unwrap_or_default());
        Ok(())
    }

    /// A digest of the header's restore marks, which is 0 without any. `None` if it was not read.
    #[doc(hidden)]
    #[must_use]
    pub fn marks_digest(&self) -> Option<u64> {
        Some(self.header.as_ref()?.marks().map(|(mark, _)| u64::from(mark)).sum())
    }

    /// The next time at which any element of a collection can expire.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Millis> {
        self.later.first().map(Expiry::now)
    }

    /// The lifetimes now.
    #[must_use]
    pub const fn present(&self) -> &Expiry {
        &self.present
    }

    /// The head row.
    #[doc(hidden)]
    #[must_use]
    pub const fn head(&self) -> &Row {
        &self.head
    }

    /// A digest of the elements that are cleared or have expired, which a mere change of the TTL
    /// keeps. `None` unless an `EXPIRE` or `PERSIST` is in force.
    #[doc(hidden)]
    pub fn hidden_digest(&self) -> Result<Option<u128>, DecodeError> {
        let Expiry { whole_key, pending, expired, .. } = &self.present;
        let mut hidden = Head::of(self.head.entries())?.cleared;
        hidden.union_with(&expired.dots);
        let has_rule = whole_key.is_none() && !pending.is_empty();
        Ok(has_rule.then(|| hidden.digest() ^ u128::from(expired.up_to.0)))
    }

    /// Whether the live elements among these writes all end at [`Expiry::collection_deadline`].
    #[doc(hidden)]
    #[must_use]
    pub fn ends_together(&self, writes: &DotSet) -> bool {
        let (before, deadline) = (&self.present.expired, self.present.collection_deadline());
        self.later.iter().all(|Expiry { now, expired, .. }| {
            if !is_before(Some(*now), deadline) {
                return writes.is_subset(&expired.dots);
            }
            // Either side may have retired an incarnation.
            let early = expired.dots.difference(&before.dots);
            expired.up_to == before.up_to
                && early.intersection(writes).is_empty()
                && writes.intersection(&early).is_empty()
        })
    }

    /// The timelines of a stored row; none if it shows nothing now.
    ///
    /// `first_deadline` is the key's deadline if earlier rows of the collection were read. A TTL that
    /// has changed since then is ignored, so that the elements that share it also end together.
    ///
    /// # Errors
    /// A value that the row cannot have.
    pub fn timelines(
        &self,
        mask: &Mask,
        (subkey, row): (&Subkey, &Row),
        first_deadline: Option<Option<Millis>>,
    ) -> Result<Vec<Timeline>, DecodeError> {
        let unread = stream::Header::default();
        let saved = |value| match subkey.list_position() {
            Some(position) => {
                stream::saved(position, value, self.header.as_ref().unwrap_or(&unread))
            }
            None => Ok(value),
        };
        let values = |expiry: &Expiry| -> Result<Vec<Bytes>, DecodeError> {
            if expiry.has_ended() {
                return Ok(Vec::new());
            }
            let element = Element::of(subkey, &expiry.shown(mask, subkey, row)?)?;
            values_of(element).into_iter().map(saved).collect()
        };
        let shown: Vec<Bytes> = values(&self.present)?;
        if shown.is_empty() {
            return Ok(Vec::new());
        }
        let key_deadline = match first_deadline {
            Some(deadline) => deadline,
            None => self.present.deadline(mask, subkey, row)?,
        };
        let own;
        let mut later = &self.later;
        if is_string(subkey) {
            let times = row.entries().iter().filter_map(written_under);
            let times = times.chain(self.later.iter().map(Expiry::now));
            own = evaluate_at(&self.head, self.present.now, times)?;
            later = &own;
        }
        let start = |value| Timeline { key_deadline, stages: vec![Stage { value, until: None }] };
        let mut all: Vec<Timeline> = shown.into_iter().map(start).collect();
        let is_register =
            matches!(&subkey.part, Part::Row(Kind::MvRegister, position) if position.is_empty());
        for expiry in later {
            let (left, until): (Vec<Bytes>, _) = (values(expiry)?, Some(expiry.now));
            for Timeline { stages, .. } in &mut all {
                let Some(last) = stages.last_mut().filter(|it| it.until.is_none()) else {
                    continue;
                };
                // A string's TTL is that of one of its stages, even if the value stays the same.
                if left.contains(&last.value) && !(is_string(subkey) && until == key_deadline) {
                    continue;
                }
                last.until = until;
                let next = left.first().filter(|_| !is_register);
                stages.extend(next.map(|value| Stage { value: value.clone(), until: None }));
            }
        }
        if first_deadline.is_some() && !self.present.pending.is_empty() {
            for timeline in &mut all {
                if let [only] = &mut timeline.stages[..]
                    && only.until == self.present.collection_deadline()
                {
                    only.until = key_deadline;
                }
            }
        }
        Ok(all)
    }
}

/// Evaluates a head row at each of the times that are after `now`, in order.
fn evaluate_at(
    head: &Row,
    now: Millis,
    times: impl Iterator<Item = Millis>,
) -> Result<Vec<Expiry>, DecodeError> {
    let mut times: Vec<Millis> = times.filter(|at| *at > now).collect();
    times.sort_unstable();
    times.dedup();
    times.into_iter().map(|at| Expiry::at(head.entries(), at)).collect()
}

fn values_of(element: Option<Element>) -> Vec<Bytes> {
    match element {
        None => Vec::new(),
        Some(Element::Value(value)) => vec![value],
        Some(Element::Versions(mut versions)) => {
            // They are stored in the order of their dots, which a restore does not keep.
            versions.sort();
            versions
        }
        Some(Element::On | Element::Member(_)) => vec![Bytes::new()],
        Some(Element::Scored(_, score)) => vec![Bytes::copy_from_slice(&score.to_be_bytes())],
        Some(Element::Registers(_, registers)) => vec![registers.to_bytes()],
    }
}
