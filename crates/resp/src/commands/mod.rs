//! The commands, one file per family.
//!
//! A command is one function that `table` names. It parses its arguments and returns an
//! [`Action`], usually a [`Plan`] that holds the rest of its code. That code runs against a [`Db`],
//! and so is the same alone, in `MULTI` and in a script.

pub(crate) mod across;
pub(crate) mod bitmap;
pub(crate) mod bits;
pub(crate) mod bounded;
pub(crate) mod clients;
pub(crate) mod cluster;
pub(crate) mod collection_cursor;
pub(crate) mod collection_scan;
pub(crate) mod connection;
pub(crate) mod copy;
pub(crate) mod datacenter;
pub(crate) mod db;
pub(crate) mod elements;
pub(crate) mod expire;
pub(crate) mod extensions;
mod foresight;
pub(crate) mod hashes;
pub(crate) mod hyperloglog;
pub(crate) mod info;
pub(crate) mod interpreter;
pub(crate) mod introspection;
pub(crate) mod keys;
pub(crate) mod lists;
pub(crate) mod notifications;
pub(crate) mod plan;
pub(crate) mod pops;
pub(crate) mod prelude;
pub(crate) mod pubsub;
pub(crate) mod scan;
pub(crate) mod scripts;
pub(crate) mod server;
pub(crate) mod session;
pub(crate) mod sets;
pub(crate) mod shared;
pub(crate) mod sort;
pub(crate) mod sorted_algebra;
pub(crate) mod sorted_range;
mod sorted_reads;
pub(crate) mod sorted_sets;
pub(crate) mod spec;
pub(crate) mod streams;
pub(crate) mod strings;
pub(crate) mod table;
pub(crate) mod transactions;
pub(crate) mod wait;

use std::sync::Arc;

use meridian_types::{Limits, Millis};

use self::connection::Login;
use self::db::request::Target;
use self::db::slot::SlotCalls;
use self::db::{Backend, Db};
use self::plan::Plan;
use self::session::Session;
use self::shared::Shared;
use self::shared::subscriber::Subscription;
use crate::codec::error::Result;
use crate::codec::reply::Reply;

/// The context in which a command is parsed.
pub(crate) struct Ctx<'a> {
    pub(crate) session: &'a mut Session,
    pub(crate) shared: &'a Arc<Shared>,
    /// Reads the service's clock, which most commands do not need.
    pub(crate) now: &'a dyn Fn() -> Millis,
}

impl Ctx<'_> {
    fn target(&self) -> Target<'_> {
        Target { table: &self.session.table, level: self.session.level }
    }

    fn limits(&self) -> &Limits {
        &self.shared.options.limits.data
    }

    /// The session's table inside a transaction.
    fn db<'a>(&'a self, calls: &'a SlotCalls) -> Db<'a> {
        let Session { ref table, level, protocol, .. } = *self.session;
        let backend = Backend::Slot(calls);
        Db { shared: self.shared, backend, table, level, protocol, field: None, is_pinned: false }
    }
}

/// A parsed command.
pub(crate) enum Action {
    Reply(Reply),
    Run(Plan),
    /// Changes the subscriptions, after all earlier replies.
    Subscribe(Subscription),
    /// Checks credentials. Later commands wait for that.
    Login(Box<Login>),
    /// Replies, then closes the connection.
    Quit,
}

pub(crate) type Parsed = Result<Action>;

impl From<Reply> for Parsed {
    fn from(reply: Reply) -> Self {
        Ok(Action::Reply(reply))
    }
}

impl From<Plan> for Parsed {
    fn from(plan: Plan) -> Self {
        Ok(Action::Run(plan))
    }
}
