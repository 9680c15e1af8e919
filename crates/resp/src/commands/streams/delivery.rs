//! Decides which entries a group delivers next.
//!
//! An entry of another datacenter can arrive after entries with higher IDs, even after those of its
//! own origin. A group therefore has a cursor for each origin, which passes no entry that may still come.
//! Only a restore writes behind those cursors, and the same scan sweeps for its entries.

use std::collections::BTreeMap;

use meridian_crdt::typed::stream::{Entry, Group, Header, StreamId};

use super::ALL;
use super::store::Stream;
use crate::commands::prelude::*;

/// What one scan may take.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// The number of entries that it will probably read.
    pub(super) expected: usize,
    /// The entries to deliver, and their size.
    pub(super) count: usize,
    pub(super) bytes: usize,
    /// The entries to read, including those that were delivered before, and their size.
    pub(super) rows: usize,
    pub(super) read_bytes: usize,
}

/// A group's next entries, past which it moves its cursors, and whether no others are left.
pub(super) async fn undelivered(
    stream: &Stream<'_>,
    group: &mut Group,
    most: Limits,
) -> Result<(Vec<Entry>, bool)> {
    let has_arrived = |origin| stream.is_complete || stream.is_local(origin);
    let mut delivery = Delivery::new(group, &stream.header, has_arrived);
    if stream.is_complete {
        delivery.begin_sweep();
    }
    let mut rows = stream.rows(Entry::range(&ALL), most.expected);
    let (mut entries, mut bytes, mut read, mut read_bytes) = (Vec::new(), 0, 0, 0);
    while let Some(lowest) = delivery.lowest() {
        let is_full = entries.len() >= most.count || bytes >= most.bytes;
        let is_done = is_full || read >= most.rows || read_bytes >= most.read_bytes;
        if is_done && delivery.swept_id.is_none() {
            return Ok((entries, false));
        }
        rows.skip_to(Entry::range(&(lowest..=lowest)).start);
        // No cursor moves past the last stored entry, because a restore writes the header first.
        let Some(row) = rows.next().await? else {
            delivery.end_swept_id();
            break;
        };
        let entry = Entry::decode(&row)?;
        if delivery.swept_id != Some(entry.id) {
            delivery.end_swept_id();
            if is_done {
                return Ok((entries, delivery.lowest().is_none()));
            }
        }
        (read, read_bytes) = (read + 1, read_bytes + row.1.len());
        if delivery.offer(&entry) {
            bytes += row.1.len();
            entries.push(entry);
        }
    }
    let is_all = stream.is_complete
        || group.sweep(&stream.header).is_none()
            && Delivery::new(group, &stream.header, |_| true).open.is_empty();
    Ok((entries, is_all))
}

/// One scan of a stream on behalf of a group.
struct Delivery<'g> {
    group: &'g mut Group,
    header: &'g Header,
    /// The origins that may have more to deliver: the ID of their last entry, and whether all of their
    /// entries have arrived.
    open: BTreeMap<u32, (StreamId, bool)>,
    /// The IDs after which and up to which the scan sweeps.
    sweep: Option<(StreamId, StreamId)>,
    /// The ID at which the sweep stands. All origins share its cursor, so the scan must first take all
    /// entries with that ID.
    swept_id: Option<StreamId>,
}

impl<'g> Delivery<'g> {
    fn new(group: &'g mut Group, header: &'g Header, has_arrived: impl Fn(u32) -> bool) -> Self {
        let origins = header.origins().filter(|(origin, last)| group.cursor(*origin) < *last);
        let open = origins.map(|(origin, last)| (origin, (last, has_arrived(origin)))).collect();
        Self { group, header, open, sweep: None, swept_id: None }
    }

    /// Requires that all restored entries have arrived. The sweep moves even over entries that are
    /// not behind a cursor, because another datacenter may have passed them.
    fn begin_sweep(&mut self) {
        if self.header.is_restored() {
            self.sweep_to(self.group.lowest_start(self.header));
        }
    }

    fn sweep_to(&mut self, id: StreamId) {
        self.group.sweep_to(self.header, id);
        self.sweep = self.group.sweep(self.header);
    }

    /// Notes that no more entries have the ID at which the sweep stands.
    fn end_swept_id(&mut self) {
        if let Some(id) = self.swept_id.take() {
            self.sweep_to(id);
        }
    }

    /// The lowest ID that may still be delivered.
    fn lowest(&self) -> Option<StreamId> {
        let cursors = self.open.keys().map(|origin| self.group.cursor(*origin));
        cursors.chain(self.sweep.map(|(swept, _)| swept)).min()?.next()
    }

    /// Notes that the scan has seen every entry up to an ID.
    fn pass(&mut self, id: StreamId) {
        if self.sweep.is_some() {
            self.sweep_to(id);
        }
        self.open.retain(|&origin, &mut (last, has_arrived)| {
            if has_arrived && self.group.cursor(origin) < id {
                self.group.cursors.insert(origin, id.min(last));
            }
            id < last
        });
    }

    /// Takes the scan's next entry, and returns whether it is delivered.
    fn offer(&mut self, entry: &Entry) -> bool {
        self.pass(entry.id.previous().unwrap_or_default());
        let cursor = self.group.cursor(entry.origin);
        self.swept_id = self.sweep.filter(|(swept, _)| *swept < entry.id).map(|_| entry.id);
        if entry.id <= cursor {
            return self.swept_id.is_some()
                && entry.id > self.group.start(self.header, entry.origin);
        }
        let Some(&(last, has_arrived)) = self.open.get(&entry.origin) else { return false };
        // Otherwise its predecessor was either removed or is still on its way.
        let is_next = has_arrived || entry.previous <= cursor;
        if is_next {
            self.group.cursors.insert(entry.origin, entry.id);
        }
        if !is_next || entry.id == last {
            self.open.remove(&entry.origin);
        }
        is_next
    }
}

#[cfg(test)]
mod tests {
    use meridian_base::random::SplitMix64;

    use super::*;

    fn read(
        group: &mut Group,
        (header, is_complete): (&Header, bool),
        stored: &[Entry],
        count: usize,
    ) -> Vec<Entry> {
        let mut delivery = Delivery::new(group, header, |_| is_complete);
        let offered = stored
            .iter()
            .filter(|it| delivery.lowest().is_some_and(|id| id <= it.id) && delivery.offer(it));
        let delivered: Vec<_> = offered.take(count).cloned().collect();
        if delivered.len() < count {
            delivery.pass(StreamId::MAX);
        }
        delivered
    }

    #[test]
    fn every_entry_is_delivered_once_in_whatever_order_it_arrives() {
        for seed in 0..300 {
            let mut random = SplitMix64::new(seed);
            let mut below = |n: usize| random.index(n);
            let (mut header, mut coming) = (Header::default(), Vec::new());
            for (id, origin) in (1..12).flat_map(|id| (0..3).map(move |origin| (id, origin))) {
                coming.extend(
                    (below(2) == 0).then(|| header.append(origin, StreamId(id), Vec::new())),
                );
            }
            // These were trimmed or deleted before they arrived.
            coming.retain(|_| below(5) > 0);
            let (mut group, mut stored, mut delivered) = (Group::default(), Vec::new(), Vec::new());
            while !coming.is_empty() {
                stored.push(coming.swap_remove(below(coming.len())));
                stored.sort_by_key(Entry::position);
                delivered.extend(read(&mut group, (&header, coming.is_empty()), &stored, below(4)));
            }
            delivered.extend(read(&mut group, (&header, true), &stored, usize::MAX));
            delivered.sort_by_key(Entry::position);
            assert_eq!(delivered, stored, "seed {seed}");
            assert_eq!(Delivery::new(&mut group, &header, |_| true).lowest(), None, "seed {seed}");
        }
    }
}
