//! Runs each kind of [`Program`] on an evaluation.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use meridian_command::{KeyCommand, Program};
use meridian_evaluator::{Evaluation, Snapshot, Stop};
use meridian_service::bounded::BoundedOperation;
use meridian_service::{Interpreter, RequestError, Results, Slot};
use meridian_types::TableName;

use super::items::{ItemBatch, ItemPrograms};
use super::{batch, bounded, merged};
use crate::replica::Replica;

pub(super) struct Interpreters {
    replica: Arc<Replica>,
    items: ItemPrograms,
    listener: ArcSwapOption<Arc<dyn Interpreter>>,
}

impl Interpreters {
    pub(super) fn new(replica: &Arc<Replica>) -> Self {
        Self {
            replica: Arc::clone(replica),
            items: ItemPrograms::new(Arc::clone(replica)),
            listener: ArcSwapOption::empty(),
        }
    }

    pub(super) fn set_listener(&self, interpreter: Arc<dyn Interpreter>) {
        self.listener.store(Some(Arc::new(interpreter)));
    }

    /// Whether a listener's commands use only their declared keys.
    pub(super) fn declares_all_keys(&self, commands: &Bytes) -> bool {
        self.listener.load().as_ref().is_some_and(|it| it.declares_all_keys(commands))
    }

    /// The commands that these inputs of the listener are likely to make.
    pub(super) fn foresee(&self, table: &TableName, inputs: &[Bytes]) -> Vec<KeyCommand> {
        let listener = self.listener.load();
        let Some(listener) = listener.as_ref() else { return Vec::new() };
        let requests = inputs.iter().flat_map(|input| listener.foresee(table, input));
        requests.filter_map(|request| request.try_into().ok()).collect()
    }

    /// After an error, the evaluation must be dropped.
    pub(super) fn run(
        &self,
        evaluation: &mut Evaluation<'_, impl Snapshot>,
        program: &Program,
    ) -> Result<Results, Stop> {
        let mut on_counter =
            |key, operation| evaluation.run_on_slot(|_, slot| bounded::run(key, operation, slot));
        match program {
            Program::GetBounded(key) => on_counter(key, BoundedOperation::Get),
            &Program::AddBounded { ref key, amount, bound } => {
                on_counter(key, BoundedOperation::Add { amount, bound })
            }
            &Program::GiveShare { ref key, to, needed } => {
                on_counter(key, BoundedOperation::Give { to, needed })
            }
            Program::ReclaimShares(key) => on_counter(key, BoundedOperation::Reclaim),
            Program::Keys(commands) => evaluation.run_keys(commands),
            Program::List(command) => evaluation.run_list(command),
            Program::Commands(input) => {
                evaluation.run_on_slot(|table, slot| self.run_listener(table, input, slot))
            }
            Program::Merged(inputs) => evaluation.run_on_slot(|table, slot| {
                merged::run(inputs, |input| self.run_listener(table, input, slot))
            }),
            Program::ReadItems(read) => {
                evaluation.run_on_slot(|table, slot| self.items.read(table, read, slot))
            }
            Program::WriteItems { partition, writes, is_restore } => {
                let batch = ItemBatch { partition, writes, is_restore: *is_restore };
                evaluation.run_on_slot(|table, slot| self.items.run_write(table, batch, slot))
            }
            Program::Steps { steps, .. } => evaluation.run_on_slot(|table, slot| {
                batch::run(&self.replica, &self.items, table, steps, slot)
            }),
        }
    }

    fn run_listener(
        &self,
        table: &TableName,
        commands: &Bytes,
        slot: &mut dyn Slot,
    ) -> Result<Bytes, RequestError> {
        // A listener installs its interpreter while the node starts. Another replica can lead.
        self.listener.load().as_ref().ok_or(RequestError::Stopping)?.run(table, commands, slot)
    }
}
