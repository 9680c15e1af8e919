//! Joins the short pages that nodes return.

use bytes::Bytes;

use crate::ClientError;
use crate::security::invalid;

/// The most results that one request asks for.
const REQUEST_LIMIT: u32 = 1_000;

/// The results of a query. There are fewer than its limit only at the end.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page<T> {
    /// The results, in order.
    pub items: Vec<T>,
    /// The cursor at which the query continues; `None` at the end.
    pub next: Option<Bytes>,
}

impl<T> Page<T> {
    pub(crate) const DEFAULT_LIMIT: usize = 100;

    /// Calls `fetch` with a limit and a cursor until `limit` is reached or nothing follows.
    pub(crate) async fn fill<F: Future<Output = Result<Self, ClientError>>>(
        limit: usize,
        mut cursor: Option<Bytes>,
        fetch: impl Fn(u32, Option<Bytes>) -> F,
    ) -> Result<Self, ClientError> {
        if limit == 0 {
            return Err(invalid("limit", "must be at least 1"));
        }
        let mut items = Vec::new();
        loop {
            let missing = u32::try_from(limit - items.len()).unwrap_or(u32::MAX);
            let page = fetch(missing.min(REQUEST_LIMIT), cursor).await?;
            items.extend(page.items);
            cursor = page.next;
            if cursor.is_none() || items.len() >= limit {
                return Ok(Self { items, next: cursor });
            }
        }
    }
}
