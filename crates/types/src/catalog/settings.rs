//! Table settings: named values that tune a table and that a release can add to.
//!
//! They are kept beside [`super::TableDef`], whose fields are frozen. A node validates the settings
//! that a client sends, and keeps the unknown ones that arrive from a newer peer.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::{Catalog, TableOptions, Version};
use crate::{Millis, TableName};

type Check = fn(&str) -> Result<(), String>;

/// Every setting that this release accepts, with the check of its value.
const KNOWN: &[(&str, Check)] = &[
    (TableSettings::BLOB_THRESHOLD, |value| check_size(value, 1 << 10..=64 << 20)),
    (TableSettings::BLOCK_SIZE, |value| check_size(value, 1 << 10..=64 << 10)),
    (TableSettings::HISTORY, check_history),
    (TableSettings::HISTORY_BYTES, |value| check_size(value, 0..=MAX_HISTORY_BYTES)),
    (TableSettings::IMPORTED_MS, check_number),
    (TableSettings::KEEP_DISCARDED, check_cache_time),
    (TableSettings::L2, |value| check_word(value, &["redis", "memcached"])),
    (TableSettings::L2_GENERATION, check_number),
    (TableSettings::L2_MAX_STALE, check_cache_time),
    (TableSettings::L2_STRATEGY, |value| {
        check_word(value, &["read_through", "write_through", "write_behind", "cache_aside"])
    }),
    (TableSettings::L2_TTL, check_cache_time),
    (TableSettings::MEMTABLE_SIZE, |value| check_size(value, 1 << 20..=1 << 30)),
    (TableSettings::PARTIAL_CONTEXT, |value| check_word(value, &["accept", "refuse"])),
    (TableSettings::SORT_KEY, |value| check_word(value, &["siblings", "lww"])),
    (TableSettings::VALIDATE, |value| check_word(value, &["true", "false"])),
    (TableSettings::WATCH_RETENTION, check_cache_time),
];

const MAX_VALUE_BYTES: usize = 1 << 10;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
const DEFAULT_HISTORY_BYTES: u64 = 1 << 20;
const MAX_HISTORY_BYTES: u64 = 8 << 20;

/// A shared document records removals in its value, so a fold cannot bring removed data back.
const DOCUMENT_HISTORY_MS: u64 = 10_000;

const UNITS: [(&str, u64); 4] = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

/// The settings of one table. A setting that is absent has its default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableSettings {
    values: BTreeMap<String, String>,
    version: Version,
}

/// A setting that is unknown or has an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidSetting(String);

impl TableSettings {
    /// The size from which a stored row goes to a blob file.
    pub const BLOB_THRESHOLD: &'static str = "blob_threshold";
    /// The uncompressed size of an SSTable block.
    pub const BLOCK_SIZE: &'static str = "block_size";
    /// How long a table with a lattice keeps its original writes.
    pub const HISTORY: &'static str = "history";
    /// The most bytes of original writes that one key keeps.
    pub const HISTORY_BYTES: &'static str = "history_bytes";
    /// When a restore or an import first wrote to the table under a version of its merge function.
    pub const IMPORTED_MS: &'static str = "imported_ms";
    /// How long replicas keep the concurrent writes that last-write-wins has discarded.
    pub const KEEP_DISCARDED: &'static str = "keep_discarded";
    /// The kind of server that holds the table's L2 cache.
    pub const L2: &'static str = "l2";
    /// Changed to invalidate all L2 entries of the table.
    pub const L2_GENERATION: &'static str = "l2_generation";
    /// The age up to which an L2 entry answers a read at ONE without a replica.
    pub const L2_MAX_STALE: &'static str = "l2_max_stale";
    /// What puts entries into the L2 cache.
    pub const L2_STRATEGY: &'static str = "l2_strategy";
    /// How long the L2 cache keeps an entry.
    pub const L2_TTL: &'static str = "l2_ttl";
    /// The size at which the table's memtable is flushed.
    pub const MEMTABLE_SIZE: &'static str = "memtable_size";
    /// Whether a write is accepted if its context covers only part of a final fold.
    pub const PARTIAL_CONTEXT: &'static str = "partial_context";
    /// The policy of the items in a table with sort keys. It is fixed when the table is created.
    pub const SORT_KEY: &'static str = "sort_key";
    /// Whether the table's merge function must accept each written value.
    pub const VALIDATE: &'static str = "validate";
    /// How long replicas remember collected keys for the cursors of watches.
    pub const WATCH_RETENTION: &'static str = "watch_retention";

    /// Settings as another catalog holds them.
    #[must_use]
    pub fn new(values: BTreeMap<String, String>, version: Version) -> Self {
        Self { values, version }
    }

    /// Checks a setting from a client. A `value` of `None` checks only the name.
    ///
    /// # Errors
    /// The name is unknown or the value is invalid.
    pub fn check(name: &str, value: Option<&str>) -> Result<(), InvalidSetting> {
        if let Some(index) = name.strip_prefix(Self::INDEX_PREFIX) {
            return super::index::check(index, value).map_err(InvalidSetting);
        }
        let Some((_, check)) = KNOWN.iter().find(|(known, _)| *known == name) else {
            let known: Vec<_> = KNOWN.iter().map(|(name, _)| *name).collect();
            let (name, known) = (name.escape_debug(), known.join(", "));
            return Err(InvalidSetting(format!("unknown setting `{name}`; use one of {known}")));
        };
        let checked = match value {
            Some(value) if value.len() > MAX_VALUE_BYTES => {
                Err(format!("use at most {MAX_VALUE_BYTES} bytes"))
            }
            Some(value) => check(value),
            None => Ok(()),
        };
        checked.map_err(|why| InvalidSetting(format!("invalid value of `{name}`: {why}")))
    }

    /// The value of a setting.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    /// The policy of each item, if the table has sort keys.
    #[must_use]
    pub fn item_policy(&self) -> Option<crate::ConflictPolicy> {
        self.get(Self::SORT_KEY)?.parse().ok()
    }

    /// Whether [`Self::VALIDATE`] is on, as it is by default.
    #[must_use]
    pub fn validates(&self) -> bool {
        self.get(Self::VALIDATE) != Some("false")
    }

    /// The value of [`Self::KEEP_DISCARDED`].
    #[must_use]
    pub fn keep_discarded(&self) -> Option<std::time::Duration> {
        crate::duration::parse(self.get(Self::KEEP_DISCARDED)?).ok()
    }

    /// The value of [`Self::HISTORY`], or its default for a table with these options.
    #[must_use]
    pub fn history_ms(&self, options: &TableOptions) -> u64 {
        let default = if options.has_documents() { DOCUMENT_HISTORY_MS } else { DAY_MS };
        self.get(Self::HISTORY).and_then(parse_history).unwrap_or(default)
    }

    /// The value of [`Self::HISTORY_BYTES`], or its default.
    #[must_use]
    pub fn history_bytes(&self) -> u64 {
        let set = self.get(Self::HISTORY_BYTES).and_then(parse_size);
        set.map_or(DEFAULT_HISTORY_BYTES, |bytes| bytes.min(MAX_HISTORY_BYTES))
    }

    /// The value of [`Self::IMPORTED_MS`].
    #[must_use]
    pub fn imported(&self) -> Option<Millis> {
        self.get(Self::IMPORTED_MS)?.parse().ok().map(Millis)
    }

    /// Whether [`Self::PARTIAL_CONTEXT`] refuses such a write, as it does by default.
    #[must_use]
    pub fn refuses_partial_context(&self) -> bool {
        self.get(Self::PARTIAL_CONTEXT) != Some("accept")
    }

    /// The value of a size setting, in bytes.
    #[must_use]
    pub fn bytes(&self, name: &str) -> Option<usize> {
        usize::try_from(parse_size(self.get(name)?)?).ok()
    }

    /// All settings that are set, by name.
    #[must_use]
    pub fn values(&self) -> &BTreeMap<String, String> {
        &self.values
    }

    /// Orders two sets of settings of one table.
    #[must_use]
    pub fn version(&self) -> Version {
        self.version
    }
}

/// Parses `4096`, `16KiB` or `1 GiB`.
fn parse_size(text: &str) -> Option<u64> {
    let with_unit = UNITS.iter().find_map(|(unit, bytes)| Some((text.strip_suffix(unit)?, *bytes)));
    let (number, unit) = with_unit.unwrap_or((text, 1));
    number.trim_end().parse::<u64>().ok()?.checked_mul(unit)
}

fn check_size(text: &str, allowed: RangeInclusive<u64>) -> Result<(), String> {
    if parse_size(text).is_some_and(|bytes| allowed.contains(&bytes)) {
        return Ok(());
    }
    let show = |bytes: u64| {
        let (unit, size) = UNITS.into_iter().find(|(_, size)| bytes >= *size).unwrap_or(("B", 1));
        format!("{}{unit}", bytes / size)
    };
    Err(format!("use a size from {} to {}", show(*allowed.start()), show(*allowed.end())))
}

fn check_number(text: &str) -> Result<(), String> {
    text.parse::<u64>().map(drop).map_err(|_invalid| "use a whole number".to_owned())
}

fn check_word(text: &str, allowed: &[&str]) -> Result<(), String> {
    if allowed.contains(&text) { Ok(()) } else { Err(format!("use one of {}", allowed.join(", "))) }
}

/// Parses a duration into milliseconds. Zero needs no unit.
fn parse_history(text: &str) -> Option<u64> {
    if text == "0" { Some(0) } else { crate::duration::parse_millis(text).ok() }
}

fn check_history(text: &str) -> Result<(), String> {
    match parse_history(text) {
        Some(millis) if millis <= 30 * DAY_MS => Ok(()),
        _ => Err("use a duration from 0 to 30d".to_owned()),
    }
}

/// Memcached takes a TTL of more than 30 days for a point in time.
fn check_cache_time(text: &str) -> Result<(), String> {
    match crate::duration::parse(text) {
        Ok(time) if time <= std::time::Duration::from_hours(30 * 24) => Ok(()),
        _ => Err("use a duration from 1ms to 30d".to_owned()),
    }
}

impl Catalog {
    /// The settings of a table; empty if it has none.
    #[must_use]
    pub fn table_settings(&self, name: &TableName) -> TableSettings {
        self.settings.get(name).cloned().unwrap_or_default()
    }

    /// The settings of every table, and empty ones for recently dropped tables that had any.
    pub fn all_table_settings(&self) -> impl Iterator<Item = (&TableName, &TableSettings)> {
        self.settings.iter()
    }

    /// Removes the settings in `reset`, then applies `set`. Returns whether anything changed; a
    /// table that does not exist is left alone. See [`TableSettings::check`] for validation.
    pub fn alter_table_settings(
        &mut self,
        name: &TableName,
        set: &BTreeMap<String, String>,
        reset: &[String],
        version: Version,
    ) -> bool {
        let before = self.table_settings(name);
        let mut values = before.values.clone();
        values.retain(|name, _| !reset.contains(name));
        values.extend(set.clone());
        if values == before.values || !self.tables.contains_key(name) {
            return false;
        }
        let version = version.after(before.version);
        self.settings.insert(name.clone(), TableSettings { values, version });
        true
    }

    /// Takes the settings that another catalog holds, unless this one has later ones.
    pub fn restore_table_settings(&mut self, name: TableName, settings: TableSettings) {
        let mine = self.settings.entry(name).or_default();
        if (mine.version, &mine.values) < (settings.version, &settings.values) {
            *mine = settings;
        }
    }

    /// Takes the later settings of each name from two catalogs, whose tables this one has joined.
    pub(super) fn join_settings(&mut self, sides: [&Self; 2]) {
        let floor = self.table_horizon.floor;
        self.settings.clear();
        for side in sides {
            for (name, settings) in &side.settings {
                // The entry that emptied the settings of such an old table may have been forgotten.
                let generation = side.times_dropped(name);
                if floor == 0 || generation > floor || generation == self.times_dropped(name) {
                    self.restore_table_settings(name.clone(), settings.clone());
                }
            }
        }
        self.forget_settings();
    }

    /// Removes the entries of forgotten names.
    pub(super) fn forget_settings(&mut self) {
        if self.table_horizon.floor > 0 {
            let Self { settings, tables, dropped, .. } = self;
            settings.retain(|name, _| tables.contains_key(name) || dropped.contains_key(name));
        }
    }

    /// Empties the settings of a dropped table. The entry stays, so that a join cannot revive them.
    pub(super) fn clear_table_settings(&mut self, name: &TableName) {
        if let Some(settings) = self.settings.get_mut(name) {
            *settings =
                TableSettings::new(BTreeMap::new(), settings.version.after(settings.version));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TableMerge;

    #[test]
    fn settings_survive_a_truncate_and_end_with_a_drop() {
        let (name, version): (TableName, _) = ("app.kv".parse().unwrap(), Version::default());
        let set = BTreeMap::from([("block_size".to_owned(), "16KiB".to_owned())]);
        let block_size = |catalog: &Catalog| catalog.table_settings(&name).bytes("block_size");
        let mut catalog = Catalog::default();
        catalog.create_keyspace("app", [("eu".to_owned(), 1)].into(), version).unwrap();
        assert!(!catalog.alter_table_settings(&name, &set, &[], version));
        catalog.create_table(&name, TableOptions::default(), version).unwrap();
        let mut peer = catalog.clone();

        assert!(catalog.alter_table_settings(&name, &set, &[], version));
        assert!(!catalog.alter_table_settings(&name, &set, &[], version));
        catalog.truncate_table(&name, version).unwrap();
        assert!(peer.join(&catalog));
        assert_eq!(block_size(&peer), Some(16 << 10));

        catalog.drop_table(&name);
        catalog.create_table(&name, TableOptions::default(), version).unwrap();
        assert!(!catalog.join(&peer));
        peer.join(&catalog);
        assert_eq!((block_size(&peer), &peer), (None, &catalog));
    }

    #[test]
    fn the_history_has_defaults_and_bounds() {
        let merging = |function: &str| TableOptions {
            merge: Some(TableMerge {
                function: function.to_owned(),
                on_fault: crate::OnMergeFault::Siblings,
            }),
            ..TableOptions::default()
        };
        let with = |name: &str, value: &str| {
            assert_eq!(TableSettings::check(name, Some(value)), Ok(()));
            TableSettings::new([(name.to_owned(), value.to_owned())].into(), Version::default())
        };
        let unset = TableSettings::default();
        assert_eq!(unset.history_ms(&merging("union-json")), 86_400_000);
        assert_eq!(unset.history_ms(&merging("yjs")), 10_000);
        assert_eq!(unset.history_ms(&merging("automerge")), 10_000);
        assert_eq!(unset.history_bytes(), 1 << 20);
        assert!(unset.validates() && !with("validate", "false").validates());
        assert!(unset.refuses_partial_context());

        for (text, millis) in [("0", 0), ("0s", 0), ("1h", 3_600_000)] {
            assert_eq!(with("history", text).history_ms(&merging("yjs")), millis);
        }
        assert_eq!(with("history_bytes", "64KiB").history_bytes(), 64 << 10);
        assert!(!with("partial_context", "accept").refuses_partial_context());
        for (name, bad) in [
            ("history", "5"),
            ("history", "31d"),
            ("history_bytes", "9MiB"),
            ("partial_context", "warn"),
        ] {
            assert!(TableSettings::check(name, Some(bad)).is_err(), "{name}={bad}");
        }
    }

    #[test]
    fn unknown_names_and_bad_sizes_are_refused() {
        for good in ["1024", "64KiB", "2 KiB", "4096B"] {
            assert_eq!(TableSettings::check("block_size", Some(good)), Ok(()));
        }
        for bad in ["", "1023", "65KiB", "-1", "4kb", "18446744073709551615GiB"] {
            let error = TableSettings::check("block_size", Some(bad)).unwrap_err();
            assert!(error.to_string().ends_with("use a size from 1KiB to 64KiB"), "{error}");
        }
        assert!(TableSettings::check("blocksize", None).is_err());
    }
}
