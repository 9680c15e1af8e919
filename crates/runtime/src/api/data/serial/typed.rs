//! Reads and stages the strings of typed tables on behalf of a Paxos round. Both run on this
//! replica, once it has caught up with a quorum.

use std::sync::Arc;

use meridian_crdt::typed::{Element, Kind};
use meridian_crdt::{Context, Row};
use meridian_service::{
    CallContext, Expiry, KeyPart, Program, Put, PutItem, ReadKey, ReadValue, Request, RequestError,
    Touch, Transaction,
};

use super::SerialOps;
use super::plan::{Changed, Plan};
use super::rows::{Deltas, Snapshot};
use super::state::State;
use super::target::Target;
use crate::load::Budget;
use crate::replica::{Attempt, LocalRead};

impl SerialOps {
    pub(super) async fn typed_snapshot(
        self: &Arc<Self>,
        context: &CallContext,
        target: &Target,
    ) -> Result<Snapshot, RequestError> {
        self.check_replica(target)?;
        let (budget, level) = (Budget::new(context, self.env.now()), target.quorum());
        let (table, vnode) = (&*target.table, target.key.row.vnode);
        let read = ReadKey {
            table: table.def.name.clone(),
            key: target.name().clone(),
            field: None,
            part: KeyPart::Members(Kind::Value, Vec::new()),
            consistency: level,
        };
        let program = Program::Requests(vec![Request::ReadKey(read.clone())]);
        let checked = Transaction::new(read.table.clone(), vec![read.key.clone()], program, level);
        let levels = (level, level);
        let turn =
            self.leadership.prepare(&budget, table, vnode, levels, false, Some(&checked)).await?;
        let now = self.env.wall();
        let LocalRead { outcome, commit, clock, .. } =
            without_index(target, self.evaluator.read(table, &read, now, false)?)?;
        self.replica.committed(&commit).await.map_err(|refusal| target.refused(refusal))?;
        self.leadership.confirm(&budget, table, &turn, &clock).await?;
        let mut state = State::default();
        match outcome {
            Ok(found) => {
                for element in found.elements {
                    if let Element::Value(value) = element.element {
                        state.stamp = element.stamp;
                        let expires = found.expires;
                        state.values.push(ReadValue { value, stamp: element.stamp, expires });
                    }
                }
            }
            Err(RequestError::Mistyped(_)) => state.is_collection = true,
            Err(error) => return Err(error),
        }
        let (row, context) = (Row::default(), Context::default());
        Ok(Snapshot { state, now, row, context, covered: clock.to_context() })
    }

    pub(super) fn stage_typed(&self, target: &Target, plan: &Plan) -> Result<Deltas, RequestError> {
        let (table, key) = (target.table.def.name.clone(), target.name().clone());
        let (consistency, keys) = (target.quorum(), vec![key.clone()]);
        let expiry = plan.expires.map_or(Expiry::Never, Expiry::At);
        let request = if plan.changed == Changed::Expiry {
            Request::Touch(Touch { table: table.clone(), key, expiry, consistency })
        } else {
            let value = plan.state.values.first().map(|it| it.value.clone());
            let item = PutItem { key, value, expiry, context: None, write_id: None };
            let table = table.clone();
            Request::Put(Put { table, item, condition: None, consistency, with_context: false })
        };
        let transaction =
            Transaction::new(table, keys, Program::Requests(vec![request]), consistency);
        let attempt =
            self.evaluator.propose(&target.table, &transaction, self.epoch_here(target))?;
        without_index(target, attempt)
    }
}

/// No request on a whole key needs an index of its members.
fn without_index<T>(target: &Target, attempt: Attempt<T>) -> Result<T, RequestError> {
    match attempt {
        Attempt::Done(done) => Ok(done),
        Attempt::NeedsIndex(_) => Err(RequestError::Level {
            level: target.level(),
            why: "is not supported on collections",
        }),
        Attempt::Held(_) => {
            Err(RequestError::Overloaded { queue: "atomic batches on one key", limit: 1 })
        }
    }
}
