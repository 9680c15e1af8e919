//! Moves a vnode's Paxos group to the vnode's current replicas (`docs/internals/paxos.md`).
//!
//! Any proposer that needs the group does this, and so does any member
//! ([`Reconfiguration`](crate::paxos::Reconfiguration)). They may run concurrently, because the
//! current group decides its successor exactly once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use meridian_register::{
    ChainReply, ChainRequest, Course, Encoded, Founding, FoundingError, FoundingReply,
    FoundingRequest, Group, KeyError, Membership, Operation, Outcome, RegisterReply,
    RegisterRequest, Scope, Succession,
};
use meridian_service::CallContext;
use meridian_types::{Epoch, Millis, NodeId, RowKey, WriteId};

use super::{Bid, Ended, FOUND_AGAIN_MS, Needs, Proposer, SerialError, next_answer, resend_ms};
use crate::cluster::chain_of;
use crate::paxos::key::{OF_THE_VNODE, RegisterGroup, SerialKey};

/// How long to wait for the new acceptors before checking them again, in milliseconds.
const LOOK_AGAIN_MS: u64 = 100;

/// The replies of the nodes that answered.
type Heard = BTreeMap<NodeId, FoundingReply>;

impl Proposer {
    /// The acceptors of a vnode according to the known layouts.
    pub(crate) fn acceptors_of(&self, of: RegisterGroup) -> Vec<NodeId> {
        let view = self.cluster.catalog();
        let Some(keyspace) = view.keyspace(of.keyspace) else { return Vec::new() };
        let replicas = keyspace.placement.replicas(of.vnode);
        match of.scope {
            Scope::Datacenter => replicas.in_dc(self.env.dc()).to_vec(),
            Scope::Cluster => replicas.all().to_vec(),
        }
    }

    /// Whether this node has joined the group that a key's acceptors form.
    pub(crate) fn is_seated(&self, SerialKey { row, scope, acceptors, .. }: &SerialKey) -> bool {
        let of = RegisterGroup { keyspace: row.keyspace, vnode: row.vnode, scope: *scope };
        self.acceptor.part_in(of).is_ok_and(|Membership { founding, seat, .. }| {
            founding
                .is_some_and(|it| it.acceptors.is_of(acceptors) && seat.epoch() >= Some(it.epoch))
        })
    }

    /// Ensures that the vnode's current replicas form its group, bootstrapping it if necessary.
    /// Returns the group's epoch.
    pub(crate) async fn settle_registers(
        self: &Arc<Self>,
        context: &CallContext,
        of: RegisterGroup,
        (first, needs): (Epoch, Needs),
        deadline: Millis,
    ) -> Result<Epoch, SerialError> {
        let (mut before, mut bootstrap_failed) = (None, false);
        while self.env.now() < deadline {
            let replicas = self.acceptors_of(of);
            let heard = self.hear_of_acceptors(context, of, &replicas, needs, deadline).await?;
            let recovery = || {
                Course::after_loss(&self.acceptors_of(of), &heard, &|it| self.cluster.is_dead(it))
            };
            if let Some(course) = recovery() {
                // Replies from different stages of a running hand-over can look like a loss.
                if before.replace(heard.clone()).as_ref() != Some(&heard) {
                    continue;
                }
                if !self.is_up_to_date_with(&heard, deadline).await {
                    self.env.pause(LOOK_AGAIN_MS).await;
                } else if recovery().as_ref() == Some(&course) {
                    tracing::debug!(?of, ?course, "recovering a Paxos group that lost its quorum");
                    self.follow(context, of, (course, (first, replicas)), deadline).await?;
                }
                continue;
            }
            let is_partial = replicas.iter().any(|node| !heard.contains_key(node));
            if needs == Needs::Majority && (is_partial || bootstrap_failed) {
                let group = Founding::provisional(first, &replicas, &heard);
                if let Some(group) = group.map_err(FoundingError::from)? {
                    self.begin_provisional(context, of, &group, deadline).await?;
                    return Ok(group.epoch);
                }
            }
            let course = Course::of(&replicas, &heard).map_err(FoundingError::from)?;
            let followed = self.follow(context, of, (course, (first, replicas)), deadline).await;
            match followed {
                Ok(Some(epoch)) => return Ok(epoch),
                Ok(None) => {}
                Err(SerialError::Founding(_)) if needs == Needs::Majority && !bootstrap_failed => {
                    bootstrap_failed = true;
                }
                // Another node was faster with other replicas, so the acceptors' state has changed.
                Err(SerialError::Founding(FoundingError::Disagrees(_)))
                    if before.as_ref() != Some(&heard) => {}
                Err(error) => return Err(error),
            }
            before = Some(heard);
        }
        Err(KeyError::Unavailable.into())
    }

    /// Whether these nodes know no later members. Otherwise an acceptor that has just joined would
    /// look like a removed one.
    async fn is_up_to_date_with(self: &Arc<Self>, heard: &Heard, deadline: Millis) -> bool {
        let check = |peer: NodeId| async move {
            let has_catalog = self.catalog_sync.compare_catalog(peer).await;
            let asked = Vec::from_iter(self.cluster.topology().dcs().iter().map(|dc| {
                let request = ChainRequest::Tell { above: self.cluster.layouts().version(dc.id) };
                let request = RegisterRequest::Chain { chain: chain_of(dc.id), request };
                self.acceptor.ask_acceptor(None, peer, request, deadline)
            }));
            let replies = join_all(asked).await;
            has_catalog
                && replies
                    .iter()
                    .all(|it| matches!(it.1, Some(RegisterReply::Chain(ChainReply::Knows { .. }))))
        };
        let checks =
            Vec::from_iter(heard.keys().copied().filter(|it| *it != self.env.id()).map(check));
        join_all(checks).await.into_iter().all(|is_current| is_current)
    }

    /// Has a quorum of a provisional group's nodes join it.
    async fn begin_provisional(
        self: &Arc<Self>,
        context: &CallContext,
        of: RegisterGroup,
        group: &Founding,
        deadline: Millis,
    ) -> Result<(), KeyError> {
        let (nodes, quorum): (Vec<_>, _) =
            (group.acceptors.nodes().collect(), group.acceptors.quorum());
        let begin = FoundingRequest::Begin(group.clone());
        let heard = self.ask_members(context, of, &begin, (&nodes, quorum), deadline).await;
        let seated = heard.values().filter(|it| it.membership.seat.epoch() >= Some(group.epoch));
        if seated.count() < quorum { Err(KeyError::Unavailable) } else { Ok(()) }
    }

    /// Asks some nodes about a group. Once `enough` have answered, it waits only briefly for the
    /// rest, and not at all for impaired ones.
    async fn ask_members(
        self: &Arc<Self>,
        context: &CallContext,
        of: RegisterGroup,
        request: &FoundingRequest,
        (nodes, enough): (&[NodeId], usize),
        deadline: Millis,
    ) -> Heard {
        let RegisterGroup { keyspace, vnode, scope } = of;
        let ask = |node: &NodeId| {
            let request = request.clone();
            let request = RegisterRequest::Vnode { keyspace, vnode, scope, request };
            self.acceptor.ask_acceptor(Some(context.id), *node, request, deadline)
        };
        let mut asked: FuturesUnordered<_> = nodes.iter().map(ask).collect();
        let now = self.env.now();
        let soon = now.plus(resend_ms(scope).min(deadline.since(now) / 4));
        let mut heard = Heard::new();
        while !asked.is_empty() {
            let is_awaited = |it| !heard.contains_key(it) && !self.cluster.impaired().is_slow(*it);
            if heard.len() >= enough.max(1) && !nodes.iter().any(is_awaited) {
                break;
            }
            let until = if heard.len() < enough { deadline } else { soon };
            match next_answer(&mut asked, self.env.sleep(until)).await {
                Some((node, Some(RegisterReply::Founding(reply)))) => {
                    heard.insert(node, reply);
                }
                Some(_) => {}
                None => break,
            }
        }
        heard
    }

    /// Takes the next reconfiguration step. Returns the epoch once the current replicas form the
    /// group.
    async fn follow(
        self: &Arc<Self>,
        context: &CallContext,
        of: RegisterGroup,
        (course, beginning): (Course, (Epoch, Vec<NodeId>)),
        deadline: Millis,
    ) -> Result<Option<Epoch>, SerialError> {
        match course {
            Course::Begin => {
                let first = beginning.0;
                let begun = self.found(context, of, beginning, deadline).await?;
                return Ok(Some(begun.map_or(first, |founding| founding.epoch)));
            }
            Course::Settled { epoch } => return Ok(Some(epoch)),
            Course::GoOn { from, to } => self.seat(context, of, (from, &to), deadline).await?,
            Course::Change { from, to } => {
                let next = self.decide_next(context, of, (&from, to), deadline).await?;
                if let Some(next) = next {
                    self.seat(context, of, (Some(from), &next), deadline).await?;
                }
            }
        }
        Ok(None)
    }

    /// The status of the vnode's replicas and of the acceptors that they name, as far as they
    /// answer.
    async fn hear_of_acceptors(
        self: &Arc<Self>,
        context: &CallContext,
        of: RegisterGroup,
        replicas: &[NodeId],
        needs: Needs,
        deadline: Millis,
    ) -> Result<Heard, SerialError> {
        let enough = if needs == Needs::All { replicas.len() } else { replicas.len() / 2 + 1 };
        let look = FoundingRequest::Look;
        let mut heard = self.ask_members(context, of, &look, (replicas, enough), deadline).await;
        if heard.len() < enough {
            let silent = replicas.iter().find(|node| !heard.contains_key(node));
            return Err(match silent {
                Some(node) if needs == Needs::All => FoundingError::Silent(*node).into(),
                _ => KeyError::Unavailable.into(),
            });
        }
        let foundings = heard.values().flat_map(|reply| {
            let Membership { founding, before, .. } = &reply.membership;
            founding.iter().chain(before)
        });
        let others: BTreeSet<_> = foundings
            .flat_map(|founding| founding.acceptors.nodes())
            .filter(|node| !replicas.contains(node) && self.cluster.is_alive(*node))
            .collect();
        let others: Vec<_> = others.into_iter().collect();
        let enough = if needs == Needs::All { others.len() } else { 0 };
        heard.extend(self.ask_members(context, of, &look, (&others, enough), deadline).await);
        Ok(heard)
    }

    /// Has the current group decide its successor. `None` means that it already has, and has left.
    async fn decide_next(
        self: &Arc<Self>,
        context: &CallContext,
        of: RegisterGroup,
        (from, to): (&Founding, Group),
        deadline: Millis,
    ) -> Result<Option<Founding>, SerialError> {
        let next = Founding { epoch: Epoch(from.epoch.0.saturating_add(1)), acceptors: to };
        let row = RowKey {
            keyspace: of.keyspace,
            table: OF_THE_VNODE,
            vnode: of.vnode,
            key: Bytes::new(),
        };
        let acceptors: Vec<_> = from.acceptors.nodes().collect();
        let key = SerialKey { row, scope: of.scope, epoch: from.epoch, acceptors };
        let (id, mut tried) = (WriteId(self.env.fresh_uuid()), None);
        while self.env.now() < deadline {
            let change = Succession { after: from.epoch, next: next.clone() };
            let write = Operation::Write { id, tried, change };
            match self.attempt(context, &key, write, &mut Bid::default(), deadline).await {
                Ended::Decided(Ok(Outcome::Written { .. })) => return Ok(Some(next)),
                Ended::Decided(Ok(
                    Outcome::Refused { current, .. } | Outcome::Read { value: current, .. },
                )) => {
                    let decided = current.map(|bytes| Founding::from_bytes(&bytes)).transpose();
                    return decided.map_err(|damage| {
                        tracing::error!(
                            %damage, vnode = %of.vnode,
                            "cannot decode the next Paxos group"
                        );
                        KeyError::Unavailable.into()
                    });
                }
                Ended::Decided(Err(KeyError::StaleEpoch { .. })) => return Ok(None),
                Ended::Decided(Err(KeyError::Unknown { tried: before, needs })) => {
                    if needs.is_some() {
                        return Ok(None);
                    }
                    tried = Some(before);
                }
                Ended::Decided(Err(error)) => return Err(error.into()),
                Ended::Contended => return Err(SerialError::Contended),
                Ended::NotBegun if from.is_provisional() => {
                    self.begin_provisional(context, of, from, deadline).await?;
                    self.env.pause(FOUND_AGAIN_MS).await;
                }
                // All acceptors agreed to the bootstrap, but too few have learned that.
                Ended::NotBegun => {
                    let nodes = from.acceptors.nodes().collect();
                    self.found(context, of, (from.epoch, nodes), deadline).await?;
                    self.env.pause(FOUND_AGAIN_MS).await;
                }
            }
        }
        Err(KeyError::Unavailable.into())
    }

    /// Has the new acceptors join their group. The group serves once a quorum has joined.
    async fn seat(
        self: &Arc<Self>,
        context: &CallContext,
        of: RegisterGroup,
        (from, to): (Option<Founding>, &Founding),
        deadline: Millis,
    ) -> Result<(), SerialError> {
        let RegisterGroup { keyspace, vnode, scope } = of;
        let asked = to.acceptors.nodes().map(|node| {
            let (from, to) = (from.clone(), to.clone());
            let request = RegisterRequest::Succeed { keyspace, vnode, scope, from, to };
            let answer = self.acceptor.ask_acceptor(Some(context.id), node, request, deadline);
            self.acceptor.unless_silent(node, answer)
        });
        let sits = |(_, reply): &(NodeId, Option<RegisterReply>)| match reply {
            Some(RegisterReply::Founding(reply)) => reply.membership.seat.epoch() >= Some(to.epoch),
            _ => false,
        };
        let seated = join_all(asked.collect::<Vec<_>>()).await.iter().filter(|it| sits(it)).count();
        if seated < to.acceptors.quorum() {
            self.env.pause(LOOK_AGAIN_MS).await;
        }
        Ok(())
    }
}
