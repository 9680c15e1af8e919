//! Asking the service, and turning its outcomes into Redis's replies.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::Poll;
use std::time::Instant;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use meridian_service::{
    CallContext, ClusterView, CreateKeyspace, CreateTable, Delete, Effect, Expiry, Get, GetOutcome,
    KeyPart, Mistyped, Outcome, Put, ReadValue, Request, RequestError, Scan, ScanOutcome, Touch,
};
use meridian_types::{ConflictPolicy, ConsistencyLevel, Millis, TableName, TableOptions};
use xxhash_rust::xxh3::xxh3_64;

use super::action::{ExpiryShape, Filter, Shape, TouchRule, Work};
use super::asking::{Asking, KeptSession};
use super::channels::Channels;
use super::clients::Clients;
use super::error::CommandError;
use super::glob;
use super::info::Tally;
use super::keys::{MAX_COLLECTION_BYTES, Place};
use super::reply::Reply;
use super::shards;
use super::slow::{SLOWER_THAN, Said, SlowLog};
use super::transaction::Together;
use crate::front::Front;
use crate::token::token;

/// Deletes of one `DEL` that run at the same time.
const DELETES_AT_ONCE: usize = 64;
/// Bits of a position on the ring that a cursor leaves out: some clients take it for a floating-point
/// number, which has 53.
const LEFT_OUT: u32 = 11;
/// How often a page of `SCAN` is made larger so that it ends between two positions.
const SCAN_ATTEMPTS: u32 = 6;

/// Which numbered databases are known to have a table.
#[derive(Debug, Default)]
pub(super) struct Databases {
    known: AtomicU32,
}

/// Carries out work for the connections of the RESP door.
pub(super) struct Executor {
    pub(super) front: Front,
    pub(super) databases: Databases,
    pub(super) clients: Clients,
    pub(super) channels: Arc<Channels>,
    pub(super) tally: Tally,
    pub(super) slow: SlowLog,
}

/// What a client asked for.
pub(super) struct Asked {
    pub(super) context: CallContext,
    /// The number of the database that it is about.
    pub(super) database: Option<u8>,
    pub(super) session: Option<Arc<KeptSession>>,
    pub(super) work: Work,
    /// The client's number, and its words.
    pub(super) said: (u64, Said),
}

/// The position on the ring that a client's cursor stands for; `None` for the beginning.
pub(super) fn position_of(cursor: u64) -> Option<Bytes> {
    let position = cursor.saturating_mul(1 << LEFT_OUT);
    (cursor != 0).then(|| Bytes::copy_from_slice(&position.to_be_bytes()))
}

type Replied = Result<Reply, CommandError>;

/// One read key: its value, if it has one.
fn single(got: GetOutcome) -> Result<Option<ReadValue>, CommandError> {
    let mut values = got.values;
    match values.len() {
        0 | 1 => Ok(values.pop()),
        count => Err(RequestError::Siblings { count }.into()),
    }
}

impl Executor {
    /// Carries out one command's work.
    pub(super) async fn run(&self, asked: Asked) -> Reply {
        let Asked { context, database, session, work, said: (client, said) } = asked;
        let by = &Asking { front: &self.front, context, session: session.as_deref() };
        if let Some(number) = self.missing(database)
            && let Err(error) = Box::pin(self.create(by, number)).await
        {
            return error.into();
        }
        let mut work = pin!(self.carry_out(by, database, work));
        // What need not wait is not slow, and pays for no clock.
        if let Poll::Ready(replied) = futures::poll!(work.as_mut()) {
            return self.reply(database, replied);
        }
        let began = Instant::now();
        let reply = self.reply(database, work.await);
        let took = began.elapsed();
        if took >= SLOWER_THAN {
            self.slow.note(&said, took, self.clients.who(client));
        }
        reply
    }

    /// Where somebody has dropped the table of a database the next command creates it anew.
    fn reply(&self, database: Option<u8>, replied: Replied) -> Reply {
        if let Some(number) = database
            && matches!(&replied, Err(CommandError::Request(RequestError::UnknownTable(_))))
        {
            self.databases.known.fetch_and(!(1 << number), Ordering::Relaxed);
        }
        replied.unwrap_or_else(Reply::from)
    }

    async fn carry_out(&self, by: &Asking<'_>, database: Option<u8>, work: Work) -> Replied {
        match work {
            Work::Ask(request, shape) => shape.reply(by.call(request).await?),
            Work::ShowSession => {
                Ok(by.session.map_or(Reply::Null, |session| Reply::Text(session.text())))
            }
            Work::Wait(written) => Box::pin(by.replicas_with(written)).await,
            Work::Publish(said) => {
                self.front.publish(&said);
                Ok(Reply::count(self.channels.tell(&said)))
            }
            Work::Shards(table, shown) => Ok(shown.reply(&self.front.shards(&table))),
            Work::Key(work) => Box::pin(work.run(by)).await,
            Work::Together(together) => Box::pin(self.run_together(by, database, together)).await,
            Work::Watch(watched) => Box::pin(by.watch(&watched)).await,
            Work::RandomKey(scan) => Box::pin(self.random_key(by, scan)).await,
            Work::Swap(put) => Box::pin(self.swap(by, put)).await,
            Work::Delete { table, keys, consistency } => {
                Box::pin(self.delete(by, table, keys, consistency)).await
            }
            Work::TouchIf(touch, rule) => Box::pin(self.touch_if(by, touch, rule)).await,
            Work::Scan(scan, filter) => Box::pin(self.scan(by, scan, filter)).await,
            Work::Keys(scan, pattern) => Box::pin(self.keys(by, scan, &pattern)).await,
            Work::Info(info) => Ok(Box::pin(self.info(by, &info)).await),
        }
    }

    /// A command by itself, also as part of a transaction.
    pub(super) fn alone<'a>(
        &'a self,
        by: &'a Asking<'a>,
        database: Option<u8>,
        work: Work,
    ) -> BoxFuture<'a, Replied> {
        Box::pin(self.carry_out(by, database, work))
    }

    async fn run_together(
        &self,
        by: &Asking<'_>,
        database: Option<u8>,
        together: Together,
    ) -> Replied {
        match together {
            Together::Alone(work) => {
                let reply = self.alone(by, database, *work).await;
                Ok(Reply::Array(vec![reply.unwrap_or_else(Reply::from)]))
            }
            Together::Change(change, parts) => by.change_together(change, parts).await,
            Together::Batch(batch, answers, works) => {
                self.write_together(by, database, (batch, answers, works)).await
            }
            Together::Guarded(watched, item) => by.write_guarded(&watched, item).await,
            Together::Pipelined(works) => Ok(self.pipelined(by, database, works).await),
            Together::Telling(together, told) => {
                let reply = Box::pin(self.run_together(by, database, *together)).await?;
                let Reply::Array(mut answers) = reply else { return Ok(reply) };
                told.into_iter().for_each(|(at, reply)| answers.insert(at, reply));
                Ok(Reply::Array(answers))
            }
        }
    }

    /// The first key behind some position on the ring: more likely one with much room before it.
    async fn random_key(&self, by: &Asking<'_>, mut scan: Scan) -> Replied {
        let position = xxh3_64(by.context.id.to_string().as_bytes());
        for from in [Some(Bytes::copy_from_slice(&position.to_be_bytes())), None] {
            scan.cursor = from;
            loop {
                let Outcome::Page(page) = by.call(Request::Scan(scan.clone())).await? else {
                    return Err(CommandError::OtherOutcome);
                };
                match page.rows.into_iter().next() {
                    Some(row) => return Ok(Reply::Bulk(row.key)),
                    None if page.next.is_none() => break,
                    None => scan.cursor = page.next,
                }
            }
        }
        Ok(Reply::Null)
    }

    /// The number of the database, where it may have no table yet.
    fn missing(&self, database: Option<u8>) -> Option<u8> {
        let number = database?;
        let known = self.databases.known.load(Ordering::Relaxed) & 1 << number != 0;
        (!known && self.front.options.resp_create_databases).then_some(number)
    }

    async fn create(&self, by: &Asking<'_>, number: u8) -> Result<(), CommandError> {
        let table = super::session::database(&self.front.options, number)
            .map_err(|why| CommandError::Refused(why.to_string()))?;
        let described = by.call(Request::DescribeTable(table.clone())).await;
        match described {
            Ok(_) => {}
            Err(RequestError::UnknownTable(_)) => {
                let keyspace = CreateKeyspace {
                    name: table.keyspace().to_owned(),
                    replication: std::collections::BTreeMap::new(),
                    if_not_exists: true,
                };
                by.call(Request::CreateKeyspace(keyspace)).await?;
                let options =
                    TableOptions { policy: ConflictPolicy::Typed, ..TableOptions::default() };
                let create = CreateTable { name: table, options, if_not_exists: true };
                by.call(Request::CreateTable(create)).await?;
            }
            Err(error) => return Err(error.into()),
        }
        self.databases.known.fetch_or(1 << number, Ordering::Relaxed);
        Ok(())
    }

    async fn read(&self, by: &Asking<'_>, get: Get) -> Result<Option<ReadValue>, CommandError> {
        match by.call(Request::Get(get)).await? {
            Outcome::Got(got) => single(got),
            _ => Err(CommandError::OtherOutcome),
        }
    }

    async fn swap(&self, by: &Asking<'_>, put: Put) -> Replied {
        let get = Get {
            table: put.table.clone(),
            key: put.item.key.clone(),
            consistency: put.consistency,
            with_context: false,
        };
        let old = self.read(by, get).await?;
        match by.call(Request::Put(put)).await? {
            Outcome::Put(_) => Ok(value(old)),
            _ => Err(CommandError::OtherOutcome),
        }
    }

    async fn delete(
        &self,
        by: &Asking<'_>,
        table: TableName,
        mut keys: Vec<Bytes>,
        consistency: ConsistencyLevel,
    ) -> Replied {
        let request = |key| {
            Request::Delete(Delete {
                table: table.clone(),
                key,
                context: None,
                write_id: None,
                consistency,
                report_existed: true,
            })
        };
        let existed = |outcome| match outcome {
            Outcome::Put(put) => Ok(usize::from(put.existed == Some(true))),
            _ => Err(CommandError::OtherOutcome),
        };
        if keys.len() == 1
            && let Some(key) = keys.pop()
        {
            return existed(by.call(request(key)).await?).map(Reply::count);
        }
        self.check_keys(&keys)?;
        // A key that is given twice is deleted once, so two deletes of it never race.
        keys.sort_unstable();
        keys.dedup();
        let of = keys.len();
        let calls = keys.into_iter().map(|key| by.call(request(key)));
        let all = futures::stream::iter(calls).buffer_unordered(DELETES_AT_ONCE);
        let results: Vec<_> = all.collect().await;
        let mut counts = Vec::with_capacity(of);
        for outcome in whole(results, true)? {
            counts.push(existed(outcome)?);
        }
        Ok(Reply::count(counts.into_iter().sum()))
    }

    /// Refuses all keys of a command if one is not allowed, before the first is written.
    fn check_keys(&self, keys: &[Bytes]) -> Result<(), RequestError> {
        let limits = &self.front.limits().data;
        if keys.len() > limits.batch_keys {
            let why =
                format!("{} in one request; 1 to {} are allowed", keys.len(), limits.batch_keys);
            return Err(RequestError::InvalidArgument { what: "keys", why });
        }
        Ok(keys.iter().try_for_each(|key| limits.check_key(key))?)
    }

    async fn touch_if(&self, by: &Asking<'_>, touch: Touch, rule: TouchRule) -> Replied {
        let place = Place { table: touch.table.clone(), field: None, level: touch.consistency };
        let key = by.read_key(place.read(touch.key.clone(), KeyPart::Kind)).await?;
        if key.kind.is_none() {
            return Ok(Reply::Integer(0));
        }
        let Expiry::At(wanted) = touch.expiry else { return Err(CommandError::Syntax) };
        let allowed = match (rule, key.expires) {
            (TouchRule::None, old) => old.is_none(),
            (TouchRule::Some, old) => old.is_some(),
            (TouchRule::Later, old) => old.is_some_and(|old| wanted > old),
            (TouchRule::Sooner, old) => old.is_none_or(|old| wanted < old),
            (TouchRule::SomeAndSooner, old) => old.is_some_and(|old| wanted < old),
        };
        if !allowed {
            return Ok(Reply::Integer(0));
        }
        if wanted <= self.front.now() {
            let (table, keys) = (touch.table, vec![touch.key]);
            return self.delete(by, table, keys, touch.consistency).await;
        }
        Shape::Existed.reply(by.call(Request::Touch(touch)).await?)
    }

    /// A page whose end is one position on the ring, as far as a cursor says it. Where several keys lie
    /// on one position, the page is made larger until it ends behind all of them.
    async fn scan(&self, by: &Asking<'_>, mut scan: Scan, filter: Filter) -> Replied {
        let largest = self.front.limits().data.page_rows;
        let before = scan.cursor.as_deref().and_then(|cursor| cursor.try_into().ok());
        let before = before.map_or(0, |cursor| u64::from_be_bytes(cursor) >> LEFT_OUT);
        for _ in 0..SCAN_ATTEMPTS {
            let request = Request::Scan(scan.clone());
            let Outcome::Page(page) = by.call(request).await? else {
                return Err(CommandError::OtherOutcome);
            };
            let next = match &page.next {
                None => Some(0),
                Some(next) => <[u8; 8]>::try_from(next.as_ref()).ok().map(u64::from_be_bytes),
            };
            match (next.map(|next| next >> LEFT_OUT), &page.next) {
                (Some(next), None) => return by.keys_of(next, page, &filter, &scan).await,
                // 0 would mean the end to the client, and the number that it gave no progress.
                (Some(next), Some(_)) if next > before => {
                    return by.keys_of(next, page, &filter, &scan).await;
                }
                _ => {}
            }
            if scan.limit >= largest {
                break;
            }
            scan.limit = scan.limit.saturating_mul(4).min(largest);
        }
        Err(CommandError::Refused(
            "too many keys share one token for a numeric cursor; scan with REST or gRPC".to_owned(),
        ))
    }

    /// A scan from page to page, as far as one answer goes.
    async fn keys(&self, by: &Asking<'_>, mut scan: Scan, pattern: &[u8]) -> Replied {
        let (mut keys, mut bytes) = (Vec::new(), 0);
        loop {
            let Outcome::Page(page) = by.call(Request::Scan(scan.clone())).await? else {
                return Err(CommandError::OtherOutcome);
            };
            let found = page.rows.into_iter().map(|row| row.key);
            for key in found.filter(|key| glob::matches(pattern, key)) {
                bytes += key.len();
                keys.push(Reply::Bulk(key));
            }
            if page.next.is_none() {
                return Ok(Reply::Array(keys));
            }
            if bytes > MAX_COLLECTION_BYTES {
                return Err(RequestError::AnswerFull { limit: MAX_COLLECTION_BYTES }.into());
            }
            scan.cursor = page.next;
        }
    }
}

impl Asking<'_> {
    /// The keys of a page that the filter lets through.
    async fn keys_of(&self, next: u64, page: ScanOutcome, filter: &Filter, scan: &Scan) -> Replied {
        let fits =
            |key: &Bytes| filter.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, key));
        let keys = page.rows.into_iter().map(|row| row.key).filter(fits);
        let place = Place { table: scan.table.clone(), field: None, level: scan.consistency };
        let keys = match &filter.kind {
            None => keys.collect(),
            Some(kind) => self.of_type(&place, keys.collect(), kind).await?,
        };
        let keys = keys.into_iter().map(Reply::Bulk).collect();
        Ok(Reply::Array(vec![Reply::Text(next.to_string()), Reply::Array(keys)]))
    }
}

/// All outcomes, or an error that says how many failed. Writes of which some succeeded have an
/// unknown effect as a whole.
fn whole<T>(results: Vec<Result<T, RequestError>>, write: bool) -> Result<Vec<T>, CommandError> {
    let of = results.len();
    let mut errors = Vec::new();
    let mut good = Vec::with_capacity(of);
    for result in results {
        match result {
            Ok(outcome) => good.push(outcome),
            Err(error) => errors.push(error),
        }
    }
    let failed = errors.len();
    let unknown = errors.iter().any(|error| error.effect() == Effect::Unknown);
    let effect = if unknown || write && failed < of { Effect::Unknown } else { Effect::NotApplied };
    match errors.into_iter().next() {
        None => Ok(good),
        Some(error) => Err(CommandError::Partly { error, effect, failed, of }),
    }
}

/// As Redis shows it of a cluster whose every node takes every key.
fn cluster_info(view: &ClusterView) -> String {
    let alive = view.nodes.iter().filter(|node| node.alive).count();
    let state = if alive == view.nodes.len() { "ok" } else { "fail" };
    format!(
        "cluster_enabled:0\r\ncluster_state:{state}\r\ncluster_slots_assigned:16384\r\n\
         cluster_known_nodes:{}\r\ncluster_size:{alive}\r\n",
        view.nodes.len()
    )
}

fn value(value: Option<ReadValue>) -> Reply {
    value.map_or(Reply::Null, |value| Reply::Bulk(value.value))
}

fn context_text(context: Option<Bytes>) -> Reply {
    context.map_or(Reply::Null, |context| Reply::Text(token(&context)))
}

fn flag(set: bool) -> Reply {
    Reply::Integer(set.into())
}

impl Shape {
    /// The reply to an outcome.
    fn reply(self, outcome: Outcome) -> Replied {
        match (self, outcome) {
            (Self::Done, Outcome::Put(_) | Outcome::Created { .. }) => Ok(Reply::OK),
            (Self::Siblings, Outcome::Got(got)) => {
                let values = got.values.into_iter().map(|read| Reply::Bulk(read.value)).collect();
                Ok(Reply::Array(vec![Reply::Array(values), context_text(got.context)]))
            }
            (Self::Context, Outcome::Put(put)) => {
                Ok(if put.applied { context_text(put.context) } else { Reply::Null })
            }
            (Self::DoneIf, Outcome::Put(put)) => {
                Ok(if put.applied { Reply::OK } else { Reply::Null })
            }
            (Self::Applied, Outcome::Put(put)) => Ok(flag(put.applied)),
            (Self::Existed, Outcome::Touched(touched)) => Ok(flag(touched.existed)),
            (Self::Changed, Outcome::Touched(touched)) => Ok(flag(touched.changed)),
            (Self::Rows, Outcome::Table(view)) => {
                Ok(Reply::Integer(i64::try_from(view.estimated_rows).unwrap_or(i64::MAX)))
            }
            (Self::Nodes, Outcome::Cluster(view)) => Ok(Reply::Verbatim(cluster_info(&view))),
            (Self::NodeId, Outcome::Cluster(view)) => Ok(Reply::Text(shards::id(view.answered_by))),
            (Self::AllDone, Outcome::Batch(batch)) => whole(batch.results, true).map(|_| Reply::OK),
            (Self::Values, Outcome::MultiGot(results)) => {
                let other_kind = RequestError::from(Mistyped::OtherKind);
                let results = results.into_iter().map(|got| match got {
                    // As in Redis: what is no string has no value here.
                    Err(error) if error == other_kind => Ok(GetOutcome::default()),
                    got => got,
                });
                let values =
                    whole(results.collect(), false)?.into_iter().map(|got| single(got).map(value));
                Ok(Reply::Array(values.collect::<Result<_, _>>()?))
            }
            (shape, Outcome::Got(got)) => shape.of_one(single(got)?),
            _ => Err(CommandError::OtherOutcome),
        }
    }

    fn of_one(self, got: Option<ReadValue>) -> Replied {
        match self {
            Self::Value => Ok(value(got)),
            Self::Length => Ok(Reply::count(got.map_or(0, |value| value.value.len()))),
            _ => Err(CommandError::OtherOutcome),
        }
    }
}

impl ExpiryShape {
    pub(super) fn show(self, at: Millis, now: Millis) -> i64 {
        let left = at.since(now);
        let shown = match self {
            // Redis rounds to the nearest second.
            Self::Seconds => left.saturating_add(500) / 1_000,
            Self::Millis => left,
            Self::AtSeconds => at.0.saturating_add(500) / 1_000,
            Self::AtMillis => at.0,
        };
        i64::try_from(shown).unwrap_or(i64::MAX)
    }
}
