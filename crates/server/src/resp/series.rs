//! Groups consecutive writes of a pipeline to one slot, so that their order costs no round trips.

use bytes::Bytes;

use super::action::Work;
use super::asking::{SlotId, Support};
use super::execute::Asked;
use super::slow::Said;
use crate::front::Front;

/// The most commands in one series. Other clients of the vnode wait while it is evaluated.
const MAX_COMMANDS: usize = 128;
/// The size limit of a series. It is far below the limits of a transaction, so commands that would
/// succeed one by one also succeed together.
const MAX_BYTES: usize = 32 << 10;

/// See the module.
pub(super) struct Series<'a> {
    front: &'a Front,
    slot: Option<SlotId>,
    commands: Vec<Said>,
    keys: Vec<Bytes>,
    bytes: usize,
}

impl<'a> Series<'a> {
    /// Begins a series with this command, if it can be part of one.
    pub(super) fn begin(front: &'a Front, first: &Asked) -> Option<Self> {
        let (commands, keys) = (Vec::new(), Vec::new());
        let mut series = Self { front, slot: None, commands, keys, bytes: 0 };
        let support = Support::of(front, &first.place.table, first.place.level);
        (support == Support::Programs && series.add(first)).then_some(series)
    }

    /// Adds the next command if it fits.
    pub(super) fn add(&mut self, next: &Asked) -> bool {
        let (said, limits) = (&next.said.1, &self.front.limits().data);
        let bytes = self.bytes + said.bytes();
        if !next.work.fits_series() || self.commands.len() == MAX_COMMANDS || bytes > MAX_BYTES {
            return false;
        }
        let (before, mut fits) = (self.keys.len(), true);
        next.work.each_key(|key| {
            let slot = SlotId::of(self.front, key);
            fits &= limits.check_key(key).is_ok() && *self.slot.get_or_insert(slot.clone()) == slot;
            if fits {
                self.keys.push(key.clone());
            }
        });
        if !fits || self.keys.len() > limits.batch_keys {
            self.keys.truncate(before);
            return false;
        }
        self.commands.push(said.clone());
        self.bytes = bytes;
        true
    }

    /// Replaces the work of the first command with that of the whole series, if others follow it.
    pub(super) fn finish(self, work: &mut Work, following: Vec<Work>) {
        if following.is_empty() {
            return;
        }
        let first = std::mem::replace(work, Work::Series(self.commands, self.keys, following));
        if let Work::Series(.., works) = work {
            works.insert(0, first);
        }
    }
}
