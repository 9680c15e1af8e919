//! Runs [`Program::Commands`]: the node's own data operations, or those of a listener.

use std::sync::Arc;

use bytes::Bytes;
use meridian_service::{Interpreter, Program, Request, RequestError, Slot};
use meridian_types::TableName;
use meridian_wire::client::DataOperation;
use meridian_wire::v1::batch_step::Action;
use meridian_wire::v1::{
    AddBoundedRequest, BatchStep, CommitBatchRequest, GetBoundedRequest, ItemWrite,
    ReadItemsRequest, WriteItemsRequest,
};
use parking_lot::RwLock;
use prost::Message;

use super::index_limit::IndexedPuts;
use super::items::ItemPrograms;
use super::{batch, bounded, merged};
use crate::replica::Replica;

/// Precedes the name of a data operation. A zero byte and its request follow.
const MARK: &[u8] = b"\xff\0op";

/// As `Items/Write`, for the records of a backup. No client can call it.
pub(crate) const RESTORE_ITEMS: &str = "Items/Restore";

/// The steps of a `Batches/Commit` on one vnode of a table with or without sort keys.
const BATCH_ITEMS: &str = "Batches/Items";
const BATCH_KEYS: &str = "Batches/Keys";

/// The program that runs such steps. It replies with a [`meridian_wire::v1::BatchPartReply`], or with
/// nothing if an earlier attempt has applied them.
pub(crate) fn batch_program(steps: Vec<BatchStep>, on_items: bool) -> Program {
    let mut part = CommitBatchRequest::default();
    part.steps = steps;
    data_program(if on_items { BATCH_ITEMS } else { BATCH_KEYS }, &part.encode_to_vec())
}

pub(super) fn is_batch_part(program: &Program) -> bool {
    let Program::Commands(commands) = program else { return false };
    matches!(split(commands), Some((BATCH_ITEMS | BATCH_KEYS, _)))
}

/// The program that runs a data operation with this encoded request.
pub(crate) fn data_program(operation: &str, request: &[u8]) -> Program {
    Program::Commands([MARK, operation.as_bytes(), &[0], request].concat().into())
}

fn split(commands: &Bytes) -> Option<(&str, Bytes)> {
    let rest = commands.strip_prefix(MARK)?;
    let end = rest.iter().position(|byte| *byte == 0)?;
    Some((str::from_utf8(&rest[..end]).ok()?, commands.slice_ref(&rest[end + 1..])))
}

/// Whether a program needs a table with sort keys.
pub(crate) fn is_on_items(program: &Program) -> bool {
    let Program::Commands(commands) = program else { return false };
    matches!(
        split(commands),
        Some((ReadItemsRequest::NAME | WriteItemsRequest::NAME | RESTORE_ITEMS | BATCH_ITEMS, _))
    )
}

/// The read of items that a program is, if it is one and can be decoded.
pub(super) fn read_items(program: &Program) -> Option<ReadItemsRequest> {
    let Program::Commands(commands) = program else { return None };
    let (ReadItemsRequest::NAME, request) = split(commands)? else { return None };
    ReadItemsRequest::decode_request(request).ok()
}

/// A client's writes of items in a program, each with its partition key.
pub(crate) fn written_items(program: &Program) -> Result<Vec<(Bytes, ItemWrite)>, RequestError> {
    let Program::Commands(commands) = program else { return Ok(Vec::new()) };
    Ok(match split(commands) {
        Some((WriteItemsRequest::NAME, request)) => {
            let WriteItemsRequest { partition, writes, .. } =
                WriteItemsRequest::decode_request(request)?;
            writes.into_iter().map(|write| (partition.clone(), write)).collect()
        }
        Some((BATCH_ITEMS, request)) => {
            let item = |step: BatchStep| match step.action? {
                Action::Item(write) => Some((step.key, write)),
                _ => None,
            };
            CommitBatchRequest::decode_request(request)?
                .steps
                .into_iter()
                .filter_map(item)
                .collect()
        }
        _ => Vec::new(),
    })
}

pub(super) struct Interpreters {
    replica: Arc<Replica>,
    items: ItemPrograms,
    listener: RwLock<Option<Arc<dyn Interpreter>>>,
}

impl Interpreters {
    pub(super) fn new(replica: &Arc<Replica>) -> Self {
        Self {
            replica: Arc::clone(replica),
            items: ItemPrograms::new(Arc::clone(replica)),
            listener: RwLock::default(),
        }
    }

    pub(super) fn set_listener(&self, interpreter: Arc<dyn Interpreter>) {
        *self.listener.write() = Some(interpreter);
    }

    /// Whether these are a listener's commands that use only their declared keys.
    pub(super) fn can_merge(&self, commands: &Bytes) -> bool {
        split(commands).is_none() && self.declares_all_keys(commands)
    }

    fn run_listener(
        &self,
        table: &TableName,
        commands: &Bytes,
        slot: &mut dyn Slot,
    ) -> Result<Bytes, RequestError> {
        // A listener installs its interpreter while the node starts. Another replica can lead.
        self.listener.read().as_ref().ok_or(RequestError::Stopping)?.run(table, commands, slot)
    }
}

impl Interpreter for Interpreters {
    fn declares_all_keys(&self, commands: &Bytes) -> bool {
        split(commands).is_some()
            || self.listener.read().as_ref().is_some_and(|it| it.declares_all_keys(commands))
    }

    fn foresee(&self, table: &TableName, commands: &Bytes) -> Vec<Request> {
        let listener = self.listener.read();
        match (listener.as_ref(), split(commands)) {
            (Some(listener), None) => listener.foresee(table, commands),
            (Some(listener), Some((merged::NAME, programs))) => merged::merged_items(&programs)
                .flat_map(|it| listener.foresee(table, &it))
                .collect(),
            _ => Vec::new(),
        }
    }

    fn run(
        &self,
        table: &TableName,
        commands: &Bytes,
        slot: &mut dyn Slot,
    ) -> Result<Bytes, RequestError> {
        match split(commands) {
            Some((ReadItemsRequest::NAME, request)) => self.items.read(table, request, slot),
            Some((name @ (WriteItemsRequest::NAME | RESTORE_ITEMS), request)) => {
                let WriteItemsRequest { partition, writes, .. } =
                    WriteItemsRequest::decode_request(request)?;
                // A backup must restore, however its items are grouped.
                let is_restore = name == RESTORE_ITEMS;
                let checked = writes.iter().filter(|_| !is_restore).map(|it| (&partition, it));
                let puts = IndexedPuts::of(&self.replica, table, checked);
                let done = self.items.write(table, (partition, writes), is_restore, slot)?;
                if done.applied && !slot.is_trial() {
                    puts.map_or(Ok(()), IndexedPuts::check)?;
                }
                Ok(done.encode_to_vec().into())
            }
            Some((BATCH_ITEMS | BATCH_KEYS, request)) => {
                batch::run(&self.replica, &self.items, table, request, slot)
            }
            Some((GetBoundedRequest::NAME, request)) => bounded::get(request, slot),
            Some((AddBoundedRequest::NAME, request)) => bounded::add(request, slot),
            Some((bounded::GIVE, request)) => bounded::give(request, slot),
            Some((bounded::RECLAIM, key)) => bounded::reclaim(&key, slot),
            Some((merged::NAME, programs)) => {
                merged::run(&programs, |it| self.run_listener(table, it, slot))
            }
            Some((operation, _)) => {
                let why = format!("the leading replica does not support {operation}; upgrade it");
                Err(RequestError::InvalidArgument { what: "operation", why })
            }
            None => self.run_listener(table, commands, slot),
        }
    }
}
