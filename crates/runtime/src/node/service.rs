//! The node as a [`Service`].

use std::sync::Arc;

use meridian_base::boxed::pin_with;
use meridian_service::{
    AdminCall, AdminServing, Audience, CallContext, Interpreter, KeyWait, MergeFailure,
    Publication, Reporting, Request, RequestError, Service, Serving, Shard, Transacting,
    Transaction, TransactionOutcome, UserObserver, Waiter, Watch, WatchStream, Watching,
};
use meridian_types::{ConflictPolicy, Millis, Partitioner, TableName, crc16};

use super::Node;
use crate::env::with_merge_report;
use crate::load::{Forwarded, sequences_write};

impl Node {
    /// Refuses client requests while the node is stopping, and caps their timeout.
    fn accept(&self, context: CallContext) -> Result<CallContext, RequestError> {
        if self.subsystems.env.is_stopping() {
            return Err(RequestError::Stopping);
        }
        let timeout = context.timeout.min(self.subsystems.env.options().max_timeout);
        Ok(CallContext { timeout, ..context })
    }
}

impl Service for Node {
    fn call(&self, context: CallContext, request: Request) -> Serving<'_> {
        pin_with(|| async move {
            let context = self.accept(context)?;
            self.subsystems.router.admit_and_serve(context, request, Forwarded::No).await
        })
    }

    fn call_reporting<'a>(
        &'a self,
        context: CallContext,
        request: Request,
        report: &'a mut Option<MergeFailure>,
    ) -> Serving<'a> {
        let serving = self.call(context, request);
        Box::pin(async move {
            let result;
            (result, *report) = with_merge_report(serving).await;
            result
        })
    }

    fn start_write(&self, poll: &mut dyn FnMut()) -> bool {
        sequences_write(poll)
    }

    fn report_merges<'a>(&'a self, calls: Reporting<'a, ()>) -> Reporting<'a> {
        Box::pin(async move { with_merge_report(calls).await.1 })
    }

    fn transact(&self, context: CallContext, transaction: Transaction) -> Transacting<'_> {
        if matches!(transaction.program, meridian_service::Program::List(_)) {
            let lists = &self.subsystems.lists;
            return Box::pin(async move { lists.serve(self.accept(context)?, transaction).await });
        }
        pin_with(|| async move {
            self.subsystems.transact.serve(self.accept(context)?, transaction).await
        })
    }

    fn transact_all(
        &self,
        context: CallContext,
        parts: Vec<Transaction>,
    ) -> Transacting<'_, Vec<TransactionOutcome>> {
        Box::pin(
            async move { self.subsystems.router.transact_all(self.accept(context)?, parts).await },
        )
    }

    fn admin(&self, context: CallContext, call: AdminCall) -> AdminServing<'_> {
        Box::pin(self.subsystems.operations.call(context, call))
    }

    fn watch(&self, context: CallContext, watch: Watch) -> Watching<'_, Box<dyn WatchStream>> {
        Box::pin(async move { self.subsystems.watches.open(self.accept(context)?, watch).await })
    }

    fn waiter(&self, context: CallContext, wait: KeyWait) -> Option<Box<dyn Waiter>> {
        Some(self.subsystems.wait_lines.waiter(context, wait))
    }

    fn set_interpreter(&self, interpreter: Arc<dyn Interpreter>) {
        self.subsystems.evaluator.set_interpreter(interpreter);
    }

    fn slot_of(&self, key: &[u8]) -> Option<u16> {
        let partitioner = self.subsystems.cluster.topology().partitioner();
        (partitioner == Partitioner::SlotMurmur3).then(|| crc16::slot(key))
    }

    fn policy_of(&self, table: &TableName) -> Option<ConflictPolicy> {
        Some(self.subsystems.cluster.catalog().table(table)?.def.options.policy)
    }

    fn time(&self) -> Option<Millis> {
        Some(self.subsystems.env.wall())
    }

    fn publish(&self, said: &Publication) {
        self.subsystems.pubsub.publish(said);
    }

    fn attend(&self, audience: Arc<dyn Audience>) {
        self.subsystems.pubsub.subscribers().subscribe(audience);
    }

    fn watch_users(&self, observer: &Arc<dyn UserObserver>) {
        self.subsystems.users.watch(observer);
    }

    fn announce(&self, address: String) {
        self.subsystems.cluster.announce(address);
    }

    fn shards(&self, table: &TableName) -> Vec<Shard> {
        self.subsystems.cluster.shards(table)
    }
}
