//! The Paxos groups of migrating vnodes. A new owner must not bootstrap a second group, and an old
//! owner must not drop state that has not been transferred.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use meridian_node::layouts::Place;
use meridian_register::{
    Encoded, Founding, Membership, RegisterReply, RegisterRequest, Scope, Seat,
};
use meridian_service::CallContext;
use meridian_store::{RegisterError, Registers, VnodeRegisters};
use meridian_types::{Epoch, KeyspaceId, NodeId, RequestId, VnodeId};

use super::acceptor::{Acceptor, SCOPES, SEAT_MS, read_membership};
use super::key::RegisterGroup;
use super::proposer::{Needs, Proposer};
use crate::cluster::ClusterView;
use crate::env::{Env, Health, Spawner, millis, spawner};
use crate::net::Rpc;
use crate::replica::Replica;

/// The pause after a failed attempt, in milliseconds.
const AGAIN_MS: u64 = 1_000;

/// The first epoch and the replies that an existing group normally needs to change.
const WITH_ALL: (Epoch, Needs) = (Epoch(0), Needs::All);

/// Moves the Paxos groups of migrating vnodes to their new replicas.
pub(crate) struct Reconfiguration {
    pub(crate) env: Arc<Env>,
    pub(crate) registers: Arc<Registers>,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) acceptor: Arc<Acceptor>,
    pub(crate) proposer: Arc<Proposer>,
    /// Whether the task that reconfigures groups is running.
    pub(crate) is_running: AtomicBool,
}

impl Reconfiguration {
    /// Learns the groups of some vnodes from their previous owners before this node takes over, so
    /// that it cannot bootstrap new ones. Returns the vnodes that still lack answers.
    pub(crate) async fn hear_of_registers(self: &Arc<Self>, places: &[Place]) -> BTreeSet<Place> {
        let joining =
            places.iter().filter(|(keyspace, vnode)| self.replica.is_joining(*keyspace, *vnode));
        let holders: Vec<_> = joining.map(|place| (*place, self.holders(*place))).collect();
        let mut asks = BTreeMap::<(NodeId, KeyspaceId), Vec<VnodeId>>::new();
        for ((keyspace, vnode), (must, may)) in &holders {
            for node in must.iter().chain(may) {
                asks.entry((*node, *keyspace)).or_default().push(*vnode);
            }
        }
        let deadline = self.env.now().plus(AGAIN_MS);
        let asked = asks.into_iter().map(|((node, keyspace), vnodes)| async move {
            let request = RegisterRequest::Foundings { keyspace, vnodes };
            match self.acceptor.ask_acceptor(None, node, request, deadline).await.1 {
                Some(RegisterReply::Foundings(known)) => Some(((node, keyspace), known)),
                _ => None,
            }
        });
        let answers: BTreeMap<_, _> = join_all(asked).await.into_iter().flatten().collect();
        let mut latest = BTreeMap::<RegisterGroup, Founding>::new();
        for ((_, keyspace), known) in &answers {
            for (vnode, scope, founding) in known {
                let of = RegisterGroup { keyspace: *keyspace, vnode: *vnode, scope: *scope };
                if latest.get(&of).is_none_or(|it| it.epoch < founding.epoch) {
                    latest.insert(of, founding.clone());
                }
            }
        }
        if !latest.is_empty() && !self.note_foundings(latest).await {
            return holders.into_iter().map(|(place, _)| place).collect();
        }
        let is_open = |((keyspace, _), (must, may)): &(Place, (Vec<NodeId>, Vec<NodeId>))| {
            let has_said = |node: &NodeId| answers.contains_key(&(*node, *keyspace));
            let any_other = may.is_empty() || may.iter().any(has_said);
            !must.iter().all(has_said) || (must.is_empty() && !any_other)
        };
        holders.into_iter().filter(is_open).map(|(place, _)| place).collect()
    }

    /// Stores the groups. Returns whether they are durable.
    async fn note_foundings(self: &Arc<Self>, latest: BTreeMap<RegisterGroup, Founding>) -> bool {
        let noted = self.off_thread(move |this| {
            latest.iter().try_for_each(|(of, founding)| this.note_acceptors(*of, founding))
        });
        self.health.check_job(noted.await).is_some()
    }

    /// Whether this node stores any Paxos state of a vnode. Waits for the disk.
    pub(crate) fn remembers_registers(
        &self,
        (keyspace, vnode): Place,
    ) -> Result<bool, RegisterError> {
        for scope in SCOPES {
            let of = RegisterGroup { keyspace, vnode, scope }.kept();
            let has_seat = self.registers.change_seat(of, |it| Ok((None, it.is_some())))?;
            if has_seat || !self.registers.page(of, None, 0)?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn note_acceptors(&self, of: RegisterGroup, founding: &Founding) -> Result<(), RegisterError> {
        self.registers.change_seat(of.kept(), |stored| {
            let mut membership = read_membership(stored.as_ref())?;
            let is_news = membership.hear(founding);
            Ok((is_news.then(|| membership.to_bytes()), ()))
        })
    }

    /// The local owners of a vnode that can still be asked: those that leave, and the others.
    fn holders(&self, (keyspace, vnode): Place) -> (Vec<NodeId>, Vec<NodeId>) {
        let (view, layouts) = (self.cluster.catalog(), self.cluster.layouts());
        let ownership = view
            .keyspace(keyspace)
            .and_then(|it| it.placement.replicas(vnode).ownership(self.env.dc()));
        let Some(ownership) = ownership else { return <_>::default() };
        let layout = layouts.of(self.env.dc()).and_then(|it| it.layouts.keyspaces().get(&keyspace));
        let gone = layout.map_or(&[][..], |layout| layout.gone());
        let held = ownership.held.nodes.iter().copied();
        let held = held.filter(|node| *node != self.env.id() && !gone.contains(node));
        held.partition(|node| ownership.leaving().any(|leaving| leaving == *node))
    }

    /// Transfers the Paxos state of a vnode that has left this node to its owners, however long
    /// that takes, and then deletes it. Returns whether the vnode may be dropped. If the node stops
    /// first, it resumes after its next start.
    pub(crate) async fn pass_registers_on(self: &Arc<Self>, place: Place) -> bool {
        let (keyspace, vnode) = place;
        for scope in SCOPES {
            let of = RegisterGroup { keyspace, vnode, scope };
            loop {
                let part = self.off_thread(move |this| this.acceptor.part_in(of)).await;
                let Ok(Ok(part)) = part else { return false };
                let owners = self.proposer.acceptors_of(of);
                // A vnode without owners needs no Paxos state.
                if part.seat == Seat::default() || owners.is_empty() {
                    break;
                }
                if owners.contains(&self.env.id()) {
                    return true;
                }
                // The replicas of a datacenter that is down get their seats from the others later.
                let (absent, down) = (self.cluster.nodes_of_down_dcs(), self.cluster.down());
                let missing = &down & &BTreeSet::from_iter(owners);
                let start = match !missing.is_empty() && missing.is_subset(&absent) {
                    true => (part.seat.epoch().unwrap_or(Epoch(0)), Needs::Majority),
                    false => WITH_ALL,
                };
                if self.reconfigure(of, start).await {
                    break;
                }
                if self.env.is_stopping() {
                    return false;
                }
                self.env.pause(AGAIN_MS).await;
            }
            let forgotten = self.off_thread(move |this| this.registers.forget(of.kept())).await;
            self.health.check_job(forgotten);
        }
        true
    }

    /// Moves an existing group to the vnode's replicas. Returns whether they now form it.
    async fn reconfigure(self: &Arc<Self>, of: RegisterGroup, start: (Epoch, Needs)) -> bool {
        let timeout = Duration::from_millis(SEAT_MS);
        let context = CallContext { id: RequestId(self.env.fresh_uuid()), timeout };
        let deadline = self.env.now().plus(millis(timeout));
        match self.proposer.settle_registers(&context, of, start, deadline).await {
            Ok(_epoch) => true,
            Err(error) => {
                tracing::debug!(
                    %error, vnode = %of.vnode,
                    "Paxos reconfiguration is waiting for replicas"
                );
                false
            }
        }
    }

    /// Reconfigures the groups that this node belongs to after ownership may have changed. The
    /// first replica of each vnode that has kept its disk does so.
    pub(crate) fn reconfigure_groups(self: &Arc<Self>) {
        if self.is_running.swap(true, Ordering::AcqRel) {
            return;
        }
        self.spawn_critical("Paxos reconfiguration", |this| async move {
            while !this.env.is_stopping() {
                let known = this.cluster.layouts().versions();
                let all_settled = this.reconfigure_all().await;
                if all_settled && this.cluster.layouts().versions() == known {
                    break;
                }
                this.env.pause(AGAIN_MS).await;
            }
            this.is_running.store(false, Ordering::Release);
        });
    }

    /// Replaces each group that lacks incarnations once all its replicas are reachable, for the
    /// node's lifetime. Also checks the groups when a peer is removed or may have lost its disk.
    pub(crate) async fn name_groups(self: Arc<Self>) {
        let (mut unnamed, mut look) = (Vec::new(), true);
        let mut checked = Vec::new();
        loop {
            self.env.pause(AGAIN_MS).await;
            let live = |node| self.rpc.incarnation_of(node).filter(|_| self.cluster.is_alive(node));
            let peers = Vec::from_iter(self.cluster.others().map(|peer| live(peer.id)));
            if peers != checked && !self.is_running.load(Ordering::Acquire) {
                checked = peers;
                self.reconfigure_groups();
            }
            if std::mem::take(&mut look) | self.acceptor.has_joined_unnamed() {
                let groups = self.groups().await;
                look = groups.is_none();
                let groups = groups.into_iter().flatten();
                unnamed = groups.filter(|it| !it.1.is_fully_named()).map(|it| it.0).collect();
                // Other members do the same, and would outbid this node if all began at one group.
                let start = usize::try_from(self.env.id().0).unwrap_or(0).wrapping_mul(89);
                let start = start % unnamed.len().max(1);
                unnamed.rotate_left(start);
            }
            for of in std::mem::take(&mut unnamed) {
                let owners = self.proposer.acceptors_of(of);
                let all_alive = owners.iter().all(|node| self.cluster.is_alive(*node));
                if owners.contains(&self.env.id())
                    && !(all_alive && self.reconfigure(of, WITH_ALL).await)
                {
                    unnamed.push(of);
                }
            }
        }
    }

    /// The groups that this node knows of; `None` if the disk cannot be read.
    pub(crate) async fn groups(self: &Arc<Self>) -> Option<Vec<(RegisterGroup, Founding)>> {
        let seats = self.off_thread(|this| this.registers.seats()).await.ok()?.ok()?;
        let group = |(of, seat): (VnodeRegisters, Bytes)| {
            let VnodeRegisters { keyspace, vnode, scope } = of;
            let scope = Scope::from_number(scope.into())?;
            let founding = Membership::from_bytes(&seat).ok()?.founding?;
            Some((RegisterGroup { keyspace, vnode, scope }, founding))
        };
        Some(seats.into_iter().filter_map(group).collect())
    }

    async fn reconfigure_all(self: &Arc<Self>) -> bool {
        let Some(groups) = self.groups().await else { return false };
        let members = BTreeSet::from_iter(groups.iter().flat_map(|it| it.1.acceptors.nodes()));
        let deadline = self.env.now().plus(AGAIN_MS);
        let ask = |node| async move { (node, self.acceptor.life_of(node, deadline).await) };
        let asked =
            Vec::from_iter(members.into_iter().filter(|it| self.cluster.is_alive(*it)).map(ask));
        let lives = BTreeMap::from_iter(join_all(asked).await);
        let mut all_settled = lives.values().all(Option::is_some);
        for (of, founding) in groups {
            let (owners, group) = (self.proposer.acceptors_of(of), &founding.acceptors);
            let is_wiped = |node: &NodeId| {
                let life = lives.get(node).copied().flatten().filter(|_| group.contains(*node));
                founding.is_fully_named() && life.is_some_and(|life| !group.names(*node, life))
            };
            let is_outdated = !group.is_of(&owners) || owners.iter().any(is_wiped);
            let is_first = owners.iter().find(|node| !is_wiped(node)) == Some(&self.env.id());
            // The return of a replica starts another pass.
            if is_outdated && is_first && owners.iter().all(|node| self.cluster.is_alive(*node)) {
                all_settled &= self.reconfigure(of, WITH_ALL).await;
            }
        }
        all_settled
    }
}

spawner!(Reconfiguration);
