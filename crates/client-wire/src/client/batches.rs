//! The messages of `batches.proto`.

use meridian_service::RequestError;
use meridian_types::TableName;

use super::DataOperation;
use super::request::table;
use crate::v1;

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
