//! Keeps short the context that a client passes from each put to the next.
//!
//! Each put adds its dot to that context, and the vnode's other writes leave a gap before it.
//!
//! INVARIANT: a shortened context covers no additional value that any replica still holds. It is not
//! enough that this replica has seen the value overwritten. Another may lack the overwrite, and the
//! client's next put would leave it with neither. So only two kinds of gaps are closed.
//!
//! 1. **Dots of other keys.** A context is valid for one key, so they replace nothing. If the clock
//!    has a dot of this key, that write is an entry of the row, or was removed. A context covers what
//!    the writes in it had replaced. A removed write is therefore named by the context of an entry or
//!    of the row, unless a collected entry replaced it, which every replica had. The clock's other
//!    dots belong to other keys ([`RowVersion::close_gaps`]). This needs no other replica.
//! 2. **Writes that every replica has removed.** A replica whose durable clock includes this one's
//!    has removed whatever this one has, and no power cut brings that back ([`RowVersion::shortening`]).
//!
//! The gap of a live sibling stays open, and so does that of a fold's source, which lives on in its
//! value. With a fold or many siblings, the context *forgets* instead what every replica has seen
//! its client replace.
//!
//! The caps on siblings drop expired and repeated values without naming what those had replaced. A
//! context may come to cover that, which is right: no write is left that would remove it.
//! Like the context of a reader, all this needs an intact replica. After data loss, a clock may have
//! the dots of rows that are gone (`docs/internals/causality.md`, "Recovery from loss").

use crate::fold::Records;
use crate::write_contexts::{ranges, without_gaps};
use crate::{Context, Dot, DotSet, Row, RowVersion};

/// With more siblings between its dots, closing the other gaps would not make a context short.
const MAX_OPEN_GAPS: u64 = 8;

/// A change to a client's context that is valid only once every replica has some writes.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct Shortening {
    added: DotSet,
    forgotten: DotSet,
    /// A prerequisite that every replica has.
    met: Option<Dot>,
}

impl Shortening {
    /// Applies it to a context that covers the put for which it was made. If that comes from a later
    /// read, it may replace more of the folds in `row`.
    pub fn apply(&self, row: &Row, context: &mut Context) {
        let needed = Records::of(row).replaced_by(&context.seen);
        context.seen = context.seen.difference(&self.forgotten.difference(&needed));
        context.seen.union_with(&self.added);
        context.prerequisite.take_if(|it| self.met == Some(**it));
    }
}

impl Context {
    /// The number of gaps between the dots of its actors. Each takes a few bytes.
    #[doc(hidden)]
    #[must_use]
    pub fn gaps(&self) -> usize {
        ranges(&self.seen).saturating_sub(self.seen.actors().count())
    }
}

impl RowVersion {
    /// Closes the gaps of a context that writes to other keys have left.
    #[doc(hidden)]
    pub fn close_gaps(&self, context: &mut Context) {
        let mut own = self.row.context().seen.clone();
        for entry in self.row.entries() {
            match self.row.write_contexts.get(entry.dot) {
                Some(replaced) => own.union_with(&replaced.seen),
                None if context.contains(entry.dot) => {}
                // It may have replaced anything.
                None => return,
            }
        }
        let others = self.absent_within(context).difference(&own);
        context.seen.union_with(&others);
    }

    /// Shortens the context of a put further. The caller must establish, in this order, that:
    ///
    /// 1. Every replica has the dots of `context`. No later fold contains what the put replaced.
    /// 2. This version has all that any replica had then, and so every earlier fold.
    /// 3. Every replica durably has this version's clock, and none has crashed since the first step.
    #[doc(hidden)]
    #[must_use]
    pub fn shortening(&self, context: &Context) -> Shortening {
        let folds = Records::of(&self.row);
        let spared = self.entry_dots().difference(&context.seen);
        let open_gaps = spared.intersection(&without_gaps(&context.seen.counted())).len();
        let met = context.prerequisite().filter(|dot| self.clock.contains(*dot));
        if folds.is_empty() && open_gaps <= MAX_OPEN_GAPS {
            return Shortening { added: self.absent_within(context), met, ..Shortening::default() };
        }
        let mut needed = folds.replaced_by(&context.seen);
        needed.union_with(&self.entry_dots());
        Shortening {
            forgotten: context.seen.counted().difference(&needed),
            met,
            ..Shortening::default()
        }
    }

    /// The dots between those of a context that the clock has and the row lacks.
    fn absent_within(&self, context: &Context) -> DotSet {
        let span = without_gaps(&context.seen.counted());
        span.intersection(self.clock.dots()).difference(&self.entry_dots())
    }

    fn entry_dots(&self) -> DotSet {
        self.row.entries().iter().map(|entry| entry.dot).collect()
    }
}
