//! Moves the separate serial values of a table from this node's registers into the rows.

use std::fmt::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use meridian_register::{Change, Encoded, KeyState, Next, Operation, Outcome, Scope, Votes};
use meridian_service::{CallContext, ReadValue, RequestError};
use meridian_types::{ConsistencyLevel, TableNameError, WriteId};
use meridian_wire::operations::{ConvertSerialRequest, ConvertSerialResponse, SerialConflict};

use super::SerialOps;
use super::round::corrupt;
use super::target::Target;
use super::upkeep::SerialUpkeep;
use crate::cluster::TableRef;
use crate::env::{invalid, millis};
use crate::load::Budget;
use crate::paxos::{Bid, Cell, DecidedWrite, Mode, Needs, is_separate};
use crate::replica::Update;

/// The number of keys that one call handles.
const KEYS_PER_CALL: usize = 256;

/// The number of bytes of a value that a conflict shows.
const SHOWN_BYTES: usize = 256;

/// What a call does with each key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Check,
    SkipConflicts,
    KeepSerial,
    KeepPlain,
}

/// A vnode, a scope and a key: the order of a table's registers.
type Position = (u32, u8, Bytes);

/// Hands a key over to its rows, unless its separate value has changed since this revision.
#[derive(Clone, Copy)]
struct HandOver(u64);

impl Change for HandOver {
    fn next(&self, _current: Option<&Bytes>, revision: u64) -> Next {
        match revision == self.0 {
            true => Next::Write(Some(DecidedWrite::default().to_bytes())),
            false => Next::Refuse,
        }
    }
}

impl SerialUpkeep {
    pub(crate) async fn convert(
        self: Arc<Self>,
        context: CallContext,
        request: ConvertSerialRequest,
    ) -> Result<ConvertSerialResponse, RequestError> {
        let (env, cluster) = (&self.serial.env, &self.serial.cluster);
        let name = request.table.parse();
        let name = name.map_err(|why: TableNameError| invalid("table", why.to_string()))?;
        let table = cluster.table(&name)?;
        let on_conflict = match request.keep.as_str() {
            "" => Action::SkipConflicts,
            "serial" => Action::KeepSerial,
            "plain" => Action::KeepPlain,
            _ => return Err(invalid("keep", "use `serial` or `plain`, or omit it")),
        };
        let (action, mode) = match request.step.as_str() {
            "check" => (Action::Check, None),
            "convert" => (on_conflict, Some(Mode::Converting)),
            "finish" => (Action::Check, Some(Mode::Converted)),
            _ => return Err(invalid("step", "use `check`, `convert` or `finish`")),
        };
        let keys = self.separate_keys(&table, parse_cursor(&request.cursor)?).await?;
        let is_finish = mode == Some(Mode::Converted);
        if is_finish && (!keys.is_empty() || !request.cursor.is_empty()) {
            return Err(invalid("step", "the table still has separate values; convert them first"));
        }
        if let Some(mode) = mode {
            let id = table.def.id;
            self.on_disk(move |this| this.serial.modes.mark(id, mode)).await?;
        }
        let budget = Budget::new(&context, env.now());
        let pause_at = env.now().plus(millis(context.timeout) / 2);
        let node = cluster.name_of(env.id()).to_owned();
        let mut response = ConvertSerialResponse { node, ..<_>::default() };
        for position in &keys {
            let scope = Scope::from_number(position.1.into()).unwrap_or(Scope::Cluster);
            let target = self.serial.target(Arc::clone(&table), position.2.clone(), scope)?;
            self.convert_key(&budget, &target, action, &mut response).await?;
            response.cursor = cursor_of(position);
            if env.now() >= pause_at {
                break;
            }
        }
        Ok(response)
    }

    /// The next keys for which this node has voted for a separate value.
    async fn separate_keys(
        self: &Arc<Self>,
        table: &TableRef,
        after: Position,
    ) -> Result<Vec<Position>, RequestError> {
        let mut keys = Vec::new();
        let groups = self.reconfiguration.groups().await.ok_or_else(|| RequestError::Storage {
            why: "cannot read the Paxos groups".to_owned(),
            effect: meridian_service::Effect::NotApplied,
        })?;
        for (of, _) in groups {
            let (group, start) = ((of.vnode.0, of.scope as u8), (after.0, after.1));
            if of.keyspace != table.def.keyspace || group < start {
                continue;
            }
            let mut last = Some(if group == start { after.2.clone() } else { Bytes::new() });
            while let Some(key) = last.take() {
                let page = self.page(of, Some((table.def.id, key))).await?;
                for kept in page.into_iter().take_while(|kept| kept.table == table.def.id) {
                    let votes = Votes::<KeyState>::from_bytes(&kept.votes).map_err(corrupt)?;
                    if votes.vote.is_some_and(|vote| is_separate(&vote.value)) {
                        keys.push((group.0, group.1, kept.key.clone()));
                    }
                    if keys.len() == KEYS_PER_CALL {
                        return Ok(keys);
                    }
                    last = Some(kept.key);
                }
            }
        }
        Ok(keys)
    }

    /// Copies the value before it changes the register, so that an interruption loses nothing.
    async fn convert_key(
        &self,
        budget: &Budget,
        target: &Target,
        action: Action,
        response: &mut ConvertSerialResponse,
    ) -> Result<(), RequestError> {
        let serial = &self.serial;
        let separate = serial.separate_target(target)?;
        if !separate.key.acceptors.contains(&serial.env.id()) {
            return Err(invalid("table", "a topology change is running; retry when it has ended"));
        }
        // Once the rows hold a copy, a concurrent serial write must replace it.
        let mut is_copied = false;
        while let Some(register) = serial.on_register(budget, &separate, Operation::Read).await?
            && register.revision > 0
        {
            let mut copies = is_copied;
            if let Some(cell) = register.found.as_ref().filter(|_| !is_copied) {
                let conflict = self.conflict(budget, target, cell).await?;
                copies = conflict.is_none() || action == Action::KeepSerial;
                let is_open = conflict.is_some() && action == Action::SkipConflicts;
                response.conflicts.extend(conflict);
                if is_open {
                    return Ok(());
                }
            }
            if action == Action::Check {
                return Ok(());
            }
            if copies {
                self.copy(budget, target, register.found).await?;
                is_copied = true;
            }
            if self.hand_over(budget, &separate, register.revision).await? {
                response.converted += 1;
                return Ok(());
            }
        }
        // This node's vote is outdated, and a refused round replaces it.
        self.hand_over(budget, &separate, u64::MAX).await.map(drop)
    }

    /// Returns whether the register still had this revision.
    async fn hand_over(
        &self,
        budget: &Budget,
        target: &Target,
        revision: u64,
    ) -> Result<bool, RequestError> {
        let SerialOps { env, proposer, .. } = &*self.serial;
        let (id, change) = (WriteId(env.fresh_uuid()), HandOver(revision));
        let write = Operation::Write { id, tried: None, change };
        let done = proposer.decide(&budget.left(env.now()), &target.key, write, Needs::All).await;
        Ok(matches!(
            done.map_err(|it| self.serial.serial_error(target, it))?,
            Outcome::Written { .. }
        ))
    }

    /// Compares a separate value with the rows of all replicas.
    async fn conflict(
        &self,
        budget: &Budget,
        target: &Target,
        cell: &Cell,
    ) -> Result<Option<SerialConflict>, RequestError> {
        let (env, key) = (&self.serial.env, (&target.table, target.name()));
        let is_same = |it: &ReadValue| it.value == cell.value && it.expires == cell.expires;
        let plain_values = match self.reads.stored(budget, key, ConsistencyLevel::All, None).await {
            Ok(values) if values.iter().all(is_same) => return Ok(None),
            Ok(values) => values.iter().map(|it| shown(&it.value)).collect(),
            Err(RequestError::Mistyped(_)) => vec!["(a collection)".to_owned()],
            Err(error) => return Err(error),
        };
        let level = match target.key.scope {
            Scope::Cluster => target.level().to_string(),
            Scope::Datacenter => {
                format!("{} in {}", target.level(), self.serial.cluster.dc_name_of(env.id()))
            }
        };
        let (key, serial_value) = (target.name().escape_ascii().to_string(), shown(&cell.value));
        Ok(Some(SerialConflict { key, level, serial_value, plain_values }))
    }

    /// Writes a separate value, or its absence, to the rows durably.
    async fn copy(
        &self,
        budget: &Budget,
        target: &Target,
        cell: Option<Cell>,
    ) -> Result<(), RequestError> {
        let serial = &self.serial;
        let put = |Cell { value, expires, .. }| Update::Put { value, expires };
        let (update, vnode) = (cell.map_or(Update::Delete, put), target.key.row.vnode);
        // A typed key's separate register may be on a node that is not one of the key's replicas.
        if serial.separate_target(target)?.key.row.vnode != vnode {
            let mut command = target.command(update, target.level());
            command.write_id = Some(WriteId(serial.env.fresh_uuid()));
            return self.dispatcher.propose(*budget, (&target.table, vnode), command).await;
        }
        let snapshot = serial.snapshot(&budget.left(serial.env.now()), target).await?;
        let deltas = serial.stage(target, &snapshot, update)?;
        let committed = serial.commit(budget, target, &deltas, Bid::default()).await;
        serial.release(target, &deltas);
        committed
    }
}

fn shown(value: &[u8]) -> String {
    let more = if value.len() > SHOWN_BYTES { "..." } else { "" };
    format!("{}{more}", value[..value.len().min(SHOWN_BYTES)].escape_ascii())
}

fn cursor_of((vnode, scope, key): &Position) -> String {
    let mut cursor = String::new();
    for byte in vnode.to_be_bytes().iter().chain([scope]).chain(key) {
        // Writing to a string cannot fail.
        write!(cursor, "{byte:02x}").unwrap_or_default();
    }
    cursor
}

fn parse_cursor(cursor: &str) -> Result<Position, RequestError> {
    let byte = |at| u8::from_str_radix(cursor.get(at..at + 2)?, 16).ok();
    let bytes: Option<Vec<u8>> = (0..cursor.len()).step_by(2).map(byte).collect();
    match bytes.as_deref() {
        Some([]) => Ok(Position::default()),
        Some(&[a, b, c, d, scope, ref key @ ..]) => {
            Ok((u32::from_be_bytes([a, b, c, d]), scope, Bytes::copy_from_slice(key)))
        }
        _ => Err(invalid("cursor", "use the cursor of the previous response")),
    }
}
