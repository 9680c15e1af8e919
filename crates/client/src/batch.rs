//! Atomic batches over keys, items and bounded counters.

use bytes::Bytes;
use meridian_client_wire::v1::{self, batch_step::Action};

use crate::{BoundedRefusal, ClientError, ItemWrite, PutItem, Table, WriteId};

/// Writes to the tables of one keyspace, of which all are applied or none.
///
/// ```no_run
/// # async fn example(client: meridian_client::Client) -> Result<(), meridian_client::ClientError> {
/// use meridian_client::ItemWrite;
///
/// let (orders, stock) = (client.table("shop.orders")?, client.table("shop.stock")?);
/// let sale = orders
///     .atomic_batch()
///     .item(&orders, "ann", ItemWrite::put("1042", "teapot"))
///     .add_bounded(&stock, "teapot", -1);
/// if let Some(refusal) = sale.commit().await?.refusal {
///     println!("{refusal}");
/// }
/// # Ok(()) }
/// ```
#[derive(Clone)]
#[must_use]
pub struct BatchBuilder {
    table: Table,
    request: v1::CommitBatchRequest,
}

impl Table {
    /// Starts building an atomic batch. All its steps use the level and the session of this handle.
    pub fn atomic_batch(&self) -> BatchBuilder {
        let mut request = v1::CommitBatchRequest::default();
        (_, request.consistency) = self.target();
        BatchBuilder { table: self.clone(), request }
    }
}

/// The result of [`BatchBuilder::commit`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct BatchResult {
    /// False if a condition did not hold or a decrement was refused. Nothing was written then.
    pub applied: bool,
    /// The positions of those steps.
    pub failed: Vec<u32>,
    /// Set if one of them is a decrement.
    pub refusal: Option<BoundedRefusal>,
}

impl BatchBuilder {
    /// Writes a key without a context. In a `siblings` table, existing values remain as siblings.
    pub fn put(self, table: &Table, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        self.with(step(table, key.into(), Action::Put(value.into())))
    }

    /// Deletes a key.
    pub fn delete(self, table: &Table, key: impl Into<Bytes>) -> Self {
        self.with(step(table, key.into(), Action::Delete(true)))
    }

    /// Writes or deletes a key with an expiry or a context. The batch's write ID replaces its own.
    pub fn write(self, table: &Table, write: PutItem) -> Self {
        let expiry = write.value.is_some().then(|| write.expiry.into());
        let mut step =
            step(table, write.key, write.value.map_or(Action::Delete(true), Action::Put));
        (step.expiry, step.context) = (expiry, write.context);
        self.with(step)
    }

    /// Writes or checks an item of a table with sort keys.
    pub fn item(self, table: &Table, partition: impl Into<Bytes>, write: ItemWrite) -> Self {
        self.with(step(table, partition.into(), Action::Item(write.0)))
    }

    /// Adds to a bounded counter, or takes from it if the amount is negative.
    pub fn add_bounded(self, table: &Table, key: impl Into<Bytes>, amount: i64) -> Self {
        self.with(step(table, key.into(), Action::Add(amount)))
    }

    /// As [`crate::BoundedCounter::local`], for all decrements.
    pub fn local(mut self) -> Self {
        self.request.local = true;
        self
    }

    /// Sets a write ID that the caller repeats in its own retries.
    pub fn write_id(mut self, id: WriteId) -> Self {
        self.request.write_id = Some(Bytes::copy_from_slice(&id.to_bytes()));
        self
    }

    /// Applies the batch. It is retried only at quorum levels.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn commit(self) -> Result<BatchResult, ClientError> {
        if self.request.steps.is_empty() {
            return Ok(BatchResult { applied: true, failed: Vec::new(), refusal: None });
        }
        let done = self.table.client().data(self.request).await?;
        let refusal = BoundedRefusal::of(done.refusal);
        Ok(BatchResult { applied: done.applied, failed: done.failed, refusal })
    }

    fn with(mut self, step: v1::BatchStep) -> Self {
        self.request.steps.push(step);
        self
    }
}

fn step(table: &Table, key: Bytes, action: Action) -> v1::BatchStep {
    let mut step = v1::BatchStep::default();
    (step.table, step.key, step.action) = (table.name().to_string(), key, Some(action));
    step
}
