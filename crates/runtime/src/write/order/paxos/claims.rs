//! The decisions of a key's register that write no row: [`Claim`]s, and the fences of retries.

use std::sync::Arc;

use bytes::Bytes;
use meridian_register::{Change, Next, Operation, Outcome};
use meridian_service::RequestError;
use meridian_types::{BatchId, WriteId};

use super::retries::Submitted;
use super::rows::Deltas;
use super::target::Target;
use crate::env::Env;
use crate::load::Budget;
use crate::paxos::{Claim, DecidedWrite, Needs, Proposer};
use crate::write::order::staging::HoldResolver;
use crate::write::order::vote::refused;

/// A register's value and revision. The revision alone recurs after the register is collected.
type Register = (Option<Bytes>, u64);

#[derive(Clone, Copy)]
enum Edit<'a> {
    /// Applies only to this state of the register.
    Place(&'a Register, &'a Claim),
    End(BatchId),
    Fence(&'a [Submitted]),
}

impl Change for Edit<'_> {
    fn next(&self, current: Option<&Bytes>, revision: u64) -> Next {
        let Ok(Some(mut write)) = DecidedWrite::of(current, revision) else { return Next::Refuse };
        match (*self, &mut write.claim) {
            (Self::Place(seen, new), claim) if (seen.0.as_ref(), seen.1) == (current, revision) => {
                *claim = Some(new.clone());
            }
            (Self::End(batch), Some(claim)) if claim.batch == batch && !claim.has_ended => {
                claim.has_ended = true;
            }
            (Self::Fence(retries), _) => retries.iter().for_each(|it| it.fence(&mut write)),
            _ => return Next::Refuse,
        }
        Next::Write(Some(write.to_bytes()))
    }
}

/// These decisions change no value, so no error here has an effect.
pub(crate) struct Claims {
    pub(crate) env: Arc<Env>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) holds: Arc<HoldResolver>,
}

impl Claims {
    /// Places a claim if `check`, a serial read, succeeds and no other decision comes in between.
    pub(in crate::write) async fn place(
        &self,
        budget: &Budget,
        (target, claim): (&Target, &Claim),
        check: impl Future<Output = Result<bool, RequestError>>,
    ) -> Result<bool, RequestError> {
        let Outcome::Read { value, revision } = self.decide(budget, target, None).await? else {
            return Ok(false);
        };
        let seen = (value, revision);
        let place = Some(Edit::Place(&seen, claim));
        Ok(check.await?
            && matches!(self.decide(budget, target, place).await?, Outcome::Written { .. }))
    }

    /// Records that a batch has ended. If this fails, the key's next round asks the batchlog.
    pub(crate) async fn end(&self, budget: &Budget, target: &Target, batch: BatchId) {
        if let Err(error) = self.decide(budget, target, Some(Edit::End(batch))).await {
            tracing::debug!(%error, "cannot end the claim on a serial key");
        }
    }

    /// Afterwards no earlier attempt of these retries can be decided. Returns `false` if the
    /// register holds a separate value, which takes no fence.
    pub(super) async fn fence(
        &self,
        budget: &Budget,
        target: &Target,
        retries: &[Submitted],
    ) -> Result<bool, RequestError> {
        match self.decide(budget, target, Some(Edit::Fence(retries))).await? {
            Outcome::Refused { current, .. } => Ok(DecidedWrite::is_format_of(current.as_ref())),
            _ => Ok(true),
        }
    }

    /// The deltas to commit before a claim can end, or `None` while its transaction is undecided.
    pub(super) async fn outcome(&self, target: &Target, claim: &Claim) -> Option<Deltas> {
        let place = (target.key.row.keyspace, target.key.row.vnode);
        let batch = (claim.batch, claim.coordinator, &claim.holders[..]);
        let logged = self.holds.outcome(place, batch, Some(claim.dots)).await?;
        Some(logged.into_iter().map(|write| (write.row.key, write.delta)).collect())
    }

    async fn decide(
        &self,
        budget: &Budget,
        target: &Target,
        edit: Option<Edit<'_>>,
    ) -> Result<Outcome, RequestError> {
        let (call, id) = (budget.left(self.env.now()), WriteId(self.env.fresh_uuid()));
        let operation =
            edit.map_or(Operation::Read, |change| Operation::Write { id, tried: None, change });
        let decided = self.proposer.decide(&call, &target.key, operation, Needs::Majority).await;
        decided.map_err(|error| refused(target.level(), error))
    }
}
