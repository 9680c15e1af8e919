//! Evaluates a change as the leading replica of its key, and replicates its deltas.

use std::sync::Arc;

use meridian_coordinator::{PutWrite, WritePlan};
use meridian_service::{
    CallContext, Change, ChangeOutcome, Outcome, Program, Request, RequestError, Results,
    Transaction,
};

use super::TypedWrites;
use crate::cluster::TableRef;
use crate::coordinate::{MaybeSession, Need};
use crate::load::Budget;
use crate::replica::{Attempt, Evaluated};

impl TypedWrites {
    /// Evaluates a change here, and waits until enough replicas have its deltas.
    pub(super) async fn lead(
        self: &Arc<Self>,
        context: &CallContext,
        table: &TableRef,
        change: Change,
        session: MaybeSession<'_>,
    ) -> Result<ChangeOutcome, RequestError> {
        let (level, mut write_id) = (change.consistency, change.write_id);
        let (keyspace, vnode) = (table.keyspace.def.id, self.store.vnode_of(&change.key));
        if let Some(session) = session
            && let Need::Dots(seen) = session.need(keyspace, vnode)
            && !self
                .replica
                .wait_for_seen(keyspace, vnode, &seen, self.replica.session_wait())
                .await
        {
            return Err(RequestError::SessionBehind { level });
        }
        let alive = |node| self.cluster.is_alive(node);
        let (replicas, topology) =
            (table.keyspace.placement.replicas(vnode), self.cluster.topology());
        let plan = WritePlan::new(level, self.env.dc(), self.env.id(), replicas, alive, topology)?;
        self.load.check_time(context, level)?;
        self.rpc.check_room()?;
        let epoch = Some(plan.epochs.of(self.env.dc()));
        let (name, keys) = (change.table.clone(), vec![change.key.clone()]);
        let program = Program::Requests(vec![Request::Change(change)]);
        let mut transaction = Transaction::new(name, keys, program, level);
        transaction.write_id = write_id;
        let (budget, mut attempts) = (Budget::new(context, self.env.now()), 0);
        let Evaluated { outcome, group, commit, .. } = loop {
            match self.evaluator.evaluate(table, &transaction, epoch)? {
                Attempt::Done(done) => break done,
                Attempt::NeedsIndex(index) => {
                    self.evaluator.prepare(table, index, attempts).await?
                }
            }
            attempts += 1;
            self.load.check_time(&budget.left(self.env.now()), level)?;
        };
        let replicate = |(row, delta)| {
            let what = PutWrite { row, write_id: write_id.take() };
            self.write_coordinator.replicate(context, plan.clone(), what, Ok((delta, Some(commit))))
        };
        let writes: Vec<_> =
            meridian_transport::together(|| group.into_iter().map(replicate).collect());
        for write in writes {
            let written = write.written(level).await?;
            if let Some(session) = session {
                session.note_written(keyspace, vnode, written.done.dot, level);
            }
        }
        match outcome?.results {
            Some(Results::Outcomes(mut outcomes)) => match outcomes.pop() {
                Some(Outcome::Changed(done)) => Ok(done),
                _ => Err(self.rpc.unexpected_reply(self.env.id())),
            },
            _ => Err(self.rpc.unexpected_reply(self.env.id())),
        }
    }
}
