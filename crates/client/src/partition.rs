//! Tables with sort keys.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use meridian_client_wire::client::DataOperation;
use meridian_client_wire::v1::{self, item_write::Action};

use crate::{
    ClientError, Condition, Element, Expiry, KeyChange, Page, ReadValue, SortKey, Table,
    WatchedState, WriteId,
};

/// A handle for one partition of a table with sort keys. Cloning is cheap.
///
/// ```no_run
/// # async fn example(client: meridian_client::Client) -> Result<(), meridian_client::ClientError> {
/// use meridian_client::{SortKey, SortKeyRange};
///
/// let room = client.table("chat.messages")?.partition("lobby");
/// room.put(SortKey::of(std::time::SystemTime::now()).with("ann"), "hello").await?;
/// let latest = room.range(SortKeyRange::all()).reverse().limit(20).fetch().await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Partition {
    table: Table,
    key: Bytes,
}

impl Table {
    /// Returns a handle for a partition of a table with sort keys.
    #[must_use]
    pub fn partition(&self, key: impl Into<Bytes>) -> Partition {
        Partition { table: self.clone(), key: key.into() }
    }
}

/// An item of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Item {
    /// Its sort key.
    pub sort_key: Bytes,
    /// One value, or several siblings.
    pub values: Vec<ReadValue>,
    /// See [`ItemWrite::if_version`].
    pub version: String,
    /// See [`ItemWrite::context`].
    pub context: Option<Bytes>,
}

impl Item {
    /// The changed items in an event of a watch, or `None` if its table has no sort keys. An item
    /// without values was deleted or has expired.
    #[must_use]
    pub fn changed(change: &KeyChange) -> Option<Vec<Self>> {
        let WatchedState::Typed(state) = &change.state else { return None };
        let (None, Element::Value(encoded)) = (state.kind, &state.elements.first()?.element) else {
            return None;
        };
        let page = v1::ReadItemsRequest::decode_response(encoded.clone()).ok()?;
        Some(page.items.into_iter().map(Self::of).collect())
    }

    fn of(v1::Item { sort_key, values, version, context, .. }: v1::Item) -> Self {
        Self { sort_key, values: values.into_iter().map(Into::into).collect(), version, context }
    }
}

/// The result of [`Partition::write`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct ItemsWritten {
    /// False if a condition did not hold. Nothing was written then.
    pub applied: bool,
    /// The positions of the writes whose conditions did not hold.
    pub failed: Vec<u32>,
}

impl Partition {
    /// Reads one item.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn get(&self, sort_key: impl Into<Bytes>) -> Result<Option<Item>, ClientError> {
        let mut range = SortKeyRange::all();
        range.0.equals = Some(sort_key.into());
        Ok(self.range(range).limit(1).fetch().await?.items.pop())
    }

    /// Reads several items. Returns those that exist, in the order of their sort keys.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn get_many(
        &self,
        sort_keys: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<Vec<Item>, ClientError> {
        let wanted: BTreeSet<Bytes> = sort_keys.into_iter().map(Into::into).collect();
        if wanted.is_empty() {
            return Ok(Vec::new());
        }
        let (mut query, mut items) = (self.range(SortKeyRange::all()), Vec::new());
        query.limit = query.limit.max(wanted.len());
        query.request.sort_keys = wanted.into_iter().collect();
        loop {
            let page = query.fetch().await?;
            items.extend(page.items);
            let Some(next) = page.next else { return Ok(items) };
            query = query.after(next);
        }
    }

    /// Counts the items of a range, in as many requests as that takes.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn count(&self, range: SortKeyRange) -> Result<u64, ClientError> {
        let (mut request, mut count) = (self.range(range).request, 0);
        (request.count_only, request.with_context) = (true, false);
        loop {
            let page = self.table.client().data(request.clone()).await?;
            count += page.count;
            request.cursor = page.next;
            if request.cursor.is_none() {
                return Ok(count);
            }
        }
    }

    /// Starts building the read of a range.
    pub fn range(&self, range: SortKeyRange) -> ItemQuery {
        let mut request = v1::ReadItemsRequest::default();
        (request.table, request.consistency) = self.table.target();
        (request.partition, request.range) = (self.key.clone(), Some(range.0));
        request.with_context = true;
        ItemQuery { table: self.table.clone(), request, limit: Page::<Item>::DEFAULT_LIMIT }
    }

    /// Writes an item without a context. In a `siblings` table, existing values remain as siblings.
    ///
    /// # Errors
    /// The sort key has a time that was rounded, and its item exists. Otherwise see [`ClientError`].
    pub async fn put(
        &self,
        sort_key: impl Into<ItemKey>,
        value: impl Into<Bytes>,
    ) -> Result<(), ClientError> {
        self.write([ItemWrite::put(sort_key, value)]).await.map(drop)
    }

    /// Deletes an item.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn delete(&self, sort_key: impl Into<Bytes>) -> Result<(), ClientError> {
        self.write([ItemWrite::delete(sort_key)]).await.map(drop)
    }

    /// Expires an item after `ttl`, or never. Returns whether it exists.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn touch(
        &self,
        sort_key: impl Into<Bytes>,
        ttl: Option<Duration>,
    ) -> Result<bool, ClientError> {
        let touch = ttl.into_iter().fold(ItemWrite::touch(sort_key), ItemWrite::ttl);
        Ok(self.write([touch.condition(Condition::Present)]).await?.applied)
    }

    /// Deletes the items of a range, except those that are written concurrently.
    ///
    /// # Errors
    /// A bound that is text or a [`SortKey`] has the wrong type for the partition's sort keys; one
    /// that is bytes is not checked. Otherwise see [`ClientError`].
    pub async fn delete_range(&self, range: SortKeyRange) -> Result<(), ClientError> {
        self.write([ItemWrite::delete_range(range)]).await.map(drop)
    }

    /// Checks all conditions, and then applies all writes in order or none. A batch with a
    /// condition, a touch or the delete of a range is retried only at quorum levels.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn write(
        &self,
        writes: impl IntoIterator<Item = ItemWrite>,
    ) -> Result<ItemsWritten, ClientError> {
        self.write_with_id(writes, WriteId(uuid::Uuid::now_v7())).await
    }

    /// As [`Self::write`], with a write ID that the caller repeats in its own retries.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn write_with_id(
        &self,
        writes: impl IntoIterator<Item = ItemWrite>,
        id: WriteId,
    ) -> Result<ItemsWritten, ClientError> {
        let mut request = v1::WriteItemsRequest::default();
        (request.table, request.consistency) = self.table.target();
        request.partition = self.key.clone();
        request.writes = writes.into_iter().map(|write| write.0).collect();
        request.write_id = Some(Bytes::copy_from_slice(&id.to_bytes()));
        let done = self.table.client().data(request).await?;
        Ok(ItemsWritten { applied: done.applied, failed: done.failed })
    }
}

/// The sort keys that meet all of its bounds.
#[derive(Clone, Debug)]
#[must_use]
pub struct SortKeyRange(v1::SortKeyRange);

impl SortKeyRange {
    /// The whole partition.
    pub fn all() -> Self {
        Self(v1::SortKeyRange::default())
    }

    /// Sets the lowest sort key.
    pub fn start(mut self, sort_key: impl Into<SortKeyBound>) -> Self {
        let SortKeyBound { bytes, is_typed } = sort_key.into();
        self.0.start = bytes;
        self.0.typed_start = if is_typed { self.0.start.clone() } else { Bytes::new() };
        self
    }

    /// Keeps the sort keys below this one.
    pub fn end(mut self, sort_key: impl Into<SortKeyBound>) -> Self {
        let SortKeyBound { bytes: end, is_typed } = sort_key.into();
        if is_typed && (self.0.typed_end.is_empty() || end < self.0.typed_end) {
            self.0.typed_end = end.clone();
        }
        self.0.end = self.0.end.into_iter().chain([end]).min();
        self
    }

    /// Keeps the sort keys that begin with these bytes, or with the parts of this [`SortKey`].
    pub fn prefix(mut self, prefix: impl Into<SortKeyPrefix>) -> Self {
        let SortKeyPrefix { bytes, is_tuple } = prefix.into();
        if is_tuple {
            // The encoding of "a\0b" is that of "a", followed by 0xff.
            self = self.end([&bytes[..], &[0xff]].concat());
        }
        self.0.prefix = bytes;
        self
    }
}

/// The argument of [`SortKeyRange::start`] and [`SortKeyRange::end`]. Before it deletes a range, a
/// node checks a bound that is text or a [`SortKey`] against the types of the items, but not bytes.
#[derive(Clone, Debug)]
pub struct SortKeyBound {
    bytes: Bytes,
    is_typed: bool,
}

macro_rules! bounds {
    ($is_typed:literal: $($type:ty),*) => {
        $(impl From<$type> for SortKeyBound {
            fn from(bound: $type) -> Self {
                Self { bytes: bound.into(), is_typed: $is_typed }
            }
        })*
    };
}

bounds!(true: &'static str, String, SortKey);
bounds!(false: &'static [u8], Vec<u8>, Box<[u8]>, bytes::BytesMut, Bytes);

/// The argument of [`SortKeyRange::prefix`].
#[derive(Clone, Debug)]
pub struct SortKeyPrefix {
    bytes: Bytes,
    is_tuple: bool,
}

macro_rules! prefixes {
    ($is_tuple:literal: $($type:ty),*) => {
        $(impl From<$type> for SortKeyPrefix {
            fn from(prefix: $type) -> Self {
                Self { bytes: prefix.into(), is_tuple: $is_tuple }
            }
        })*
    };
}

prefixes!(false: &'static str, &'static [u8], String, Vec<u8>, Bytes);
prefixes!(true: SortKey);

/// The sort key of a put: text, bytes or a [`SortKey`].
#[derive(Clone, Debug)]
pub struct ItemKey {
    bytes: Bytes,
    has_rounded_time: bool,
}

macro_rules! item_keys {
    ($($type:ty),*) => {
        $(impl From<$type> for ItemKey {
            fn from(key: $type) -> Self {
                Self { bytes: key.into(), has_rounded_time: false }
            }
        })*
    };
}

item_keys!(&'static str, String, &'static [u8], Vec<u8>, Box<[u8]>, bytes::BytesMut, Bytes);

impl From<SortKey> for ItemKey {
    fn from(key: SortKey) -> Self {
        Self { has_rounded_time: key.has_rounded_time(), bytes: key.into() }
    }
}

/// The read of a range of items.
#[derive(Clone)]
#[must_use]
pub struct ItemQuery {
    table: Table,
    request: v1::ReadItemsRequest,
    limit: usize,
}

impl ItemQuery {
    /// Starts at the highest sort key.
    pub fn reverse(mut self) -> Self {
        self.request.reverse = true;
        self
    }

    /// Sets the maximum number of items. Default 100.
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
    pub async fn fetch(&self) -> Result<Page<Item>, ClientError> {
        Page::fill(self.limit, self.request.cursor.clone(), |limit, at| self.page(limit, at)).await
    }

    async fn page(&self, limit: u32, cursor: Option<Bytes>) -> Result<Page<Item>, ClientError> {
        let mut request = self.request.clone();
        (request.limit, request.cursor) = (limit, cursor);
        let page = self.table.client().data(request).await?;
        Ok(Page { items: page.items.into_iter().map(Item::of).collect(), next: page.next })
    }
}

/// One write of [`Partition::write`].
#[derive(Clone, Debug)]
#[must_use]
pub struct ItemWrite(pub(crate) v1::ItemWrite);

impl ItemWrite {
    fn new(sort_key: Bytes, action: Option<Action>) -> Self {
        let mut write = v1::ItemWrite::default();
        (write.sort_key, write.action) = (sort_key, action);
        Self(write)
    }

    /// Writes an item.
    pub fn put(sort_key: impl Into<ItemKey>, value: impl Into<Bytes>) -> Self {
        let ItemKey { bytes, has_rounded_time } = sort_key.into();
        let mut write = Self::new(bytes, Some(Action::Put(value.into())));
        write.0.rounded_time = has_rounded_time;
        write
    }

    /// Deletes an item.
    pub fn delete(sort_key: impl Into<Bytes>) -> Self {
        Self::new(sort_key.into(), Some(Action::Delete(true)))
    }

    /// Removes an item's expiry, or changes it to [`Self::ttl`] or [`Self::expiry`].
    pub fn touch(sort_key: impl Into<Bytes>) -> Self {
        Self::new(sort_key.into(), Some(Action::Touch(true)))
    }

    /// Only checks [`Self::condition`] or [`Self::if_version`].
    pub fn check(sort_key: impl Into<Bytes>) -> Self {
        Self::new(sort_key.into(), None)
    }

    /// Deletes a range. It takes no context or condition.
    pub fn delete_range(range: SortKeyRange) -> Self {
        Self::new(Bytes::new(), Some(Action::DeleteRange(range.0)))
    }

    /// Sets the expiry of a put or touch.
    pub fn expiry(mut self, expiry: Expiry) -> Self {
        self.0.expiry = Some(expiry.into());
        self
    }

    /// Sets the time to live of a put or touch.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        let millis = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        self.0.expiry = Some(v1::Expiry { kind: v1::expiry::Kind::After.into(), millis });
        self
    }

    /// Replaces only the siblings of the read that returned this [`Item::context`].
    pub fn context(mut self, context: Option<Bytes>) -> Self {
        self.0.context = context;
        self
    }

    /// Requires that the item exists, or that it does not.
    pub fn condition(mut self, condition: Condition) -> Self {
        self.0.set_condition(Some(condition).into());
        self
    }

    /// Requires that the item still has this [`Item::version`], which the write then replaces.
    pub fn if_version(mut self, version: impl Into<String>) -> Self {
        self.0.if_version = Some(version.into());
        self
    }
}
