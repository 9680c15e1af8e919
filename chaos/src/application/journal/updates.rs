//! Finds the lost update that leaves no trace in the data: two clients read 10 and both write 11.

use tokio::time::Instant;

use super::clients::Reader;
use super::losses::Slot;
use super::{Effect, Entry, Loss};

impl Slot<'_> {
    /// What is lost if two concurrent writes are equal. Blind ones lose nothing, and neither do
    /// two attempts at one write.
    pub(super) fn lost_update(&self, second: &Entry, first: &Entry) -> Loss {
        let most = match (&first.effect, &second.effect) {
            (Effect::Assign { hash: a, .. }, Effect::Assign { hash: b, .. }) => match a.zip(*b) {
                _ if second.has_id_of(first) => return Loss::Harmless,
                Some((a, b)) if a != b => return Loss::Harmless,
                Some(_) if !self.timeline.is_overtaken(first, second) => Loss::Certain,
                _ => Loss::UnknownRead,
            },
            _ => return Loss::Harmless,
        };
        let any = |write| self.follows_read(write, |_, _| true);
        if !second.has_process_of(first) {
            return most.min(any(first)).min(any(second));
        }
        // One process makes two updates only with a read for each.
        let is_near = |it: Reader| self.timeline.dc_of(it.node) == Some(self.timeline.dc(second));
        let again = self.follows_read(second, |it, at| is_near(it) && at > first.attempt.ended);
        let near = self.follows_read(second, |it, _| is_near(it));
        let far = self.follows_read(first, |it, _| !is_near(it));
        most.min(again.min(any(first)).max(near.min(far)))
    }

    /// Whether the client of a write had read its key, in a read that `counts`.
    fn follows_read(&self, write: &Entry, counts: impl Fn(Reader, Instant) -> bool) -> Loss {
        let side = &self.sides[&self.timeline.dc(write)];
        let before =
            side.partition_point(|it| self.entries[*it].attempt.began <= write.attempt.began);
        // A read from before the client's previous write may have served only that one.
        let earlier = if write.process().is_some() { &side[..before] } else { &[] };
        let previous = earlier.iter().map(|it| self.entries[*it]).rfind(|it| {
            !std::ptr::eq(*it, write)
                && it.has_process_of(write)
                && it.attempt.ended <= write.attempt.began
        });
        let reads = self.journal.reads_before(self.row, write);
        let reads = reads.filter(|&(reader, at)| {
            counts(reader, at) && self.journal.may_be_from(write, reader.process, at)
        });
        let judge = |(reader, at): (Reader, Instant)| {
            let is_own = reader.process.is_some() && reader.process == write.process();
            let is_fresh = previous.is_none_or(|it| it.attempt.ended <= at);
            if reader.is_sure && is_own && is_fresh { Loss::Certain } else { Loss::UnknownRead }
        };
        reads.map(judge).max().unwrap_or(Loss::Harmless)
    }
}
