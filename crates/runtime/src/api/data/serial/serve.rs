//! Validates a serial request, chooses the node that proposes it, and builds the reply.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, try_join};
use meridian_crdt::{Context, ContextToken, TokenScope};
use meridian_register::Scope;
use meridian_service::{
    CallContext, Condition, Effect, Expiry, Get, GetOutcome, Mistyped, Outcome, PutOutcome,
    Request, RequestError, TouchOutcome,
};
use meridian_types::{NodeId, TableName, WriteId};

use super::plan::{Step, Write};
use super::queue::Answer;
use super::rows::Snapshot;
use super::state::{Expected, State};
use super::target::Target;
use super::{SerialOps, scope_of};
use crate::api::data::another_replica_may_lead;
use crate::api::data::read::Reads;
use crate::api::data::resolve::new_end;
use crate::coordinate::MaybeSession;
use crate::load::{Budget, Forwarded};
use crate::paxos::{DecidedWrite, Make};

/// A write's ID, condition, context token and effect.
type Parts<'r> = (WriteId, Option<Condition>, Option<&'r Bytes>, Make);

/// The table, key and register of a single-key request at a serial level.
fn subject(request: &Request) -> Result<(&TableName, &Bytes, Scope), RequestError> {
    let subject = match request {
        Request::Get(get) => Some((&get.table, &get.key, get.consistency)),
        Request::Put(put) => Some((&put.table, &put.item.key, put.consistency)),
        Request::Delete(delete) => Some((&delete.table, &delete.key, delete.consistency)),
        Request::Touch(touch) => Some((&touch.table, &touch.key, touch.consistency)),
        _ => None,
    };
    subject.and_then(|(table, key, level)| Some((table, key, scope_of(level)?))).ok_or_else(|| {
        let why = "only a get, put, delete or touch of one key can be serial".to_owned();
        RequestError::InvalidArgument { what: "request", why }
    })
}

impl Reads {
    pub(in crate::api::data) async fn serial_get(
        self: &Arc<Self>,
        context: &CallContext,
        get: Get,
        session: MaybeSession<'_>,
    ) -> Result<GetOutcome, RequestError> {
        match self.serve_serial(context, Request::Get(get), Forwarded::No, session).await? {
            Outcome::Got(got) => Ok(got),
            _ => Err(self.rpc.unexpected_reply(self.env.id())),
        }
    }

    /// Serves a get, put, delete or touch at a serial level.
    pub(crate) fn serve_serial<'a>(
        self: &'a Arc<Self>,
        context: &'a CallContext,
        request: Request,
        forwarded: Forwarded,
        session: MaybeSession<'a>,
    ) -> BoxFuture<'a, Result<Outcome, RequestError>> {
        Box::pin(async move {
            let (name, key, scope) = subject(&request)?;
            let target = self.serial.target(self.cluster.table(name)?, key.clone(), scope)?;
            let budget = Budget::new(context, self.env.now());
            if session.is_none() {
                return self.serial.serve(&budget, &target, request, forwarded).await;
            }
            // The first read brings what the session has seen to a quorum, and the second adds the
            // result to the session.
            let (table, key, consistency) = (name.clone(), key.clone(), target.quorum());
            let get = Get { table, key, consistency, with_context: false };
            let read = async |write| match self
                .get_stored(&budget.left(self.env.now()), get.clone(), session)
                .await
            {
                Ok(_) | Err(RequestError::Mistyped(_)) => Ok(()),
                Err(error) => Err(target.relabel(error, write)),
            };
            read(false).await?;
            let writes = !matches!(request, Request::Get(_));
            let outcome = self.serial.serve(&budget, &target, request, forwarded).await?;
            read(writes).await.map(|()| outcome)
        })
    }
}

impl SerialOps {
    async fn serve(
        self: &Arc<Self>,
        budget: &Budget,
        target: &Target,
        mut request: Request,
        forwarded: Forwarded,
    ) -> Result<Outcome, RequestError> {
        let write_id = match &mut request {
            Request::Put(put) => Some(&mut put.item.write_id),
            Request::Delete(delete) => Some(&mut delete.write_id),
            _ => None,
        };
        if let Some(write_id) = write_id {
            write_id.get_or_insert_with(|| WriteId(self.env.fresh_uuid()));
        }
        // The table suggests where the value is, and the register's format has the last word.
        let mut is_separate = self.may_be_separate(budget, target, forwarded).await?;
        loop {
            let served = match is_separate {
                true => self.serve_separate(budget, target, request.clone()).await?,
                false => self.serve_unified(budget, target, &request, forwarded).await?,
            };
            match served {
                Some(outcome) => return Ok(outcome),
                None => is_separate = !is_separate,
            }
        }
    }

    /// `None` means that the key's value is separate from its rows.
    pub(super) async fn serve_unified(
        self: &Arc<Self>,
        budget: &Budget,
        target: &Target,
        request: &Request,
        forwarded: Forwarded,
    ) -> Result<Option<Outcome>, RequestError> {
        let write = self.write_of(target, request)?;
        self.check_majority(target)?;
        let can_read = !target.table.is_typed() || self.check_replica(target).is_ok();
        if write.is_none()
            && can_read
            && forwarded == Forwarded::No
            && let Some((snapshot, last)) =
                self.read_at_rest(&budget.left(self.env.now()), target).await?
        {
            let answer = last.map_or(Answer::Separate, |_| Answer::Read(Arc::new(snapshot)));
            return self.reply(target, request, answer).await;
        }
        self.propose_somewhere(budget, target, request, write, forwarded).await
    }

    /// Tries the proposers in order.
    async fn propose_somewhere(
        self: &Arc<Self>,
        budget: &Budget,
        target: &Target,
        request: &Request,
        write: Option<Write>,
        forwarded: Forwarded,
    ) -> Result<Option<Outcome>, RequestError> {
        // The error of an attempt that may still be applied.
        let mut unknown = None;
        let mut failed = target.timeout(false);
        for proposer in self.proposers(target, forwarded) {
            let left = budget.left(self.env.now());
            if left.timeout.is_zero() {
                break;
            }
            let result = if proposer == self.env.id() {
                match self.enqueue(&left, target, write.clone()).await {
                    Ok(answer) => self.reply(target, request, answer).await,
                    Err(error) => Err(error),
                }
            } else {
                self.rpc.forward(&left, proposer, target.level(), request.clone()).await.map(Some)
            };
            match result {
                Err(error) if write.is_none() && error.effect() == Effect::Unknown => {
                    failed = target.relabel(error, false);
                }
                // A touch has no write ID by which the next proposer could recognise it.
                Err(error) if error.effect() == Effect::Unknown => {
                    unknown = unknown.or(Some(error));
                    if matches!(request, Request::Touch(_)) {
                        break;
                    }
                }
                Err(error) if another_replica_may_lead(&error) => failed = error,
                Ok(Some(Outcome::Put(done))) if done.applied && done.stamp != <_>::default() => {
                    return Ok(Some(Outcome::Put(done)));
                }
                other => return unknown.map_or(other, Err),
            }
        }
        Err(unknown.unwrap_or(failed))
    }

    /// The replicas that may propose, in an order that all nodes share, so that concurrent requests
    /// meet in one round instead of outbidding each other. Safety does not depend on it.
    fn proposers(&self, target: &Target, forwarded: Forwarded) -> Vec<NodeId> {
        if forwarded == Forwarded::Yes {
            return vec![self.env.id()];
        }
        let mut nodes = target.key.acceptors.clone();
        nodes.sort_unstable();
        let start = target.key.row.vnode.0 as usize % nodes.len().max(1);
        nodes.rotate_left(start);
        nodes.retain(|node| self.cluster.is_alive(*node) && self.cluster.is_upgraded(*node));
        nodes.sort_by_key(|node| self.cluster.is_suspect(*node));
        nodes
    }

    /// Reads the rows and, unless the value is separate, the last decision without a ballot. `None`
    /// means that a write is in flight, so a round is needed.
    pub(super) async fn read_at_rest(
        self: &Arc<Self>,
        context: &CallContext,
        target: &Target,
    ) -> Result<Option<(Snapshot, Option<DecidedWrite>)>, RequestError> {
        let register = async { Ok(self.proposer.read_at_rest(context, &target.key).await) };
        let both = try_join(register, self.snapshot(context, target)).await;
        let (register, snapshot) = match both {
            Ok(both) => both,
            Err(error) if another_replica_may_lead(&error) => return Ok(None),
            Err(error) => return Err(target.relabel(error, false)),
        };
        let Some((value, revision)) = register else { return Ok(None) };
        let last = DecidedWrite::of(value.as_ref(), revision).map_err(super::round::corrupt)?;
        Ok(last.as_ref().is_none_or(|last| snapshot.covers(last)).then_some((snapshot, last)))
    }

    /// The write that a request asks for; `None` for a read.
    fn write_of(&self, target: &Target, request: &Request) -> Result<Option<Write>, RequestError> {
        let Some((id, condition, token, make)) = self.parts_of(target, request)? else {
            return Ok(None);
        };
        let expected = token.map(|token| self.expected(target, token)).transpose()?;
        Ok(Some(Write { id, condition, expected, make }))
    }

    /// Validates a write; `None` for a read.
    pub(super) fn parts_of<'r>(
        &self,
        target: &Target,
        request: &'r Request,
    ) -> Result<Option<Parts<'r>>, RequestError> {
        let (id, condition, token, make) = match request {
            Request::Put(put) => {
                let item = &put.item;
                self.resolver.check_write(&put.table, item)?;
                let expires = new_end(item.expiry, &target.table, self.env.wall());
                let put_value = |value| Make::Put { value, expires };
                let make = item.value.clone().map_or(Make::Nothing, put_value);
                (item.write_id, put.condition, item.context.as_ref(), make)
            }
            // Deleting an absent key writes nothing.
            Request::Delete(delete) => {
                (delete.write_id, Some(Condition::Present), delete.context.as_ref(), Make::Nothing)
            }
            Request::Touch(touch) => {
                let expires = if let Expiry::At(at) = touch.expiry { Some(at) } else { None };
                (None, None, None, Make::Touch { expires })
            }
            _ => return Ok(None),
        };
        let id = id.unwrap_or_else(|| WriteId(self.env.fresh_uuid()));
        Ok(Some((id, condition, token, make)))
    }

    fn expected(&self, target: &Target, token: &[u8]) -> Result<Expected, RequestError> {
        let scope = TokenScope { table: target.table.def.id, key: target.name() };
        match ContextToken::open(self.resolver.token_key(), scope, token) {
            Ok(context) => Ok(match ContextToken::split_version(token) {
                Some((version, _)) => Expected::Version(version),
                None => Expected::Covered(context),
            }),
            // A revision matches only a separate value.
            Err(_) if self.open_revision(target, token).is_ok() => {
                Ok(Expected::Covered(Context::default()))
            }
            Err(error) => Err(error.into()),
        }
    }

    fn seal(&self, target: &Target, state: &State, context: &Context) -> Bytes {
        let scope = TokenScope { table: target.table.def.id, key: target.name() };
        let token = ContextToken::seal(self.resolver.token_key(), scope, context);
        token.with_version(state.version()).into_bytes().into()
    }

    async fn reply(
        self: &Arc<Self>,
        target: &Target,
        request: &Request,
        answer: Answer,
    ) -> Result<Option<Outcome>, RequestError> {
        let (Step { applied, existed, after }, context) = match answer {
            Answer::Separate => return Ok(None),
            Answer::Read(snapshot) => {
                let with_context = matches!(request, Request::Get(get) if get.with_context);
                return Ok(Some(Outcome::Got(self.shown(target, &snapshot, with_context).await?)));
            }
            Answer::Written(step, context) => (step, context),
            Answer::Repeated(stamp, snapshot) => {
                let is_absent = matches!(request, Request::Put(put) if put.condition == Some(Condition::Absent));
                let (after, context) = match snapshot.state.stamp == stamp {
                    true => (snapshot.state.clone(), snapshot.context.clone()),
                    // The write has been replaced, so its context must match no later state.
                    false => (State::replaced(stamp), Context::default()),
                };
                (Step { applied: true, existed: !is_absent, after }, context)
            }
        };
        let stamp = if applied { after.stamp } else { <_>::default() };
        Ok(Some(match request {
            Request::Put(put) => {
                let context = put.with_context.then(|| self.seal(target, &after, &context));
                let existed = put.condition.map(|_| existed);
                Outcome::Put(PutOutcome { applied, existed, context, stamp })
            }
            Request::Delete(delete) => {
                let (applied, existed) =
                    (applied || !existed, delete.report_existed.then_some(existed));
                Outcome::Put(PutOutcome { applied, existed, context: None, stamp })
            }
            _ => Outcome::Touched(TouchOutcome { existed, changed: applied }),
        }))
    }

    async fn shown(
        self: &Arc<Self>,
        target: &Target,
        snapshot: &Snapshot,
        with_context: bool,
    ) -> Result<GetOutcome, RequestError> {
        let Snapshot { state, row, context, .. } = snapshot;
        if state.is_collection {
            return Err(Mistyped::OtherKind.into());
        }
        let values = match state.values.len() {
            0 | 1 => state.values.clone(),
            _ => self.row_reader.shown_values(&target.table, &target.key.row.key, row).await?,
        };
        Ok(GetOutcome { values, context: with_context.then(|| self.seal(target, state, context)) })
    }
}
