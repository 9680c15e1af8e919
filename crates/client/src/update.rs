//! Read-modify-write of one key.

use std::time::Duration;

use bytes::Bytes;
use meridian_service::{
    Expiry, GetOutcome, Precondition, PutItem, ReadValue, RequestError, Versions,
};
use meridian_types::WriteId;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use crate::{ClientError, Table};

/// The longest backoff after a conflict.
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// What the closure of [`Table::update`] does with the key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Update {
    /// Replaces all values that the closure saw. The key keeps its expiry.
    Put(Bytes),
    /// Deletes them.
    Delete,
    /// Writes nothing.
    Keep,
}

impl Update {
    /// [`Self::Put`] of anything that converts to bytes.
    pub fn put(value: impl Into<Bytes>) -> Self {
        Self::Put(value.into())
    }
}

impl Table {
    /// Reads a key, passes its values to `change`, and stores the result in their place. Returns
    /// the result that took effect.
    ///
    /// `change` gets no value for a missing key, and several for siblings. It runs again if the key
    /// changed meanwhile, so it should have no side effects. At quorum levels, updates in one
    /// datacenter are neither lost nor applied twice. Those of different datacenters are concurrent
    /// writes, unless the level is `SERIAL`.
    ///
    /// ```no_run
    /// # async fn example(client: meridian_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use meridian_client::Update;
    ///
    /// let lists = client.table("shop.lists")?;
    /// let add_tea = |siblings: &[meridian_client::ReadValue]| {
    ///     let items = siblings.iter().flat_map(|it| it.value.split(|byte| *byte == b','));
    ///     let items: std::collections::BTreeSet<&[u8]> = items.chain([&b"tea"[..]]).collect();
    ///     Update::put(Vec::from_iter(items).join(&b','))
    /// };
    /// lists.update("ann", add_tea).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// With [`crate::Effect::Unknown`], the change was applied once or not at all. `overloaded` reports
    /// conflicts that lasted for [`crate::ClientOptions::timeout`].
    pub async fn update(
        &self,
        key: impl Into<Bytes>,
        mut change: impl FnMut(&[ReadValue]) -> Update,
    ) -> Result<Update, ClientError> {
        self.try_update(key, |values| Ok(change(values))).await
    }

    /// As [`Self::update`], with a closure that can fail.
    ///
    /// # Errors
    /// As [`Self::update`], or the closure's error, in which case nothing was written.
    pub async fn try_update<E: From<ClientError>>(
        &self,
        key: impl Into<Bytes>,
        mut change: impl FnMut(&[ReadValue]) -> Result<Update, E>,
    ) -> Result<Update, E> {
        let (key, options) = (key.into(), self.client().options());
        let (deadline, mut pause) = (Instant::now() + options.timeout, options.pause);
        let mut conflicts = 0;
        loop {
            let read = self.get(key.clone()).await?;
            let update = change(&read.values)?;
            let value = match &update {
                Update::Put(value) => Some(value.clone()),
                Update::Delete if !read.values.is_empty() => None,
                Update::Delete | Update::Keep => return Ok(update),
            };
            if Box::pin(self.replace(key.clone(), &read, value)).await? {
                return Ok(update);
            }
            conflicts += 1;
            // The last byte of a version 7 UUID is random.
            let jittered = pause * u32::from(Uuid::now_v7().as_bytes()[15]) / 256;
            if Instant::now() + jittered >= deadline {
                let (queue, limit) = ("conflicting updates of the key", conflicts);
                return Err(ClientError::from(RequestError::Overloaded { queue, limit }).into());
            }
            sleep(jittered).await;
            pause = (pause * 2).min(MAX_PAUSE);
        }
    }

    /// Replaces the values of a read. Returns false if the key has changed and nothing was written.
    async fn replace(
        &self,
        key: Bytes,
        read: &GetOutcome,
        value: Option<Bytes>,
    ) -> Result<bool, ClientError> {
        let (expiry, precondition) = match &read.values[..] {
            [] => (Expiry::TableDefault, Precondition::new(None, Some(Versions::Any))),
            values => (Expiry::Keep, Precondition::matching(values.iter().map(ReadValue::version))),
        };
        let write_id = Some(WriteId(Uuid::now_v7()));
        let mut put = self.put_of(PutItem { key, value, expiry, context: None, write_id });
        if read.values.len() > 1 {
            put.item.expiry = latest_expiry(&read.values);
        }
        let mut result = self.client().put_if(put.clone(), &precondition).await;
        if let Err(ClientError::Request(RequestError::Siblings { .. })) = result {
            // A merge function showed several stored values as one, or a sibling has just arrived.
            put.item.expiry = latest_expiry(&read.values);
            result = self.client().put_if(put, &precondition).await;
        }
        result.map(|done| done.applied)
    }
}

fn latest_expiry(values: &[ReadValue]) -> Expiry {
    let expiries: Option<Vec<_>> = values.iter().map(|it| it.expires).collect();
    match expiries.map(|all| all.into_iter().max()) {
        Some(Some(latest)) => Expiry::At(latest),
        Some(None) => Expiry::TableDefault,
        None => Expiry::Never,
    }
}
