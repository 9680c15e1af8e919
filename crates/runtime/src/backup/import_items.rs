//! Writes records to a table with sort keys, as blind puts. Repeating one adds no sibling.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_crdt::typed::items::{MAX_SORT_KEY_BYTES, Position};
use meridian_service::{Expiry, RequestError, Transaction};
use meridian_wire::records::Record;
use meridian_wire::v1::item_write::Action;
use meridian_wire::v1::{ItemWrite, WriteItemsRequest};
use prost::Message;

use super::import::{Import, run_all};
use super::import_typed::GROUP_BYTES;
use crate::replica::{RESTORE_ITEMS, data_program};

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
            let (mut request, mut bytes) = (WriteItemsRequest::default(), 0);
            request.partition = first.key.clone();
            for record in left.iter().take(self.max_steps()) {
                bytes += record.key.len() + record.subkey.len() + record.value.len();
                if bytes > GROUP_BYTES && !request.writes.is_empty() {
                    break;
                }
                let mut write = ItemWrite::default();
                write.sort_key = sort_key_of(record).unwrap_or_default();
                write.action = Some(Action::Put(record.value.clone()));
                write.expiry = Some(record.expires.map_or(Expiry::Never, Expiry::At).into());
                request.writes.push(write);
            }
            let (batch, rest) = left.split_at(request.writes.len());
            let program = data_program(RESTORE_ITEMS, &request.encode_to_vec());
            let (table, keys) = (self.table.def.name.clone(), vec![request.partition]);
            self.write_once(batch, Transaction::new(table, keys, program, self.level)).await?;
            left = rest;
        }
        Ok(())
    }
}
