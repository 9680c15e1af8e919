//! Turns an `Idempotency-Key` into the write IDs that a request lacks.

use blake3::Hasher;
use meridian_service::{PutItem, Request};
use meridian_types::{TableName, WriteId};

/// The name of the header, and of the gRPC metadata.
pub(crate) const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// The text that a client repeats in a retry.
#[derive(Clone, Copy)]
pub(crate) struct IdempotencyKey(WriteId);

impl IdempotencyKey {
    /// A UUID is the write ID itself, and other text is hashed. Empty text identifies nothing.
    pub(crate) fn new(text: &[u8]) -> Option<Self> {
        let uuid = str::from_utf8(text).ok().and_then(|it| it.parse().ok());
        (!text.is_empty()).then(|| Self(uuid.unwrap_or_else(|| id_of(Hasher::new().update(text)))))
    }

    /// The ID of a single write.
    pub(crate) const fn write_id(self) -> WriteId {
        self.0
    }

    /// Gives an ID to each write that has none.
    pub(crate) fn apply(self, request: &mut Request) {
        match request {
            Request::Put(put) => _ = put.item.write_id.get_or_insert(self.0),
            Request::Delete(delete) => _ = delete.write_id.get_or_insert(self.0),
            Request::Change(change) => _ = change.write_id.get_or_insert(self.0),
            Request::Batch(batch) => {
                self.apply_to_batch(batch.items.iter_mut().map(|it| (&batch.table, it)).collect());
            }
            Request::AtomicBatch(batch) => {
                let writes = batch.writes.iter_mut().map(|it| (&it.table, &mut it.item));
                self.apply_to_batch(writes.collect());
            }
            _ => {}
        }
    }

    /// The IDs depend on the whole batch, so that a key which is reused for another batch cannot
    /// suppress a part of it. They leave out the expiries, which a retry computes anew.
    ///
    /// A retry may reach a node of another release, so the derivation must not change.
    fn apply_to_batch(self, writes: Vec<(&TableName, &mut PutItem)>) {
        let mut batch = Hasher::new();
        batch.update(&self.0.to_bytes());
        for (table, item) in &writes {
            let names = [table.keyspace().as_bytes(), table.table().as_bytes(), &item.key[..]];
            let contents = [item.value.as_deref(), item.context.as_deref()];
            for part in names.into_iter().map(Some).chain(contents) {
                batch.update(&part.map_or(u64::MAX, |it| it.len() as u64).to_be_bytes());
                batch.update(part.unwrap_or_default());
            }
        }
        for (position, (_, item)) in (0_u64..).zip(writes) {
            item.write_id
                .get_or_insert_with(|| id_of(batch.clone().update(&position.to_be_bytes())));
        }
    }
}

fn id_of(hasher: &Hasher) -> WriteId {
    let mut id = [0; 16];
    hasher.finalize_xof().fill(&mut id);
    WriteId::from_bytes(id)
}
