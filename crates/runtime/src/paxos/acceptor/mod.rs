//! This node as an acceptor, for remote and local proposers.

mod catalog;
mod early_commit;
mod seats;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_register::{
    ChainRequest, Encoded, Founding, FoundingRequest, KeyReply, KeyRequest, KeyState, Membership,
    RegisterReply, RegisterRequest, Request, Scope, Votes, answer_above_floor, answer_for_vnode,
    promise_early,
};
use meridian_service::CallContext;
use meridian_store::{RegisterError, Registers, Store};
use meridian_transport::Class;
use meridian_types::varint::DecodeError;
use meridian_types::{Incarnation, Millis, NodeId, RequestId, RowKey, VnodeId};
use meridian_wire::replica::PeerBody;
use tokio::sync::oneshot;

use super::decision::DecidedWrite;
use super::key::{RegisterGroup, SerialKey};
use super::learner::LayoutLearner;
use super::modes::TableModes;
use super::receipts::{due_receipts, store_receipts};
use crate::cluster::{ClusterView, chain_of};
use crate::env::{Env, Health, Spawner, millis, spawner};
use crate::load::{Load, holder_of};
use crate::net::{Caller, Rounds, Rpc};
use crate::repair::AntiEntropy;
use crate::replica::{Replica, SyncGroup};
use catalog::vote_on_catalog;
use early_commit::EarlyCommitRoom;

pub(crate) use catalog::{CATALOG_EPOCH, CATALOG_ROW};
pub(crate) use seats::{SCOPES, SEAT_MS, read_membership};

type Respond = Box<dyn FnOnce(&Acceptor, RegisterReply) + Send>;

/// This node's Paxos acceptor, and the route to the acceptors on other nodes.
pub(crate) struct Acceptor {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) registers: Arc<Registers>,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) load: Arc<Load>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    pub(crate) learner: Arc<LayoutLearner>,
    pub(crate) modes: Arc<TableModes>,
    /// Whether this node has joined a group that lacks incarnations since the last check.
    pub(crate) joined_unnamed: AtomicBool,
    /// The requests about keys that wait for the next sync.
    pub(crate) votes: SyncGroup<(RegisterRequest, Respond)>,
    pub(crate) early_commits: EarlyCommitRoom,
}

impl Acceptor {
    /// Whether this node has joined a group that lacks incarnations since the last call.
    pub(super) fn has_joined_unnamed(&self) -> bool {
        self.joined_unnamed.swap(false, Ordering::AcqRel)
    }

    /// Answers a remote proposer once the state behind the reply is durable.
    pub(crate) fn register_asked(self: &Arc<Self>, caller: Caller, request: RegisterRequest) {
        if self.rpc.is_late(caller) {
            return;
        }
        if let RegisterRequest::Chain { chain, request: ChainRequest::Tell { above } } = &request
            && let Some(reply) = self.learner.knows_no_later(chain, *above)
        {
            return self.rpc.send_back(caller, PeerBody::RegisterReply(reply));
        }
        if let RegisterRequest::Succeed { keyspace, vnode, scope, from, to } = request {
            let of = RegisterGroup { keyspace, vnode, scope };
            return self.spawn(move |this| async move {
                let reply = this.take_seat(of, from, to).await;
                this.rpc.send_back(caller, PeerBody::RegisterReply(reply));
            });
        }
        if let Some(vnode) = vnode_of_key(&request) {
            return self.vote(
                vnode,
                request,
                Box::new(move |this, reply| {
                    this.rpc.send_back(caller, PeerBody::RegisterReply(reply));
                }),
            );
        }
        let Ok(permit) = self.load.peer_limits.blocking.try_claim(holder_of(caller.node), 1) else {
            return self.rpc.send_back(caller, PeerBody::RegisterReply(overloaded()));
        };
        self.block(move |this| {
            this.rpc.send_back(caller, PeerBody::RegisterReply(this.answer_as_acceptor(request)));
            drop(permit);
        });
    }

    /// Answers a request about a key after the next sync, which the shard's waiting requests share.
    fn vote(self: &Arc<Self>, vnode: VnodeId, request: RegisterRequest, respond: Respond) {
        let this = Arc::clone(self);
        let serve = move |group: Vec<(RegisterRequest, Respond)>| {
            let answer = |(request, respond)| (this.answer_as_acceptor(request), respond);
            let replies: Vec<(RegisterReply, Respond)> = group.into_iter().map(answer).collect();
            let (failure, owner) =
                (this.registers.sync().err().map(|it| this.failed(&it)), Arc::clone(&this));
            // As one step, the replies share their frames.
            this.rpc.rounds().of_vnode(vnode).defer(move || {
                for (reply, respond) in replies {
                    respond(&owner, failure.clone().unwrap_or(reply));
                }
            });
        };
        if let Err((_, respond)) =
            self.votes.push(self.rounds().of_vnode(vnode), (request, respond), serve)
        {
            respond(self, overloaded());
        }
    }

    /// This node's answer. It is durable, unless it is about a key.
    fn answer_as_acceptor(self: &Arc<Self>, request: RegisterRequest) -> RegisterReply {
        self.try_answer(request).unwrap_or_else(|error| self.failed(&error))
    }

    fn failed(&self, error: &RegisterError) -> RegisterReply {
        self.health.note_storage_error(error);
        RegisterReply::Failed(error.to_string())
    }

    fn try_answer(
        self: &Arc<Self>,
        request: RegisterRequest,
    ) -> Result<RegisterReply, RegisterError> {
        let me = (self.env.id(), self.registers.life());
        match request {
            RegisterRequest::Key { row, request, .. } if row == CATALOG_ROW => {
                vote_on_catalog(&self.registers, request).map(RegisterReply::Key)
            }
            RegisterRequest::Key { row, scope, among, request } => {
                self.answer_for_key(&row, scope, &among, request).map(RegisterReply::Key)
            }
            RegisterRequest::FirstBallot { row, scope, founding, request } => {
                self.answer_first_ballot(&row, scope, &founding, request).map(RegisterReply::Key)
            }
            RegisterRequest::Vnode { keyspace, vnode, scope, request } => {
                let of = RegisterGroup { keyspace, vnode, scope };
                let is_provisional =
                    matches!(&request, FoundingRequest::Begin(group) if group.is_provisional());
                let answer = |membership: Option<_>| {
                    // Checked under the seat's lock, so that any reader after the vnode is sealed
                    // finds every agreement.
                    let is_refused = match &request {
                        FoundingRequest::Agree(_) => !self.may_begin_registers(of),
                        _ => is_provisional && !self.may_join_provisional(of),
                    };
                    let request = if is_refused { FoundingRequest::Look } else { request };
                    answer_for_vnode(me, membership.as_ref(), request)
                };
                let reply = self.registers.change_seat(of.kept(), answer)?;
                self.joined_unnamed.fetch_or(is_provisional, Ordering::AcqRel);
                Ok(RegisterReply::Founding(reply))
            }
            RegisterRequest::Pull { keyspace, vnode, scope, from, to, after } => {
                let of = RegisterGroup { keyspace, vnode, scope };
                self.answer_to_pull(of, (from.as_ref(), &to), after)
            }
            RegisterRequest::Foundings { keyspace, vnodes } => {
                self.foundings(keyspace, &vnodes).map(RegisterReply::Foundings)
            }
            // These requests wait for other nodes, so async tasks serve them instead.
            RegisterRequest::Succeed { .. } | RegisterRequest::EarlyCommit(_) => {
                Ok(RegisterReply::Failed(
                    "this Paxos request cannot be handled synchronously".to_owned(),
                ))
            }
            RegisterRequest::Chain { chain, request } => {
                self.learner.answer_for_layouts(&chain, request)
            }
            RegisterRequest::Beginning { chain, request } => {
                self.learner.answer_about_beginning(&chain, request)
            }
        }
    }

    fn answer_for_key(
        &self,
        row: &RowKey,
        scope: Scope,
        among: &[NodeId],
        request: KeyRequest,
    ) -> Result<KeyReply, RegisterError> {
        let mut proposed = None;
        if let KeyRequest::Vote(Request::Accept(vote)) = &request {
            self.modes.note_vote(row.table, &vote.value)?;
            proposed = Some(vote.clone());
        }
        let answer = |membership: Option<Bytes>, votes: Option<Bytes>| {
            let (floor, votes) = (self.registers.floor(), votes.as_ref());
            let answer = answer_above_floor(floor, membership.as_ref(), votes, among, request)?;
            // The next round may drop IDs on the strength of this vote.
            if let ((Some(_), _), Some(proposed)) = (&answer, proposed) {
                let due = due_receipts(read_votes(votes)?.vote.as_ref(), &proposed);
                store_receipts(&self.replica, row, &due);
            }
            Ok(answer)
        };
        let mut reply = self.registers.answer_unsynced(row, scope as u8, answer)?;
        if let KeyReply::Seen { vote: Some(vote), at_rest } = &mut reply {
            *at_rest = *at_rest && self.sync_rows(row, &vote.value);
        }
        Ok(reply)
    }

    /// Takes the step of the group's founding that a request implies, and then answers the request.
    fn answer_first_ballot(
        self: &Arc<Self>,
        row: &RowKey,
        scope: Scope,
        group: &Founding,
        request: Request<KeyState>,
    ) -> Result<KeyReply, RegisterError> {
        let (keyspace, vnode) = (row.keyspace, row.vnode);
        let step =
            |request| self.try_answer(RegisterRequest::Vnode { keyspace, vnode, scope, request });
        let Request::Prepare { ballot } = request else {
            step(FoundingRequest::Begin(group.clone()))?;
            let among = Vec::from_iter(group.acceptors.nodes());
            return self.answer_for_key(row, scope, &among, KeyRequest::Vote(request));
        };
        step(FoundingRequest::Agree(group.clone()))?;
        let me = (self.env.id(), self.registers.life());
        self.registers.answer_unsynced(row, scope as u8, |membership, votes| {
            let floor = self.registers.floor();
            promise_early(me, floor, membership.as_ref(), votes.as_ref(), group, ballot)
        })
    }

    /// This node's membership and votes for a key. They may not be durable yet.
    pub(super) async fn own_state(
        self: &Arc<Self>,
        key: &SerialKey,
    ) -> Option<(Membership, Votes<KeyState>)> {
        let (row, scope) = (key.row.clone(), key.scope as u8);
        let read = self.off_thread(move |this| {
            this.registers.answer_unsynced(&row, scope, |membership, votes| {
                Ok((None, (read_membership(membership.as_ref())?, read_votes(votes.as_ref())?)))
            })
        });
        read.await.ok()?.ok()
    }

    /// Whether this replica's rows hold a decision durably, after a sync if necessary. A read must
    /// not return a write that a power cut could still make void.
    fn sync_rows(&self, row: &RowKey, state: &KeyState) -> bool {
        let Some(write) = DecidedWrite::in_state(state) else { return true };
        let dots: Vec<_> = write.dots().map(|dot| (row.keyspace, row.vnode, dot)).collect();
        self.store.holds(&dots).is_ok_and(|held| held.into_iter().all(|it| it))
    }

    pub(super) fn rounds(&self) -> &Rounds {
        self.rpc.rounds()
    }

    /// The incarnation of a node's Paxos state; `None` if it does not answer.
    pub(super) async fn life_of(
        self: &Arc<Self>,
        node: NodeId,
        deadline: Millis,
    ) -> Option<Incarnation> {
        let (chain, request) = (chain_of(self.env.dc()), FoundingRequest::Look);
        let request = RegisterRequest::Beginning { chain, request };
        match self.ask_acceptor(None, node, request, deadline).await {
            (_, Some(RegisterReply::Founding(reply))) => Some(reply.life),
            _ => None,
        }
    }

    /// Gives up on an answer once its acceptor has fallen silent, for a step that waits for all of them.
    pub(super) async fn unless_silent(
        &self,
        node: NodeId,
        answer: BoxFuture<'static, Answer>,
    ) -> Answer {
        self.rpc.unless_silent(node, answer).await.unwrap_or((node, None))
    }

    /// Sends a client's request to another node before the first poll.
    pub(super) fn ask_now(
        &self,
        context: &CallContext,
        to: NodeId,
        body: PeerBody,
    ) -> impl Future<Output = Option<PeerBody>> + use<> {
        let reply = self.rpc.ask_now(
            to,
            Class::Foreground,
            Some(context.id),
            body,
            millis(context.timeout),
        );
        async move { reply.await.ok() }
    }

    /// Asks an acceptor, which may be this node. `None` means that it will not answer.
    pub(super) fn ask_acceptor(
        self: &Arc<Self>,
        client: Option<RequestId>,
        to: NodeId,
        request: RegisterRequest,
        deadline: Millis,
    ) -> BoxFuture<'static, Answer> {
        let this = Arc::clone(self);
        Box::pin(async move {
            if to == this.env.id() {
                if let RegisterRequest::Succeed { keyspace, vnode, scope, from, to: next } = request
                {
                    let of = RegisterGroup { keyspace, vnode, scope };
                    return (to, Some(this.take_seat(of, from, next).await));
                }
                if let Some(vnode) = vnode_of_key(&request) {
                    let (sender, reply) = oneshot::channel();
                    // The proposer may have its majority already.
                    this.vote(vnode, request, Box::new(move |_, reply| drop(sender.send(reply))));
                    return (to, reply.await.ok());
                }
                let own = this.off_thread(move |this| this.answer_as_acceptor(request));
                return (to, own.await.ok());
            }
            let left = deadline.since(this.env.now());
            let body = PeerBody::Register(request);
            let class = client.map_or(Class::Control, |_| Class::Foreground);
            match this.rpc.ask(to, class, client, body, left).await {
                Ok(PeerBody::RegisterReply(reply)) => (to, Some(reply)),
                _ => (to, None),
            }
        })
    }
}

/// The vnode of a request about a key.
fn vnode_of_key(request: &RegisterRequest) -> Option<VnodeId> {
    match request {
        RegisterRequest::Key { row, .. } if *row != CATALOG_ROW => Some(row.vnode),
        RegisterRequest::FirstBallot { row, .. } => Some(row.vnode),
        _ => None,
    }
}

fn read_votes(stored: Option<&Bytes>) -> Result<Votes<KeyState>, DecodeError> {
    stored.map_or_else(|| Ok(Votes::default()), Votes::from_bytes)
}

fn overloaded() -> RegisterReply {
    RegisterReply::Failed("the node is overloaded".to_owned())
}

spawner!(Acceptor);

/// An acceptor and its reply.
pub(crate) type Answer = (NodeId, Option<RegisterReply>);
