//! Three datacenters with one replica each, and the deltas that are in flight between them.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::typed::stream::StreamRow;
use meridian_crdt::typed::{DeadRows, Element, Kind, Mask, Selected, Selection, Tally};
use meridian_crdt::{Actor, ConflictPolicy, Delta, Dot, DotSet, Row, VnodeClock};
use meridian_evaluator::{Datacenters, Evaluation, Rows, Settings, Snapshot};
use meridian_service::{
    Interpreter, ListCommand, ListOperation, Program, RequestError, Results, StreamWriter,
    TransactionOutcome,
};
use meridian_telemetry::ScriptMetrics;
use meridian_types::{Hlc, Incarnation, Millis, NodeId, RowName};
use redis_protocol::resp2::decode::decode;
use redis_protocol::resp2::types::OwnedFrame as Frame;

use super::released::WithoutIncarnations;
use crate::codec::program::{self, Job};
use crate::codec::reply::Protocol;
use crate::commands::interpreter::RedisInterpreter;
use crate::commands::shared::Shared;

pub(super) const DCS: usize = 3;

/// A key and an encoded subkey.
type Name = (Bytes, Bytes);

/// The deltas of one transaction.
pub(super) type Deltas = Vec<(Name, Delta)>;

#[derive(Default)]
pub(super) struct Replica {
    id: u32,
    table: u64,
    pub(super) rows: BTreeMap<Name, Row>,
    clock: VnodeClock,
    stamp: Hlc,
    /// Oldest first.
    pub(super) in_flight: Vec<Deltas>,
}

impl Replica {
    pub(super) fn apply(&mut self, deltas: Deltas) {
        for (name, delta) in deltas {
            if self.clock.insert(delta.entry.dot) {
                let row = self.rows.entry(name).or_default();
                row.apply_keeping_lineage(ConflictPolicy::Typed, delta);
                row.strip(&self.clock);
            }
        }
    }

    /// Receives the newest transaction, as when it overtakes the hints.
    pub(super) fn receive_newest(&mut self) {
        let deltas = self.in_flight.pop().unwrap();
        self.apply(deltas);
    }

    fn rows_of(&self, key: &Bytes, is_wanted: impl Fn(&[u8]) -> bool) -> Vec<(Bytes, Row)> {
        let rows = self.rows.iter().filter(|(name, _)| name.0 == key && is_wanted(&name.1));
        rows.map(|(name, row)| (name.1.clone(), row.clone())).collect()
    }
}

pub(super) struct World {
    pub(super) dcs: [Replica; DCS],
    pub(super) now: Millis,
    /// Whether commands run at ONE, and not at LOCAL_QUORUM.
    pub(super) is_at_one: bool,
    /// Printed if the test fails.
    pub(super) log: Vec<String>,
    is_upgraded: bool,
    interpreter: RedisInterpreter,
}

impl World {
    pub(super) fn new() -> Self {
        let mut world = Self::before_upgrade();
        world.upgrade(1);
        world
    }

    /// Gives writers incarnations, in the table with this number.
    pub(super) fn upgrade(&mut self, table: u64) {
        self.dcs.iter_mut().for_each(|dc| dc.table = table);
        self.is_upgraded = true;
    }

    /// A cluster that writes as release 0.1.1 does.
    pub(super) fn before_upgrade() -> Self {
        let shared = Shared::new(Arc::default(), ScriptMetrics::default());
        Self {
            dcs: [0, 1, 2].map(|id| Replica { id, table: 1, ..Replica::default() }),
            now: Millis(1_000),
            is_at_one: false,
            log: Vec::new(),
            is_upgraded: false,
            interpreter: RedisInterpreter(Arc::new(shared)),
        }
    }

    /// Runs commands that `;` separates as one transaction, and returns the words of the last reply.
    pub(super) fn run(&mut self, dc: usize, commands: &str) -> String {
        let mut writer = program::Writer::new(Job::Commands(Protocol::Resp2), 0);
        commands.split(';').for_each(|it| writer.push(&Vec::from_iter(it.split(' '))));
        let (results, dots) = self.evaluate(dc, &writer.finish());
        let outcome = TransactionOutcome { results: Some(results), ..Default::default() };
        let reply = program::output(outcome).unwrap().unwrap().pop().unwrap();
        let reply = words(&decode(&reply).unwrap().unwrap().0);
        self.log.push(format!("{dc}: {commands} => {reply} {dots:?}"));
        reply
    }

    /// Writes saved rows to the stream `s`, as one transaction of a restore or import does.
    pub(super) fn restore(&mut self, dc: usize, elements: Vec<StreamRow>) {
        let command = ListCommand::new("s".into(), ListOperation::Restore { elements });
        let (_, dots) = self.evaluate(dc, &Program::List(command));
        self.log.push(format!("{dc}: restores {dots:?}"));
    }

    /// Returns the results, and the counters of the dots that were written.
    fn evaluate(&mut self, dc: usize, program: &Program) -> (Results, Vec<u64>) {
        self.now = self.now.plus(1);
        self.dcs[dc].stamp = Hlc::new(self.now, 0);
        let table = "a.b".parse().unwrap();
        let mut settings = Settings::new(&table, self.now);
        (settings.is_unconfirmed, settings.is_ordered) = (self.is_at_one, !self.is_at_one);
        let mut evaluation = Evaluation::new(&mut self.dcs[dc], settings);
        let results = match program {
            Program::Requests(requests) => {
                let commands = requests.iter().map(|it| it.clone().try_into().unwrap());
                evaluation.run_keys(&commands.collect::<Vec<_>>())
            }
            Program::List(command) => evaluation.run_list(command),
            Program::Commands(input) => {
                evaluation.run_on_slot(|table, slot| match self.is_upgraded {
                    true => self.interpreter.run(table, input, slot),
                    false => {
                        self.interpreter.run(table, input, &mut WithoutIncarnations::new(slot))
                    }
                })
            }
        };
        let results = results.unwrap();
        let mut deltas = Deltas::new();
        for write in evaluation.finish() {
            assert!(!write.delta.context.contains(write.delta.entry.dot));
            deltas.push(((write.key, RowName::split(&write.name).unwrap().1), write.delta));
        }
        for other in (0..DCS).filter(|other| *other != dc && !deltas.is_empty()) {
            self.dcs[other].in_flight.push(deltas.clone());
        }
        let dots = Vec::from_iter(deltas.iter().map(|it| it.1.entry.dot.counter));
        self.dcs[dc].apply(deltas);
        (results, dots)
    }

    /// Runs each command as a transaction of its own.
    pub(super) fn each(&mut self, dc: usize, commands: &str) {
        for command in commands.split(';') {
            let reply = self.run(dc, command);
            assert!(!reply.starts_with("ERR") && !reply.starts_with("NOGROUP"));
        }
    }

    /// Copies one row, as read repair or an unfinished pull does.
    pub(super) fn repair(&mut self, from: usize, to: usize, name: Name) {
        let row = self.dcs[from].rows[&name].clone();
        let theirs = row.full_context(&self.dcs[from].clock);
        self.log.push(format!("{to} repairs {name:?} from {from}"));
        let Replica { rows, clock, .. } = &mut self.dcs[to];
        rows.entry(name).or_default().join_answer(ConflictPolicy::Typed, clock, &row, &theirs);
    }

    /// Delivers everything that is in flight.
    pub(super) fn heal(&mut self) {
        for dc in &mut self.dcs {
            let deltas = std::mem::take(&mut dc.in_flight).concat();
            dc.apply(deltas);
        }
        self.log.push("healed".to_owned());
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log.join("\n"));
        }
    }
}

fn words(frame: &Frame) -> String {
    match frame {
        Frame::SimpleString(it) | Frame::BulkString(it) => String::from_utf8_lossy(it).into(),
        Frame::Error(text) => text.clone(),
        Frame::Integer(number) => number.to_string(),
        Frame::Array(items) if items.is_empty() => "[]".to_owned(),
        Frame::Array(items) => Vec::from_iter(items.iter().map(words)).join(" "),
        Frame::Null => "nil".to_owned(),
    }
}

impl Snapshot for Replica {
    type Key = Bytes;

    fn locate(&self, key: &[u8]) -> Result<Bytes, RequestError> {
        Ok(Bytes::copy_from_slice(key))
    }

    fn clock(&self) -> &VnodeClock {
        &self.clock
    }

    fn row(&self, key: &Bytes, subkey: &[u8]) -> Result<Row, RequestError> {
        let name = (key.clone(), Bytes::copy_from_slice(subkey));
        Ok(self.rows.get(&name).cloned().unwrap_or_default())
    }

    fn scan_without<'a>(
        &'a self,
        key: &Bytes,
        (head, _): (&[u8], Mask),
        (start, end): (Bound<&[u8]>, Option<&[u8]>),
        _: DeadRows,
    ) -> Rows<'a> {
        let rows = self.rows_of(key, |at| {
            let has_started = match start {
                Bound::Included(start) => at >= start,
                Bound::Excluded(start) => at > start,
                Bound::Unbounded => at > head,
            };
            has_started && at.starts_with(head) && end.is_none_or(|end| at < end)
        });
        Box::new(rows.into_iter().map(Ok))
    }

    fn scan_back<'a>(
        &'a self,
        key: &Bytes,
        _: Mask,
        range: &Range<Bytes>,
        _: DeadRows,
    ) -> Rows<'a> {
        let rows = self.rows_of(key, |at| range.start[..] <= *at && *at < range.end[..]);
        Box::new(rows.into_iter().rev().map(Ok))
    }

    fn written_after_expiry(&self, _: &Bytes, _: &Row) -> Result<DotSet, RequestError> {
        unreachable!("no TTL has the old format")
    }

    fn first_dot(&self) -> Result<Dot, RequestError> {
        let actor = Actor { node: NodeId(self.id), incarnation: Incarnation(1) };
        Ok(Dot::new(actor, self.clock.highest(actor) + 1))
    }

    fn next_stamp(&mut self) -> Hlc {
        self.stamp.0 += 1;
        self.stamp
    }

    fn stream_writer(&self) -> StreamWriter {
        StreamWriter { origin: self.id, lane: self.id, table: self.table }
    }

    fn datacenters(&self) -> &dyn Datacenters {
        unreachable!("there are no bounded counters")
    }

    fn random(&mut self) -> u64 {
        0
    }

    /// A count with nested rows makes the evaluator scan, and not ask for a cache.
    fn cached_count(&self, _: &Bytes, _: Kind) -> Option<Tally> {
        Some(Tally { nested: 1, ..Tally::default() })
    }

    fn open_index(&mut self, _: &Bytes, _: Kind, _: &Selection) -> Result<bool, RequestError> {
        unreachable!("streams have no member index")
    }

    fn open_empty_index(&mut self, _: &Bytes, _: Kind, _: &Selection) {}

    fn edit_index(&mut self, _: &Bytes, _: Kind, _: Element, _: bool) {}

    fn select(
        &mut self,
        _: &Bytes,
        _: (Kind, &Selection),
        _: Option<&Element>,
    ) -> Option<Selected> {
        None
    }

    fn witness(&self, _: &Bytes) -> Option<Bytes> {
        None
    }

    fn set_witness(&mut self, _: &Bytes, _: &[u8]) {}
}
