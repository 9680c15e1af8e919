//! Scans of typed tables: each key once, however many rows it has.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream;
use futures::stream::{StreamExt, TryStreamExt};
use meridian_crdt::Row;
use meridian_crdt::typed::items::Position;
use meridian_crdt::typed::{Hiding, Kind};
use meridian_service::{Effect, KeyPart, ReadKey, RequestError, Scan, ScanOutcome, ScanRow};
use meridian_types::{RingPosition, RowName};

use super::string_values;
use crate::cluster::TableRef;
use crate::coordinate::MaybeSession;
use crate::load::Budget;
use crate::read::scan::{At, Progress, Scans, cursor_of};

/// The number of keys of a page that are read at once.
const KEYS_AT_ONCE: usize = 64;

/// The fewest and the most rows that a scan of partitions asks for at once.
const ITEM_ROWS: (usize, usize) = (16, 1_000);

impl Scans {
    pub(in crate::read) async fn scan_keys(
        self: &Arc<Self>,
        budget: &Budget,
        table: &Arc<TableRef>,
        scan: &Scan,
        mut progress: Progress<'_>,
    ) -> Result<ScanOutcome, RequestError> {
        let rows = Scan { prefix: in_names(&scan.prefix), ..scan.clone() };
        while let At::After(after) = &progress.at {
            if progress.must_pause(scan.limit, self.env.now()) {
                break;
            }
            let wanted = scan.limit - progress.rows.len();
            let (left, after) = (budget.left(self.env.now()), after.clone());
            let items = self.next_items(&left, table, &rows, after, wanted, &mut progress).await?;
            let mut keys: Vec<(u64, Bytes)> = Vec::new();
            let mut is_bare_head = false;
            for item in items {
                let RingPosition { token, key: name } = item.position();
                let (key, subkey) = RowName::split(name).unwrap_or_default();
                if keys.last().is_none_or(|(_, last)| *last != key) {
                    // A deleted collection has only its head row, and need not be read.
                    keys.pop_if(|_| is_bare_head);
                    keys.push((*token, key));
                }
                // A session must still note the deletion.
                is_bare_head = subkey.is_empty() && progress.session.is_none();
            }
            if let Some((token, last)) = keys.last() {
                progress.go_behind(*token, last);
            }
            let session = progress.session;
            let shown =
                keys.into_iter().map(|(_, key)| self.shown_key(budget, table, scan, key, session));
            let shown: Vec<_> = stream::iter(shown).buffered(KEYS_AT_ONCE).try_collect().await?;
            for row in shown.into_iter().flatten() {
                progress.bytes += row.bytes();
                progress.rows.push(row);
            }
        }
        self.finish(budget, table, &rows, progress).await
    }

    /// Lists the partitions that have an item. A page can end among the deleted items of one.
    pub(in crate::read) async fn scan_partitions(
        self: &Arc<Self>,
        budget: &Budget,
        table: &TableRef,
        scan: &Scan,
        mut progress: Progress<'_>,
    ) -> Result<ScanOutcome, RequestError> {
        let rows = Scan { prefix: in_names(&scan.prefix), ..scan.clone() };
        let (left, session) = (|| budget.left(self.env.now()), progress.session);
        let (mut current, mut hiding, mut dead) = (Bytes::new(), Hiding::default(), 0);
        let mut shows_item = |key: &Bytes, subkey: &[u8], row: &Row| {
            if current != key {
                (current, hiding) = (key.clone(), Hiding::default());
            }
            let visible = hiding.item(subkey, row, self.env.wall());
            visible.map(|it| !it.is_empty()).map_err(|cause| RequestError::Storage {
                why: format!("cannot decode a row of {key:?}: {cause}"),
                effect: Effect::NotApplied,
            })
        };
        if let At::After(after) = &progress.at
            && let Some((key, _)) = RowName::split(&after.key)
        {
            let (name, call) = (RowName::join(&key, &Position::Deleted.encoded()), left());
            let read = self.row_reader.read(&call, table, name, scan.consistency, false, session);
            shows_item(&key, &Position::Deleted.encoded(), &read.await?.row)?;
        }
        while let At::After(after) = &progress.at {
            if progress.must_pause(scan.limit, self.env.now()) {
                break;
            }
            let wanted = (scan.limit - progress.rows.len() + dead).clamp(ITEM_ROWS.0, ITEM_ROWS.1);
            let after = after.clone();
            for item in self.next_items(&left(), table, &rows, after, wanted, &mut progress).await?
            {
                let at = item.position().clone();
                let (key, subkey) = RowName::split(&at.key).unwrap_or_default();
                if progress.rows.last().is_some_and(|last| last.key == key) {
                    continue;
                }
                let (_, row) = self.row_of(&left(), table, scan, item, session).await?;
                let is_live = shows_item(&key, &subkey, &row)?;
                dead = if is_live { 0 } else { dead + 1 };
                if is_live {
                    progress.bytes += key.len();
                    progress.rows.push(ScanRow { key: key.clone(), values: Vec::new() });
                }
                let is_last = progress.must_pause(scan.limit, self.env.now());
                if is_last {
                    progress.at = At::After(at.clone());
                }
                if is_live {
                    progress.go_behind(at.token, &key);
                }
                if is_last {
                    break;
                }
            }
        }
        self.finish(budget, table, &rows, progress).await
    }

    async fn finish(
        self: &Arc<Self>,
        budget: &Budget,
        table: &TableRef,
        rows: &Scan,
        mut progress: Progress<'_>,
    ) -> Result<ScanOutcome, RequestError> {
        self.shorten(budget, table, rows, &mut progress).await?;
        let next = match progress.at {
            At::End => None,
            At::After(position) => Some(cursor_of(&position)),
        };
        Ok(ScanOutcome { rows: progress.rows, next })
    }

    /// Reads a key and, for a string, its value. Returns `None` if the key does not exist.
    async fn shown_key(
        self: &Arc<Self>,
        budget: &Budget,
        typed: &Arc<TableRef>,
        scan: &Scan,
        key: Bytes,
        session: MaybeSession<'_>,
    ) -> Result<Option<ScanRow>, RequestError> {
        let (table, consistency) = (scan.table.clone(), scan.consistency);
        // A string's value is the first row after the head, so one page has the type and the value.
        let part = KeyPart::Page { after: None, limit: 1 };
        let mut read = ReadKey { table, key: key.clone(), field: None, part, consistency };
        let mut found = self.reads.read(budget, typed, &read, session).await?;
        while let (None, Some(next)) = (found.kind, found.next.take()) {
            read.part = KeyPart::Page { after: Some(next), limit: 1 };
            found = self.reads.read(budget, typed, &read, session).await?;
        }
        let Some(kind) = found.kind else { return Ok(None) };
        let is_wanted = scan.with_values && kind == Kind::Value;
        let values = if is_wanted { string_values(found) } else { Vec::new() };
        Ok(Some(ScanRow { key, values }))
    }

    /// Shortens the cursor to a token if the next key has a different token.
    async fn shorten(
        self: &Arc<Self>,
        budget: &Budget,
        table: &TableRef,
        rows: &Scan,
        progress: &mut Progress<'_>,
    ) -> Result<(), RequestError> {
        let At::After(here) = &progress.at else { return Ok(()) };
        if here.key.is_empty() {
            return Ok(());
        }
        let (left, here) = (budget.left(self.env.now()), here.clone());
        self.next_items(&left, table, rows, here.clone(), 0, progress).await?;
        if matches!(&progress.at, At::After(next) if next.token == here.token) {
            progress.at = At::After(here);
        }
        Ok(())
    }
}

/// Converts a prefix of keys into a prefix of row names.
fn in_names(prefix: &[u8]) -> Bytes {
    let mut names = Vec::with_capacity(prefix.len() + 2);
    RowName::put_key(prefix, |part| names.extend_from_slice(part));
    let end = names.len() - 2;
    names.truncate(end);
    names.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_of_keys_is_one_of_names() {
        for (prefix, key) in [(&b""[..], &b"any"[..]), (b"a", b"a"), (b"a\0", b"a\0\x01")] {
            assert!(RowName::join(key, b"subkey").starts_with(&in_names(prefix)));
        }
        assert!(!RowName::join(b"a", b"").starts_with(&in_names(b"a\0")));
    }
}
