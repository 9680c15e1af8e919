//! Runs the work of a connection's commands.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::Poll;
use std::time::Instant;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_service::{
    CallContext, ChangeTable, CreateKeyspace, CreateTable, Request, RequestError, Scan,
    ScanOutcome, TableChange,
};
use meridian_types::{ConflictPolicy, TableName, TableOptions};

use super::action::{Filter, Work};
use super::asking::{Asking, Caller, KeptSession};
use super::blocking::Blocked;
use super::channels::Channels;
use super::clients::Clients;
use super::error::CommandError;
use super::glob;
use super::info::Tally;
use super::interpreter::RedisInterpreter;
use super::key_scan::{KeyScan, Scope};
use super::keys::Place;
use super::merge_faults::{Carrier, FaultMode};
use super::reply::{Protocol, Reply};
use super::reply_budget::ReplyBudget;
use super::script::ScriptCache;
use super::slow::{SLOWER_THAN, Said, SlowLog};
use crate::PipelineOrder;
use crate::access::Principal;
use crate::front::Front;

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
    pub(super) order: PipelineOrder,
    pub(super) databases: Databases,
    pub(super) clients: Clients,
    pub(super) channels: Arc<Channels>,
    pub(super) interpreter: Arc<RedisInterpreter>,
    pub(super) scripts: ScriptCache,
    pub(super) tally: Tally,
    pub(super) slow: SlowLog,
}

/// What a client asked for.
pub(super) struct Asked {
    pub(super) principal: Principal,
    pub(super) context: CallContext,
    /// The number of the database that it is about.
    pub(super) database: Option<u8>,
    pub(super) session: Option<Arc<KeptSession>>,
    /// Whether the connection watches keys.
    pub(super) is_watching: bool,
    pub(super) place: Place,
    pub(super) protocol: Protocol,
    pub(super) work: Work,
    pub(super) faults: FaultMode,
    /// The client's number, and its words.
    pub(super) said: (u64, Said),
}

/// What a command runs with, besides its work.
#[derive(Clone, Copy)]
pub(super) struct Setting<'a> {
    pub(super) by: &'a Asking<'a>,
    /// The connection's table and level.
    pub(super) place: &'a Place,
    pub(super) protocol: Protocol,
}

/// The position on the ring that a client's cursor stands for; `None` for the beginning.
pub(super) fn position_of(cursor: u64) -> Option<Bytes> {
    let position = cursor.saturating_mul(1 << LEFT_OUT);
    (cursor != 0).then(|| Bytes::copy_from_slice(&position.to_be_bytes()))
}

type Replied = Result<Reply, CommandError>;

impl Executor {
    /// Carries out one command's work.
    pub(super) async fn run(&self, asked: Asked) -> Reply {
        // Only tables with siblings have merge functions.
        if self.front.policy_of(&asked.place.table) != Some(ConflictPolicy::Siblings) {
            return self.run_work(asked).await;
        }
        let (carrier, mut reply) =
            (Carrier::of(asked.faults, asked.protocol, &asked.work), Reply::Null);
        let running = Box::pin(async { reply = self.run_work(asked).await });
        let report = self.front.report_merges(running).await;
        match report {
            Some(failure) => carrier.add(failure, reply),
            None => reply,
        }
    }

    async fn run_work(&self, asked: Asked) -> Reply {
        let Asked {
            principal,
            context,
            database,
            session,
            is_watching,
            place,
            protocol,
            work,
            said,
            faults: _,
        } = asked;
        let (front, session, (client, said)) = (&self.front, session.as_deref(), said);
        let by = &Asking::Service(Caller {
            front,
            principal: &principal,
            context,
            session,
            is_pinned: is_watching,
        });
        let setting = Setting { by, place: &place, protocol };
        let commands = match &work {
            Work::Series(commands, ..) => commands.len(),
            _ => 1,
        };
        let blocks = work.blocking().is_some();
        let mut work = pin!(async {
            if let Some(number) = self.missing(database) {
                Box::pin(self.create(by, number)).await?;
            }
            if let Some(pop) = work.blocking() {
                return Box::pin(Blocked::run(setting, (&self.clients, client), pop)).await;
            }
            self.carry_out(setting, work, &said).await
        });
        // What need not wait is not slow, and pays for no clock.
        if let Poll::Ready(replied) = futures::poll!(work.as_mut()) {
            return self.reply(database, commands, replied);
        }
        let began = Instant::now();
        let reply = self.reply(database, commands, work.await);
        let took = began.elapsed();
        if took >= SLOWER_THAN && !blocks {
            self.slow.note(&said, took, self.clients.who(client));
        }
        reply
    }

    /// Where somebody has dropped the table of a database the next command creates it anew.
    fn reply(&self, database: Option<u8>, commands: usize, replied: Replied) -> Reply {
        if let Some(number) = database
            && matches!(&replied, Err(CommandError::Request(RequestError::UnknownTable(_))))
        {
            self.databases.known.fetch_and(!(1 << number), Ordering::Relaxed);
        }
        match replied {
            Err(error) if commands > 1 => Reply::Each(vec![error.into(); commands]),
            replied => replied.unwrap_or_else(Reply::from),
        }
    }

    async fn carry_out(&self, setting: Setting<'_>, work: Work, said: &Said) -> Replied {
        let Setting { by, place, protocol } = setting;
        if let Some(keys) = by.keys_for_transaction(place, &work) {
            let command = (std::slice::from_ref(said), vec![work]);
            let mut replies = Box::pin(by.run_commands((place, protocol), keys, command)).await?;
            return replies.pop().ok_or(CommandError::OtherOutcome);
        }
        match work {
            Work::Series(commands, keys, works) => {
                let run = by.run_commands((place, protocol), keys, (&commands, works));
                Box::pin(run).await.map(Reply::Each)
            }
            Work::ShowSession => {
                Ok(by.session().map_or(Reply::Null, |session| Reply::Text(session.text())))
            }
            Work::Wait(written) => Box::pin(by.replicas_with(written)).await,
            Work::Publish(said) => Ok(Reply::count(self.publish(&said))),
            Work::Script(script) => Box::pin(script.run(self, setting)).await,
            Work::Shards(table, shown) => Ok(shown.reply(&self.front.shards(&table))),
            Work::Exec(exec) => Box::pin(exec.run(self, setting)).await,
            Work::Watch(watched) => Box::pin(by.watch(&watched)).await,
            Work::RandomKey(scan) => Box::pin(self.random_key(by, scan)).await,
            Work::Scan(scan, filter) => Box::pin(self.scan(by, scan, filter)).await,
            Work::CountKeys(scan) => Box::pin(by.count_keys(scan)).await.map(Reply::Integer),
            Work::FlushAll(tables) => Box::pin(by.truncate(tables)).await,
            Work::Keys(scan, pattern) => Box::pin(self.keys(by, scan, &pattern)).await,
            Work::Info(info) => Ok(Box::pin(self.info(by, &info)).await),
            work => by.perform(work).await,
        }
    }

    /// Sends a message, and returns the number of its receivers on this node.
    pub(super) fn publish(&self, said: &meridian_service::Publication) -> usize {
        self.front.publish(said);
        self.channels.tell(said)
    }

    /// Runs one command of a `MULTI` block by itself.
    pub(super) fn alone<'a>(
        &'a self,
        setting: Setting<'a>,
        work: Work,
        said: Said,
    ) -> BoxFuture<'a, Reply> {
        Box::pin(
            async move { self.carry_out(setting, work, &said).await.unwrap_or_else(Reply::from) },
        )
    }

    /// The first key behind some position on the ring: more likely one with much room before it.
    async fn random_key(&self, by: &Asking<'_>, scan: KeyScan) -> Replied {
        let (position, scope, mut scan) = (by.seed(), Scope::of(by, &scan), scan.request);
        for from in [Some(Bytes::copy_from_slice(&position.to_be_bytes())), None] {
            scan.cursor = from;
            loop {
                let page = scope.page(by, &scan).await?;
                match page.rows.into_iter().next() {
                    Some(row) => return Ok(Reply::Bulk(row.key)),
                    None if page.next.is_none() => break,
                    None => scan.cursor = page.next,
                }
                // The keys so far belong to other nodes.
                scan.limit = (scan.limit * 2).min(self.front.limits().data.page_rows);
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

    /// A page whose end is one position on the ring, as far as a cursor says it. Where several keys lie
    /// on one position, the page is made larger until it ends behind all of them.
    async fn scan(&self, by: &Asking<'_>, scan: KeyScan, filter: Filter) -> Replied {
        let (scope, mut scan) = (Scope::of(by, &scan), scan.request);
        let largest = self.front.limits().data.page_rows;
        let before = scan.cursor.as_deref().and_then(|cursor| cursor.try_into().ok());
        let before = before.map_or(0, |cursor| u64::from_be_bytes(cursor) >> LEFT_OUT);
        for _ in 0..SCAN_ATTEMPTS {
            let page = scope.page(by, &scan).await?;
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
    async fn keys(&self, by: &Asking<'_>, scan: KeyScan, pattern: &[u8]) -> Replied {
        let (scope, mut scan) = (Scope::of(by, &scan), scan.request);
        let (mut keys, mut budget) = (Vec::new(), ReplyBudget::default());
        loop {
            let page = scope.page(by, &scan).await?;
            let found = page.rows.into_iter().map(|row| row.key);
            for key in found.filter(|key| glob::matches(pattern, key)) {
                keys.push(budget.admit(Reply::Bulk(key))?);
            }
            if page.next.is_none() {
                return Ok(Reply::Array(keys));
            }
            scan.cursor = page.next;
        }
    }
}

impl Asking<'_> {
    /// Truncates those of the tables that exist, one after the other.
    async fn truncate(&self, mut tables: Vec<TableName>) -> Replied {
        let Self::Service(caller) = self else { return Err(CommandError::OtherOutcome) };
        tables.retain(|table| caller.front.policy_of(table).is_some());
        for (done, name) in tables.into_iter().enumerate() {
            let truncate = ChangeTable { name, change: TableChange::Truncate, if_exists: true };
            match self.call(Request::ChangeTable(truncate)).await {
                Err(error) if done > 0 => {
                    let why =
                        format!("FLUSHALL stopped after {done} databases; repeat it: {error}");
                    return Err(CommandError::Refused(why));
                }
                result => drop(result?),
            }
        }
        Ok(Reply::OK)
    }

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
