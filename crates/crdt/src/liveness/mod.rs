//! Decides whether an entry is live, collectable or lost, for keys, typed keys and items.
//!
//! Replicas differ all the time by writes in flight, and they collect ended entries at different
//! times. Anything else is damage. Let replica A be read first and B later, when B's clock has
//! everything that A covered. Whatever removed an entry at A has then removed it at B. So a live
//! entry at B that A had received must have been in A's row.
//!
//! The same holds for the entries that decide how long a value lasts: no replica collects them
//! before that value. A lost value is therefore restored together with them, or it would return
//! without the touch or delete that ended it.

mod digest;
mod evidence;
#[cfg(test)]
mod tests;
mod vote;

use std::sync::Arc;

use bytes::Bytes;
use meridian_types::{ConflictPolicy, Hlc, Millis, RowName};

pub use self::digest::RangeDigest;
pub use self::vote::{Dispute, Ruling};
use crate::renewal::Renewals;
use crate::typed::items::{self, Position};
use crate::typed::{Expiry, Mask, Subkey, TOMBSTONE_EXPIRY};
use crate::{Dot, DotSet, Entry, Row, RowVersion};

/// The rules by which the entries of one row end, at one time.
///
/// That time must not be before the wall clock of any replica that is compared, so that none has
/// collected what is live at it.
#[derive(Clone, Debug)]
pub struct Liveness {
    /// How versions of the row are joined.
    policy: ConflictPolicy,
    cut: Millis,
    form: Form,
}

#[derive(Clone, Debug)]
enum Form {
    /// The row has its own deadlines and renewals.
    Key,
    /// As a key, but the policy is applied by readers.
    Item(ConflictPolicy),
    /// A row of a typed key, whose head row can renew it. Without that, every value may be live.
    Element(Option<Arc<Heads>>),
}

/// What the head rows of a typed key say about a row after them.
#[derive(Clone, Debug)]
pub struct Heads {
    /// The row's place in its key.
    pub subkey: Subkey,
    /// What the key and the field have cleared.
    pub mask: Mask,
    /// The key's head row, evaluated at the time of the comparison.
    pub expiry: Expiry,
}

/// Why a replica does not store an entry that it has received, and that another still holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The entry has ended, and no live value depends on it.
    Collectable,
    /// The replica shows a write that may have replaced it, and that the holder has yet to apply.
    Replaced,
    /// Nothing explains it, but the holder is behind and may have missed a collected delete.
    Unexplained,
    /// One of the two rows is not what its clock stands for.
    Lost,
}

impl Fate {
    /// Whether a join must not take the absence for a delete.
    #[must_use]
    pub const fn is_disputed(self) -> bool {
        matches!(self, Self::Unexplained | Self::Lost)
    }
}

impl Liveness {
    /// The rules of the row `name` in a table with this policy.
    #[must_use]
    pub fn of(policy: ConflictPolicy, name: &[u8], cut: Millis) -> Self {
        if policy != ConflictPolicy::Typed {
            return Self { policy, cut, form: Form::Key };
        }
        Self::of_subkey(RowName::parts(name).map_or(&[], |(_, subkey)| subkey), cut)
    }

    /// The rules of the row with this encoded subkey, in a typed table or one with sort keys.
    #[must_use]
    pub fn of_subkey(subkey: &[u8], cut: Millis) -> Self {
        match Position::of_encoded(subkey) {
            Some(Position::Item(policy, _)) => Self::of_item(policy, cut),
            _ => Self::typed(Form::Element(None), cut),
        }
    }

    /// The rules of an item with this policy.
    #[must_use]
    pub fn of_item(policy: ConflictPolicy, cut: Millis) -> Self {
        Self::typed(Form::Item(policy), cut)
    }

    /// The rules of a typed row whose head rows are known.
    #[must_use]
    pub fn under(heads: Heads) -> Self {
        let cut = heads.expiry.now();
        Self::typed(Form::Element(Some(Arc::new(heads))), cut)
    }

    fn typed(form: Form, cut: Millis) -> Self {
        Self { policy: ConflictPolicy::Siblings, cut: cut.max(TOMBSTONE_EXPIRY), form }
    }

    /// Whether only the [head rows](Self::under) tell if a value of this row has ended.
    #[must_use]
    pub fn needs_heads(&self, row: &Row) -> bool {
        let has_passed = |at: Millis| TOMBSTONE_EXPIRY < at && at <= self.cut;
        matches!(self.form, Form::Element(None))
            && row.entries().iter().any(|entry| entry.expires.is_some_and(has_passed))
    }

    /// The values that no replica may collect by itself. Only a write removes them.
    pub fn live<'r>(&self, row: &'r Row) -> impl Iterator<Item = &'r Entry> + use<'r> {
        let (cut, ended) = match &self.form {
            Form::Key | Form::Item(_) => (self.cut, DotSet::default()),
            Form::Element(None) => (TOMBSTONE_EXPIRY, DotSet::default()),
            // The collector keeps a row that it cannot decode.
            Form::Element(Some(it)) => {
                let ended = it.expiry.ended_in(&it.mask, &it.subkey, row);
                (TOMBSTONE_EXPIRY, ended.unwrap_or_default())
            }
        };
        row.live(cut).filter(move |entry| !ended.contains(entry.dot))
    }

    /// The entries of `row` that decide how long some values last. These may be of another version.
    fn deciding<'v>(&self, row: &Row, values: impl IntoIterator<Item = &'v Entry>) -> DotSet {
        let (renewals, mut dots) = (Renewals::of(row), DotSet::default());
        let is_lww_item = matches!(self.form, Form::Item(ConflictPolicy::Lww));
        let last = is_lww_item.then(|| items::last_write(row, &DotSet::default())).flatten();
        for value in values {
            let winner = last.filter(|last| last.rank() > value.rank()).map(|last| last.dot);
            renewals.deciding(value).chain(winner).for_each(|dot| _ = dots.insert(dot));
        }
        dots
    }

    /// The entries of `holder` that `other` has received and does not store, each with its fate.
    ///
    /// Both replicas must be able to prove what their clocks say.
    #[must_use]
    pub fn fates<'r>(&self, holder: &'r RowVersion, other: &RowVersion) -> Vec<(&'r Entry, Fate)> {
        let is_dropped = |entry: &Entry| other.has_dropped(entry.dot);
        let dropped = Vec::from_iter(holder.row.entries().iter().filter(|it| is_dropped(it)));
        if dropped.is_empty() {
            return Vec::new();
        }
        let is_certain = holder.knows_all_of(other);
        let was_replaced = other.replacements_for(self.policy, holder);
        let is_replaced = |entry: &Entry| !is_certain && is_dropped(entry) && was_replaced(entry);
        let own = Vec::from_iter(self.live(&holder.row));
        let theirs = Vec::from_iter(self.live(&other.row));
        let current = || own.iter().copied().filter(|value| !is_replaced(value));
        let mut needed = self.deciding(&holder.row, current().chain(theirs.iter().copied()));
        own.iter().for_each(|value| _ = needed.insert(value.dot));
        let lacks_value = current().any(is_dropped);
        // Values that only a write which `other` has received can have removed from the holder.
        let is_explained = holder.replacements_for(self.policy, other);
        let is_stale = |value: &&&Entry| holder.has_dropped(value.dot) && !is_explained(value);
        let stale = Vec::from_iter(theirs.iter().filter(is_stale));
        let fate = |entry: &Entry| {
            let ends_stale = || stale.iter().any(|it| holder.row.may_end(self.policy, entry, it));
            if !(lacks_value || needed.contains(entry.dot) || ends_stale()) {
                Fate::Collectable
            } else if is_replaced(entry) {
                Fate::Replaced
            } else if is_certain {
                Fate::Lost
            } else {
                Fate::Unexplained
            }
        };
        dropped.into_iter().map(|entry| (entry, fate(entry))).collect()
    }

    /// The entries of `later` that speak against an `earlier` version of another replica: that one
    /// has [lost](Fate::Lost) them, or has something else under the same dot. `None` if the clocks
    /// do not tell yet, and `later` must be read again.
    #[must_use]
    pub fn contradictions(&self, later: &RowVersion, earlier: &RowVersion) -> Option<Vec<Dot>> {
        let is_changed = |own: &&Entry| earlier.row.entry(own.dot).is_some_and(|it| it != *own);
        let mut against = Vec::from_iter(self.live(&later.row).filter(is_changed).map(|it| it.dot));
        let mut is_open = false;
        for (entry, fate) in self.fates(later, earlier) {
            match fate {
                Fate::Collectable => {}
                Fate::Replaced | Fate::Unexplained => is_open = true,
                Fate::Lost => against.push(entry.dot),
            }
        }
        (!is_open || !against.is_empty()).then_some(against)
    }
}

/// Names a live entry of one replica, so that another one can check that it has not lost it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveEntry {
    /// The row's name within its table.
    pub row: Bytes,
    /// The entry's dot.
    pub dot: Dot,
    /// The entry's timestamp.
    pub stamp: Hlc,
}

impl LiveEntry {
    /// The live entries of the row `name`. An outline has only some of them.
    pub fn of<'r>(
        name: &'r Bytes,
        row: &'r Row,
        liveness: &Liveness,
    ) -> impl Iterator<Item = Self> + use<'r> {
        let (ends, cut) = (row.summary().into_iter().flat_map(|it| it.ends()), liveness.cut);
        let live = ends.filter(move |it| it.is_visible(cut)).chain(liveness.live(row));
        live.map(|entry| Self { row: name.clone(), dot: entry.dot, stamp: entry.stamp })
    }
}
