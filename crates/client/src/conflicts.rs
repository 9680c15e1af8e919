//! The conflicts of a table.

use crate::operations::{ListConflictsRequest, ListConflictsResponse, ResolveConflictRequest};
use crate::{ClientError, Table};

impl Table {
    /// The counts of concurrent writes, and one page of the keys that have siblings, a failing merge
    /// or discarded values. `cursor` is `next` of the previous page; any page can be empty.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn conflicts(
        &self,
        cursor: Option<String>,
    ) -> Result<ListConflictsResponse, ClientError> {
        let mut request = ListConflictsRequest::default();
        (request.table, request.consistency) = self.named_target();
        request.cursor = cursor;
        self.client().admin(&request).await
    }

    /// Keeps the version with this number and drops the others. A table with a merge function takes
    /// several numbers.
    ///
    /// # Errors
    /// The conflict has changed since it was listed, or see [`ClientError`].
    pub async fn resolve_conflict(&self, id: &str, keep: &[u32]) -> Result<(), ClientError> {
        let mut request = ResolveConflictRequest::default();
        (request.table, request.consistency) = self.named_target();
        (request.id, request.keep) = (id.to_owned(), keep.to_vec());
        self.client().admin(&request).await.map(drop)
    }
}
