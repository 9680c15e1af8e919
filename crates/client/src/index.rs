//! Queries of secondary indexes.

use bytes::Bytes;
use meridian_client_wire::v1;

use crate::{ClientError, Page, ReadValue, Table};

/// A query of a secondary index.
///
/// ```no_run
/// # async fn example(client: meridian_client::Client) -> Result<(), meridian_client::ClientError> {
/// let users = client.table("app.users")?;
/// let ann = users.index("by_email").eq("ann@example.com").fetch().await?;
/// let adults = users.index("by_age").gte(18).limit(500).fetch().await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
#[must_use]
pub struct IndexQuery {
    table: Table,
    request: v1::QueryIndexRequest,
    limit: usize,
}

impl Table {
    /// Starts building a query of one of the table's indexes.
    pub fn index(&self, name: impl Into<String>) -> IndexQuery {
        let mut request = v1::QueryIndexRequest::default();
        (request.table, request.consistency) = self.target();
        (request.index, request.with_context) = (name.into(), true);
        IndexQuery { table: self.clone(), request, limit: Page::<IndexMatch>::DEFAULT_LIMIT }
    }
}

/// A key or item whose field matches.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct IndexMatch {
    /// The key, or the partition key of an item.
    pub key: Bytes,
    /// Set for an item.
    pub sort_key: Option<Bytes>,
    /// Set for an item; see [`crate::ItemWrite::if_version`].
    pub version: Option<String>,
    /// One value, or several siblings.
    pub values: Vec<ReadValue>,
    /// The causal context. A write with it replaces exactly these values.
    pub context: Option<Bytes>,
}

impl IndexQuery {
    /// Matches fields that are equal to this value.
    pub fn eq(mut self, value: impl Into<IndexValue>) -> Self {
        self.request.eq = Some(value.into().0);
        self
    }

    /// Matches fields that are greater than this value.
    pub fn gt(mut self, value: impl Into<IndexValue>) -> Self {
        self.request.gt = Some(value.into().0);
        self
    }

    /// Matches fields that are at least this value.
    pub fn gte(mut self, value: impl Into<IndexValue>) -> Self {
        self.request.gte = Some(value.into().0);
        self
    }

    /// Matches fields that are less than this value.
    pub fn lt(mut self, value: impl Into<IndexValue>) -> Self {
        self.request.lt = Some(value.into().0);
        self
    }

    /// Matches fields that are at most this value.
    pub fn lte(mut self, value: impl Into<IndexValue>) -> Self {
        self.request.lte = Some(value.into().0);
        self
    }

    /// Sets the maximum number of keys. Default 100.
    pub fn limit(self, limit: usize) -> Self {
        Self { limit, ..self }
    }

    /// Continues at [`Page::next`] of the same query.
    pub fn after(mut self, cursor: Bytes) -> Self {
        self.request.cursor = Some(cursor);
        self
    }

    /// Reads up to the limit, in as many requests as that takes.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn fetch(&self) -> Result<Page<IndexMatch>, ClientError> {
        Page::fill(self.limit, self.request.cursor.clone(), |limit, at| self.page(limit, at)).await
    }

    async fn page(
        &self,
        limit: u32,
        cursor: Option<Bytes>,
    ) -> Result<Page<IndexMatch>, ClientError> {
        let mut request = self.request.clone();
        (request.limit, request.cursor) = (limit, cursor);
        let page = self.table.client().data(request).await?;
        let items = page.matches.into_iter().map(|found| IndexMatch {
            key: found.key,
            version: found.sort_key.is_some().then_some(found.version),
            sort_key: found.sort_key,
            values: found.values.into_iter().map(Into::into).collect(),
            context: found.context,
        });
        Ok(Page { items: items.collect(), next: page.next })
    }
}

/// A string, finite number or boolean with which a query compares a field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexValue(String);

impl IndexValue {
    /// Takes a value that is JSON text already.
    pub fn json(text: impl Into<String>) -> Self {
        Self(text.into())
    }
}

impl From<&str> for IndexValue {
    fn from(text: &str) -> Self {
        let mut json = String::from('"');
        for character in text.chars() {
            match character {
                '"' | '\\' | '\0'..' ' => json += &format!("\\u{:04x}", u32::from(character)),
                _ => json.push(character),
            }
        }
        Self(json + "\"")
    }
}

impl From<String> for IndexValue {
    fn from(text: String) -> Self {
        text.as_str().into()
    }
}

macro_rules! from_tuples {
    ($(($($type:ident $at:tt),*)),*) => {
        $(/// The leading fields of an index on several. All but the last must match exactly.
        impl<$($type: Into<Self>),*> From<($($type),*)> for IndexValue {
            fn from(values: ($($type),*)) -> Self {
                Self(format!("[{}]", [$(values.$at.into().0),*].join(",")))
            }
        })*
    };
}

from_tuples!((A 0, B 1), (A 0, B 1, C 2), (A 0, B 1, C 2, D 3));

macro_rules! from_literals {
    ($($type:ty),*) => {
        $(impl From<$type> for IndexValue {
            fn from(value: $type) -> Self {
                // Unlike `Display`, `Debug` writes very large and small floats with an exponent.
                Self(format!("{value:?}"))
            }
        })*
    };
}

from_literals!(bool, i32, u32, i64, u64, f64);
