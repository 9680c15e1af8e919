//! This node as an acceptor, for remote and local proposers.

mod catalog;
mod seats;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::BoxFuture;
use meridian_register::{
    ChainRequest, FoundingRequest, KeyReply, KeyRequest, KeyState, RegisterReply, RegisterRequest,
    Request, answer_above_floor, answer_for_vnode,
};
use meridian_store::{RegisterError, Registers, Store};
use meridian_transport::Class;
use meridian_types::{Incarnation, Millis, NodeId, RequestId, RowKey, VnodeId};
use meridian_wire::replica::PeerBody;
use tokio::sync::oneshot;

use super::decision::DecidedWrite;
use super::key::RegisterGroup;
use super::learner::LayoutLearner;
use super::modes::TableModes;
use crate::cluster::{ClusterView, chain_of};
use crate::env::{Env, Health, Host, Spawner};
use crate::load::{Load, holder_of};
use crate::net::{Caller, Rounds, Rpc};
use crate::repair::AntiEntropy;
use crate::replica::SyncGroup;
use catalog::vote_on_catalog;

pub(crate) use catalog::{CATALOG_EPOCH, CATALOG_ROW};
pub(crate) use seats::{SCOPES, SEAT_MS, read_membership};

type Respond = Box<dyn FnOnce(&Acceptor, RegisterReply) + Send>;

/// This node's Paxos acceptor, and the route to the acceptors on other nodes.
pub(crate) struct Acceptor {
    env: Arc<Env>,
    store: Store,
    registers: Arc<Registers>,
    health: Arc<Health>,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    load: Arc<Load>,
    anti_entropy: Arc<AntiEntropy>,
    learner: Arc<LayoutLearner>,
    modes: Arc<TableModes>,
    /// Whether this node has joined a group that lacks incarnations since the last check.
    joined_unnamed: AtomicBool,
    /// The requests about keys that wait for the next sync.
    votes: SyncGroup<(RegisterRequest, Respond)>,
}

impl Acceptor {
    #[expect(clippy::too_many_arguments, reason = "one argument for each dependency")]
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        registers: Arc<Registers>,
        health: Arc<Health>,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
        load: Arc<Load>,
        anti_entropy: Arc<AntiEntropy>,
        learner: Arc<LayoutLearner>,
        modes: Arc<TableModes>,
    ) -> Self {
        let joined_unnamed = AtomicBool::new(false);
        Self {
            env,
            store,
            registers,
            health,
            cluster,
            rpc,
            load,
            anti_entropy,
            learner,
            modes,
            joined_unnamed,
            votes: SyncGroup::default(),
        }
    }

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
        let Ok(permit) = self.load.peer_limits().blocking.try_claim(holder_of(caller.node), 1)
        else {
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
        self.health.note_storage_failure(error);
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
                if let KeyRequest::Vote(Request::Accept(vote)) = &request {
                    self.modes.note_vote(row.table, &vote.value)?;
                }
                let answer = |membership: Option<_>, votes: Option<_>| {
                    let floor = self.registers.floor();
                    answer_above_floor(floor, membership.as_ref(), votes.as_ref(), &among, request)
                };
                let mut reply = self.registers.answer_unsynced(&row, scope as u8, answer)?;
                if let KeyReply::Seen { vote: Some(vote), at_rest } = &mut reply {
                    *at_rest = *at_rest && self.sync_rows(&row, &vote.value);
                }
                Ok(RegisterReply::Key(reply))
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
            // This request waits for other nodes, so an async task serves it instead.
            RegisterRequest::Succeed { .. } => Ok(RegisterReply::Failed(
                "a Paxos reconfiguration cannot be handled synchronously".to_owned(),
            )),
            RegisterRequest::Chain { chain, request } => {
                self.learner.answer_for_layouts(&chain, request)
            }
            RegisterRequest::Beginning { chain, request } => {
                self.learner.answer_about_beginning(&chain, request)
            }
        }
    }

    /// Whether this replica's rows hold a decision durably, after a sync if necessary. A read must
    /// not return a write that a power cut could still make void.
    fn sync_rows(&self, row: &RowKey, state: &KeyState) -> bool {
        let Ok(Some(write)) = DecidedWrite::of(state.value.as_ref(), state.lineage.length()) else {
            return true;
        };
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
        _ => None,
    }
}

fn overloaded() -> RegisterReply {
    RegisterReply::Failed("the node is overloaded".to_owned())
}

impl Spawner for Acceptor {
    fn host(&self) -> &dyn Host {
        self.env.host().as_ref()
    }
}

/// An acceptor and its reply.
pub(crate) type Answer = (NodeId, Option<RegisterReply>);
