//! Bounded counters in typed tables.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_client_wire::v1;

use crate::security::invalid;
use crate::{ClientError, Table};

/// A handle for a counter that never goes below its bound. Cloning is cheap.
///
/// ```no_run
/// # async fn example(client: meridian_client::Client) -> Result<(), meridian_client::ClientError> {
/// let stock = client.table("shop.stock")?.bounded("teapot");
/// stock.add(10).await?;
/// match stock.take(1).await? {
///     Ok(left) => println!("sold; {} left", left.value),
///     Err(refusal) => println!("{refusal}"),
/// }
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct BoundedCounter {
    table: Table,
    key: Bytes,
    bound: Option<i64>,
    is_local: bool,
}

impl Table {
    /// Returns a handle for a bounded counter in a typed table.
    #[must_use]
    pub fn bounded(&self, key: impl Into<Bytes>) -> BoundedCounter {
        BoundedCounter { table: self.clone(), key: key.into(), bound: None, is_local: false }
    }
}

/// A bounded counter, as one datacenter knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BoundedState {
    /// The value.
    pub value: i64,
    /// The lowest possible value.
    pub bound: i64,
    /// How much this datacenter can take without the others.
    pub available: u64,
    /// The same for each datacenter, by name. Only [`BoundedCounter::get`] fills it.
    pub shares: BTreeMap<String, u64>,
}

impl BoundedState {
    fn of(it: v1::BoundedResponse) -> Self {
        Self { value: it.value, bound: it.bound, available: it.available, shares: it.shares }
    }
}

/// Why nothing was taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BoundedRefusal {
    /// All datacenters together have too little, as far as this one knows.
    #[error("sold out")]
    SoldOut,
    /// Other datacenters hold the rest. A later attempt can succeed once they have shared it.
    #[error("none left in this datacenter")]
    NoneLeftHere,
}

impl BoundedRefusal {
    pub(crate) fn of(field: i32) -> Option<Self> {
        match field.try_into() {
            Ok(v1::BoundedRefusal::None) => None,
            Ok(v1::BoundedRefusal::SoldOut) => Some(Self::SoldOut),
            // The unknown reason of a newer node must not count as a success.
            _ => Some(Self::NoneLeftHere),
        }
    }
}

impl BoundedCounter {
    /// Sets the bound of a new counter instead of 0. Writes fail if the counter has another.
    #[must_use]
    pub fn with_bound(self, bound: i64) -> Self {
        Self { bound: Some(bound), ..self }
    }

    /// Makes [`Self::take`] refuse at once if this datacenter's share is too small, instead of
    /// waiting for other datacenters to share theirs.
    #[must_use]
    pub fn local(self) -> Self {
        Self { is_local: true, ..self }
    }

    /// Reads the counter.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn get(&self) -> Result<Option<BoundedState>, ClientError> {
        let mut request = v1::GetBoundedRequest::default();
        (request.table, request.consistency) = self.table.target();
        request.key = self.key.clone();
        let found = self.table.client().data(request).await?;
        Ok(found.exists.then(|| BoundedState::of(found)))
    }

    /// Adds an amount. A missing counter starts at its bound.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn add(&self, amount: u64) -> Result<BoundedState, ClientError> {
        self.change(amount.into()).await.map(BoundedState::of)
    }

    /// Takes the whole amount, or returns why it took nothing. A missing counter is sold out.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn take(
        &self,
        amount: u64,
    ) -> Result<Result<BoundedState, BoundedRefusal>, ClientError> {
        if amount == 0 {
            return Err(invalid("amount", "must be at least 1"));
        }
        let done = self.change(-i128::from(amount)).await?;
        Ok(BoundedRefusal::of(done.refusal).map_or_else(|| Ok(BoundedState::of(done)), Err))
    }

    async fn change(&self, amount: i128) -> Result<v1::BoundedResponse, ClientError> {
        let too_large = |_range| invalid("amount", format!("must be at most {}", i64::MAX));
        let mut request = v1::AddBoundedRequest::default();
        (request.table, request.consistency) = self.table.target();
        (request.key, request.bound, request.local) = (self.key.clone(), self.bound, self.is_local);
        request.amount = i64::try_from(amount).map_err(too_large)?;
        self.table.client().data(request).await
    }
}
