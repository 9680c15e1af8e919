//! The messages of `batches.proto`.

use meridian_service::{PutItem, RequestError};
use meridian_types::{Millis, TableName};

use super::DataOperation;
use super::request::{expiry_at, invalid, table};
use crate::v1::{self, batch_step::Action};

impl DataOperation for v1::CommitBatchRequest {
    const NAME: &'static str = "Batches/Commit";
    const WRITES: bool = true;
    type Response = v1::CommitBatchResponse;

    fn common_fields(&self) -> (&str, i32, Option<&[u8]>) {
        let first = self.steps.first().map_or("", |step| &step.table);
        (first, self.consistency, self.write_id.as_deref())
    }
}

/// The table of a step.
///
/// # Errors
/// Its name is invalid.
pub fn table_of(step: &v1::BatchStep) -> Result<TableName, RequestError> {
    table(&step.table)
}

/// Decodes a step that puts or deletes a key.
///
/// # Errors
/// It does neither, or its expiry is invalid.
pub fn key_write(step: v1::BatchStep, now: Millis) -> Result<PutItem, RequestError> {
    let v1::BatchStep { key, action, expiry, context, .. } = step;
    let value = match action {
        Some(Action::Put(value)) => Some(value),
        Some(Action::Delete(true)) => None,
        _ => return Err(invalid("steps", "each needs `put`, `delete`, `item` or `add`")),
    };
    Ok(PutItem { key, value, expiry: expiry_at(expiry, now)?, context, write_id: None })
}
