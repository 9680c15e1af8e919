//! Entries that get a new origin: those of `COPY`, `MOVE` and `RENAME`, and restored ones that collide.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_types::varint::DecodeError;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::origins::{Derived, is_writer};
use super::{Appended, Entry, Group, Header, Section, StreamRow};

/// The rows of a copy, the header first, from all rows of its source in their order.
///
/// The entries get new origins, because their writers may be appending to the destination. Each is
/// a hash of its entries, so equal copies coincide, and a cursor is valid for all that share it.
pub fn copy_of(rows: &[StreamRow]) -> Result<Vec<StreamRow>, DecodeError> {
    let rows_in = |section| rows.iter().filter(move |row| Section::of(&row.0) == Some(section));
    let source = rows_in(Section::Header).next().map(|row| Header::decode(&row.1));
    let (source, mut hashes) = (source.transpose()?.unwrap_or_default(), BTreeMap::new());
    for row in rows_in(Section::Entry) {
        let hash = hashes.entry(Entry::decode(row)?.origin).or_insert(0);
        *hash = xxh3_64_with_seed(&row.1, *hash ^ xxh3_64(&row.0));
    }
    let renamed = |hash: &u64| Derived::Run.of(&hash.to_be_bytes());

    // The writers stay listed, because their number decides how a group's lag is found.
    let writers = source.appended.keys().filter(|it| is_writer(**it));
    let writers = writers.map(|writer| (*writer, Appended::default()));
    let mut header = Header { appended: writers.collect(), ..source.clone() };
    let mut copied = Vec::with_capacity(rows.len());
    for row in rows_in(Section::Entry) {
        let entry = Entry::decode(row)?;
        let origin = renamed(&hashes[&entry.origin]);
        let last = &mut header.appended.entry(origin).or_default().last;
        // A restore may have inserted entries after the stored predecessor.
        let previous = std::mem::replace(last, entry.id).max(entry.previous);
        header.last = header.last.max(entry.id);
        copied.push(Entry { origin, previous, ..entry }.to_row());
    }
    let counter = header.appended.keys().copied().find(|it| !is_writer(*it));
    let counter = counter.unwrap_or_else(|| renamed(&0));
    header.appended.entry(counter).or_default().count = source.added();

    for (_, value) in rows_in(Section::Group) {
        let group = Group::decode(value)?;
        let cursors = hashes.iter().map(|(it, hash)| (renamed(hash), group.reached(&source, *it)));
        let cursors = cursors.filter(|(_, cursor)| *cursor > group.floor).collect();
        copied.push(Group { cursors, ..group }.to_row());
    }
    let members = rows_in(Section::Consumer).chain(rows_in(Section::Pending)).cloned();
    Ok([header.to_row()].into_iter().chain(copied).chain(members).collect())
}

/// Where a restore writes a saved entry, and its live value there. `live` gives the value at a position.
///
/// Entries from release 0.1.1 or Redis have no incarnation. Such an entry gets another origin if a
/// different one has its position.
pub fn place_restored<E: From<DecodeError>>(
    row: &StreamRow,
    mut live: impl FnMut(&Bytes) -> Result<Option<Bytes>, E>,
) -> Result<(Bytes, Option<Bytes>), E> {
    let mut entry = Entry::decode(row)?;
    loop {
        let position = entry.position();
        let Some(value) = live(&position)? else { return Ok((position, None)) };
        if Entry::decode(&(position.clone(), value.clone()))?.fields == entry.fields {
            return Ok((position, Some(value)));
        }
        entry.origin = Derived::Run.after(entry.origin);
    }
}
