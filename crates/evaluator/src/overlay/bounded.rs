//! The row of a bounded counter, and the head writes that concern it.
//!
//! INVARIANT: a counter ends only with the write that created it. While that is alive, no clear or
//! expiry hides the last entry that records a decrement.

use std::borrow::Cow;

use meridian_crdt::typed::bounded::{Counter, subkey};
use meridian_crdt::typed::{Expiry, Refused, Seen, Subkey};
use meridian_crdt::{Delta, Dot, DotSet, Entry};

use super::{KeyId, Overlay};
use crate::{Snapshot, Stop};

impl<S: Snapshot> Overlay<'_, S> {
    /// The key's counter as a client sees it.
    pub(crate) fn live_counter(&mut self, key: KeyId) -> Result<Counter, Stop> {
        let id = self.load(key, &subkey())?;
        let state = &self.keys[key];
        let (has_ended, expired) = (state.expiry.has_ended(), state.expiry.expired().dots());
        let is_hidden = |dot| has_ended || state.mask.hides(dot) || expired.contains(dot);
        Ok(Counter::of(state.rows[id].current().entries(), is_hidden)?)
    }

    /// The same with what has expired, which a late renewal can revive.
    pub(crate) fn uncleared_counter(&mut self, key: KeyId) -> Result<Counter, Stop> {
        let id = self.load(key, &subkey())?;
        let state = &self.keys[key];
        Ok(Counter::of(state.rows[id].current().entries(), |dot| state.mask.hides(dot))?)
    }

    /// Stores a counter after `edit`, which gets the dot of the write. The entry has no deadline.
    pub(crate) fn write_counter(
        &mut self,
        key: KeyId,
        counter: &mut Counter,
        edit: impl FnOnce(&mut Counter, Dot) -> Result<(), Refused>,
    ) -> Result<(), Stop> {
        let has_expired = !self.keys[key].expiry.expired().dots().is_empty();
        let kept = has_expired.then(|| self.uncleared_counter(key)).transpose()?;
        self.write_with(key, &subkey(), &DotSet::default(), |seen, _| {
            edit(counter, seen.dot)?;
            let mut stored = Cow::Borrowed(&*counter);
            if let Some(kept) = kept {
                stored.to_mut().keep_pools_of(kept);
            }
            let value = Some(stored.to_bytes());
            let entry = Entry { dot: seen.dot, stamp: seen.stamp, expires: None, value };
            Ok(Some(Delta { entry, context: seen.row.reader_context(seen.clock) }))
        })
    }

    /// Writes a clear or an expiry rule, which observes everything that this replica has of the key.
    pub(super) fn write_head(
        &mut self,
        key: KeyId,
        build: impl FnOnce(&Seen<'_>, &Expiry) -> Result<Option<Delta>, Refused>,
    ) -> Result<(), Stop> {
        let counter = self.uncleared_counter(key)?;
        self.write_with(key, &Subkey::head(None), &DotSet::default(), |seen, expiry| {
            // A later write of a counter can arrive before the one that created it.
            let mut clock = Cow::Borrowed(seen.clock);
            for origin in counter.origins().filter(|dot| !seen.clock.contains(*dot)) {
                clock.to_mut().insert(origin);
            }
            build(&Seen { clock: &clock, ..*seen }, expiry)
        })?;
        // A concurrent, longer rule may keep the creation alive while this one ends the entries that
        // it has observed. A new entry is not among them.
        let mut counter = self.uncleared_counter(key)?;
        if counter.exists() { self.write_counter(key, &mut counter, |_, _| Ok(())) } else { Ok(()) }
    }
}
