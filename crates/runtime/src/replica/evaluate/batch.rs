//! Runs the steps of a `Batches/Commit` on one vnode. The coordinator aborts all parts if one fails.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_command::items::Write;
use meridian_command::steps::{Step, StepAction};
use meridian_command::{KeyCommand, ValueCommand};
use meridian_evaluator::{Evaluation, Snapshot};
use meridian_service::bounded::BoundedOperation;
use meridian_service::{RequestError, Slot};
use meridian_types::{ConsistencyLevel, TableName};
use meridian_wire::v1::BatchPartReply;
use prost::Message;

use super::bounded;
use super::index_limit::IndexedPuts;
use super::items::{ItemBatch, ItemPrograms};
use crate::replica::Replica;

pub(super) fn run(
    replica: &Replica,
    items: &ItemPrograms,
    table: &TableName,
    steps: &[Step],
    slot: &mut Evaluation<'_, impl Snapshot>,
) -> Result<Bytes, RequestError> {
    let mut reply = BatchPartReply { is_new: true, ..BatchPartReply::default() };
    let mut partitions: BTreeMap<&Bytes, (Vec<u32>, Vec<Write>)> = BTreeMap::new();
    for (position, step) in (0..).zip(steps) {
        match &step.action {
            StepAction::Item(write) => {
                partitions.entry(&step.key).or_default().extend([(position, Write::clone(write))])
            }
            &StepAction::Add(amount) => {
                let done =
                    slot.bounded(&step.key, BoundedOperation::Add { amount, bound: None })?;
                if done.refusal.is_some() {
                    reply.refused.insert(position, bounded::response(done));
                }
            }
            _ => {
                let (table, item) = (table.clone(), step.key_write(slot.time())?);
                // The slot ignores the level.
                let write = ValueCommand::from_item(table, item, ConsistencyLevel::One);
                slot.run_command(&KeyCommand::Value(write))?;
            }
        }
    }
    let writes = partitions.iter().flat_map(|(key, (_, all))| all.iter().map(move |it| (*key, it)));
    let puts = IndexedPuts::of(replica, table, writes);
    for (partition, (positions, writes)) in &partitions {
        let failed =
            items.write(table, ItemBatch { partition, writes, is_restore: false }, slot)?.failed;
        reply.failed.extend(failed.into_iter().map(|at| positions[at as usize]));
    }
    if reply.failed.is_empty() && !slot.is_trial() {
        puts.map_or(Ok(()), IndexedPuts::check)?;
    }
    Ok(reply.encode_to_vec().into())
}
