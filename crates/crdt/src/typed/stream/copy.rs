//! Entries that get a new origin: those of `COPY`, `MOVE`, `RENAME` and imports, and restored ones that collide.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_types::varint::DecodeError;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::origins::{Derived, is_writer, writer_tag};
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
    let renamed = |origin: u32, hash: &u64| Derived::Run.of_writer(origin, &hash.to_be_bytes());

    // The writers stay listed, because their number decides how a group's lag is found.
    let writers = source.appended.keys().filter(|it| is_writer(**it));
    let writers = writers.map(|writer| (*writer, Appended::default()));
    let mut header = Header { appended: writers.collect(), ..source.clone() };
    let mut copied = Vec::with_capacity(rows.len());
    for row in rows_in(Section::Entry) {
        let entry = Entry::decode(row)?;
        let origin = renamed(entry.origin, &hashes[&entry.origin]);
        let last = &mut header.appended.entry(origin).or_default().last;
        // A restore may have inserted entries after the stored predecessor.
        let previous = std::mem::replace(last, entry.id).max(entry.previous);
        header.last = header.last.max(entry.id);
        copied.push(Entry { origin, previous, ..entry }.to_row());
    }
    let counter = header.appended.keys().copied().find(|it| !is_writer(*it));
    let counter = counter.unwrap_or_else(|| renamed(0, &0));
    header.appended.entry(counter).or_default().count = source.added();

    for (_, value) in rows_in(Section::Group) {
        let group = Group::decode(value)?;
        let cursors =
            hashes.iter().map(|(it, hash)| (renamed(*it, hash), group.reached(&source, *it)));
        let cursors = cursors.filter(|(_, cursor)| *cursor > group.floor).collect();
        copied.push(Group { cursors, ..group }.to_row());
    }
    let members = rows_in(Section::Consumer).chain(rows_in(Section::Pending)).cloned();
    Ok([header.to_row()].into_iter().chain(copied).chain(members).collect())
}

/// The origin of entries from Redis that have this hash together.
///
/// It has the tag of the origin 0, which earlier imports used, so that a restore recognizes their entries.
#[must_use]
pub fn imported_origin(hash: u64) -> u32 {
    Derived::Run.of_writer(0, &hash.to_be_bytes())
}

/// Where a restore writes a saved entry, and its live value there. `live` gives the value at a position.
///
/// A live entry with the same ID, writer and fields stands for it, even if a copy has changed its origin.
/// Entries from release 0.1.1 or its imports have no incarnation, so they get another origin if a different
/// entry has their position.
pub fn place_restored<E: From<DecodeError>>(
    row: &StreamRow,
    header: &Header,
    mut live: impl FnMut(&Bytes) -> Result<Option<Bytes>, E>,
) -> Result<(Bytes, Option<Bytes>), E> {
    let saved = Entry::decode(row)?;
    let position = |origin| Entry { origin, fields: Vec::new(), ..saved }.position();
    let is_equal = |value: &Bytes| {
        Entry::decode(&(row.0.clone(), value.clone())).is_ok_and(|it| it.fields == saved.fields)
    };
    let mut free = saved.origin;
    for attempt in 0_u32.. {
        match live(&position(free))? {
            None => break,
            Some(value) if is_equal(&value) => return Ok((position(free), Some(value))),
            Some(_) => {
                free = Derived::Run
                    .of_writer(free, [free, attempt].map(u32::to_be_bytes).as_flattened())
            }
        }
    }
    for (origin, last) in header.origins() {
        if origin != free
            && last >= saved.id
            && writer_tag(origin) == writer_tag(free)
            && let Some(value) = live(&position(origin))?.filter(is_equal)
        {
            return Ok((position(origin), Some(value)));
        }
    }
    Ok((position(free), None))
}
