//! Lists in typed tables.

use bytes::Bytes;
use meridian_client_wire::client::consistency;
use meridian_client_wire::{Message, v1};
use meridian_crdt::typed::list::Side;
use meridian_service::{ListCommand, ListOperation, ListOutcome};
use meridian_types::{ConsistencyLevel, TableName};

use crate::call::{Asking, DataCall, Envelope, Sendable, decode};
use crate::connection::Connection;
use crate::retry::Repeat;
use crate::routing::Destination;
use crate::{Client, ClientError};

/// A handle for a list in a typed table. A missing key is an empty list. Cloning is cheap.
///
/// An index counts from 0 at the left, or from -1 at the right.
///
/// ```no_run
/// # async fn example(client: meridian_client::Client) -> Result<(), meridian_client::ClientError> {
/// use meridian_client::Side;
///
/// let jobs = client.table("shop.stats")?.list("jobs");
/// jobs.push(Side::Right, ["resize", "notify"]).await?;
/// assert_eq!(jobs.pop(Side::Left, 1).await?, ["resize"]);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct List {
    client: Client,
    table: TableName,
    key: Bytes,
    consistency: ConsistencyLevel,
}

impl List {
    pub(crate) const fn new(
        client: Client,
        table: TableName,
        key: Bytes,
        consistency: ConsistencyLevel,
    ) -> Self {
        Self { client, table, key, consistency }
    }

    /// Adds each value in turn to one end, and returns the new length.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn push(
        &self,
        side: Side,
        values: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<u64, ClientError> {
        let values = values.into_iter().map(Into::into).collect();
        Ok(self.run(ListOperation::Push { side, values, only_existing: false }).await?.length)
    }

    /// Removes and returns up to `count` elements. Clients in different datacenters may get the same
    /// element.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn pop(&self, side: Side, count: u64) -> Result<Vec<Bytes>, ClientError> {
        Ok(self.run(ListOperation::Pop { side, count }).await?.values)
    }

    /// Moves one element to another list of the table, and returns it.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn move_to(
        &self,
        from: Side,
        destination: impl Into<Bytes>,
        to: Side,
    ) -> Result<Option<Bytes>, ClientError> {
        let operation = ListOperation::Move { from, destination: destination.into(), to };
        Ok(self.run(operation).await?.values.pop())
    }

    /// Returns the elements from `start` to `stop`, inclusive.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn range(&self, start: i64, stop: i64) -> Result<Vec<Bytes>, ClientError> {
        Ok(self.run(ListOperation::Range { start, stop }).await?.values)
    }

    /// Returns the number of elements.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn count(&self) -> Result<u64, ClientError> {
        Ok(self.run(ListOperation::Length).await?.length)
    }

    /// Runs any operation.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn run(&self, operation: ListOperation) -> Result<ListOutcome, ClientError> {
        let command = ListCommand::new(self.key.clone(), operation);
        self.client.list(&self.table, command, self.consistency).await
    }
}

/// A list command, and the tokens of its session if it has one.
pub(crate) struct ListCall<'a> {
    pub(crate) table: &'a TableName,
    pub(crate) command: &'a ListCommand,
    pub(crate) write_id: Option<Bytes>,
    pub(crate) level: ConsistencyLevel,
    pub(crate) tokens: Option<Vec<Bytes>>,
}

impl Sendable for ListCall<'_> {
    /// The outcome, and the session's next token.
    type Response = (ListOutcome, Option<Bytes>);

    fn writes(&self) -> bool {
        self.command.operation.writes()
    }

    fn repeat(&self) -> Repeat {
        match self.write_id {
            Some(_) => Repeat::by_write_id(self.level),
            None if self.writes() => Repeat::Never,
            None => Repeat::Anywhere,
        }
    }

    fn destination(&self) -> Destination<'_> {
        Destination::Key { keyspace: self.table.keyspace(), key: &self.command.key }
    }

    fn send<'a>(
        &'a self,
        envelope: &'a Envelope<'_>,
        to: &'a Connection,
    ) -> Asking<'a, Self::Response> {
        Box::pin(async move {
            let request = v1::ListRequest {
                table: self.table.to_string(),
                command: Some(self.command.clone().into()),
                consistency: consistency(self.level).into(),
                write_id: self.write_id.clone(),
            };
            let (request, session) = (request.encode_to_vec().into(), self.tokens.as_deref());
            let call = DataCall { path: "/meridian.v1.Lists/Run", request, session };
            let (response, token) = envelope.call(to, call).await?;
            Ok((ListOutcome::from(decode::<v1::ListResponse>(response)?), token))
        })
    }
}
