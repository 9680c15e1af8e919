//! The state of one connection.

use std::sync::Arc;

use bytes::BytesMut;
use meridian_front::access::{Principal, permissions};
use meridian_front::{DoorsOptions, PipelineOrder};
use meridian_service::pool::Holder;
use meridian_types::{ConsistencyLevel, TableName};

use super::db::caller::CausalSession;
use super::extensions::FaultMode;
use super::shared::Shared;
use super::shared::clients::Clients;
use super::shared::subscriber::{Subscriber, Subscription};
use super::transactions::{Block, Watches};
use super::wait::WriteLevels;
use crate::codec::error::Result;
use crate::codec::reply::Protocol;

/// The setting of `CLIENT REPLY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyMode {
    On,
    Off,
    SkipNext,
}

/// A command copies what it needs from here when it starts, so later changes do not affect it.
pub(crate) struct Session {
    pub(crate) id: u64,
    /// Whether the client is connected to the Redis Cluster port.
    pub(crate) in_cluster: bool,
    pub(crate) name: String,
    pub(crate) table: TableName,
    /// The number of the table, if it was selected as a numbered database.
    pub(crate) database: Option<u8>,
    pub(crate) level: ConsistencyLevel,
    pub(crate) protocol: Protocol,
    /// The client, once it has logged in or if the node needs no login.
    pub(crate) principal: Option<Principal>,
    pub(crate) reply_mode: ReplyMode,
    pub(crate) faults: FaultMode,
    /// Overrides the node's setting.
    pub(crate) order: Option<PipelineOrder>,
    pub(crate) causal: Option<Arc<CausalSession>>,
    pub(crate) watched: Watches,
    /// The commands since `MULTI`.
    pub(crate) block: Option<Block>,
    pub(crate) subscriber: Option<Subscriber>,
    pub(crate) written: WriteLevels,
}

impl Session {
    pub(crate) fn new(id: u64, in_cluster: bool, shared: &Shared) -> Result<Self> {
        let defaults = Self::of_table(shared.database(0)?, &shared.options);
        Ok(Self { id, in_cluster, database: Some(0), ..defaults })
    }

    /// Changes the subscriptions, and writes their confirmations.
    pub(crate) fn subscribe(
        &mut self,
        shared: &Shared,
        (subscription, protocol): (Subscription, Protocol),
        out: &mut BytesMut,
    ) -> Result<()> {
        let subscriber =
            self.subscriber.get_or_insert_with(|| Subscriber::new(self.id, &shared.channels));
        let holder = self.principal.as_ref().map_or(Holder::NODE, Principal::holder);
        let changed = subscriber.change(subscription, holder, protocol, out);
        self.subscriber.take_if(|subscriber| subscriber.is_empty());
        shared.clients.change(self.id, |client| client.is_subscribed = self.subscriber.is_some());
        changed
    }

    /// Writes the messages that the client may get, until the output has `limit` bytes.
    pub(crate) fn write_messages(&mut self, shared: &Shared, limit: usize, out: &mut BytesMut) {
        let Some((subscriber, principal)) = self.subscriber.as_mut().zip(self.principal.as_ref())
        else {
            return;
        };
        subscriber.restrict(|database| {
            !principal.is_restricted()
                || shared
                    .database(database)
                    .is_ok_and(|it| principal.allows(permissions::read(&it)))
        });
        subscriber.write(self.protocol, limit, out);
    }

    /// The defaults, with a table selected.
    pub(crate) fn of_table(table: TableName, options: &DoorsOptions) -> Self {
        Self {
            id: 0,
            in_cluster: false,
            name: String::new(),
            faults: FaultMode::Default,
            order: None,
            table,
            database: None,
            level: options.default_consistency,
            protocol: Protocol::Resp2,
            principal: None,
            reply_mode: ReplyMode::On,
            causal: None,
            block: None,
            subscriber: None,
            watched: Watches::default(),
            written: WriteLevels::default(),
        }
    }

    /// Whether the client could not tell a reply from a message.
    pub(crate) fn is_resp2_subscriber(&self) -> bool {
        self.subscriber.is_some() && self.protocol == Protocol::Resp2
    }

    /// Copies the settings to the registry of connections.
    pub(crate) fn register(&self, clients: &Clients) {
        clients.change(self.id, |client| {
            client.principal.clone_from(&self.principal);
            client.name.clone_from(&self.name);
            client.database = self.database.map_or(self.table.to_string(), |n| n.to_string());
            client.protocol = self.protocol.version();
        });
    }
}
