//! Binds a client's write ID to what it writes (ADR 0135).
//!
//! Replicas take a write with a known ID for a retry, and drop it. Mixing the content into the ID
//! gives a different write a different ID. Expiries, contexts and conditions are no part of the
//! content, because a retry may compute them anew.
//!
//! A retry may reach a node of another release, so the derivation must not change.

use bytes::Bytes;
use meridian_crdt::typed::Operation;
use meridian_crdt::typed::list::Side;
use meridian_service::{Change, ListOperation, Program, PutItem, Request, Service, Transaction};
use meridian_types::WriteId;
use meridian_wire::v1::{self, batch_step, item_write};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The bytes of an ID that the content changes. The others have its time and version.
const MIXED_BYTES: usize = 6;

/// A digest of what a request writes.
#[derive(Clone, Copy, Default)]
pub struct Content(u64);

impl Content {
    pub(crate) fn bind(self, id: &mut Option<WriteId>) {
        let Some(id) = id else { return };
        let mut bytes = id.to_bytes();
        for (byte, mask) in bytes.iter_mut().rev().zip(&self.0.to_le_bytes()[..MIXED_BYTES]) {
            *byte ^= mask;
        }
        *id = WriteId::from_bytes(bytes);
    }

    pub(crate) fn and(self, part: impl AsRef<[u8]>) -> Self {
        Self(xxh3_64_with_seed(part.as_ref(), self.0))
    }

    fn value(self, value: Option<&Bytes>) -> Self {
        value.map_or_else(|| self.and("delete"), |value| self.and("put").and(value))
    }

    fn item(self, item: &PutItem) -> Self {
        self.and(&item.key).value(item.value.as_ref())
    }

    /// The content of a write of one key.
    fn request(self, request: &Request) -> Self {
        match request {
            Request::Put(put) | Request::PutIf(put, _) => self.item(&put.item),
            Request::Delete(delete) => self.and(&delete.key).value(None),
            Request::Change(change) => self.change(change),
            _ => self,
        }
    }

    fn change(self, change: &Change) -> Self {
        let mut content = self.and(&change.key).and([u8::from(change.replaces)]);
        if let Some(pop) = change.pop {
            content = content.and([pop.end as u8]).and((pop.count as u64).to_be_bytes());
        }
        change.steps.iter().fold(content, |content, step| {
            content.value(step.field.as_ref()).operation(&step.operation)
        })
    }

    fn operation(self, operation: &Operation) -> Self {
        match operation {
            Operation::Clear => self.and("clear"),
            Operation::Expire(_) => self.and("expire"),
            Operation::Set(value) => self.and("set").and(value),
            Operation::Add(amount) => self.and("add").and(amount.to_be_bytes()),
            Operation::AddFloat(amount) => self.and("add float").and(amount.to_be_bytes()),
            Operation::Delete => self.and("delete"),
            Operation::Assign(value) => self.and("assign").and(value),
            Operation::Switch(is_on) => self.and("switch").and([u8::from(*is_on)]),
            Operation::Grow(amount) => self.and("grow").and(amount.to_be_bytes()),
            Operation::Insert(member) => self.and("insert").and(member),
            Operation::Remove(member) => self.and("remove").and(member),
            Operation::InsertForGood(member) => self.and("insert for good").and(member),
            Operation::Score(member, score) => {
                self.and("score").and(member).and(score.to_be_bytes())
            }
            Operation::Raise(member, by) => self.and("raise").and(member).and(by.to_be_bytes()),
            Operation::Unscore(member) => self.and("unscore").and(member),
            Operation::Observe(item) => self.and("observe").and(item),
            Operation::Absorb(row, registers) => {
                self.and("absorb").and([*row]).and(registers.to_bytes())
            }
        }
    }

    fn list(self, operation: &ListOperation) -> Self {
        let at = |name: &str, side: &Side| self.and(name).and([u8::from(*side == Side::Right)]);
        let content = match operation {
            ListOperation::Push { side, .. } => at("push", side),
            ListOperation::Pop { side, count } => at("pop", side).and(count.to_be_bytes()),
            ListOperation::PopExpected { side, .. } => at("pop expected", side),
            ListOperation::Move { from, destination, to } => {
                at("move", from).and(destination).and([u8::from(*to == Side::Right)])
            }
            ListOperation::Set { index, .. } => self.and("set").and(index.to_be_bytes()),
            ListOperation::Insert { side, .. } => at("insert", side),
            ListOperation::Remove { from, count, .. } => {
                at("remove", from).and(count.to_be_bytes())
            }
            ListOperation::Trim { start, stop } => {
                self.and("trim").and(start.to_be_bytes()).and(stop.to_be_bytes())
            }
            _ => self,
        };
        operation.values().fold(content, Self::and)
    }

    pub(crate) fn item_write(self, write: &v1::ItemWrite) -> Self {
        let content = self.and(&write.sort_key);
        match &write.action {
            Some(item_write::Action::Put(value)) => content.value(Some(value)),
            Some(item_write::Action::Delete(_)) => content.value(None),
            Some(item_write::Action::DeleteRange(range)) => {
                content.and("delete range").and(prost::Message::encode_to_vec(range))
            }
            Some(item_write::Action::Touch(_)) => content.and("touch"),
            None => content,
        }
    }

    pub(crate) fn step(self, step: &v1::BatchStep) -> Self {
        let content = self.and(&step.table).and(&step.key);
        match &step.action {
            Some(batch_step::Action::Put(value)) => content.value(Some(value)),
            Some(batch_step::Action::Delete(_)) => content.value(None),
            Some(batch_step::Action::Item(write)) => content.item_write(write),
            Some(batch_step::Action::Add(amount)) => content.and("add").and(amount.to_be_bytes()),
            None => content,
        }
    }
}

fn first_id(request: &Request) -> Option<WriteId> {
    match request {
        Request::Put(put) | Request::PutIf(put, _) => put.item.write_id,
        Request::Delete(delete) => delete.write_id,
        Request::Change(change) => change.write_id,
        Request::Batch(batch) => batch.items.iter().find_map(|it| it.write_id),
        Request::AtomicBatch(batch) => batch.writes.iter().find_map(|it| it.item.write_id),
        Request::InSession(part) => first_id(&part.request),
        _ => None,
    }
}

pub(crate) fn bind_request(service: &dyn Service, request: &mut Request) {
    if first_id(request).is_some_and(|id| service.binds_write_id(id)) {
        bind_all(request);
    }
}

fn bind_all(request: &mut Request) {
    let (empty, content) = (Content::default(), Content::default().request(request));
    match request {
        Request::Put(put) | Request::PutIf(put, _) => content.bind(&mut put.item.write_id),
        Request::Delete(delete) => content.bind(&mut delete.write_id),
        Request::Change(change) => content.bind(&mut change.write_id),
        // A retry may have only the items that failed.
        Request::Batch(batch) => {
            batch.items.iter_mut().for_each(|item| empty.item(item).bind(&mut item.write_id));
        }
        Request::AtomicBatch(batch) => {
            let whole = batch
                .writes
                .iter()
                .fold(empty, |content, write| content.and(write.table.table()).item(&write.item));
            batch.writes.iter_mut().for_each(|write| whole.bind(&mut write.item.write_id));
        }
        Request::InSession(part) => bind_all(&mut part.request),
        _ => {}
    }
}

pub(crate) fn bind_transaction(service: &dyn Service, transaction: &mut Transaction) {
    if !transaction.write_id.is_some_and(|id| service.binds_write_id(id)) {
        return;
    }
    let empty = Content::default();
    let content = match &transaction.program {
        Program::Requests(requests) => requests.iter().fold(empty, Content::request),
        Program::Commands(commands) => empty.and(commands),
        Program::List(command) => empty.and(&command.key).list(&command.operation),
    };
    content.bind(&mut transaction.write_id);
}

#[cfg(test)]
mod tests {
    use meridian_service::{Expiry, Put};
    use meridian_types::{ConsistencyLevel, Millis};

    use super::*;

    fn bound(value: Option<&'static str>, expiry: Expiry) -> WriteId {
        let write_id = Some("0194f129-7c00-7000-8000-000000000005".parse().unwrap());
        let (key, value) = ("order".into(), value.map(Bytes::from));
        let mut request = Request::Put(Put {
            table: "app.orders".parse().unwrap(),
            item: PutItem { key, value, expiry, context: None, write_id },
            condition: None,
            consistency: ConsistencyLevel::LocalQuorum,
            with_context: false,
        });
        bind_all(&mut request);
        let Request::Put(put) = request else { unreachable!() };
        put.item.write_id.unwrap()
    }

    #[test]
    fn only_the_content_changes_an_id() {
        let placed = bound(Some("placed"), Expiry::Never);
        assert_eq!(bound(Some("placed"), Expiry::At(Millis(1))), placed);
        for other in [Some("paid"), Some(""), None] {
            assert_ne!(bound(other, Expiry::Never), placed);
        }
    }

    #[test]
    fn the_derivation_keeps_the_time_and_never_changes() {
        let id = bound(Some("placed"), Expiry::Never);
        assert_eq!(id.to_string(), "0194f129-7c00-7000-8000-78abdf3b93f4");
    }
}
