//! Steps that set a key's expiry, and the first write after it.

use meridian_crdt::typed::Operation;
use meridian_service::{Only, StepOutcome};
use meridian_types::{Millis, Mutation, broken};

use crate::change::Changing;
use crate::{Snapshot, Stop};

impl<S: Snapshot> Changing<'_, '_, S> {
    /// Keeps a new key from inheriting the expiry of an expired or emptied predecessor.
    pub(crate) fn drop_old_expiry(&mut self) -> Result<(), Stop> {
        let state = &self.overlay.keys[self.key];
        if broken(Mutation::SkipNewLife) || self.kind.is_some() || state.expires.is_none() {
            return Ok(());
        }
        if !state.has_expired(self.overlay.settings.now) {
            return self.overlay.write(self.key, None, &Operation::Expire(None));
        }
        let spared = self.overlay.snapshot.written_after_expiry(&state.located, state.head_row());
        let spared = spared.map_err(Stop::Aborted)?;
        self.overlay.write_sparing(self.key, None, &Operation::Clear, &spared)
    }

    /// Sets or removes the expiry. A deadline that has passed deletes the key.
    pub(crate) fn expire(&mut self, at: Option<Millis>, only: &Only) -> Result<StepOutcome, Stop> {
        let (existed, before) = (self.kind.is_some(), self.overlay.keys[self.key].expires);
        let applied = existed && holds(only, before, at);
        let changed = applied && at != before;
        if changed && at.is_some_and(|at| at <= self.overlay.settings.now) {
            self.delete()?;
        } else if changed {
            self.overlay.write(self.key, None, &Operation::Expire(at))?;
        }
        Ok(StepOutcome { applied, existed, changed, element: None })
    }
}

/// Whether a step's precondition holds. No deadline counts as the latest one.
fn holds(only: &Only, before: Option<Millis>, after: Option<Millis>) -> bool {
    let order = |deadline: Option<Millis>| deadline.map_or(u64::MAX, |at| at.0);
    match only {
        Only::Always | Only::Value(_) => true,
        Only::Absent => before.is_none(),
        Only::Present => before.is_some(),
        Only::Higher => order(after) > order(before),
        Only::Lower => order(after) < order(before),
        Only::PresentAndHigher => before.is_some() && order(after) > order(before),
        Only::PresentAndLower => before.is_some() && order(after) < order(before),
    }
}
