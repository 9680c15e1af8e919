//! Runs [`Program::Commands`]: the node's own data operations, or those of a listener.

use std::sync::Arc;

use bytes::Bytes;
use meridian_service::{Interpreter, Program, RequestError, Slot};
use meridian_types::TableName;
use meridian_wire::client::DataOperation;
use meridian_wire::v1::item_write::Action;
use meridian_wire::v1::{
    AddBoundedRequest, GetBoundedRequest, ReadItemsRequest, WriteItemsRequest,
};
use parking_lot::RwLock;

use super::items::ItemPrograms;
use super::{bounded, merged};
use crate::cluster::ClusterView;
use crate::env::Env;

/// Precedes the name of a data operation. A zero byte and its request follow.
const MARK: &[u8] = b"\xff\0op";

/// As `Items/Write`, for the records of a backup. No client can call it.
pub(crate) const RESTORE_ITEMS: &str = "Items/Restore";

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
        Some((ReadItemsRequest::NAME | WriteItemsRequest::NAME | RESTORE_ITEMS, _))
    )
}

/// The sort keys and values of the puts, if a program is a client's write of items.
pub(crate) fn written_items(
    program: &Program,
) -> Result<Option<Vec<(Bytes, Bytes)>>, RequestError> {
    let Program::Commands(commands) = program else { return Ok(None) };
    let Some((WriteItemsRequest::NAME, request)) = split(commands) else { return Ok(None) };
    let writes = WriteItemsRequest::decode_request(request)?.writes.into_iter();
    let puts = writes.filter_map(|write| match write.action? {
        Action::Put(value) => Some((write.sort_key, value)),
        _ => None,
    });
    Ok(Some(puts.collect()))
}

pub(super) struct Interpreters {
    items: ItemPrograms,
    listener: RwLock<Option<Arc<dyn Interpreter>>>,
}

impl Interpreters {
    pub(super) fn new(env: &Env, cluster: &Arc<ClusterView>) -> Self {
        Self { items: ItemPrograms::new(env, Arc::clone(cluster)), listener: RwLock::default() }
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

    fn run(
        &self,
        table: &TableName,
        commands: &Bytes,
        slot: &mut dyn Slot,
    ) -> Result<Bytes, RequestError> {
        match split(commands) {
            Some((ReadItemsRequest::NAME, request)) => self.items.read(table, request, slot),
            Some((name @ (WriteItemsRequest::NAME | RESTORE_ITEMS), request)) => {
                self.items.write(table, request, name == RESTORE_ITEMS, slot)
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
