//! The JSON Lines form of a history; see `docs/formats/history.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, Read, Write};

use meridian_service::Effect;
use meridian_types::{ConflictPolicy, ConsistencyLevel, DcId, NodeId, TableId};
use serde::{Deserialize, Serialize};

use super::application::{Exchange, Findings, Gap, Step};
use super::{
    Expectation, FaultEffect, FaultWindow, History, LagSample, Request, WanSample, intern,
};
use crate::check::TableFacts;
use crate::history::{
    Call, Command, DataType, Failure, FaultId, Object, Op, OpId, Reply, SessionId,
};
use crate::scenario::InvariantName;
use crate::sim::Micros;

const VERSION: u32 = 1;

/// The longest line, so that a file of another kind is not read into memory.
const MAX_LINE_BYTES: u64 = 1 << 20;

/// The most commands of one call.
const MAX_COMMANDS: usize = 16;

/// A history file that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {why}")]
pub struct ReadError {
    /// The line, counted from 1.
    pub line: u64,
    /// What is wrong with it.
    pub why: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
enum Line {
    History(Header),
    Fault(FaultLine),
    Call(CallLine),
    Request(RequestLine),
    Lag { at_us: u64, from: String, to: String, lag_us: u64 },
    Wan { at_us: u64, from: String, to: String, bytes: u64 },
    Crash { at_us: u64, what: String },
    Step(Step),
    Exchange(ExchangeLine),
    Findings(Findings),
    Gap(Gap),
    End { healed_us: u64, converged_us: Option<u64>, incomplete: Option<String> },
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    version: u32,
    scenario: String,
    #[serde(default)]
    seed: u64,
    #[serde(default)]
    source: String,
    #[serde(default)]
    ready_us: u64,
    /// The nodes of each datacenter.
    dcs: BTreeMap<String, Vec<String>>,
    tables: BTreeMap<String, TableLine>,
    #[serde(default)]
    invariants: BTreeSet<InvariantName>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    unjudged: BTreeSet<InvariantName>,
    #[serde(default)]
    expect: Vec<Expectation>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct TableLine {
    policy: ConflictPolicy,
    replicas: BTreeMap<String, u8>,
    skew_us: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct FaultLine {
    id: u32,
    kind: String,
    text: String,
    #[serde(default)]
    nodes: Vec<String>,
    began_us: u64,
    ended_us: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    effect: Option<FaultEffect>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct CallLine {
    began_us: u64,
    ended_us: u64,
    node: String,
    level: ConsistencyLevel,
    table: String,
    object: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    session: Option<u32>,
    #[serde(rename = "final", default, skip_serializing_if = "std::ops::Not::not")]
    is_final: bool,
    commands: Vec<Command>,
    result: ResultLine,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RequestLine {
    began_us: u64,
    ended_us: u64,
    node: String,
    level: ConsistencyLevel,
    kind: String,
    result: ResultLine,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ExchangeLine {
    began_us: u64,
    ended_us: u64,
    node: String,
    operation: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum ResultLine {
    Ok(Vec<Reply>),
    NotApplied(String),
    Unknown(String),
}

impl ResultLine {
    fn of(result: Result<Vec<Reply>, Failure>) -> Self {
        match result {
            Ok(replies) => Self::Ok(replies),
            Err(Failure { effect: Effect::NotApplied, code }) => Self::NotApplied(code.to_owned()),
            Err(Failure { effect: Effect::Unknown, code }) => Self::Unknown(code.to_owned()),
        }
    }

    fn into_result(self) -> Result<Vec<Reply>, Failure> {
        match self {
            Self::Ok(replies) => Ok(replies),
            Self::NotApplied(code) => Err(Failure::named(Effect::NotApplied, &code)),
            Self::Unknown(code) => Err(Failure::named(Effect::Unknown, &code)),
        }
    }
}

impl History {
    /// Writes the history as JSON Lines, with the calls in the order in which they began.
    ///
    /// # Errors
    /// The writer failed.
    pub fn write_jsonl(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut write = |line: Line| {
            let mut text = serde_json::to_vec(&line)?;
            text.push(b'\n');
            out.write_all(&text)
        };
        write(Line::History(self.header()))?;
        for FaultWindow { id, kind, text, nodes, began, ended, effect } in
            self.faults.iter().cloned()
        {
            let (id, began_us, ended_us) = (id.0, began.0, ended.0);
            let nodes = nodes.into_iter().map(|node| self.node_name(node)).collect();
            write(Line::Fault(FaultLine { id, kind, text, nodes, began_us, ended_us, effect }))?;
        }
        let mut calls: Vec<_> = self.calls.iter().collect();
        calls.sort_by_key(|call| (call.began, call.id));
        for call in calls {
            write(Line::Call(CallLine {
                began_us: call.began.0,
                ended_us: call.ended.0,
                node: self.node_name(call.node),
                level: call.level,
                table: self.table_name(call.object.table),
                object: call.object.number,
                session: call.session.map(|session| session.0),
                is_final: call.is_final,
                commands: call.commands.clone(),
                result: ResultLine::of(call.result.clone()),
            }))?;
        }
        for request in &self.requests {
            write(Line::Request(RequestLine {
                began_us: request.began.0,
                ended_us: request.ended.0,
                node: self.node_name(request.node),
                level: request.level,
                kind: request.kind.to_owned(),
                result: ResultLine::of(request.failure.map_or(Ok(Vec::new()), Err)),
            }))?;
        }
        for sample in &self.lag {
            let (from, to) = (self.dc_name(sample.from), self.dc_name(sample.to));
            write(Line::Lag { at_us: sample.at.0, from, to, lag_us: sample.lag.0 })?;
        }
        for &WanSample { at, from, to, bytes } in &self.wan {
            write(Line::Wan {
                at_us: at.0,
                from: self.dc_name(from),
                to: self.dc_name(to),
                bytes,
            })?;
        }
        for (at, what) in &self.crashes {
            write(Line::Crash { at_us: at.0, what: what.clone() })?;
        }
        self.application_lines().try_for_each(&mut write)?;
        let (converged_us, incomplete) = (self.converged.map(|at| at.0), self.incomplete.clone());
        write(Line::End { healed_us: self.healed.0, converged_us, incomplete })
    }

    fn application_lines(&self) -> impl Iterator<Item = Line> {
        let application = &self.application;
        let requests = application.requests.iter().map(|request| ExchangeLine {
            began_us: request.began.0,
            ended_us: request.ended.0,
            node: self.node_name(request.node),
            operation: request.operation.to_owned(),
            error: request.error.map(str::to_owned),
        });
        let steps = application.steps.iter().cloned().map(Line::Step);
        let findings = application.findings.iter().cloned().map(Line::Findings);
        let gaps = application.gaps.iter().cloned().map(Line::Gap);
        steps.chain(findings).chain(gaps).chain(requests.map(Line::Exchange))
    }

    fn header(&self) -> Header {
        let nodes_in = |dc: DcId| {
            let nodes = self.nodes.values().filter(|(_, it)| *it == dc);
            nodes.map(|(name, _)| name.clone()).collect()
        };
        let table = |(name, facts): &(String, TableFacts)| {
            let factor = |(dc, count): (&DcId, &usize)| {
                (self.dc_name(*dc), u8::try_from(*count).unwrap_or(u8::MAX))
            };
            let replicas = facts.replicas.iter().map(factor).collect();
            (name.clone(), TableLine { policy: facts.policy, replicas, skew_us: facts.skew.0 })
        };
        Header {
            version: VERSION,
            scenario: self.scenario.clone(),
            seed: self.seed,
            source: self.source.clone(),
            ready_us: self.ready.0,
            dcs: self.dcs.iter().map(|(dc, name)| (name.clone(), nodes_in(*dc))).collect(),
            tables: self.tables.values().map(table).collect(),
            invariants: self.invariants.clone(),
            unjudged: self.unjudged.clone(),
            expect: self.expectations.clone(),
        }
    }

    /// Reads what [`Self::write_jsonl`] wrote. Nodes, datacenters and tables are numbered anew.
    ///
    /// # Errors
    /// The input cannot be read, is truncated, or has an invalid line.
    pub fn read_jsonl(input: &mut dyn BufRead) -> Result<Self, ReadError> {
        let (mut reader, mut bytes) = (Reader::default(), Vec::new());
        loop {
            reader.line += 1;
            bytes.clear();
            let read = match input.take(MAX_LINE_BYTES).read_until(b'\n', &mut bytes) {
                Err(error) => Err(error.to_string()),
                Ok(0) if reader.has_end => return Ok(reader.history),
                Ok(0) if reader.has_header => {
                    Err("the `end` record is missing; the file is truncated".to_owned())
                }
                Ok(0) => Err("the file is empty".to_owned()),
                Ok(_) => parse(&bytes).and_then(|line| line.map_or(Ok(()), |it| reader.add(it))),
            };
            read.map_err(|why| ReadError { line: reader.line, why })?;
        }
    }
}

/// Returns `None` for a blank line.
fn parse(bytes: &[u8]) -> Result<Option<Line>, String> {
    if bytes.len() as u64 >= MAX_LINE_BYTES {
        return Err(format!("the line is longer than {MAX_LINE_BYTES} bytes"));
    }
    let text = std::str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or("the file is not UTF-8 text; decompress or convert it first")?;
    let text = text.trim_start_matches('\u{feff}').trim_end();
    if text.is_empty() {
        return Ok(None);
    }
    if text.starts_with("{:") {
        return Err("this is EDN; only the JSON Lines form can be checked".to_owned());
    }
    serde_json::from_str(text).map(Some).map_err(|error| {
        let message = error.to_string();
        let cause = message.rsplit_once(" at line ").map_or(&*message, |(cause, _)| cause);
        format!("column {}: {cause}; each line must be one JSON record", error.column())
    })
}

#[derive(Default)]
struct Reader {
    history: History,
    line: u64,
    has_header: bool,
    has_end: bool,
    dcs: BTreeMap<String, DcId>,
    nodes: BTreeMap<String, (NodeId, DcId)>,
    tables: BTreeMap<String, TableId>,
}

impl Reader {
    fn add(&mut self, line: Line) -> Result<(), String> {
        match line {
            _ if self.has_end => return Err("a record follows the `end` record".to_owned()),
            Line::History(_) if self.has_header => {
                return Err("there is a second `history` record".to_owned());
            }
            Line::History(header) => self.add_header(header)?,
            _ if !self.has_header => return Err("the first record must be `history`".to_owned()),
            Line::Fault(FaultLine { id, kind, text, nodes, began_us, ended_us, effect }) => {
                let (id, (began, ended)) = (FaultId(id), interval(began_us, ended_us)?);
                let nodes = nodes.iter().map(|name| Ok(find(&self.nodes, "node", name)?.0));
                let nodes = nodes.collect::<Result<_, String>>()?;
                self.history.faults.push(FaultWindow {
                    id,
                    kind,
                    text,
                    nodes,
                    began,
                    ended,
                    effect,
                });
            }
            Line::Call(call) => self.add_call(call)?,
            Line::Request(RequestLine { began_us, ended_us, node, level, kind, result }) => {
                let (node, dc) = find(&self.nodes, "node", &node)?;
                let (began, ended) = interval(began_us, ended_us)?;
                let (kind, failure) = (intern(&kind), result.into_result().err());
                let request = Request { kind, node, dc, level, began, ended, failure };
                self.history.requests.push(request);
            }
            Line::Lag { at_us, from, to, lag_us } => {
                let dc = |name: &str| find(&self.dcs, "datacenter", name);
                let (at, lag) = (Micros(at_us), Micros(lag_us));
                self.history.lag.push(LagSample { at, from: dc(&from)?, to: dc(&to)?, lag });
            }
            Line::Wan { at_us, from, to, bytes } => {
                let dc = |name: &str| find(&self.dcs, "datacenter", name);
                self.history.wan.push(WanSample {
                    at: Micros(at_us),
                    from: dc(&from)?,
                    to: dc(&to)?,
                    bytes,
                });
            }
            Line::Crash { at_us, what } => self.history.crashes.push((Micros(at_us), what)),
            Line::Step(step) => self.history.application.steps.push(step),
            Line::Exchange(line) => self.add_exchange(&line)?,
            Line::Findings(findings) => self.history.application.findings.push(findings),
            Line::Gap(gap) => self.history.application.gaps.push(gap),
            Line::End { healed_us, converged_us, incomplete } => {
                self.history.healed = Micros(healed_us);
                self.history.converged = converged_us.map(Micros);
                self.history.incomplete = incomplete;
                self.has_end = true;
            }
        }
        Ok(())
    }

    fn add_header(&mut self, header: Header) -> Result<(), String> {
        let Header { version, scenario, seed, source, dcs, tables, invariants, expect, .. } =
            header;
        if version != VERSION {
            return Err(format!("the format has version {version}; this build reads {VERSION}"));
        }
        let expectations = expect;
        let mut history =
            History { scenario, seed, source, invariants, expectations, ..History::default() };
        history.unjudged = header.unjudged;
        history.ready = Micros(header.ready_us);
        if dcs.len() > usize::from(u8::MAX) {
            return Err(format!("there are more than {} datacenters", u8::MAX));
        }
        let mut ids = (1..=u32::MAX).map(NodeId);
        for ((name, nodes), dc) in dcs.into_iter().zip((1..=u8::MAX).map(|id| DcId(id.into()))) {
            for (name, node) in nodes.into_iter().zip(&mut ids) {
                if self.nodes.insert(name.clone(), (node, dc)).is_some() {
                    return Err(format!("node {name:?} is listed twice"));
                }
                history.nodes.insert(node, (name, dc));
            }
            self.dcs.insert(name.clone(), dc);
            history.dcs.insert(dc, name);
        }
        for ((name, table), id) in tables.into_iter().zip((1..).map(TableId)) {
            let mut replicas = BTreeMap::new();
            for (dc, count) in table.replicas {
                replicas.insert(find(&self.dcs, "datacenter", &dc)?, usize::from(count));
            }
            self.tables.insert(name.clone(), id);
            let facts = TableFacts::new(table.policy, replicas, Micros(table.skew_us));
            history.tables.insert(id, (name, facts));
        }
        (self.history, self.has_header) = (history, true);
        Ok(())
    }

    fn add_exchange(&mut self, line: &ExchangeLine) -> Result<(), String> {
        let (node, _) = find(&self.nodes, "node", &line.node)?;
        let (began, ended) = interval(line.began_us, line.ended_us)?;
        let (operation, error) = (intern(&line.operation), line.error.as_deref().map(intern));
        self.history.application.requests.push(Exchange { operation, node, began, ended, error });
        Ok(())
    }

    fn add_call(&mut self, line: CallLine) -> Result<(), String> {
        let CallLine { level, is_final, mut commands, .. } = line;
        let (node, dc) = find(&self.nodes, "node", &line.node)?;
        let table = find(&self.tables, "table", &line.table)?;
        let (began, ended) = interval(line.began_us, line.ended_us)?;
        let mut result = line.result.into_result();
        if !(1..=MAX_COMMANDS).contains(&commands.len()) {
            return Err(format!("a call must have 1 to {MAX_COMMANDS} commands"));
        }
        if let Some(command) = commands.iter().find(|command| !has_valid_values(command)) {
            return Err(format!(
                "{} has an invalid number; assigned values are 1 to 8191 times 2^40, and \
                 increments are powers of two below 2^40; an account takes only `read`, and \
                 `add` or `assign-from` with an amount between -2^40 and 2^40; a bounded \
                 counter takes `read`, and `add` with an amount from -255 to 255",
                command.name()
            ));
        }
        if is_final && !Command::only_read(&commands) {
            return Err("a final call may only read".to_owned());
        }
        if let Ok(replies) = &mut result {
            if replies.len() != commands.len() {
                return Err(format!("{} commands have {} replies", commands.len(), replies.len()));
            }
            let mut pairs = commands.iter().zip(&*replies);
            if pairs.any(|it| it.0.op.is_read() && !matches!(it.1, Reply::Elements(_))) {
                return Err("the reply to a read must be `elements`".to_owned());
            }
            replies.shrink_to_fit();
        }
        commands.shrink_to_fit();
        let (id, object) = (OpId(self.line), Object { table, number: line.object });
        let call = Call::new(id, object, (node, dc), level, began, commands);
        let session = line.session.map(SessionId);
        self.history.calls.push(Call { session, is_final, ended, result, ..call });
        Ok(())
    }
}

/// Whether the numbers can be told apart in a reply; see [`Op::value`].
fn has_valid_values(command: &Command) -> bool {
    let unit = Op::value(0);
    let is_value = |value: i64| (unit..1 << 53).contains(&value) && value % unit == 0;
    match command.op {
        Op::Add(0, by) | Op::AssignFrom(_, by) if command.data == DataType::Account => {
            (1 - unit..unit).contains(&by)
        }
        op if command.data == DataType::Account => op == Op::Read,
        Op::Assign(0, value) if command.data == DataType::Stream => is_value(value),
        op if command.data == DataType::Stream => matches!(op, Op::Read | Op::Pop),
        Op::Add(0, by) if command.data == DataType::Bounded => (-255..=255).contains(&by),
        op if command.data == DataType::Bounded => op == Op::Read,
        Op::ReadRange(..) | Op::RemoveRange(..) => command.data == DataType::Partition,
        Op::Query(..) => command.data == DataType::Indexed,
        Op::AssignFrom(..) => false,
        Op::Assign(_, value) if command.data == DataType::Set => value == 0,
        Op::Assign(_, value)
        | Op::AssignUntil(value, _)
        | Op::AssignIfAbsent(value)
        | Op::Swap(value)
        | Op::CompareAndSet(_, value) => is_value(value),
        Op::Add(_, by) | Op::Update(by) => (1..unit).contains(&by) && by.count_ones() == 1,
        Op::Move(_) => command.data == DataType::List,
        Op::Read | Op::Remove(_) | Op::Pop | Op::Delete | Op::Expire(_) => true,
    }
}

fn find<T: Copy>(known: &BTreeMap<String, T>, kind: &str, name: &str) -> Result<T, String> {
    let missing = || format!("{kind} {name:?} is not declared in the `history` record");
    known.get(name).copied().ok_or_else(missing)
}

fn interval(began: u64, ended: u64) -> Result<(Micros, Micros), String> {
    if ended < began {
        return Err(format!("`ended_us` ({ended}) is before `began_us` ({began})"));
    }
    Ok((Micros(began), Micros(ended)))
}
