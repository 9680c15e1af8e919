//! What a row and its clock show about the entries that the row lacks.

use std::cell::LazyCell;

use crate::{ConflictPolicy, Coverage, Covers, Dot, DotSet, Entry, Row, RowVersion};

impl Row {
    /// Whether this row, which lacks `entry`, shows a write that may have replaced it and that the
    /// entry's `holder` has yet to apply. If not, the write was a tombstone that has been collected,
    /// or one of the two replicas is damaged.
    #[must_use]
    pub fn may_have_replaced(
        &self,
        policy: ConflictPolicy,
        entry: &Entry,
        holder: &impl Covers,
    ) -> bool {
        let is_unseen = |own: &&Entry| !holder.covers(own.dot);
        self.context().contains(entry.dot)
            || self.entries().iter().filter(is_unseen).any(|it| self.can_replace(policy, it, entry))
    }

    /// The part of this row that [`Self::may_have_replaced`] looks at for one holder. Asking it about
    /// many entries spares a pass over the whole row for each.
    #[must_use]
    pub fn unseen_by(&self, holder: &impl Covers) -> Self {
        let unseen = self.entries().iter().filter(|it| !holder.covers(it.dot));
        let mut unseen = Self::new(unseen.cloned(), self.context().clone());
        unseen.copy_write_contexts(self);
        unseen
    }

    /// Whether nothing rules out that this row's entry `write` has replaced `old`.
    fn can_replace(&self, policy: ConflictPolicy, write: &Entry, old: &Entry) -> bool {
        let can_win = match policy {
            ConflictPolicy::Lww => write.rank() > old.rank(),
            ConflictPolicy::Siblings | ConflictPolicy::Typed => {
                !self.was_written_without(write.dot, old.dot)
            }
        };
        can_win && (!write.is_renewal() || old.is_renewal())
    }

    /// As [`Self::can_replace`], and the timestamps suggest it too.
    pub(super) fn may_end(&self, policy: ConflictPolicy, write: &Entry, old: &Entry) -> bool {
        self.has_replaced(policy, write, old)
            || write.stamp > old.stamp && self.can_replace(policy, write, old)
    }

    /// Whether this row's entry `write` removes `old` from every replica that applies it.
    pub(super) fn has_replaced(&self, policy: ConflictPolicy, write: &Entry, old: &Entry) -> bool {
        match policy {
            ConflictPolicy::Lww => {
                write.rank() > old.rank() && !write.is_renewal() && !old.is_renewal()
            }
            ConflictPolicy::Siblings | ConflictPolicy::Typed => {
                self.write_contexts.get(write.dot).is_some_and(|it| it.contains(old.dot))
            }
        }
    }
}

impl RowVersion {
    /// Whether the replica covers this dot and does not store its entry.
    #[must_use]
    pub fn has_dropped(&self, dot: Dot) -> bool {
        self.row.entry(dot).is_none() && self.coverage().covers(dot)
    }

    fn coverage(&self) -> Coverage<'_> {
        Coverage { clock: Some(&self.clock), context: self.row.context() }
    }

    /// [`Row::may_have_replaced`] for the entries of `holder`.
    pub(super) fn replacements_for<'a>(
        &'a self,
        policy: ConflictPolicy,
        holder: &'a Self,
    ) -> impl Fn(&Entry) -> bool + 'a {
        let unseen = LazyCell::new(|| self.row.unseen_by(&holder.coverage()));
        move |entry| unseen.may_have_replaced(policy, entry, &holder.coverage())
    }

    /// Whether the clock has all that another version covers. The row's context is part of that,
    /// because a running pull may have removed what only the peer's clock names.
    ///
    /// An incarnation that is retired here and was counted there proves nothing: this clock also has
    /// its void writes, and the earlier version may be from before those were lost.
    pub(super) fn knows_all_of(&self, earlier: &Self) -> bool {
        let mine = self.clock.dots();
        let is_known = |dots: &DotSet| {
            dots.is_subset(mine) && !dots.actors().any(|(actor, _)| mine.is_closed(actor))
        };
        is_known(earlier.clock.dots())
            && is_known(earlier.row.context().dots())
            && earlier.row.entries().iter().all(|entry| mine.contains(entry.dot))
    }
}
