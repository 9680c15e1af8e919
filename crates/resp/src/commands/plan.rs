//! A command that is ready to run: its keys, its code, and the flags by which it is scheduled.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_auth::Level;
use meridian_base::boxed::pin_with;
use meridian_service::{
    Change, Get, KeyPart, Outcome, Publication, ReadKey, Request, RequestError, Shows, Touch,
};
use meridian_types::Limits;

use super::across::run_command;
use super::db::request::TypedRequest;
use super::db::{Db, Support};
use super::notifications::routing;
use super::pops::MultiPop;
use super::scripts::Script;
use super::streams::read::StreamRead;
use super::wait::Wait;
use crate::codec::args::RawCommand;
use crate::codec::budget::{MAX_REPLY_BYTES, ReplyBudget};
use crate::codec::error::{CommandError, Replied};

/// The properties of a [`Plan`] that pipelines, `MULTI` and scripts need to know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Flags(u16);

impl Flags {
    pub(crate) const NONE: Self = Self(0);
    /// It writes keys.
    pub(crate) const WRITE: Self = Self(1);
    /// Its requests must be one step, so it runs in a transaction. A read does only within a slot.
    pub(crate) const ATOMIC: Self = Self(1 << 1);
    /// It can share a transaction with its neighbours in a pipeline: a write with a short reply,
    /// whose cost is bounded by its arguments.
    pub(crate) const GROUPED: Self = Self(1 << 2);
    /// It sends exactly one request, which writes. Only such a command can be sequenced.
    pub(crate) const ONE_WRITE: Self = Self(1 << 3);
    /// A pipeline orders it like a write.
    pub(crate) const EXCLUSIVE: Self = Self(1 << 4);
    /// It waits for all earlier commands, and does not use the selected table.
    pub(crate) const BARRIER: Self = Self(1 << 5);
    /// One of its keys is in another table.
    pub(crate) const OTHER_TABLE: Self = Self(1 << 6);
    /// It deletes or tests each key and replies with a count, so `MULTI` can split it by key.
    pub(crate) const PER_KEY: Self = Self(1 << 7);
    /// `MERIDIAN.FIELD` can direct its reads to a hash field.
    pub(crate) const FIELD: Self = Self(1 << 8);
    /// In `MULTI`, it runs before the transaction.
    pub(crate) const BEFORE_BLOCK: Self = Self(1 << 9);
    /// In `MULTI`, it runs after the transaction.
    pub(crate) const AFTER_BLOCK: Self = Self(1 << 10);
    /// It sends messages.
    pub(crate) const PUBLISHES: Self = Self(1 << 11);
    /// It stands for several commands, whose replies do not share a size limit.
    pub(crate) const BUNDLE: Self = Self(1 << 12);
    /// It reads keys that its arguments do not name.
    pub(crate) const OTHER_KEYS: Self = Self(1 << 13);
    /// It reads streams, which needs a transaction also across slots.
    pub(crate) const READS_STREAMS: Self = Self(1 << 14);
    /// It reads keys and then writes.
    pub(crate) const UPDATE: Self = Self(Self::WRITE.0 | Self::ATOMIC.0);

    pub(crate) fn when(self, condition: bool) -> Self {
        if condition { self } else { Self::NONE }
    }
}

impl std::ops::BitOr for Flags {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// An async closure whose future is `Send`, which `AsyncFnOnce` alone cannot require.
pub(crate) trait SendSteps<D, K>: FnOnce(D, K) -> Self::Future {
    type Future: Future<Output = Replied> + Send;
}

impl<D, K, F: FnOnce(D, K) -> T, T: Future<Output = Replied> + Send> SendSteps<D, K> for F {
    type Future = T;
}

type BoxedSteps =
    Box<dyn for<'a> FnOnce(Db<'a>, Vec<Bytes>) -> BoxFuture<'a, Replied> + Send + Sync>;

pub(crate) type MakeReply = Box<dyn FnOnce(Result<Outcome, RequestError>) -> Replied + Send + Sync>;

pub(crate) enum Body {
    /// One request, and the function that makes the reply. The box allocates only if that captures.
    Request(Box<Request>, MakeReply),
    /// Keys, and the code that takes them.
    Steps(Vec<Bytes>, BoxedSteps),
    /// A pop that a connection repeats until it succeeds or times out. Elsewhere it runs once.
    Blocking(Box<MultiPop>, Option<Duration>),
    /// The same for a read of streams.
    BlockingRead(Box<StreamRead>, Option<Duration>),
    /// Only a connection waits for replicas. Elsewhere they are counted once.
    Wait(Box<Wait>, Option<Duration>),
    /// A script holds its messages back until it has committed.
    Publish(Publication),
    /// `MULTI` must find a script's text and slot before it plans its transactions.
    Script(Box<Script>),
}

pub(crate) struct Plan {
    pub(crate) flags: Flags,
    pub(crate) body: Body,
}

impl Plan {
    /// A command of one request.
    pub(crate) fn request<T: TypedRequest>(
        request: T,
        reply: impl FnOnce(T::Outcome) -> Replied + Send + Sync + 'static,
    ) -> Self {
        Self::request_or(request, CommandError::from, reply)
    }

    /// A command of one request, with its own texts for errors.
    pub(crate) fn request_or<T: TypedRequest>(
        request: T,
        error: impl FnOnce(RequestError) -> CommandError + Send + Sync + 'static,
        reply: impl FnOnce(T::Outcome) -> Replied + Send + Sync + 'static,
    ) -> Self {
        let request = request.into_request();
        let one_write = |is_short| Flags::WRITE | Flags::ONE_WRITE | Flags::GROUPED.when(is_short);
        let flags = match &request {
            Request::Put(put) => one_write(!put.with_context),
            Request::Change(change) => one_write(change.shows != Shows::Before),
            Request::Touch(_) | Request::Batch(_) => Flags::WRITE | Flags::GROUPED,
            _ => Flags::NONE,
        };
        Self {
            flags,
            body: Body::Request(
                Box::new(request),
                Box::new(|it| reply(T::outcome(it.map_err(error)?)?)),
            ),
        }
    }

    /// A command of any requests on these keys.
    pub(crate) fn on_keys<F>(keys: Vec<Bytes>, flags: Flags, steps: F) -> Self
    where
        F: AsyncFnOnce(Db<'_>, Vec<Bytes>) -> Replied + Send + Sync + 'static,
        F: for<'a> SendSteps<Db<'a>, Vec<Bytes>>,
    {
        Self { flags, body: Body::Steps(keys, Box::new(|db, keys| start(steps, db, keys))) }
    }

    pub(crate) fn on_key<F>(key: Bytes, flags: Flags, steps: F) -> Self
    where
        F: AsyncFnOnce(Db<'_>, Bytes) -> Replied + Send + Sync + 'static,
        F: for<'a> SendSteps<Db<'a>, Bytes>,
    {
        let steps: BoxedSteps = Box::new(|db, mut keys| start(steps, db, keys.swap_remove(0)));
        Self { flags, body: Body::Steps(vec![key], steps) }
    }

    pub(crate) fn keyless<F>(flags: Flags, steps: F) -> Self
    where
        F: AsyncFnOnce(Db<'_>, ()) -> Replied + Send + Sync + 'static,
        F: for<'a> SendSteps<Db<'a>, ()>,
    {
        Self { flags, body: Body::Steps(Vec::new(), Box::new(|db, _| start(steps, db, ()))) }
    }

    /// Whether the plan has any of these flags.
    pub(crate) fn has(&self, flags: Flags) -> bool {
        self.flags.0 & flags.0 != 0
    }

    pub(crate) fn writes(&self) -> bool {
        self.has(Flags::WRITE)
    }

    pub(crate) fn is_exclusive(&self) -> bool {
        self.has(Flags::WRITE | Flags::EXCLUSIVE)
    }

    pub(crate) fn is_blocking(&self) -> bool {
        matches!(self.body, Body::Blocking(..) | Body::BlockingRead(..) | Body::Wait(..))
    }

    pub(crate) fn as_request(&self) -> Option<&Request> {
        if let Body::Request(request, _) = &self.body { Some(request) } else { None }
    }

    pub(crate) fn each_key(&self, mut visit: impl FnMut(&Bytes)) {
        match &self.body {
            Body::Request(request, _) => match &**request {
                Request::Get(Get { key, .. })
                | Request::Touch(Touch { key, .. })
                | Request::Change(Change { key, .. })
                | Request::ReadKey(ReadKey { key, .. }) => visit(key),
                Request::Put(put) => visit(&put.item.key),
                Request::MultiGet(get) => get.keys.iter().for_each(visit),
                Request::Batch(batch) => batch.items.iter().for_each(|item| visit(&item.key)),
                _ => {}
            },
            Body::Steps(keys, _) => keys.iter().for_each(visit),
            Body::Blocking(pop, _) => pop.keys().for_each(visit),
            Body::BlockingRead(read, _) => read.keys().for_each(visit),
            Body::Script(script) => script.call.slot_keys().for_each(visit),
            Body::Publish(_) | Body::Wait(..) => {}
        }
    }

    pub(crate) fn keys(&self) -> Vec<Bytes> {
        let mut keys = Vec::new();
        self.each_key(|key| keys.push(key.clone()));
        keys
    }

    /// The most bytes of stored data that the reply can hold.
    pub(crate) fn max_reply_bytes(&self, limits: &Limits) -> usize {
        match self.as_request() {
            Some(Request::Get(get)) if !get.with_context => limits.value_bytes,
            Some(Request::ReadKey(ReadKey { part: KeyPart::Count, .. })) => 0,
            _ if self.has(Flags::GROUPED | Flags::PER_KEY) => 0,
            _ => MAX_REPLY_BYTES,
        }
    }

    /// Runs the command by itself. If it needs a transaction, its words are parsed again in there.
    pub(crate) async fn run(self, db: Db<'_>, raw: &RawCommand) -> Replied {
        if self.writes() && routing::applies(db) && routing::is_write(raw) {
            return Box::pin(routing::run(db, self, raw)).await;
        }
        if self.has(Flags::ATOMIC)
            && !self.has(Flags::OTHER_TABLE)
            && db.support() == Support::Programs
        {
            let keys = self.keys();
            if self.has(Flags::WRITE | Flags::READS_STREAMS) || db.is_one_slot(&keys) {
                return run_command(db, &keys, raw, self.writes()).await;
            }
        }
        self.evaluate(db).await
    }

    /// Runs the command's code on this node.
    pub(crate) async fn evaluate(self, db: Db<'_>) -> Replied {
        // A write limits what it returns. Refusing the reply of a pop would lose its elements.
        let is_limited = match &self.body {
            Body::Request(request, _) => matches!(**request, Request::ReadKey(_)),
            Body::Steps(keys, _) => {
                !keys.is_empty() && !self.is_exclusive() && !self.has(Flags::BUNDLE)
            }
            _ => false,
        };
        let reply = match self.body {
            Body::Request(request, reply) => reply(match *request {
                Request::MultiGet(get) => Ok(Box::pin(db.get_many(get)).await?),
                Request::Batch(batch) => Ok(Box::pin(db.put_many(batch)).await?),
                _ => db.call_boxed(request).await,
            }),
            Body::Steps(keys, steps) => steps(db, keys).await,
            Body::Blocking(pop, _) => Box::pin(pop.run(db)).await,
            Body::Wait(wait, _) => Ok(Box::pin(wait.begin(db)).await?.reply()),
            Body::BlockingRead(read, _) => Box::pin(read.run(db)).await,
            Body::Publish(publication) => {
                db.caller()?.authorize(db.shared.channel_permission(Level::Write))?;
                Box::pin(super::datacenter::publish(db, publication)).await
            }
            Body::Script(script) => Box::pin(script.run(db)).await,
        };
        if is_limited { ReplyBudget::default().admit(reply?) } else { reply }
    }
}

fn start<'a, K: 'a, F: SendSteps<Db<'a>, K> + 'a>(
    steps: F,
    db: Db<'a>,
    keys: K,
) -> BoxFuture<'a, Replied> {
    pin_with(|| steps(db, keys))
}
