//! A table, in short.

use bytes::Bytes;
use meridian_service::{
    Batch, BatchOutcome, Delete, Expiry, Get, GetOutcome, MultiGet, Precondition, Put, PutItem,
    PutOutcome, ReadValue, ReplicaRow, RequestError, Scan, ScanOutcome, Touch, TouchOutcome,
};
use meridian_types::{ConsistencyLevel, TableName};

use crate::{Client, ClientError, Key};

/// Rows of a page where nothing else is said.
const PAGE_ROWS: usize = 1_000;

/// A handle for a table, with a consistency level. Cloning is cheap.
#[derive(Clone)]
pub struct Table {
    client: Client,
    name: TableName,
    consistency: ConsistencyLevel,
}

/// A key's resolved value and the causal context of the read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolved {
    /// The key.
    pub key: Bytes,
    /// The only value, or the resolver's result for siblings; `None` if the key has no value.
    pub value: Option<Bytes>,
    /// The number of values before resolution.
    pub siblings: usize,
    /// The causal context. A write with it replaces exactly the values that were read.
    pub context: Option<Bytes>,
}

impl Table {
    pub(crate) fn new(client: Client, name: TableName, consistency: ConsistencyLevel) -> Self {
        Self { client, name, consistency }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// The fields `table` and `consistency` of a request message.
    pub(crate) fn target(&self) -> (String, i32) {
        (self.name.to_string(), meridian_client_wire::client::consistency(self.consistency).into())
    }

    /// As [`Self::target`], for an admin operation.
    pub(crate) fn named_target(&self) -> (String, String) {
        (self.name.to_string(), self.consistency.name().to_owned())
    }

    /// Sets the consistency level of this handle.
    #[must_use]
    pub fn at(mut self, consistency: ConsistencyLevel) -> Self {
        self.consistency = consistency;
        self
    }

    /// The table's name.
    #[must_use]
    pub fn name(&self) -> &TableName {
        &self.name
    }

    /// Returns a handle for a key of a typed table.
    #[must_use]
    pub fn key(&self, key: impl Into<Bytes>) -> Key {
        Key::new(self.client.clone(), self.name.clone(), key.into(), self.consistency)
    }

    /// Returns a handle for a list in a typed table.
    #[must_use]
    pub fn list(&self, key: impl Into<Bytes>) -> crate::List {
        crate::List::new(self.client.clone(), self.name.clone(), key.into(), self.consistency)
    }

    /// Reads a key's values and the causal context needed to replace them.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<GetOutcome, ClientError> {
        self.client.get(self.get_of(key.into())).await
    }

    /// Reads a key and calls `resolve` if it has two or more siblings. All readers see siblings in
    /// the same order. The result is not stored; write it back with [`Self::put_after`].
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn get_resolved(
        &self,
        key: impl Into<Bytes>,
        resolve: impl FnOnce(&[ReadValue]) -> Bytes,
    ) -> Result<Resolved, ClientError> {
        let key = key.into();
        let got = self.get(key.clone()).await?;
        let value = match &got.values[..] {
            [] => None,
            [one] => Some(one.value.clone()),
            several => Some(resolve(several)),
        };
        Ok(Resolved { key, value, siblings: got.values.len(), context: got.context })
    }

    /// Writes a key without a causal context. In a `siblings` table, existing values remain as
    /// siblings.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<PutOutcome, ClientError> {
        self.put_item(item(key.into(), Some(value.into()), None)).await
    }

    /// Writes a key, replacing the values of an earlier read.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn put_after(
        &self,
        read: &Resolved,
        value: impl Into<Bytes>,
    ) -> Result<PutOutcome, ClientError> {
        self.put_item(item(read.key.clone(), Some(value.into()), read.context.clone())).await
    }

    /// Writes a key if the precondition holds; see [`Client::put_if`].
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn put_if(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        precondition: &Precondition,
    ) -> Result<PutOutcome, ClientError> {
        let put = self.put_of(item(key.into(), Some(value.into()), None));
        self.client.put_if(put, precondition).await
    }

    /// Deletes a key if the precondition holds; see [`Client::put_if`].
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn delete_if(
        &self,
        key: impl Into<Bytes>,
        precondition: &Precondition,
    ) -> Result<PutOutcome, ClientError> {
        self.client.put_if(self.put_of(item(key.into(), None, None)), precondition).await
    }

    /// Writes a key with an explicit expiry, causal context or write id.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn put_item(&self, item: PutItem) -> Result<PutOutcome, ClientError> {
        self.client.put(self.put_of(item)).await
    }

    pub(crate) fn put_of(&self, item: PutItem) -> Put {
        let (table, consistency) = (self.name.clone(), self.consistency);
        Put { table, item, condition: None, consistency, with_context: false }
    }

    /// Deletes the values that a read at this handle's level would return.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<PutOutcome, ClientError> {
        self.delete_of(key.into(), None).await
    }

    /// Deletes the values of an earlier read.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn delete_after(&self, read: &Resolved) -> Result<PutOutcome, ClientError> {
        self.delete_of(read.key.clone(), read.context.clone()).await
    }

    async fn delete_of(
        &self,
        key: Bytes,
        context: Option<Bytes>,
    ) -> Result<PutOutcome, ClientError> {
        let delete = Delete {
            table: self.name.clone(),
            key,
            context,
            write_id: None,
            consistency: self.consistency,
            report_existed: false,
        };
        self.client.delete(delete).await
    }

    /// Changes when a key expires: [`Expiry::Never`] or [`Expiry::At`].
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn touch(
        &self,
        key: impl Into<Bytes>,
        expiry: Expiry,
    ) -> Result<TouchOutcome, ClientError> {
        let (table, consistency) = (self.name.clone(), self.consistency);
        self.client.touch(Touch { table, key: key.into(), expiry, consistency }).await
    }

    /// Reads several keys. Each read succeeds or fails independently.
    ///
    /// # Errors
    /// See [`ClientError`]. Errors of individual keys are returned in their results.
    pub async fn multi_get(
        &self,
        keys: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<Vec<Result<GetOutcome, RequestError>>, ClientError> {
        let get = MultiGet {
            table: self.name.clone(),
            keys: keys.into_iter().map(Into::into).collect(),
            consistency: self.consistency,
            with_context: true,
        };
        self.client.multi_get(get).await
    }

    /// Writes several keys. The batch is not atomic.
    ///
    /// # Errors
    /// See [`ClientError`]. Errors of individual keys are returned in their results.
    pub async fn batch(&self, items: Vec<PutItem>) -> Result<BatchOutcome, ClientError> {
        let (table, consistency) = (self.name.clone(), self.consistency);
        self.client.batch(Batch { table, items, consistency }).await
    }

    /// Shows what every replica of a key stores.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn replicas(&self, key: impl Into<Bytes>) -> Result<Vec<ReplicaRow>, ClientError> {
        self.client.replicas(self.get_of(key.into())).await
    }

    /// Starts building a scan of the table in token order.
    #[must_use]
    pub fn scan(&self) -> Scanning {
        Scanning {
            client: self.client.clone(),
            scan: Scan {
                table: self.name.clone(),
                cursor: None,
                limit: PAGE_ROWS,
                prefix: Bytes::new(),
                with_values: true,
                consistency: self.consistency,
            },
        }
    }

    fn get_of(&self, key: Bytes) -> Get {
        Get { table: self.name.clone(), key, consistency: self.consistency, with_context: true }
    }
}

fn item(key: Bytes, value: Option<Bytes>, context: Option<Bytes>) -> PutItem {
    PutItem { key, value, expiry: Expiry::TableDefault, context, write_id: None }
}

/// A scan builder.
#[derive(Clone)]
pub struct Scanning {
    client: Client,
    scan: Scan,
}

impl Scanning {
    /// Returns only keys with this prefix.
    #[must_use]
    pub fn prefix(mut self, prefix: impl Into<Bytes>) -> Self {
        self.scan.prefix = prefix.into();
        self
    }

    /// Sets the maximum number of rows per page. Default 1,000.
    #[must_use]
    pub fn limit(mut self, rows: usize) -> Self {
        self.scan.limit = rows;
        self
    }

    /// Returns keys without their values.
    #[must_use]
    pub fn keys_only(mut self) -> Self {
        self.scan.with_values = false;
        self
    }

    /// Resumes from the cursor of an earlier page, [`ScanOutcome::next`].
    #[must_use]
    pub fn after(mut self, cursor: Bytes) -> Self {
        self.scan.cursor = Some(cursor);
        self
    }

    /// Starts the scan.
    #[must_use]
    pub fn pages(self) -> Pages {
        Pages { client: self.client, next: Some(self.scan) }
    }
}

/// A scan in progress.
pub struct Pages {
    client: Client,
    /// What to ask next; `None` after the last page.
    next: Option<Scan>,
}

impl Pages {
    /// Fetches the next page, or returns `None` at the end. After an error, call it again to retry.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn next_page(&mut self) -> Result<Option<ScanOutcome>, ClientError> {
        let Some(scan) = &self.next else {
            return Ok(None);
        };
        let page = self.client.scan(scan.clone()).await?;
        self.next = match &page.next {
            None => None,
            Some(cursor) => {
                let cursor = Some(cursor.clone());
                self.next.take().map(|scan| Scan { cursor, ..scan })
            }
        };
        Ok(Some(page))
    }
}
