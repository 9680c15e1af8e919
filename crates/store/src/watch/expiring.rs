//! The keys of one table and vnode of which a part may have expired, from the due index.
//!
//! A search lists the index in the order of its deadlines. For a late watcher it then lists the
//! collected keys, so a key that is collected during the search is in one of the two.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_types::Millis;

use super::changes::{
    ChangeFinder, ChangePage, Changes, ChangesSince, Listing, PAGE_KEYS, PAGE_ROWS, VnodeView,
};
use crate::error::StoreError;
use crate::format::key;

/// The prefixes of positions. No stored key has them, because a zero after the token is escaped.
const IN_INDEX: &[u8] = b"\0\0\0\0\0\0\0\0\0\x7d";
const IN_COLLECTED: &[u8] = b"\0\0\0\0\0\0\0\0\0\x7e";

/// The expiries that a watcher asks for.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct ExpirySearch {
    /// The earliest deadline that the watcher may have missed.
    pub since: Millis,
    /// The wall clock.
    pub now: Millis,
    /// Whether values with that deadline may have been collected.
    pub is_late: bool,
    /// Whether the watcher must also hear of keys that expired as a whole.
    pub whole_keys: bool,
}

/// A page of keys, and the snapshot from which their rows are read.
#[doc(hidden)]
#[non_exhaustive]
pub struct ViewedKeys {
    /// The snapshot.
    pub view: VnodeView,
    /// Among them may be keys that have neither changed nor expired.
    pub page: ChangePage,
    /// No watched key that the search leaves out has a deadline between now and this time.
    pub next_deadline: Option<Millis>,
}

impl ChangeFinder<'_> {
    /// A page of the changed keys, or of all keys.
    pub(crate) fn viewed_keys(
        &self,
        wanted: &ChangesSince<'_>,
        listing: Listing,
    ) -> Result<Result<ViewedKeys, Changes>, StoreError> {
        Ok(match self.view(wanted, listing)? {
            Ok(view) => {
                Ok(ViewedKeys { page: self.keys(&view, wanted)?, view, next_deadline: None })
            }
            Err(refusal) => Err(refusal),
        })
    }

    pub(crate) fn expiring_keys(
        &self,
        wanted: &ChangesSince<'_>,
        search: ExpirySearch,
    ) -> Result<Result<ViewedKeys, Changes>, StoreError> {
        let ExpirySearch { since, now, is_late, whole_keys } = search;
        let listing = |collected: bool| match collected {
            true => Listing::Expiries { since, now },
            false => Listing::Watch,
        };
        let table = self.tables.get(wanted.table)?;
        table.vnodes.check(wanted.vnode)?;
        let is_own = |from: &&Bytes| {
            from.is_empty() || from.starts_with(IN_INDEX) || from.starts_with(IN_COLLECTED)
        };
        // One key is cheaper to read than the deadlines of its vnode, unless it is a partition.
        let uses_index = (!wanted.is_key || table.settings.item_policy().is_some())
            && self.writer.due().is_complete(wanted.table, wanted.vnode);
        let own = wanted.from.filter(is_own);
        if let Some(from) = own.filter(|_| uses_index) {
            // The view knows the changed rows, because an event must not show part of a batch.
            let changed = ChangesSince { initial: false, ..*wanted };
            match self.view(&changed, listing(is_late))? {
                Ok(view) if from.starts_with(IN_COLLECTED) => {
                    return self.collected_page(view, &changed, from).map(Ok);
                }
                Ok(view) => return self.indexed_page(view, &changed, from, search).map(Ok),
                // It is unknown which keys have lost a part, so the watcher gets all again.
                Err(Changes::Expired) if is_late && !whole_keys => {}
                Err(refusal) => return Ok(Err(refusal)),
            }
        }
        let first = Bytes::new();
        let from = if own.is_some() { Some(&first) } else { wanted.from };
        let all = ChangesSince { initial: true, from, ..*wanted };
        self.viewed_keys(&all, listing(is_late && whole_keys))
    }

    fn indexed_page(
        &self,
        mut view: VnodeView,
        wanted: &ChangesSince<'_>,
        from: &Bytes,
        ExpirySearch { since, now, is_late, .. }: ExpirySearch,
    ) -> Result<ViewedKeys, StoreError> {
        let (due, table) = (self.writer.due(), &*view.table);
        let is_partitioned = table.settings.item_policy().is_some();
        let after = from.strip_prefix(IN_INDEX);
        let entries = due.expiring(table, wanted.vnode, since..=now, after, &view.snapshot);
        let mut keys: Vec<(Bytes, Bytes)> = Vec::new();
        let (mut listed, mut items) = (BTreeSet::new(), BTreeSet::new());
        let (mut position, mut next) = (from.clone(), None);
        for (examined, entry) in entries.enumerate() {
            let entry = entry?;
            let key = key::key_of(&entry.stored).map_err(table.undecodable(&entry.stored))?;
            let is_watched = wanted.includes(&key);
            let is_new = is_watched && !listed.contains(&key);
            if examined == PAGE_ROWS || is_new && keys.len() == PAGE_KEYS {
                next = Some(position);
                break;
            }
            // All elements of a collection can have its deadline, but they are one event.
            let reached = if is_partitioned { entry.position.clone() } else { entry.after_key() };
            position = [IN_INDEX, &reached[..]].concat().into();
            if is_new {
                listed.insert(key.clone());
                keys.push((key, Bytes::new()));
            }
            // A response may end after any key. The entries up to here are of it or of earlier ones.
            if let Some((_, after)) = keys.last_mut() {
                after.clone_from(&position);
            }
            items.extend((is_watched && is_partitioned).then_some(entry.stored));
        }
        let mut next_deadline = None;
        if next.is_none() {
            let is_watched =
                |stored: &Bytes| key::key_of(stored).map_or(true, |key| wanted.includes(&key));
            next_deadline =
                due.next_deadline(table, wanted.vnode, now, &is_watched, &view.snapshot)?;
            next = is_late.then_some(Bytes::from_static(IN_COLLECTED));
        }
        view.expiring = is_partitioned.then_some(items);
        let page = ChangePage { clock: view.clock.clone(), keys, next };
        Ok(ViewedKeys { view, page, next_deadline })
    }

    fn collected_page(
        &self,
        mut view: VnodeView,
        wanted: &ChangesSince<'_>,
        from: &Bytes,
    ) -> Result<ViewedKeys, StoreError> {
        let from = from.slice(IN_COLLECTED.len()..);
        let mut page = self.keys(&view, &ChangesSince { from: Some(&from), ..*wanted })?;
        for position in page.keys.iter_mut().map(|(_, after)| after).chain(&mut page.next) {
            *position = [IN_COLLECTED, &position[..]].concat().into();
        }
        view.expiring = view.table.settings.item_policy().map(|_| BTreeSet::new());
        Ok(ViewedKeys { view, page, next_deadline: None })
    }
}
