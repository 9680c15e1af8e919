//! A key of a typed table, in short: a number, a set, a map, a sorted set.

use bytes::Bytes;
use meridian_crdt::typed::{Element, Kind, Operation};
use meridian_service::{
    Change, ChangeOutcome, KeyElement, KeyOutcome, KeyPart, ReadKey, Shows, Step, StepOutcome,
};
use meridian_types::{ConsistencyLevel, Millis, TableName};

use crate::{Client, ClientError, DataType};

/// Elements of a page.
const PAGE_ELEMENTS: usize = 1_000;

/// A handle for a key of a typed table, or for one of its map fields. The first write sets the data
/// type, and operations for another type fail. Cloning is cheap.
///
/// Concurrent updates from different datacenters are merged as described in `docs/data-types.md`.
#[derive(Clone)]
pub struct Key {
    client: Client,
    table: TableName,
    key: Bytes,
    field: Option<Bytes>,
    consistency: ConsistencyLevel,
}

impl Key {
    pub(crate) fn new(
        client: Client,
        table: TableName,
        key: Bytes,
        consistency: ConsistencyLevel,
    ) -> Self {
        Self { client, table, key, field: None, consistency }
    }

    /// Returns a handle for a map field, which can hold a string, counter, set or sorted set. Maps
    /// do not nest: calling this on a field selects another field of the same key.
    #[must_use]
    pub fn field(&self, name: impl Into<Bytes>) -> Self {
        Self { field: Some(name.into()), ..self.clone() }
    }

    /// Returns the data type, or `None` if the key or field does not exist.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn data_type(&self) -> Result<Option<DataType>, ClientError> {
        let mut page = self.read(KeyPart::Page { after: None, limit: 1 }).await?;
        // The first pages can hold only tombstones.
        while page.kind.is_none() && page.next.is_some() {
            page = self.read(KeyPart::Page { after: page.next, limit: PAGE_ELEMENTS }).await?;
        }
        Ok(DataType::of(&page))
    }

    /// Writes a string or number, replacing a value of any type.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn set(&self, value: impl Into<Bytes>) -> Result<(), ClientError> {
        // A field is replaced by the step itself.
        let kind = self.field.is_none().then_some(Kind::Value);
        let change = self.change_of([Operation::Set(value.into())]);
        self.client.change(Change { kind, replaces: true, ..change }).await.map(drop)
    }

    /// Reads a string or number.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn get(&self) -> Result<Option<Bytes>, ClientError> {
        let found = self.read(KeyPart::Members(Kind::Value, Vec::new())).await?;
        Ok(found.elements.into_iter().find_map(|it| match it.element {
            Element::Value(value) => Some(value),
            _ => None,
        }))
    }

    /// Increments a counter, which starts at 0, and returns the new value. The result may not yet
    /// include concurrent increments from other datacenters.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn add(&self, n: i64) -> Result<i128, ClientError> {
        let shows = Shows::After;
        let change = Change { shows, ..self.change_of([Operation::Add(n)]) };
        let done = self.client.change(change).await?.steps.pop();
        let number = match done.and_then(|step| step.element) {
            Some(Element::Value(text)) => {
                std::str::from_utf8(&text).ok().and_then(|it| it.parse().ok())
            }
            _ => None,
        };
        number.ok_or_else(|| self.client.other_kind())
    }

    /// Adds up to [`Change::MAX_STEPS`] members to a set. Returns how many were new.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn insert(
        &self,
        members: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<usize, ClientError> {
        let operations = members.into_iter().map(|member| Operation::Insert(member.into()));
        self.change_and_count(operations, |step| !step.existed).await
    }

    /// Removes up to [`Change::MAX_STEPS`] members from a set. Returns how many existed.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn remove(
        &self,
        members: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<usize, ClientError> {
        let operations = members.into_iter().map(|member| Operation::Remove(member.into()));
        self.change_and_count(operations, |step| step.existed).await
    }

    /// Returns whether a set contains the member.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn contains(&self, member: impl Into<Bytes>) -> Result<bool, ClientError> {
        let found = self.read(KeyPart::Members(Kind::Set, vec![member.into()])).await?;
        Ok(!found.elements.is_empty())
    }

    /// Returns all members of a set in byte order.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn members(&self) -> Result<Vec<Bytes>, ClientError> {
        let member = |it: KeyElement| match it.element {
            Element::Member(member) => Some(member),
            _ => None,
        };
        Ok(self.elements().await?.into_iter().filter_map(member).collect())
    }

    /// Sets the scores of sorted set members. Returns how many members were new.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn score(
        &self,
        members: impl IntoIterator<Item = (impl Into<Bytes>, f64)>,
    ) -> Result<usize, ClientError> {
        let score = |(member, score): (_, f64)| Operation::Score(Into::into(member), score);
        self.change_and_count(members.into_iter().map(score), |step| !step.existed).await
    }

    /// Returns the number of members, or of fields for a map.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn count(&self) -> Result<u64, ClientError> {
        Ok(self.read(KeyPart::Count).await?.count)
    }

    /// Returns all elements, fetching them page by page. Map elements include their field name.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn elements(&self) -> Result<Vec<KeyElement>, ClientError> {
        let (mut after, mut all) = (None, Vec::new());
        loop {
            let page = self.read(KeyPart::Page { after, limit: PAGE_ELEMENTS }).await?;
            all.extend(page.elements);
            match page.next {
                None => return Ok(all),
                next => after = next,
            }
        }
    }

    /// Deletes the key or field and returns whether it existed. Concurrent additions from other
    /// datacenters survive.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn delete(&self) -> Result<bool, ClientError> {
        Ok(self.change_and_count([Operation::Clear], |step| step.existed).await? > 0)
    }

    /// Sets the expiry of the whole key, or removes it with `None`. Returns whether the key exists.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn expire(&self, at: Option<Millis>) -> Result<bool, ClientError> {
        Ok(self.change_and_count([Operation::Expire(at)], |step| step.existed).await? > 0)
    }

    async fn change_and_count(
        &self,
        operations: impl IntoIterator<Item = Operation>,
        counts: impl Fn(&StepOutcome) -> bool,
    ) -> Result<usize, ClientError> {
        let change = self.change_of(operations);
        if change.steps.is_empty() {
            return Ok(0);
        }
        let ChangeOutcome { steps, .. } = self.client.change(change).await?;
        Ok(steps.iter().filter(|step| counts(step)).count())
    }

    fn change_of(&self, operations: impl IntoIterator<Item = Operation>) -> Change {
        let step = |operation| Step { field: self.field.clone(), ..Step::new(operation) };
        Change {
            table: self.table.clone(),
            key: self.key.clone(),
            kind: None,
            replaces: false,
            condition: None,
            steps: operations.into_iter().map(step).collect(),
            pop: None,
            shows: Shows::Nothing,
            consistency: self.consistency,
            write_id: None,
        }
    }

    async fn read(&self, part: KeyPart) -> Result<KeyOutcome, ClientError> {
        let (table, key, field) = (self.table.clone(), self.key.clone(), self.field.clone());
        self.client
            .read_key(ReadKey { table, key, field, part, consistency: self.consistency })
            .await
    }
}
