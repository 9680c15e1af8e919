//! Writes records to a table with sort keys, as blind puts. Repeating one adds no sibling.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_command::{Program, Transaction, items};
use meridian_crdt::typed::items::{MAX_SORT_KEY_BYTES, Position};
use meridian_service::{Expiry, RequestError};
use meridian_wire::records::Record;

use super::import::{Import, run_all};
use super::import_typed::GROUP_BYTES;

/// `None` unless the record is a valid item, of either policy.
pub(super) fn sort_key_of(Record { subkey, .. }: &Record) -> Option<Bytes> {
    let Position::Item(_, sort_key) = Position::of_encoded(subkey)? else { return None };
    (sort_key.len() <= MAX_SORT_KEY_BYTES).then(|| subkey.slice_ref(sort_key))
}

impl Import<'_> {
    pub(super) async fn write_items(&self, records: &[Record]) -> Result<(), RequestError> {
        let mut partitions: BTreeMap<&Bytes, Vec<&Record>> = BTreeMap::new();
        for record in records {
            partitions.entry(&record.key).or_default().push(record);
        }
        let writes = Vec::from_iter(partitions.values().map(|it| self.write_partition(it)));
        Ok(run_all(writes).await?.map(drop)?)
    }

    /// Writes one batch after the other, because siblings are listed oldest first.
    async fn write_partition(&self, mut left: &[&Record]) -> Result<(), RequestError> {
        while let Some(first) = left.first() {
            let (partition, mut writes, mut bytes) = (first.key.clone(), Vec::new(), 0);
            for record in left.iter().take(self.max_steps()) {
                bytes += record.key.len() + record.subkey.len() + record.value.len();
                if bytes > GROUP_BYTES && !writes.is_empty() {
                    break;
                }
                let sort_key = sort_key_of(record).unwrap_or_default();
                let expiry = record.expires.map_or(Expiry::Never, Expiry::At);
                writes.push(items::Write::put(sort_key, record.value.clone(), expiry));
            }
            let (batch, rest) = left.split_at(writes.len());
            let (table, keys) = (self.table.def.name.clone(), vec![partition.clone()]);
            let program =
                Program::WriteItems { partition, writes: writes.into(), is_restore: true };
            self.write_once(batch, Transaction::new(table, keys, program, self.level)).await?;
            left = rest;
        }
        Ok(())
    }
}
