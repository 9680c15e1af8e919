//! Checks of a request's arguments that all listeners share.

use bytes::Bytes;
use meridian_crdt::ContextToken;
use meridian_service::{
    InSession, KeyPart, Only, Program, PutItem, Request, RequestError, Scan, Step, Transaction,
};
use meridian_types::{KeyError, Limits};

use crate::DoorLimits;

/// Longest causal context, in bytes: one of a key with a hundred siblings has a few kilobytes.
const MAX_CONTEXT_BYTES: usize = 64 << 10;
/// Longest session token, in bytes: nodes give shorter ones.
const MAX_SESSION_BYTES: usize = 16 << 10;
/// Longest cursor, in bytes: a cursor names a position and perhaps a key.
const MAX_CURSOR_BYTES: usize = 16 << 10;
/// Most vnodes and keys that are shown as hot ones: nodes count little more.
pub const MAX_SHOWN: u32 = 100;

pub(crate) fn invalid(what: &'static str, why: String) -> RequestError {
    RequestError::InvalidArgument { what, why }
}

/// Refuses what no table could hold, the same at every door, before anything is sent anywhere.
///
/// # Errors
/// An argument is invalid or exceeds a limit.
pub fn check(limits: &DoorLimits, request: &Request) -> Result<(), RequestError> {
    let data = &limits.data;
    match request {
        Request::Get(get) | Request::Replicas(get) => data.check_key(&get.key)?,
        Request::Put(put) | Request::PutIf(put, _) => check_item(limits, &put.item)?,
        Request::Delete(delete) => {
            data.check_key(&delete.key)?;
            check_context(delete.context.as_deref())?;
        }
        Request::Touch(touch) => data.check_key(&touch.key)?,
        Request::MultiGet(get) => check_keys(limits, &get.keys)?,
        Request::Batch(batch) => {
            check_count(data.batch_keys, batch.items.len())?;
            check_items(limits, &batch.items)?;
        }
        Request::AtomicBatch(batch) => {
            check_count(data.batch_keys, batch.writes.len())?;
            check_items(limits, batch.writes.iter().map(|write| &write.item))?;
        }
        Request::Change(change) => {
            data.check_key(&change.key)?;
            if change.pop.is_none() {
                check_count(data.batch_keys, change.steps.len())?;
            }
            data.check_value(change.steps.iter().map(largest_argument).max().unwrap_or(0))?;
        }
        Request::ReadKey(read) => {
            data.check_key(&read.key)?;
            if let KeyPart::Members(_, names) = &read.part {
                check_count(data.batch_keys, names.len().max(1))?;
            }
        }
        Request::Scan(scan) => check_scan(data, scan)?,
        Request::InSession(InSession { tokens, request }) => {
            check_session(tokens)?;
            // One in another is refused by the service.
            if !matches!(**request, Request::InSession(_)) {
                check(limits, request)?;
            }
        }
        Request::Verify(verify) => check_cursor(verify.cursor.as_ref())?,
        Request::Hot(hot) => check_shown(hot.limit)?,
        Request::CreateKeyspace(_)
        | Request::CreateTable(_)
        | Request::EnsureTable(_)
        | Request::ChangeTable(_)
        | Request::DescribeTable(_)
        | Request::ListTables
        | Request::Cluster
        | Request::Diagnose(_)
        | Request::ChangeLayout(_)
        | Request::MergeFunctions(_)
        | Request::AcceptLoss(_) => {}
    }
    Ok(())
}

/// Refuses all keys of a request if there are too many or one is invalid.
///
/// # Errors
/// An argument is invalid or exceeds a limit.
pub fn check_keys(limits: &DoorLimits, keys: &[Bytes]) -> Result<(), RequestError> {
    check_count(limits.data.batch_keys, keys.len())?;
    Ok(keys.iter().try_for_each(|key| limits.data.check_key(key))?)
}

pub(crate) fn check_transaction(
    limits: &DoorLimits,
    transaction: &Transaction,
) -> Result<(), RequestError> {
    check_count(transaction.program.max_keys(&limits.data), transaction.keys.len())?;
    transaction.keys.iter().try_for_each(|key| limits.data.check_key(key))?;
    match &transaction.program {
        Program::Requests(requests) => requests.iter().try_for_each(|it| check(limits, it)),
        // The interpreter checks each request that the commands make.
        Program::Commands(_) => Ok(()),
        Program::List(command) => check_list(limits, command),
    }
}

/// Checks a list command.
///
/// # Errors
/// An argument is invalid or exceeds a limit.
pub fn check_list(
    limits: &DoorLimits,
    command: &meridian_service::ListCommand,
) -> Result<(), RequestError> {
    let values = || command.operation.values();
    check_count(limits.data.batch_keys, values().count().max(1))?;
    Ok(limits.data.check_value(values().map(Bytes::len).max().unwrap_or(0))?)
}

/// A step's field, value and expected value do not count towards each other's limit.
fn largest_argument(step: &Step) -> usize {
    let field = step.field.as_ref().map_or(0, Bytes::len);
    let expected = if let Only::Value(value) = &step.only { value.len() } else { 0 };
    (step.bytes() - field - expected).max(field).max(expected)
}

fn check_scan(data: &Limits, scan: &Scan) -> Result<(), RequestError> {
    if scan.limit == 0 || scan.limit > data.page_rows {
        let why = format!("invalid page size {}; use 1 to {} rows", scan.limit, data.page_rows);
        return Err(invalid("limit", why));
    }
    if scan.prefix.len() > data.key_bytes {
        let (bytes, limit) = (scan.prefix.len(), data.key_bytes);
        return Err(KeyError::KeyTooLarge { bytes, limit }.into());
    }
    check_cursor(scan.cursor.as_ref())
}

pub(crate) fn check_session(tokens: &[Bytes]) -> Result<(), RequestError> {
    if tokens.iter().any(|token| token.len() > MAX_SESSION_BYTES) {
        let why = format!("a token exceeds the limit of {MAX_SESSION_BYTES} bytes");
        return Err(invalid("session", why));
    }
    Ok(())
}

pub(crate) fn check_cursor(cursor: Option<&Bytes>) -> Result<(), RequestError> {
    if cursor.is_some_and(|cursor| cursor.len() > MAX_CURSOR_BYTES) {
        return Err(invalid("cursor", format!("longer than {MAX_CURSOR_BYTES} bytes")));
    }
    Ok(())
}

fn check_shown(limit: u32) -> Result<(), RequestError> {
    if (1..=MAX_SHOWN).contains(&limit) {
        return Ok(());
    }
    Err(invalid("limit", format!("{limit} is out of range; use 1 to {MAX_SHOWN}")))
}

/// Checks the number of keys or elements in a request.
///
/// # Errors
/// An argument is invalid or exceeds a limit.
pub fn check_count(limit: usize, count: usize) -> Result<(), RequestError> {
    if count == 0 || count > limit {
        return Err(invalid("keys", format!("{count} in one request; 1 to {limit} are allowed")));
    }
    Ok(())
}

/// Packing must not let a batch carry more contexts than fit into a request without it.
fn check_items<'a>(
    limits: &DoorLimits,
    items: impl IntoIterator<Item = &'a PutItem>,
) -> Result<(), RequestError> {
    let mut bytes = 0;
    for item in items {
        check_item(limits, item)?;
        bytes += item.context.as_deref().map_or(0, ContextToken::unpacked_len);
    }
    if bytes > limits.request_bytes {
        let why = format!("{bytes} bytes in all; at most {} are allowed", limits.request_bytes);
        return Err(invalid("context", why));
    }
    Ok(())
}

fn check_item(limits: &DoorLimits, item: &PutItem) -> Result<(), RequestError> {
    limits.data.check_key(&item.key)?;
    if let Some(value) = &item.value {
        limits.data.check_value(value.len())?;
    }
    check_context(item.context.as_deref())
}

pub(crate) fn check_context(context: Option<&[u8]>) -> Result<(), RequestError> {
    match context.map(ContextToken::unpacked_len) {
        Some(len) if len > MAX_CONTEXT_BYTES => {
            let why = format!("{len} bytes; at most {MAX_CONTEXT_BYTES} are allowed");
            Err(invalid("context", why))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use meridian_crdt::{Actor, Dot, TokenKey, TokenScope};
    use meridian_service::Expiry;
    use meridian_types::{Incarnation, NodeId, TableId};

    use super::*;

    /// A put whose context takes two bytes per gap without packing.
    fn put(gaps: u64) -> PutItem {
        let actor = Actor { node: NodeId(1), incarnation: Incarnation(1) };
        let seen = (0..=gaps).map(|at| Dot::new(actor, 1 + 2 * at)).collect();
        let scope = TokenScope { table: TableId(1), key: b"key" };
        let token = ContextToken::seal_packed(&TokenKey::derive(b"secret"), scope, &seen);
        let context = Some(token.into_bytes().into());
        PutItem { key: "key".into(), value: None, expiry: Expiry::Never, context, write_id: None }
    }

    #[test]
    fn limits_count_contexts_without_packing() {
        let (limits, longest) = (DoorLimits::DEFAULT, put(32_700));
        let is_accepted = |item, count| check_items(&limits, vec![item; count]).is_ok();
        let too_long = put(32_800);
        assert!(!is_accepted(&too_long, 1));
        assert!(is_accepted(&longest, 512));
        assert!(!is_accepted(&longest, 513));
    }
}
