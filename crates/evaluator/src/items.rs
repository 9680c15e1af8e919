//! Reads and writes a partition of a table with sort keys.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_crdt::typed::items::{
    self, Deleted, MergeInputs, Position, RangeTombstone, SortRange, Trim, TrimLog,
};
use meridian_crdt::typed::{DeadRows, Subkey, TOMBSTONE_EXPIRY};
use meridian_crdt::{Context, DotSet, Entry, Row};
use meridian_service::account::{Account, Work};
use meridian_service::items::{
    ItemAccess, ItemAction, ItemOperation, ItemOutcome, ItemRead, ItemWrite, StoredItem,
};
use meridian_service::{ReadValue, RequestError};
use meridian_types::{ConflictPolicy, KeyError, Limits, Millis};

use crate::edit::{Edit, NewEntry, Update};
use crate::overlay::{KeyId, Overlay};
use crate::siblings::Siblings;
use crate::{Snapshot, Stop, check_count, new_deadline, sibling_values};

/// A page ends at this size, or after this many rows without a value.
const PAGE_BYTES: usize = 1 << 20;
const PAGE_DEAD_ROWS: usize = 10_000;
/// A page of a count ends after this many items or bytes.
const COUNTED: (usize, usize) = (10_000, 16 << 20);

/// The delete of a range gives so many items a tombstone, and hides the rest with a range tombstone.
const ITEM_TOMBSTONES: usize = 16;
/// Every command reads the range tombstones. Beyond this number, all items get a tombstone.
const RANGE_TOMBSTONES: usize = 64;

/// The cap on siblings that are not folded. It is lower than that of a key, because a page has many.
const MAX_SIBLING_BYTES: usize = 8 << 20;

pub(crate) fn run<S: Snapshot>(
    overlay: &mut Overlay<'_, S>,
    access: &ItemAccess,
    account: Option<&Account>,
) -> Result<ItemOutcome, Stop> {
    let key = overlay.key(&access.partition)?;
    let deleted = Deleted::of(overlay.row(key, &Position::Deleted.subkey())?)?;
    let mut partition = Partition { overlay, key, policy: access.policy, access, deleted, account };
    match &access.operation {
        ItemOperation::Read(read) => partition.read(read),
        ItemOperation::Write(writes) => partition.write(writes),
    }
}

struct Partition<'c, 'a, S: Snapshot> {
    overlay: &'c mut Overlay<'a, S>,
    key: KeyId,
    policy: ConflictPolicy,
    access: &'c ItemAccess,
    deleted: Deleted,
    account: Option<&'c Account>,
}

impl<S: Snapshot> Partition<'_, '_, S> {
    fn charge(&self, work: Work) {
        if let Some(account) = self.account {
            account.charge(work);
        }
    }

    fn read(&mut self, read: &ItemRead) -> Result<ItemOutcome, Stop> {
        let (policy, settings) = (self.policy, self.overlay.settings);
        let clock = read.with_context.then(|| self.overlay.clock().clone());
        let context = |row: &Row| {
            let seen = row.reader_context(clock.as_ref()?);
            Some(settings.is_unconfirmed.then(|| row.lineage(&seen)).flatten().unwrap_or(seen))
        };
        let listed = read.sort_keys.iter().filter(|it| read.range.contains(it));
        let mut parts = match read.sort_keys.is_empty() {
            true => self.deleted.divide(&read.range),
            false => listed.cloned().map(SortRange::only).collect(),
        };
        let (limit, max_bytes) = if read.count_only { COUNTED } else { (read.limit, PAGE_BYTES) };
        let mut live = 0;
        // The next part is the last one.
        if !read.reverse {
            parts.reverse();
        }
        let (mut page, mut passed, mut bytes, mut dead) = (ItemOutcome::default(), None, 0, 0);
        'page: while let Some(mut part) = parts.pop() {
            if let Some(long) = self.long_item(&part, read) {
                parts.push(part.within(&SortRange::beyond(long.clone(), read.reverse)));
                part = part.within(&SortRange::beyond(long.clone(), !read.reverse));
                parts.push(SortRange::only(long));
            }
            if part.is_empty() {
                continue;
            }
            let (hidden, subkeys) = (self.deleted.at(&part.start), items::subkeys(policy, &part));
            let omitted = (hidden.clone().into(), DeadRows::ExpiredItems(settings.now));
            let merged = read.function.map(|function| items::merge_id(function, &hidden));
            let named = self.outline_of_only(&part, merged)?;
            let scan = || self.overlay.rows_in(self.key, &subkeys, omitted, read.reverse);
            let scanned = named.is_none().then(scan);
            for found in named.map(Ok).into_iter().chain(scanned.into_iter().flatten()) {
                if live >= limit || bytes >= max_bytes || dead >= PAGE_DEAD_ROWS {
                    page.last = passed;
                    break 'page;
                }
                let (subkey, row) = found?;
                let Some(Position::Item(_, name)) = Position::of_encoded(&subkey) else { continue };
                let sort_key = passed.insert(subkey.slice_ref(name)).clone();
                // Only a trial takes an outline without the merged value, and it has no reply.
                let inputs = MergeInputs::of(policy, &row, (merged, &hidden), settings.now);
                let Some(inputs) = inputs.filter(|it| !it.values.is_empty()) else {
                    dead += 1;
                    continue;
                };
                let values = sibling_values(inputs.values.iter());
                bytes += sort_key.len() + size_of_values(&values);
                live += 1;
                if read.count_only {
                    page.count += 1;
                    continue;
                }
                let (version, context) = (inputs.version(), context(&row));
                page.items.push(StoredItem { sort_key, values, version, context });
            }
        }
        self.charge(Work { examined: live + dead, ..Work::default() });
        self.overlay.budget.charge(live + dead, bytes);
        self.overlay.budget.check().map(|()| page)
    }

    /// The next item in a wider range that a scan should leave to [`Self::outline_of_only`].
    fn long_item(&self, range: &SortRange, read: &ItemRead) -> Option<Bytes> {
        if read.function.is_none() || *range == SortRange::only(range.start.clone()) {
            return None;
        }
        let (key, subkeys) = (&self.access.partition, items::subkeys(self.policy, range));
        let subkey = self.overlay.snapshot.long_row(key, &subkeys, read.reverse)?;
        let Position::Item(_, name) = Position::of_encoded(&subkey)? else { return None };
        Some(subkey.slice_ref(name))
    }

    /// The subkey and the outline or row of a range's only item, if a merged value is wanted.
    fn outline_of_only(
        &self,
        range: &SortRange,
        merged: Option<u64>,
    ) -> Result<Option<(Bytes, Row)>, Stop> {
        if merged.is_none() || *range != SortRange::only(range.start.clone()) {
            return Ok(None);
        }
        let item = Position::Item(self.policy, &range.start);
        let row = self.overlay.outline((self.key, &item.subkey()), merged)?;
        Ok(row.map(|row| (item.encoded(), row)))
    }

    fn write(&mut self, writes: &[ItemWrite]) -> Result<ItemOutcome, Stop> {
        check_count(writes.len(), &self.overlay.settings.limits).map_err(Stop::Failed)?;
        let mut outcome = ItemOutcome::default();
        for (position, write) in (0..).zip(writes) {
            if !self.holds(write)? {
                outcome.failed.push(position);
            }
        }
        let restores = |it: &ItemWrite| matches!(it.action, ItemAction::Restore(..));
        let runs = writes.chunk_by(|a, b| restores(a) && restores(b) && a.sort_key == b.sort_key);
        for run in runs.filter(|_| outcome.failed.is_empty()) {
            if !self.restore_history(run)? {
                for write in self.without_restored(run)? {
                    self.apply(write)?;
                }
            }
        }
        Ok(outcome)
    }

    /// The writes of one item, less a restored value for each equal sibling that it has already.
    fn without_restored<'w>(&mut self, run: &'w [ItemWrite]) -> Result<Vec<&'w ItemWrite>, Stop> {
        let mut held = match run.first() {
            Some(ItemWrite {
                sort_key, action: ItemAction::Restore(..), context: None, ..
            }) if self.policy != ConflictPolicy::Lww => self.visible(sort_key)?,
            _ => Vec::new(),
        };
        let default = self.overlay.settings.default_expiry;
        let is_new = |write: &&ItemWrite| {
            let ItemAction::Restore(value, expiry) = &write.action else { return true };
            let expires = new_deadline(*expiry, default).flatten();
            let is_equal =
                |old: &Entry| old.value.as_ref() == Some(value) && old.expires == expires;
            held.iter().position(is_equal).map(|at| held.swap_remove(at)).is_none()
        };
        Ok(run.iter().filter(is_new).collect())
    }

    /// Restores several values of a lattice's item with one pass over its history, if it can.
    fn restore_history(&mut self, writes: &[ItemWrite]) -> Result<bool, Stop> {
        let ([ItemWrite { sort_key, .. }, _, ..], true) = (writes, self.access.is_folded) else {
            return Ok(false);
        };
        let (subkey, settings) = (self.subkey(sort_key)?, self.overlay.settings);
        let Some(row) = self.overlay.peek(self.key, &subkey)? else { return Ok(false) };
        let stored = items::values(self.policy, &row, &self.deleted.at(sort_key), settings.now);
        let mut held = BTreeSet::from_iter(stored.into_iter().map(|it| (it.value, it.expires)));
        for write in writes {
            let ItemAction::Restore(value, expiry) = &write.action else { continue };
            let expires = new_deadline(*expiry, settings.default_expiry).flatten();
            let entry = self.entry_of(value, expires)?;
            if held.insert(entry.clone()) {
                self.overlay.append((self.key, &subkey), entry)?;
            }
        }
        Ok(true)
    }

    fn apply(&mut self, write: &ItemWrite) -> Result<(), Stop> {
        let (sort_key, settings) = (&write.sort_key, self.overlay.settings);
        let edit = match &write.action {
            ItemAction::Check => return Ok(()),
            ItemAction::DeleteRange(range) => return self.delete_range(range),
            ItemAction::Put(value, expiry) | ItemAction::Restore(value, expiry) => Edit::Put {
                value: value.clone(),
                expires: new_deadline(*expiry, settings.default_expiry),
            },
            ItemAction::Touch(expiry) => Edit::Touch(new_deadline(*expiry, None).flatten()),
            ItemAction::Delete => Edit::Delete,
        };
        if let Edit::Put { value, expires: Some(expires) } = &edit
            && self.is_addition(write, value.len())?
        {
            let (subkey, entry) = (self.subkey(sort_key)?, self.entry_of(value, *expires)?);
            return self.overlay.append((self.key, &subkey), entry);
        }
        let visible = self.visible(sort_key)?;
        let current =
            Vec::from_iter(visible.iter().map(|&Entry { stamp, expires, ref value, .. }| {
                ReadValue { value: value.clone().unwrap_or_default(), stamp, expires }
            }));
        // Siblings count as one value with their last deadline, as those of a merged key do.
        match edit.evaluate(None, (&current, true), settings.now).map_err(Stop::Failed)? {
            None => Ok(()),
            Some(Update::Put { value, expires }) => self.put(write, (&value, expires), visible),
            // A plain tombstone would lose to an earlier write from another datacenter.
            Some(Update::Delete) if self.policy == ConflictPolicy::Lww => {
                self.store(sort_key, (Some(Bytes::new()), Some(TOMBSTONE_EXPIRY)), None)
            }
            Some(update) => {
                let row =
                    self.overlay.row(self.key, &Position::Item(self.policy, sort_key).subkey())?;
                let Some(NewEntry { value, expires, context }) =
                    update.into_entry(row, settings.now)
                else {
                    return Ok(());
                };
                self.store(sort_key, (value, expires), context.or_else(|| write.context.clone()))
            }
        }
    }

    /// Whether a put only adds to a long history that has room for it, and so need not read it.
    fn is_addition(&mut self, write: &ItemWrite, bytes: usize) -> Result<bool, Stop> {
        let is_blind = write.context.is_none() && write.if_version.is_none();
        if !is_blind || !self.access.is_folded || !matches!(write.action, ItemAction::Put(..)) {
            return Ok(false);
        }
        let subkey = Position::Item(self.policy, &write.sort_key).subkey();
        let extent = self.overlay.measure(self.key, &subkey)?.map(|it| it.extent());
        let siblings = extent.map(|it| Siblings { count: it.values, bytes: it.bytes });
        Ok(siblings.is_some_and(|it| it.lattice_has_room_for(bytes)))
    }

    fn entry_of(
        &self,
        value: &Bytes,
        expires: Option<Millis>,
    ) -> Result<(Option<Bytes>, Option<Millis>), Stop> {
        let limits = &self.overlay.settings.limits;
        limits.check_value(value.len()).map_err(|error| Stop::Failed(error.into()))?;
        Ok((Some(value.clone()), expires.map(|at| at.max(TOMBSTONE_EXPIRY))))
    }

    fn visible(&mut self, sort_key: &[u8]) -> Result<Vec<Entry>, Stop> {
        let (hidden, now) = (self.deleted.at(sort_key), self.overlay.settings.now);
        let row = self.overlay.row(self.key, &Position::Item(self.policy, sort_key).subkey())?;
        Ok(items::values(self.policy, row, &hidden, now))
    }

    fn holds(&mut self, write: &ItemWrite) -> Result<bool, Stop> {
        if write.condition.is_none() && write.if_version.is_none() {
            return Ok(true);
        }
        if write.if_version.is_none() && self.has_summarised_value(&write.sort_key)? {
            return Ok(write.condition.is_none_or(|it| it.holds(true)));
        }
        let entries = self.visible(&write.sort_key)?;
        Ok(write.condition.is_none_or(|it| it.holds(!entries.is_empty()))
            && write.if_version.is_none_or(|it| it == items::version(entries.iter())))
    }

    /// Whether an item's summary proves that it has a value. It does not know what ranges hide.
    fn has_summarised_value(&mut self, sort_key: &[u8]) -> Result<bool, Stop> {
        if !self.access.is_folded || !self.deleted.at(sort_key).is_empty() {
            return Ok(false);
        }
        let (subkey, now) =
            (Position::Item(self.policy, sort_key).subkey(), self.overlay.settings.now);
        let outline = self.overlay.measure(self.key, &subkey)?;
        Ok(outline.is_some_and(|row| row.summary().is_some_and(|it| it.newest(now).is_some())))
    }

    fn put(
        &mut self,
        write: &ItemWrite,
        (value, expires): (&Bytes, Option<Millis>),
        mut left: Vec<Entry>,
    ) -> Result<(), Stop> {
        let entry = self.entry_of(value, expires)?;
        let is_blind = write.context.is_none();
        if self.policy == ConflictPolicy::Lww || is_blind && write.if_version.is_some() {
            return self.store(&write.sort_key, entry, None);
        }
        let (context, count) = (write.context.clone().unwrap_or_default(), left.len());
        left.retain(|old| !context.contains(old.dot));
        let subkey = Position::Item(self.policy, &write.sort_key).subkey();
        let row = self.overlay.row(self.key, &subkey)?;
        // The parts of a split fold are no stored siblings.
        let stored = left.iter().filter(|old| row.entry(old.dot).is_some());
        let (siblings, added) = (Siblings::of(stored), value.len());
        let is_full = match self.access.is_folded {
            true => !siblings.lattice_has_room_for(added),
            false => {
                !siblings.has_room_for(0)
                    || siblings.bytes > 0 && siblings.bytes + added > MAX_SIBLING_BYTES
            }
        };
        match write.action {
            ItemAction::Put(..) if is_full => Err(Stop::Failed(RequestError::Siblings { count })),
            _ => self.store(&write.sort_key, entry, Some(context)),
        }
    }

    fn store(
        &mut self,
        sort_key: &[u8],
        entry: (Option<Bytes>, Option<Millis>),
        context: Option<Context>,
    ) -> Result<(), Stop> {
        let subkey = self.subkey(sort_key)?;
        self.overlay.write_entry((self.key, &subkey), entry, context)
    }

    /// The subkey of an item that is written.
    fn subkey(&self, sort_key: &[u8]) -> Result<Subkey, Stop> {
        let bytes = self.overlay.keys[self.key].name.len() + sort_key.len();
        let limit = Limits::DEFAULT.key_bytes;
        if bytes > limit {
            return Err(Stop::Failed(KeyError::KeyTooLarge { bytes, limit }.into()));
        }
        Ok(Position::Item(self.policy, sort_key).subkey())
    }

    fn delete_range(&mut self, range: &SortRange) -> Result<(), Stop> {
        let (mut deleted, cleared) = (self.deleted.clone(), self.overlay.clock().dots().clone());
        deleted.add(RangeTombstone { range: range.clone(), cleared, swept: None });
        let has_room =
            deleted.tombstones().len() <= RANGE_TOMBSTONES && !self.access.deletes_each_item;
        let limit = if has_room { ITEM_TOMBSTONES } else { usize::MAX };
        let mut rest = range.clone();
        loop {
            let page = self.read(&ItemRead { range: rest, limit, ..ItemRead::default() })?;
            self.charge(Work { keys: page.items.len(), ..Work::default() });
            // These tombstones also make the collector visit the vnode.
            for item in page.items {
                self.store(&item.sort_key, (None, None), None)?;
            }
            match page.last {
                None => return Ok(()),
                Some(_) if has_room => break,
                Some(last) => rest = range.within(&SortRange::beyond(last, false)),
            }
        }
        let mut log = TrimLog::of(self.overlay.row(self.key, &Position::Deleted.subkey())?)?;
        for part in self.deleted.divide(range) {
            let hidden = self.deleted.at(&part.start);
            if let Some(start) = self.first_unhidden(&part, &hidden, false)?
                && let Some(last) = self.first_unhidden(&part, &hidden, true)?
            {
                log.push(Trim::new(SortRange { start, ..SortRange::only(last) }, hidden));
            }
        }
        self.deleted = deleted;
        let entry = (log.into_value(&self.deleted), None);
        self.overlay.write_entry((self.key, &Position::Deleted.subkey()), entry, None)
    }

    /// The first sort key with a value that is not hidden. An expired one counts: a watcher may await
    /// its expiry, and hiding it can reveal a concurrent LWW value.
    fn first_unhidden(
        &mut self,
        range: &SortRange,
        hidden: &DotSet,
        reverse: bool,
    ) -> Result<Option<Bytes>, Stop> {
        let subkeys = items::subkeys(self.policy, range);
        let omitted = (hidden.clone().into(), DeadRows::Tombstones);
        for found in self.overlay.rows_in(self.key, &subkeys, omitted, reverse) {
            let (subkey, row) = found?;
            if row.entries().iter().any(|it| it.value.is_some() && !hidden.contains(it.dot))
                && let Some(Position::Item(_, name)) = Position::of_encoded(&subkey)
            {
                return Ok(Some(subkey.slice_ref(name)));
            }
        }
        Ok(None)
    }
}

fn size_of_values(values: &[ReadValue]) -> usize {
    values.iter().map(|it| it.value.len()).sum()
}
