//! Scans of typed tables: each key once, however many rows it has.

use bytes::Bytes;
use futures::stream;
use futures::stream::{StreamExt, TryStreamExt};
use meridian_coordinator::page::PageItem;
use meridian_crdt::Row;
use meridian_crdt::typed::items::{Position, merge_id};
use meridian_crdt::typed::{Hiding, Kind};
use meridian_service::{Effect, KeyPart, ReadKey, RequestError, ScanRow};
use meridian_types::{RingPosition, RowName};

use super::string_values;
use crate::read::scan::Progress;

/// The number of keys of a page that are read at once.
const KEYS_AT_ONCE: usize = 64;

/// The fewest and the most rows that a scan of partitions asks for at once.
const ITEM_ROWS: (usize, usize) = (16, 1_000);

impl Progress<'_> {
    pub(in crate::read) async fn scan_keys(&mut self) -> Result<(), RequestError> {
        self.prefix = in_names(&self.prefix);
        while let Some(after) = self.next_start() {
            let wanted = self.scan.limit - self.rows.len();
            let items = self.next_items(after, wanted).await?;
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
                is_bare_head = subkey.is_empty() && self.session.is_none();
            }
            if let Some((token, last)) = keys.last() {
                self.go_behind(*token, last);
            }
            let shown = keys.into_iter().map(|(_, key)| self.shown_key(key));
            let shown: Vec<_> = stream::iter(shown).buffered(KEYS_AT_ONCE).try_collect().await?;
            for row in shown.into_iter().flatten() {
                self.bytes += row.bytes();
                self.rows.push(row);
            }
        }
        self.shorten().await
    }

    /// Lists the partitions that have an item. A page can end among the deleted items of one.
    pub(in crate::read) async fn scan_partitions(&mut self) -> Result<(), RequestError> {
        self.prefix = in_names(&self.prefix);
        let Self { scans, table, scan, session, .. } = *self;
        let (mut current, mut hiding, mut dead) = (Bytes::new(), Hiding::default(), 0);
        if let Some(after) = &self.at
            && let Some((key, _)) = RowName::split(&after.key)
        {
            let (name, call) = (RowName::join(&key, &Position::Deleted.encoded()), self.left());
            let read = scans.row_reader.read(&call, table, name, scan.consistency, false, session);
            self.shows_item(&mut hiding, (&key, &Position::Deleted.encoded()), &read.await?.row)?;
            current = key;
        }
        while let Some(after) = self.next_start() {
            let wanted = (scan.limit - self.rows.len() + dead).clamp(ITEM_ROWS.0, ITEM_ROWS.1);
            for item in self.next_items(after, wanted).await? {
                let at = item.position().clone();
                let (key, subkey) = RowName::split(&at.key).unwrap_or_default();
                if self.rows.last().is_some_and(|last| last.key == key) {
                    continue;
                }
                if current != key {
                    (current, hiding) = (key.clone(), Hiding::default());
                }
                let row = match (self.function, &item, Position::of_encoded(&subkey)) {
                    (Some(function), PageItem::Differs(_), Some(Position::Item(_, sort_key))) => {
                        let id = Some(merge_id(function, &hiding.hidden_at(sort_key)));
                        let (name, how) = ((&**table, &at.key), (scan.consistency, false));
                        scans
                            .row_reader
                            .read_summarised(self.budget, name, how, session, id)
                            .await?
                            .row
                    }
                    _ => self.row_of(&self.left(), item).await?.1,
                };
                // An outline comes only with the merge of its live values.
                let is_live = row.summary().is_some()
                    || self.shows_item(&mut hiding, (&key, &subkey), &row)?;
                dead = if is_live { 0 } else { dead + 1 };
                if is_live {
                    self.bytes += key.len();
                    self.rows.push(ScanRow { key: key.clone(), values: Vec::new() });
                }
                let is_last = self.must_pause();
                if is_last {
                    self.at = Some(at.clone());
                }
                if is_live {
                    self.go_behind(at.token, &key);
                }
                if is_last {
                    break;
                }
            }
        }
        self.shorten().await
    }

    /// Goes to a row of a partition, and returns whether it shows an item.
    fn shows_item(
        &self,
        hiding: &mut Hiding,
        (key, subkey): (&Bytes, &[u8]),
        row: &Row,
    ) -> Result<bool, RequestError> {
        let visible = hiding.item(subkey, row, self.scans.env.wall());
        visible.map(|it| !it.is_empty()).map_err(|cause| RequestError::Storage {
            why: format!("cannot decode a row of {key:?}: {cause}"),
            effect: Effect::NotApplied,
        })
    }

    /// Reads a key and, for a string, its value. Returns `None` if the key does not exist.
    async fn shown_key(&self, key: Bytes) -> Result<Option<ScanRow>, RequestError> {
        let Self { scans, budget, table: typed, scan, session, .. } = *self;
        let (table, consistency) = (scan.table.clone(), scan.consistency);
        // A string's value is the first row after the head, so one page has the type and the value.
        let part = KeyPart::Page { after: None, limit: 1 };
        let mut read = ReadKey { table, key: key.clone(), field: None, part, consistency };
        let mut found = scans.reads.read(budget, typed, &read, session).await?;
        while let (None, Some(next)) = (found.kind, found.next.take()) {
            read.part = KeyPart::Page { after: Some(next), limit: 1 };
            found = scans.reads.read(budget, typed, &read, session).await?;
        }
        let Some(kind) = found.kind else { return Ok(None) };
        let is_wanted = scan.with_values && kind == Kind::Value;
        let values = if is_wanted { string_values(found) } else { Vec::new() };
        Ok(Some(ScanRow { key, values }))
    }

    /// Shortens the cursor to a token if the next key has a different token.
    async fn shorten(&mut self) -> Result<(), RequestError> {
        let Some(here) = self.at.clone().filter(|it| !it.key.is_empty()) else { return Ok(()) };
        self.next_items(here.clone(), 0).await?;
        if matches!(&self.at, Some(next) if next.token == here.token) {
            self.at = Some(here);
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
