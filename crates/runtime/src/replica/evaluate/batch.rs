//! Runs the steps of a `Batches/Commit` on one vnode. The coordinator aborts all parts if one fails.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_service::bounded::BoundedOperation;
use meridian_service::{Put, Request, RequestError, Slot};
use meridian_types::{ConsistencyLevel, TableName};
use meridian_wire::client::{DataOperation, batches};
use meridian_wire::v1::batch_step::Action;
use meridian_wire::v1::{BatchPartReply, CommitBatchRequest, ItemWrite};
use prost::Message;

use super::bounded;
use super::index_limit::IndexedPuts;
use super::items::ItemPrograms;
use crate::replica::Replica;

pub(super) fn run(
    replica: &Replica,
    items: &ItemPrograms,
    table: &TableName,
    request: Bytes,
    slot: &mut dyn Slot,
) -> Result<Bytes, RequestError> {
    let mut reply = BatchPartReply { is_new: true, ..BatchPartReply::default() };
    let mut partitions: BTreeMap<Bytes, (Vec<u32>, Vec<ItemWrite>)> = BTreeMap::new();
    for (position, step) in (0..).zip(CommitBatchRequest::decode_request(request)?.steps) {
        match step.action {
            Some(Action::Item(write)) => {
                partitions.entry(step.key).or_default().extend([(position, write)])
            }
            Some(Action::Add(amount)) => {
                let done =
                    slot.bounded(&step.key, BoundedOperation::Add { amount, bound: None })?;
                if done.refusal.is_some() {
                    reply.refused.insert(position, bounded::response(done));
                }
            }
            _ => {
                let (table, item) = (table.clone(), batches::key_write(step, slot.time())?);
                // The slot ignores the level.
                let consistency = ConsistencyLevel::One;
                slot.run(Request::Put(Put {
                    table,
                    item,
                    condition: None,
                    consistency,
                    with_context: false,
                }))?;
            }
        }
    }
    let writes = partitions.iter().flat_map(|(key, (_, all))| all.iter().map(move |it| (key, it)));
    let puts = IndexedPuts::of(replica, table, writes);
    for (partition, (positions, writes)) in partitions {
        let failed = items.write(table, (partition, writes), false, slot)?.failed;
        reply.failed.extend(failed.into_iter().map(|at| positions[at as usize]));
    }
    if reply.failed.is_empty() && !slot.is_trial() {
        puts.map_or(Ok(()), IndexedPuts::check)?;
    }
    Ok(reply.encode_to_vec().into())
}
