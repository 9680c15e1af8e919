//! Moves a vnode's Paxos group to the vnode's current replicas (`docs/internals/paxos.md`).
//!
//! Any proposer that needs the group does this, and so does any member
//! ([`Reconfiguration`](crate::paxos::Reconfiguration)). They may run concurrently, because the
//! current group decides its successor exactly once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use meridian_register::{
    Course, Encoded, Founding, FoundingError, FoundingReply, FoundingRequest, Group, KeyError,
    Membership, Operation, Outcome, RegisterReply, RegisterRequest, Scope, Succession,
};
use meridian_service::CallContext;
use meridian_types::{Epoch, Millis, NodeId, RowKey, TableId, WriteId};

use super::{Ended, Proposer, SerialError};
use crate::paxos::key::{RegisterGroup, SerialKey};

/// How long to wait for the new acceptors before checking them again, in milliseconds.
const LOOK_AGAIN_MS: u64 = 100;

/// A table ID that no table has. It names the register that holds the successor group.
const OF_THE_VNODE: TableId = TableId(u32::MAX);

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

    /// Ensures that the vnode's current replicas form its group, bootstrapping it if necessary.
    /// Returns the group's epoch.
    pub(crate) async fn settle_registers(
        self: &Arc<Self>,
        context: &CallContext,
        of: RegisterGroup,
        first: Epoch,
        deadline: Millis,
    ) -> Result<Epoch, SerialError> {
        let mut before = None;
        while self.env.now() < deadline {
            let replicas = self.acceptors_of(of);
            let heard = self.hear_of_acceptors(context, of, &replicas, deadline).await?;
            let course = Course::of(&replicas, &heard).map_err(FoundingError::from)?;
            let followed = self.follow(context, of, (course, (first, replicas)), deadline).await;
            match followed {
                Ok(Some(epoch)) => return Ok(epoch),
                Ok(None) => {}
                // Another node was faster with other replicas, so the acceptors' state has changed.
                Err(SerialError::Founding(FoundingError::Disagrees(_)))
                    if before.as_ref() != Some(&heard) => {}
                Err(error) => return Err(error),
            }
            before = Some(heard);
        }
        Err(KeyError::Unavailable.into())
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
        deadline: Millis,
    ) -> Result<BTreeMap<NodeId, FoundingReply>, SerialError> {
        let RegisterGroup { keyspace, vnode, scope } = of;
        let look = |node: NodeId| {
            let request = FoundingRequest::Look;
            let request = RegisterRequest::Vnode { keyspace, vnode, scope, request };
            self.acceptor.ask_acceptor(Some(context.id), node, request, deadline)
        };
        let mut heard = BTreeMap::new();
        for (node, reply) in join_all(replicas.iter().copied().map(look)).await {
            let Some(RegisterReply::Founding(reply)) = reply else {
                return Err(FoundingError::Silent(node).into());
            };
            heard.insert(node, reply);
        }
        let foundings = heard.values().flat_map(|reply| {
            let Membership { founding, before, .. } = &reply.membership;
            founding.iter().chain(before)
        });
        let others: BTreeSet<_> = foundings
            .flat_map(|founding| founding.acceptors.nodes())
            .filter(|node| !heard.contains_key(node) && self.cluster.is_alive(*node))
            .collect();
        for (node, reply) in join_all(others.into_iter().map(look)).await {
            if let Some(RegisterReply::Founding(reply)) = reply {
                heard.insert(node, reply);
            }
        }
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
            match self.attempt(context, &key, write, deadline).await {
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
                // All acceptors agreed to the bootstrap, but too few have learned that.
                Ended::NotBegun => {
                    let nodes = from.acceptors.nodes().collect();
                    self.found(context, of, (from.epoch, nodes), deadline).await?;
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
            self.acceptor.ask_acceptor(Some(context.id), node, request, deadline)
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
